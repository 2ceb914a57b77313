// The provider and the user of the how-tos openid-connect.md and single-sign-on.md.
// Arguments: `serve`, or `log-in URL`.

import assert from "node:assert/strict";

import { Browser } from "./browser.js";

const [command, url] = process.argv.slice(2);
const { ISSUER, CLIENT_ID, CLIENT_SECRET } = process.env;

if (command === "serve") {
  const { default: Provider } = await import("oidc-provider");
  const client = {
    client_id: CLIENT_ID,
    client_secret: CLIENT_SECRET,
    grant_types: ["authorization_code", "client_credentials"],
    redirect_uris: ["http://localhost:8000/app/callback"],
  };
  const features = {
    clientCredentials: { enabled: true },
    resourceIndicators: { getResourceServerInfo: () => ({ scope: "", accessTokenFormat: "jwt" }) },
  };
  const clients = [client, { ...client, client_id: "pipeline" }];
  const extraTokenClaims = (_, { clientId }) =>
    clientId === "pipeline" ? { groups: ["pipelines"] } : undefined;
  const provider = new Provider(ISSUER, { clients, features, extraTokenClaims });
  provider.listen(new URL(ISSUER).port, "127.0.0.1");
} else {
  const browser = new Browser();
  const consent = await browser.submit(await browser.open(url), { login: "user", password: "any" });
  const page = await browser.submit(consent, {});
  assert.deepEqual([page.url, page.status], [url, 200], page.text);
  await browser.send(new URL("logout", url).href, { method: "POST" });
  assert.equal((await browser.send(url)).status, 302);
}
