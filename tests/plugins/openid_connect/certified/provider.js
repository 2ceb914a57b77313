// oidc-provider, a certified identity provider.

import { generateKeyPairSync } from "node:crypto";
import Provider from "oidc-provider";

// Each client is named after the only method with which it can authenticate.
export const CLIENTS = [
  "client_secret_basic",
  "client_secret_post",
  "client_secret_jwt",
  "private_key_jwt",
  "none",
];
export const SECRET = "long enough for HS256, with: a+b&c=%41";

const keys = () => generateKeyPairSync("rsa", { modulusLength: 2048 });
export const clientKeys = keys();

// Handles requests of a server. The first access token of a login is valid for `lifetime` seconds.
export function serve(server, gateway, lifetime) {
  const jwks = { keys: [clientKeys.publicKey.export({ format: "jwk" })] };
  const provider = new Provider(server.url, {
    clients: CLIENTS.map((method) => ({
      client_id: method,
      token_endpoint_auth_method: method,
      ...(method.startsWith("client_secret") && { client_secret: SECRET }),
      ...(method === "private_key_jwt" && { jwks }),
      grant_types: ["authorization_code", "refresh_token"].concat(
        method === "none" ? [] : ["client_credentials"],
      ),
      redirect_uris: [`${gateway}/${method}/callback`],
      post_logout_redirect_uris: [`${gateway}/bye`],
    })),
    jwks: { keys: [keys().privateKey.export({ format: "jwk" })] },
    pkce: { required: () => true },
    issueRefreshToken: () => true,
    rotateRefreshToken: true,
    ttl: { AccessToken: (_, token) => (token.gty.includes("refresh_token") ? 600 : lifetime) },
    features: {
      clientCredentials: { enabled: true },
      introspection: { enabled: true, allowedPolicy: () => true },
      revocation: { enabled: true },
      // tokens for a resource are JWTs, and others are opaque
      resourceIndicators: {
        getResourceServerInfo: () => ({ scope: "read", accessTokenFormat: "jwt" }),
      },
    },
  });
  provider.on("grant.error", (_, error) => console.error(error.message, error.error_detail));
  server.on("request", provider.callback());
}
