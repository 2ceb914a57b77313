// Signing in with an identity provider, behind a load balancer that sends each request to the next
// of three nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request as forward } from "node:http";
import { after, before, beforeEach } from "node:test";
import { CLIENT, identityProvider } from "./provider.js";
import { close, freePort, launch, open, problems, start, test, until } from "./support.js";

const OWN_TOKEN = "the-token-for-emergencies";

let browser;
let provider;
let nodes;
/** The load balancer, with the members of a node that `open` needs. */
let balancer;

function asAdmin(node, method, path, body) {
  const headers = { "Kong-Admin-Token": OWN_TOKEN, "Content-Type": "application/json" };
  return fetch(node.admin + path, { method, headers, body: JSON.stringify(body) });
}

async function startBalancer(port) {
  let count = 0;
  const server = createServer((request, response) => {
    const { method, headers } = request;
    const url = nodes[count++ % nodes.length].console + request.url;
    const forwarded = forward(url, { method, headers, agent: false }, (answer) => {
      response.writeHead(answer.statusCode, answer.headers).flushHeaders();
      answer.pipe(response);
    });
    request.pipe(forwarded.on("error", () => response.destroy()));
    response.on("close", () => forwarded.destroy());
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  return { console: `http://127.0.0.1:${port}`, stop: () => server.close().closeAllConnections() };
}

before(async () => {
  browser = await launch();
  balancer = await startBalancer(await freePort());
  const consoleUrl = `${balancer.console}/`;
  provider = await identityProvider(consoleUrl, await freePort());

  const ports = [await freePort(), await freePort(), await freePort()];
  const settings = {
    KONG_CLUSTER: "on",
    KONG_CLUSTER_SECRET: "a-secret-of-more-than-32-characters",
    KONG_CLUSTER_SEEDS: ports.map((port) => `127.0.0.1:${port}`).join(","),
    KONG_CLUSTER_SIZE_HINT: "3",
    KONG_PASSWORD: OWN_TOKEN,
    KONG_ADMIN_GUI_AUTH: "openid-connect",
    KONG_ADMIN_GUI_SESSION_CONF: '{"secret": "a-secret-of-sessions-with-32-characters"}',
    KONG_ADMIN_GUI_AUTH_CONF: JSON.stringify({
      issuer: provider.issuer,
      client_id: [CLIENT.client_id],
      client_secret: [CLIENT.client_secret],
      redirect_uri: [consoleUrl],
      logout_redirect_uri: [consoleUrl],
      scopes: ["openid", "email", "groups"],
    }),
  };
  const begin = (port) => start({ ...settings, KONG_CLUSTER_LISTEN: `127.0.0.1:${port}` });
  nodes = await Promise.all(ports.map(begin));
  for (const node of nodes) {
    await until("the node is ready", async () => (await asAdmin(node, "GET", "/services")).ok);
  }

  for (const [path, body] of [
    ["/services", { name: "shop", url: "http://127.0.0.1:1" }],
    ["/consumers", { username: "mobile" }],
    ["/consumers/mobile/key-auth", { key: "s3cret-key" }],
  ]) {
    assert.equal((await asAdmin(nodes[0], "POST", path, body)).status, 201);
  }
});

beforeEach(() => {
  Object.assign(provider, { lifetime: 600, failsToRenew: false, renewals: 0, errors: [] });
  provider.people = new Map([
    ["anna", ["staff", "default:admin"]],
    ["vera", ["default:viewer"]],
    ["nora", ["staff"]],
  ]);
});

after(async () => {
  await browser.close();
  for (const server of [balancer, provider, ...nodes]) server.stop();
});

const singleSignOn = (page) => page.getByRole("button", { name: "Continue with single sign-on" });
const sidebar = (page) => page.locator("#menu");

async function logIn(page, user) {
  await page.getByLabel("User").fill(user);
  await page.getByRole("button", { name: "Log in" }).click();
}

/** A page at `path` on which this person has signed in. */
async function signedIn(user, path = "/services") {
  const page = await open(browser, balancer, path);
  await singleSignOn(page).click();
  await logIn(page, user);
  await sidebar(page).getByText(`oidc:${user}@example.com`).waitFor();
  return page;
}

/** Both parts of a page's session, as somebody who has copied them would send them. */
async function copiedSession(page) {
  const cookies = await page.context().cookies(balancer.console);
  return {
    Cookie: cookies.map(({ name, value }) => `${name}=${value}`).join("; "),
    "X-Troop-Session": await page.evaluate(() => localStorage.getItem("troop-session")),
  };
}

async function statusesOnAllNodes(headers) {
  const asked = nodes.map((node) => fetch(`${node.console}/api/services`, { headers }));
  return (await Promise.all(asked)).map(({ status }) => status).join();
}

test("people return to the page that they wanted, and the history names them", async () => {
  const page = await open(browser, balancer, "/services?q=shop");
  await singleSignOn(page).waitFor();
  assert.deepEqual(await problems(page), []);
  await singleSignOn(page).click();
  await logIn(page, "anna");
  await page.getByRole("link", { name: "shop" }).first().waitFor();
  assert.equal(page.url(), `${balancer.console}/services?q=shop`);

  const headers = { ...(await copiedSession(page)), "Content-Type": "application/json" };
  const body = JSON.stringify({ username: "added-by-anna" });
  const added = await fetch(`${balancer.console}/api/consumers`, { method: "POST", headers, body });
  assert.equal(added.status, 201);
  await page.goto(`${balancer.console}/changes`);
  const author = page.locator("main").getByText("oidc:anna@example.com");
  await author.filter({ visible: true }).first().waitFor();
  await close(page);
});

test("somebody who opens one node's own address signs in at the configured one", async () => {
  const page = await open(browser, nodes[1], "/consumers");
  await singleSignOn(page).click();
  await logIn(page, "anna");
  await page.getByRole("link", { name: "mobile" }).waitFor();
  assert.equal(page.url(), `${balancer.console}/consumers`);
  await close(page);
});

test("signing out ends the session on all nodes, and at the provider", async () => {
  const page = await signedIn("anna");
  const copy = await copiedSession(page);
  assert.equal(await statusesOnAllNodes(copy), "200,200,200");

  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByRole("button", { name: "Log out" }).click();
  await until("all nodes know", async () => (await statusesOnAllNodes(copy)) === "401,401,401");

  // The next person at this browser is asked who they are.
  await singleSignOn(page).click();
  await logIn(page, "vera");
  await sidebar(page).getByText("oidc:vera@example.com").waitFor();
  await close(page);
});

test("a viewer sees that there is a key, but the browser never gets it", async () => {
  const page = await signedIn("vera");
  const bodies = [];
  page.on("response", (response) => {
    if (!response.url().endsWith("/api/events")) bodies.push(response.text().catch(() => ""));
  });

  await page.goto(`${balancer.console}/consumers/mobile`);
  await page.getByRole("heading", { name: "mobile" }).waitFor();
  const received = async () => (await Promise.all(bodies)).join();
  await until("the key is listed", async () => (await received()).includes('"key":"******"'));
  assert.ok(!(await received()).includes("s3cret"));
  const row = page.getByRole("row", { name: /^key-auth/ });
  await row.waitFor();
  assert.equal(await row.getByRole("button", { name: "Copy" }).count(), 0);
  await close(page);
});

test("a failed sign-in says why, and doesn't start another", async () => {
  const page = await open(browser, balancer, "/");
  await singleSignOn(page).click();
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByRole("alert").getByText("access_denied").waitFor();

  await singleSignOn(page).click();
  await logIn(page, "nora");
  await page.getByText("No role is assigned to oidc:nora@example.com").waitFor();
  await page.getByRole("alert").getByText("staff").waitFor();
  assert.deepEqual(await problems(page), []);
  assert.deepEqual(await page.context().cookies(balancer.console), []);

  await page.getByRole("link", { name: "Use another account" }).click();
  await page.getByRole("button", { name: "Log out" }).click();
  await singleSignOn(page).waitFor();

  // This could be a link with somebody else's code.
  await page.goto(`${balancer.console}/?code=other&state=other`);
  await page.getByText("This sign-in wasn't started in this tab").waitFor();
  assert.equal(page.url(), `${balancer.console}/`);
  await close(page);
});

/** A page whose session has run out, and that waits for the provider to renew it. */
async function waitingForRenewal(user) {
  Object.assign(provider, { lifetime: 2, failsToRenew: true });
  const page = await open(browser, balancer, "/services");
  await singleSignOn(page).click();
  await logIn(page, user);
  await page.getByText("The gateway can't use the identity provider").waitFor();
  provider.lifetime = 600;
  return page;
}

test("tabs renew their session once, and get the person's current groups", async () => {
  const page = await waitingForRenewal("anna");
  const other = await page.context().newPage();
  await other.goto(`${balancer.console}/consumers`);
  await other.getByText("The gateway can't use the identity provider").waitFor();

  provider.people.set("anna", ["default:viewer"]);
  provider.failsToRenew = false;
  for (const tab of [page, other]) await sidebar(tab).getByText("viewer").waitFor();

  // The tabs reach different nodes, and a second use of the refresh token would end the session.
  assert.deepEqual([provider.renewals, provider.errors], [1, []]);
  await close(page);
});

test("tokens work without the provider, and somebody who has left isn't let back in", async () => {
  const page = await waitingForRenewal("anna");
  const withToken = await open(browser, balancer, "/services");
  await withToken.getByLabel("Token").fill(OWN_TOKEN);
  await withToken.getByRole("button", { name: "Sign in", exact: true }).click();
  await sidebar(withToken).getByText("kong_admin").waitFor();
  await close(withToken);

  provider.people.delete("anna");
  provider.failsToRenew = false;
  await page.getByText("can't use the identity provider").waitFor({ state: "detached" });
  await singleSignOn(page).waitFor();
  assert.deepEqual(await page.context().cookies(balancer.console), []);
  await close(page);
});

test("a page whose session has ended signs in again in another tab, and keeps its state", async () => {
  const page = await signedIn("anna");
  await page.evaluate(() => (window.wasKept = true));
  await page.context().clearCookies({ name: /^troop_session/ });
  await page.getByText("Your session has ended. Your edits are kept.").waitFor();

  await singleSignOn(page).click();
  await singleSignOn(page).waitFor({ state: "detached" });
  assert.ok(await page.evaluate(() => window.wasKept));
  await close(page);
});
