// An operator's questions about requests, keys and quotas are answered in words.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before } from "node:test";
import { close, launch, open, start, test } from "./support.js";

let browser;
let node;
/** Responds with the status in the path. */
let server;

before(async () => {
  server = createServer(({ url }, response) => response.writeHead(Number(url.slice(1))).end());
  await once(server.listen(0, "127.0.0.1"), "listening");
  [browser, node] = [await launch(), await start()];
  await node.add("/services", { name: "shop", url: `http://127.0.0.1:${server.address().port}` });
  await node.add("/services/shop/routes", { name: "all", paths: ["/"] });
  await node.add("/routes/all/plugins", { name: "key-auth" });
  await node.add("/consumers", { username: "anna" });
  await node.add("/consumers/anna/key-auth", { key: "anna-key" });
});

after(async () => {
  await browser?.close();
  node?.stop();
  server?.close();
});

const send = (apikey, status = 200) => fetch(`${node.proxy}/${status}`, { headers: { apikey } });
const idOf = ({ headers }) => headers.get("X-Kong-Request-Id");

test("a request is found by its status or ID, also if the upstream has rejected it", async () => {
  const response = await send("anna-key", 429);
  await send("unknown");
  const page = await open(browser, node, "/requests");
  const find = async (text) => {
    await page.getByLabel("Request ID or status").fill(text);
    await page.keyboard.press("Enter");
  };

  await page.getByRole("cell", { name: "401", exact: true }).waitFor();
  await find("429");
  await page.getByRole("cell", { name: "401", exact: true }).waitFor({ state: "detached" });
  await find(idOf(response));
  await page.getByRole("heading", { name: "The upstream responded with 429" }).waitFor();
  await close(page);
});

test("an expired key has an owner, and its request keeps its reason in Explain", async () => {
  const key = "n81Fq7Zx4Kd20U9Ib3Lm";
  await node.add("/consumers/anna/key-auth", { key, ttl: 1 });
  let response;
  do response = await send(key);
  while (response.ok);

  const page = await open(browser, node, `/requests/${idOf(response)}`);
  await page.getByRole("link", { name: "Explain", exact: true }).click();
  await page.getByText(/The real request got 401: .*expired/).waitFor();

  await page.goto(`${node.console}/consumers`);
  await page.getByRole("searchbox").fill(key);
  await page.getByText("The key expired on").waitFor();
  await page.getByRole("heading", { name: "anna" }).waitFor();
  await close(page);
});

test("a limit by credential is shown and reset, and a key's expiry can be set", async () => {
  const config = { year: 1, limit_by: "credential" };
  await node.add("/routes/all/plugins", { name: "rate-limiting", config });
  assert.deepEqual([(await send("anna-key")).status, (await send("anna-key")).status], [200, 429]);

  const page = await open(browser, node, "/consumers/anna");
  await page.getByRole("row", { name: /1\/year all · credential \w+ 1 of 1/ }).waitFor();
  await page.getByRole("button", { name: "Reset", exact: true }).click();
  await page.getByRole("button", { name: "Reset quotas" }).click();
  await page.getByText("Reset the quotas").waitFor();
  assert.equal((await send("anna-key")).status, 200);

  for (const [choice, text] of [
    ["7 days", /^in [67] days/],
    ["No limit", "Never"],
  ]) {
    await page.getByRole("button", { name: "Expiry of" }).click();
    await page.getByRole("radio", { name: choice }).check();
    await page.getByRole("button", { name: "Set expiry" }).click();
    await page.getByRole("cell", { name: text }).waitFor();
  }
  assert.equal((await node.get("/key-auths/anna-key")).ttl, null);
  await close(page);
});
