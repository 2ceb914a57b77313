// An identity provider for the console: oidc-provider, which is certified for OpenID Connect.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

export const CLIENT = { client_id: "console", client_secret: "the-secret-of-the-console" };

const LOGIN_PAGE = `<form method="post"><input name="user" aria-label="User">
  <button>Log in</button> <button name="cancel" value="1">Cancel</button></form>`;

/**
 * Starts a provider that sends people back to `consoleUrl`. It is on another site than the console,
 * only has groups in its user info, and ends a session if a refresh token is used twice.
 */
export async function identityProvider(consoleUrl, port) {
  const state = {
    issuer: `http://localhost:${port}`,
    /** The groups of each person. Somebody who is deleted has left the company. */
    people: new Map(),
    /** How long new access tokens are valid, in seconds. */
    lifetime: 600,
    /** Whether requests with a refresh token fail, as if the provider were down. */
    failsToRenew: false,
    /** How many refresh tokens were accepted, and why requests for tokens were rejected. */
    renewals: 0,
    errors: [],
  };

  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const provider = new Provider(state.issuer, {
    clients: [
      {
        ...CLIENT,
        grant_types: ["authorization_code", "refresh_token"],
        redirect_uris: [consoleUrl],
        post_logout_redirect_uris: [consoleUrl],
      },
    ],
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    cookies: { keys: ["the-key-of-the-provider"] },
    claims: { email: ["email"], groups: ["groups"] },
    findAccount(_, sub) {
      const claims = () => ({ sub, email: `${sub}@example.com`, groups: state.people.get(sub) });
      return state.people.has(sub) ? { accountId: sub, claims } : undefined;
    },
    // The console needs nobody's consent.
    async loadExistingGrant({ oidc }) {
      const grant = new provider.Grant({
        accountId: oidc.session.accountId,
        clientId: CLIENT.client_id,
      });
      grant.addOIDCScope("openid email groups");
      await grant.save();
      return grant;
    },
    issueRefreshToken: () => true,
    rotateRefreshToken: true,
    ttl: {
      AccessToken: () => state.lifetime,
      ...{ Grant: 3600, IdToken: 3600, Interaction: 3600, RefreshToken: 3600, Session: 3600 },
    },
    // The provider's own pages would load fonts from the internet.
    renderError: (context, error) => void (context.body = JSON.stringify(error)),
    features: {
      devInteractions: { enabled: false },
      revocation: { enabled: true, allowedPolicy: () => true },
      rpInitiatedLogout: {
        logoutSource(context, form) {
          const button = `<button form="op.logoutForm" name="logout" value="yes">Log out</button>`;
          context.body = `<!doctype html>${form}${button}`;
        },
      },
    },
  });
  provider.on("grant.error", (_, error) => state.errors.push(error.error_detail ?? error.message));
  provider.on("grant.success", ({ oidc }) => {
    if (oidc.params.grant_type === "refresh_token") state.renewals++;
  });

  async function logIn(request, response) {
    if (request.method === "GET") {
      return response.setHeader("Content-Type", "text/html").end(LOGIN_PAGE);
    }
    const form = new URLSearchParams(await text(request));
    const result = form.has("cancel")
      ? { error: "access_denied" }
      : { login: { accountId: form.get("user") } };
    await provider.interactionFinished(request, response, result);
  }

  const respond = provider.callback();
  const server = createServer(async (request, response) => {
    if (state.failsToRenew && request.url === "/token") {
      // The provider uses a body that has been read already if it finds it here.
      request.body = await text(request);
      if (request.body.includes("grant_type=refresh_token")) return response.writeHead(503).end();
    }
    if (request.url.startsWith("/interaction/")) return logIn(request, response);
    return respond(request, response);
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  state.stop = () => server.close().closeAllConnections();
  return state;
}
