// oidc-provider, a certified OpenID provider, with open registration of clients. Argument: the port.
// Any password is right. A user's group is the start of their name: `staff-1` is in `staff`, and `staff+admins-1` in both.

import Provider from "oidc-provider";

const port = Number(process.argv[2]);
const SCOPES = ["notes.read", "notes.write"];
const groupsOf = (user: string) => user.split("-")[0].split("+");

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [{ client_id: "gateway", client_secret: "secret", grant_types: ["client_credentials"], response_types: [] }],
  extraTokenClaims: (_: unknown, token: object) => ("accountId" in token ? { groups: groupsOf(String(token.accountId)) } : {}),
  // A registration can't limit the scopes, so that clients can ask for more later.
  extraClientMetadata: {
    properties: ["scope"],
    validator: (_c: unknown, _k: string, _v: unknown, client: { scope?: string }) => void delete client.scope,
  },
  features: {
    registration: { enabled: true },
    clientCredentials: { enabled: true },
    introspection: { enabled: true, allowedPolicy: () => true },
    revocation: { enabled: true },
    resourceIndicators: {
      getResourceServerInfo: (_: unknown, resource: string) => ({
        scope: SCOPES.join(" "),
        accessTokenFormat: resource.includes("opaque") ? "opaque" : "jwt",
        accessTokenTTL: resource.includes("brief") ? 6 : 3600,
      }),
    },
  },
});
for (const host of new Set(["127.0.0.1", process.env.SERVER_HOST ?? "127.0.0.1"])) provider.listen(port, host).keepAliveTimeout = 600_000;
