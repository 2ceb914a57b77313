// What the page's address says about signing in with the identity provider. This runs before the
// router reads the address, and takes the provider's response out of it.

/** The query parameter with which a page asks another one to start signing in at once. */
export const SIGN_IN = "sign-in";
const LOGIN = "troop-login";

/** A sign-in that this tab has started. */
interface StartedLogin {
  /** The provider returns this value. */
  state: string;
  /** The secrets of the sign-in, which only nodes can read. */
  login: string;
  /** The address that the person wanted to see. */
  address: string;
}

type Arrival =
  | { is: "ordinary" | "asked" | "unknown-response" }
  | { is: "response"; login: string; query: string };

/** Keeps a sign-in in this tab while it shows the provider's pages. */
export function keepLogin(login: StartedLogin): void {
  sessionStorage.setItem(LOGIN, JSON.stringify(login));
}

function read(): Arrival {
  const address = new URL(location.href);
  const query = address.searchParams;
  if (query.has(SIGN_IN)) {
    query.delete(SIGN_IN);
    history.replaceState(null, "", address);
    return { is: "asked" };
  }
  if (!query.has("state") || !(query.has("code") || query.has("error"))) return { is: "ordinary" };

  // A link with somebody else's code must not sign this browser in as them.
  const started = JSON.parse(sessionStorage.getItem(LOGIN) ?? "null") as StartedLogin | null;
  if (started?.state !== query.get("state")) {
    history.replaceState(null, "", document.baseURI);
    return { is: "unknown-response" };
  }

  // A code works once, so loading the page again must not send it again.
  sessionStorage.removeItem(LOGIN);
  history.replaceState(null, "", started.address);
  return { is: "response", login: started.login, query: address.search.slice(1) };
}

export const arrival = read();
