// Approvals of MCP calls, and the accounts that users have connected.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after, before } from "node:test";
import { close, launch, mcpServer, open, problems, rpc, start, test } from "./support.js";

/** Markup must stay text, and a character that reverses the text after it must be visible. */
const ARGUMENTS = { amount: 500, note: "<img src=x> pay \u202egnp.exe", text: "long".repeat(100) };

let browser;
let node;
let server;
let refunds = 0;

before(async () => {
  server = await mcpServer([{ name: "refund" }], () => ({
    content: [{ type: "text", text: `refund ${++refunds}` }],
  }));
  [browser, node] = await Promise.all([launch(), start()]);
  await node.add("/services", { name: "shop", url: `http://127.0.0.1:${server.address().port}` });
  await node.add("/services/shop/routes", { name: "shop", paths: ["/shop"] });
  await node.add("/consumers", { username: "agent" });
  await node.add("/consumers/agent/key-auth", { key: "agent" });

  const tools = [{ name: "refund", rules: [{ action: "approve", approvers: ["finance"] }] }];
  const config = { mode: "passthrough-listener", tools };
  await node.add("/routes/shop/plugins", { name: "key-auth" });
  await node.add("/routes/shop/plugins", { name: "ai-mcp-proxy", config });
});

after(async () => {
  await browser?.close();
  node?.stop();
  server?.close();
});

/** What the model gets. */
async function refund() {
  const params = { name: "refund", arguments: ARGUMENTS };
  return (await rpc(`${node.proxy}/shop`, "agent", "tools/call", params)).content[0].text;
}

const press = (page, name) => page.getByRole("button", { name, exact: true }).click();

test("an approver reads a whole call as text, and it then runs once or not at all", async () => {
  assert.match(await refund(), /must approve/);
  const page = await open(browser, node, "/approvals", { width: 390 });
  await page.getByRole("row", { name: /refund agent/ }).waitFor();
  await press(page, "Review call");
  const shown = await page.locator("dialog pre").innerText();
  assert.deepEqual(JSON.parse(shown), ARGUMENTS);
  assert.match(shown, /<img src=x> pay \\u202egnp.exe/);
  assert.deepEqual(await problems(page), []);

  await press(page, "Approve call");
  await page.getByText("No call waits for an approval").waitFor();
  assert.equal(await refund(), "refund 1");
  assert.match(await refund(), /must approve/);

  await page.reload();
  await press(page, "Review call");
  await press(page, "Deny call");
  await page.getByText("Denied the call of refund").waitFor();
  assert.match(await refund(), /has denied it/);
  assert.equal(refunds, 1);
  await close(page);
});

/** An identity provider that logs in its `user` without asking. Codes and tokens are users' names. */
async function identityProvider() {
  const provider = createServer(async (request, response) => {
    const { pathname, searchParams: query } = new URL(request.url, provider.url);
    if (pathname === "/authorize") {
      const result = new URLSearchParams({ code: provider.user, state: query.get("state") });
      return response.writeHead(303, { Location: `${query.get("redirect_uri")}?${result}` }).end();
    }

    const form = new URLSearchParams(await text(request));
    const bodies = {
      "/token": { access_token: form.get("code"), expires_in: 3600 },
      "/introspect": { active: true, sub: form.get("token"), aud: `${node.proxy}/mcp` },
    };
    const metadata = {
      issuer: provider.url,
      authorization_endpoint: `${provider.url}/authorize`,
      token_endpoint: `${provider.url}/token`,
    };
    response.setHeader("Content-Type", "application/json");
    response.end(JSON.stringify(bodies[pathname] ?? metadata));
  });
  await once(provider.listen(0, "127.0.0.1"), "listening");
  provider.url = `http://127.0.0.1:${provider.address().port}`;
  return provider;
}

/** A listener at `/mcp`, with a server `tracker` at which each user has their own account. */
async function addListener(provider) {
  const secrets = ["1".repeat(32)];
  const client = { resource: `${node.proxy}/mcp`, client_id: "troop", client_secret: "secret" };
  await node.add("/services", {
    name: "tracker",
    url: `http://127.0.0.1:${server.address().port}`,
  });
  await node.add("/services/tracker/routes", { name: "tracker", paths: ["/tracker"] });
  await node.add("/routes", { name: "mcp", paths: ["/mcp"] });

  const login = {
    authorization_servers: [provider.url],
    introspection_endpoint: `${provider.url}/introspect`,
    authorization_proxy: { secrets },
  };
  for (const [route, name, config, tags] of [
    ["tracker", "user-login", { ...client, issuer: provider.url, secrets }],
    ["tracker", "ai-mcp-proxy", { mode: "upstream-server" }, ["company"]],
    ["mcp", "ai-mcp-proxy", { mode: "listener", server: { tag: "company" } }],
    ["mcp", "ai-mcp-oauth2", { ...client, ...login }],
  ]) {
    await node.add(`/routes/${route}/plugins`, { name, config, tags });
  }
}

test("an operator disconnects one user's account, and the other's keeps working", async (t) => {
  const provider = await identityProvider();
  t.after(() => provider.close());
  await addListener(provider);

  const page = await open(browser, node, "/connections", { width: 390 });
  await page.getByText("No user has connected an account").waitFor();
  for (provider.user of ["anna", "ben"]) {
    await page.context().clearCookies();
    await page.goto(`${node.proxy}/mcp/oauth/connections`);
    await press(page, "Connect");
    await page.getByRole("button", { name: "Disconnect" }).waitFor();
  }

  await page.goto(`${node.console}/connections`);
  await page.getByRole("row", { name: /anna .* tracker/ }).waitFor();
  assert.deepEqual(await problems(page), []);
  await page.getByLabel("Search by user").fill("ben");
  await page.getByRole("row", { name: /anna/ }).waitFor({ state: "detached" });
  await press(page, "Disconnect");
  await press(page, "Disconnect account");
  await page.getByText("Disconnected ben from tracker").waitFor();

  const callAs = async (user) => {
    const headers = { Authorization: `Bearer ${user}` };
    const params = { name: "tracker_refund" };
    return (await rpc(`${node.proxy}/mcp`, "", "tools/call", params, headers)).content[0].text;
  };
  assert.match(await callAs("anna"), /^refund/);
  assert.match(await callAs("ben"), /must connect/);
  await close(page);
});
