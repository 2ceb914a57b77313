// Tries each flow of the plugin. Arguments: the URLs of a gateway's Admin API and of its proxy.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, describe, it } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Browser } from "./browser.js";
import { CLIENTS, SECRET, clientKeys, serve } from "./provider.js";

const [admin, gateway] = process.argv.slice(2);
const LIFETIME = 10;

async function listen(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  return Object.assign(server, { url: `http://127.0.0.1:${server.address().port}` });
}

const upstream = await listen((request, response) => response.end(JSON.stringify(request.headers)));
const issuer = await listen();
serve(issuer, gateway, LIFETIME);

async function add(path, entity) {
  const headers = { "content-type": "application/json" };
  const body = JSON.stringify(entity);
  const response = await fetch(admin + path, { method: "POST", headers, body });
  assert.equal(response.status, 201, await response.text());
}

await add("/services", { name: "app", url: upstream.url });
await add("/services/app/routes", { paths: ["/bye"] });

// Adds a route with the plugin. Returns its URL.
async function protect(name, config) {
  await add("/services/app/routes", { name, paths: [`/${name}/`] });
  config = { issuer: issuer.url, display_errors: true, cache_introspection: false, ...config };
  await add(`/routes/${name}/plugins`, { name: "openid-connect", config });
  return `${gateway}/${name}/`;
}

const client = (method) => ({
  client_id: [method],
  client_auth: [method],
  ...(method.startsWith("client_secret") && { client_secret: [SECRET] }),
  ...(method === "private_key_jwt" && {
    client_jwk: [clientKeys.privateKey.export({ format: "jwk" })],
  }),
});

// Calls an endpoint of the provider, without the gateway.
async function call(path, form) {
  const login = { client_id: "client_secret_post", client_secret: SECRET };
  const body = new URLSearchParams({ ...login, ...form });
  const response = await fetch(issuer.url + path, { method: "POST", body });
  const text = await response.text();
  assert.equal(response.status, 200, text);
  return text && JSON.parse(text);
}

const issue = async (form) =>
  (await call("/token", { grant_type: "client_credentials", ...form })).access_token;
const isActive = async (token) => (await call("/token/introspection", { token })).active;

async function get(url, authorization) {
  const response = await fetch(url, { headers: { authorization } });
  return { status: response.status, text: await response.text() };
}

// The headers that the upstream got, and its access token.
function forwarded({ status, text }) {
  assert.equal(status, 200, text);
  const headers = JSON.parse(text);
  return { ...headers, token: headers.authorization?.replace("Bearer ", "") };
}

describe("openid-connect", { concurrency: true }, () => {
  after(() => [upstream, issuer].forEach((server) => server.close().closeAllConnections()));

  for (const method of CLIENTS) {
    it(`logs in, refreshes tokens and logs out with ${method}`, async () => {
      const url = await protect(method, {
        ...client(method),
        auth_methods: ["authorization_code", "session"],
        redirect_uri: [`${gateway}/${method}/callback`],
        login_action: "redirect",
        upstream_headers_claims: ["sub"],
        upstream_headers_names: ["x-user"],
        upstream_refresh_token_header: "x-refresh",
        logout_uri_suffix: "/logout",
        logout_revoke: true,
        logout_redirect_uri: [`${gateway}/bye`],
      });
      const browser = new Browser();
      const login = await browser.open(`${url}page`);
      const consent = await browser.submit(login, { login: "anna", password: "any" });
      const page = await browser.submit(consent, {});
      const first = forwarded(page);
      assert.deepEqual([page.url, first["x-user"]], [`${url}page`, "anna"]);

      await setTimeout((LIFETIME + 1) * 1000);
      // the provider ends the session if a refresh token is used twice
      const tabs = await Promise.all([1, 2, 3].map(() => browser.send(url)));
      const second = forwarded(await browser.send(url));
      for (const tab of tabs) assert.equal(forwarded(tab).token, second.token);
      assert.notEqual(second["x-refresh"], first["x-refresh"]);
      assert.equal(second["x-user"], "anna");
      assert.deepEqual([await isActive(first.token), await isActive(second.token)], [false, true]);

      const question = await browser.open(`${url}logout`, { method: "POST" });
      assert.equal(await isActive(second["x-refresh"]), false);
      assert.equal((await browser.submit(question, { logout: "yes" })).url, `${gateway}/bye`);
      assert.match((await browser.open(url)).text, /name="password"/);
    });

    it(`introspects opaque tokens with ${method}`, async () => {
      const config = { ...client(method), auth_methods: ["introspection"] };
      // The token was issued to another of the clients.
      config.accept_any_audience = true;
      const [url, token] = [await protect(`opaque-${method}`, config), await issue({})];
      assert.equal(forwarded(await get(url, `Bearer ${token}`)).token, token);
      await call("/token/revocation", { token });
      assert.equal((await get(url, `Bearer ${token}`)).status, 401);
    });

    if (!method.startsWith("client_secret")) continue;
    it(`exchanges client credentials with ${method}`, async () => {
      const config = { ...client(method), auth_methods: ["client_credentials"] };
      const url = await protect(`machine-${method}`, config);
      const basic = (secret) => `Basic ${btoa(`${method}:${secret}`)}`;
      assert.ok(await isActive(forwarded(await get(url, basic(SECRET))).token));
      assert.equal((await get(url, basic(`not ${SECRET}`))).status, 401);
    });
  }

  it("verifies JSON Web Tokens", async () => {
    const resource = "https://api.test";
    const required = { audience_required: [resource], scopes_required: ["read"] };
    const url = await protect("jwt", { auth_methods: ["bearer"], ...required });
    const status = async (token) => (await get(url, `Bearer ${token}`)).status;
    const token = await issue({ resource, scope: "read" });
    const other = await issue({ resource: "https://other.test", scope: "read" });
    assert.equal(await status(token), 200);
    assert.equal(await status(other), 403);
    assert.equal(await status(await issue({ resource })), 403);
    assert.equal(await status(token.replace(/[^.]+$/, other.split(".")[2])), 401);
  });
});
