// What the pages of upstreams, certificates and consumers say about less common configurations.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { certificate, close, launch, open, start, test } from "./support.js";

let browser;
let node;

before(async () => {
  [browser, node] = [await launch(), await start()];
});

after(async () => {
  await browser?.close();
  node?.stop();
});

test("an upstream only falls below its threshold after a question, and says so", async () => {
  const healthchecks = { threshold: 60, passive: { unhealthy: { timeouts: 3 } } };
  await node.add("/upstreams", { name: "pool", healthchecks });
  for (const port of [8, 9])
    await node.add("/upstreams/pool/targets", { target: `127.0.0.1:${port}` });
  const page = await open(browser, node, "/upstreams/pool");
  await page.getByRole("button", { name: "Healthy 127.0.0.1:9" }).click();
  await page.getByRole("button", { name: "Mark unhealthy" }).click();
  const question = page.locator("dialog", { hasText: "pool needs more than 60%" });
  await question.getByRole("button", { name: "Mark unhealthy" }).click();
  await page.getByText("Requests fail with 503 until more than 60%").waitFor();
  await close(page);
});

test("wildcard SNIs are covered, and a client certificate names its users", async () => {
  const snis = ["*", "Shop.test", "shop.*", "img.test"];
  const own = certificate(["shop.test"], 90);
  const { id } = await node.add("/certificates", { ...own, snis });
  await node.add("/services", { name: "bank", url: "https://a.test", client_certificate: { id } });
  const page = await open(browser, node, `/certificates/${id}`);
  await page.getByRole("button", { name: "Replace" }).click();
  await page.getByLabel("Certificate and private key as text").fill(own.cert + own.key);
  await page.getByText("Not valid for img.test, which clients use.").waitFor();
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByRole("button", { name: "Delete" }).click();
  await page.getByText("This is the client certificate of 1 service (bank).").waitFor();
  await close(page);
});

test("issuers are readable, and a hashed key is rotated despite a lost response", async () => {
  await node.add("/consumers", { username: "acme" });
  await node.add("/consumers/acme/jwt", { key: "https://login.test/" });
  await node.add("/consumers/acme/key-auth-enc", { key: "first" });
  const page = await open(browser, node, "/consumers/acme");
  await page.getByRole("cell", { name: "https://login.test/", exact: true }).waitFor();
  const lose = async (route) => {
    await node.add("/batch", route.request().postDataJSON());
    await route.abort();
  };
  await page.route("**/api/batch", lose, { times: 1 });
  await page.getByRole("button", { name: "Rotate" }).click();
  await page.getByRole("button", { name: "Add new key" }).click();
  await page.getByText("Check whether your change was saved").waitFor();
  await page.getByRole("button", { name: "Add new key" }).click();
  await page.locator("code.secret").waitFor();
  assert.equal((await node.get("/consumers/acme/key-auth-enc")).data.length, 2);
  await close(page);
});

test("a key set links to its keys", async () => {
  await node.add("/key-sets", { name: "signing" });
  const jwk = JSON.stringify({ kty: "oct", kid: "1", k: "c2VjcmV0" });
  await node.add("/key-sets/signing/keys", { name: "first", kid: "1", jwk });
  const page = await open(browser, node, "/key-sets/signing");
  await page.getByRole("table", { name: "Keys" }).getByRole("link", { name: "first" }).click();
  await page.getByRole("heading", { name: "first", level: 1 }).waitFor();
  await close(page);
});
