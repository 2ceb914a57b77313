// Signing in with the identity provider. crates/admin/src/console/provider.rs describes the steps.

import { ApiError, base, connection, exchange, keepSession } from "./api.svelte";
import { arrival, keepLogin, SIGN_IN } from "./arrival";
import { asRecord } from "./json";

const UNKNOWN_RESPONSE = "This sign-in wasn't started in this tab, or is over. Sign in again.";

/** Where somebody who has no role can sign out of the provider, to use another account. */
export const rejected = $state({ logoutUrl: "" });

/** Whether the address with which the page was loaded has been dealt with. */
let hasArrived = false;

/** Completes a sign-in if the provider has sent the browser here. Errors never start another. */
export async function finishSignIn(): Promise<void> {
  if (hasArrived) return;
  hasArrived = true;
  if (arrival.is === "unknown-response") connection.signInProblem = { message: UNKNOWN_RESPONSE };
  if (arrival.is !== "response") return;

  try {
    const headers = { "X-Troop-Login": arrival.login, "X-Troop-Login-Response": arrival.query };
    const [started] = await exchange<{ session: string; logout_url: string | null }>(
      `${base}session`,
      { method: "POST", headers },
    );
    keepSession(started.session, started.logout_url);
  } catch (error) {
    const { status, message, body } = error as ApiError;
    const summary = status === 401 ? "Signing in has failed" : message;
    connection.signInProblem = { message: summary, hint: body.hint };
    rejected.logoutUrl = String(asRecord(body).logout_url ?? "");
  }
}

/** Whether another page has sent the browser here to sign in. Only the first call says so. */
let isAsked = arrival.is === "asked";
export function wasAskedToSignIn(): boolean {
  const answer = isAsked;
  isAsked = false;
  return answer;
}

/** Sends the browser to the provider's login page. */
export async function beginSignIn(consoleUrl: string): Promise<void> {
  // The provider returns to the console's configured address, and the page must be there to keep
  // the sign-in. A page with an ended session uses another tab, so that its edits are kept.
  const configured = new URL(consoleUrl).origin;
  if (connection.user || configured !== location.origin) {
    const address = new URL(configured + location.pathname + location.search);
    address.searchParams.set(SIGN_IN, "");
    if (connection.user) window.open(address, "_blank", "noopener");
    else location.assign(address);
    return;
  }

  try {
    const [{ url, state, login }] = await exchange<{ url: string; state: string; login: string }>(
      `${base}session/login`,
      { method: "POST" },
    );
    keepLogin({ state, login, address: location.href });
    location.assign(url);
  } catch (error) {
    const { message, body } = error as ApiError;
    connection.signInProblem = { message, hint: body.hint };
  }
}
