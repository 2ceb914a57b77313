// Searches find what people mean, and lists show what matters.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { certificate, close, launch, open, start, test } from "./support.js";

let browser;
let node;

before(async () => {
  [browser, node] = [await launch(), await start()];
  await node.add("/services", { name: "shop", url: "http://127.0.0.1:9", retries: 0 });
  for (const name of ["prod", "non-prod", "products"]) {
    await node.add("/services/shop/routes", { name, paths: [`/${name}`], tags: [name] });
  }
  await node.add("/routes/prod/plugins", { name: "key-auth" });
  await node.add("/routes/products/plugins", { name: "key-auth-enc" });
  await node.add("/consumers", { username: "acme", custom_id: "0oa8f3Kq2ZxT7bW1d5d7" });
  await node.add("/consumers/acme/key-auth", { key: "s3cret" });
});

after(async () => {
  await browser?.close();
  node?.stop();
});

test("the console and the gateway find the same routes", async () => {
  const sizes = { "tag:prod": 1, "plugin:key-auth": 1, "path:/prod": 2, "name:non": 1, prod: 3 };
  for (const [q, size] of Object.entries(sizes)) {
    assert.equal((await node.get(`/routes?q=${q}`)).data.length, size, q);
    const page = await open(browser, node, `/services?q=${q}`);
    await page.getByText(`1 service, ${size} route`).waitFor();
    await close(page);
  }
});

test("pasted paths get into the address, but keys don't", async () => {
  const unknown = "k7QdPq81xyzKJ22kd9f2c";
  for (const [path, text, result] of [
    ["/consumers", "apikey: s3cret", /\/consumers\/[\w-]+$/],
    ["/services", "/api/v1/orders-export", /q=.*orders-export/],
    ["/consumers", "0oa8f3Kq2ZxT7bW1d5d7", /q=0oa8/],
    ["/consumers", "mobile-app-prod-2026", /q=mobile/],
    ["/changes", "PaymentServiceV2", /q=Payment/],
    ["/services", "tag:auth:oidc", /q=tag/],
    ["/services", unknown],
    ["/changes", unknown],
  ]) {
    const page = await open(browser, node, path);
    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await page.evaluate((own) => navigator.clipboard.writeText(own), text);
    await page.locator("[data-filter]").press("Control+v");
    if (result) await page.waitForURL(result);
    else await page.getByText("No consumer has this key").waitFor();
    assert.doesNotMatch(page.url(), /s3cret|k7Qd/);
    await close(page);
  }
});

test("certificates without an SNI say so, and the search leads to their tabs", async () => {
  await node.add("/certificates", certificate(["unused.test"], 90));
  const { id } = await node.add("/certificates", certificate(["client.test"], 90));
  await node.add("/upstreams", { name: "pool", client_certificate: { id } });
  const page = await open(browser, node, "/certificates");
  await page.getByRole("link", { name: "No SNI (unused.test)" }).waitFor();
  await page.getByRole("link", { name: "Client certificate (client.test)" }).waitFor();
  await page.goto(`${node.console}/create/certificates`);
  await page.getByText("Without an SNI").waitFor();
  await page.keyboard.press("Control+k");
  for (const name of ["Vaults", "SNIs", "Key sets", "CA certificates"]) {
    await page.getByLabel("Search everything").fill(name.toLowerCase());
    await page.getByRole("option", { name, exact: true }).waitFor();
  }
  await close(page);
});

test("a pasted certificate fills in its SNIs", async () => {
  const { cert, key } = certificate(["shop.test", "*.shop.test"], 30);
  const page = await open(browser, node, "/create/certificates");
  await page.locator('[id="entity.cert"]').fill(cert);
  await page.locator('[id="entity.key"]').fill(key);
  await page.getByText("Without an SNI").waitFor({ state: "detached" });
  await page.getByRole("button", { name: "Create certificate" }).click();
  await page.getByText("Created certificate").waitFor();
  assert.equal((await node.get("/snis/*.shop.test")).name, "*.shop.test");
  await close(page);
});

test("a certificate that is saved at once gets its SNIs too", async () => {
  const { cert, key } = certificate(["quick.test"], 30);
  const page = await open(browser, node, "/create/certificates");
  await page.locator('[id="entity.cert"]').fill(cert);
  await page.locator('[id="entity.key"]').fill(key);
  await page.keyboard.press("Control+Enter");
  await page.getByText("Created certificate").waitFor();
  const { tls } = await node.add("/explain", { url: "https://quick.test/" });
  assert.equal(tls.certificate.sni, "quick.test");
  await close(page);
});

test("a search for rate limit opens the plain plugin", async () => {
  const page = await open(browser, node, "/plugins?q=rate+limit");
  await page.locator(".plug").first().waitFor();
  await page.locator("[data-filter]").press("Enter");
  await page.waitForURL(/plugins\/rate-limiting$/);
  await close(page);
});

test("rejections don't push failures out of the recent errors", async () => {
  await fetch(`${node.proxy}/prod?apikey=s3cret`);
  for (let sent = 0; sent < 12; sent++) await fetch(`${node.proxy}/prod`);
  const page = await open(browser, node, "/routes/prod");
  const errors = page.getByRole("table", { name: "Recent errors" });
  await errors.getByRole("cell", { name: "502", exact: true }).waitFor();
  await close(page);
});

test("searches find a service by host and port, and the forms for new entities", async () => {
  const page = await open(browser, node, "/services?q=127.0.0.1:9");
  await page.getByText("1 service, 3 routes").waitFor();
  await page.keyboard.press("Control+k");
  await page.getByLabel("Search everything").fill("new route");
  await page.getByRole("option", { name: /New\s*route/ }).click();
  await page.getByRole("heading", { name: "New route", level: 1 }).waitFor();
  await close(page);
});
