// Approvals of MCP calls, and the accounts that users have connected.

import assert from "node:assert/strict";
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

test("an operator finds a user's connection, and disconnects it", async () => {
  const route = { id: (await node.get("/routes/shop")).id };
  for (const name of ["anna", "ben"]) {
    const user = `https://id.example.com ${name}`;
    await node.add("/user-connections", { route, user, server: "https://shop.test", data: "x" });
  }

  const page = await open(browser, node, "/connections", { width: 390 });
  await page.getByRole("row", { name: /anna .* shop/ }).waitFor();
  assert.deepEqual(await problems(page), []);
  await page.getByLabel("Search by user").fill("ben");
  await page.getByRole("row", { name: /anna/ }).waitFor({ state: "detached" });

  await press(page, "Disconnect");
  await press(page, "Disconnect account");
  await page.getByText("Disconnected ben from shop").waitFor();
  const left = (await node.get("/user-connections")).data.map(({ user }) => user);
  assert.deepEqual(left, ["https://id.example.com anna"]);
  await close(page);
});
