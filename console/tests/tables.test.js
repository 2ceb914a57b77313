// Tables on laptops, with names and summaries of a realistic length.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, launch, open, settle, start, test } from "./support.js";

const PATH = "/api/v1/orders-export";
let browser;
let node;
let unnamed;

before(async () => {
  [browser, node] = [await launch(), await start()];
  await node.add("/services", { name: "orders", url: "http://orders.test" });
  await node.add("/services/orders/routes", { name: "orders-export", paths: [PATH] });
  await node.add("/services/orders/plugins", { name: "jwt" });
  await node.add("/services/orders/plugins", { name: "acl", config: { allow: ["partners"] } });
  await node.add("/plugins", { name: "rate-limiting", config: { minute: 100, hour: 5000 } });
  await node.add("/consumers", { username: "anna" });
  unnamed = await node.add("/services/orders/routes", { paths: ["/api/v1/invoices"] });
  await node.add(`/routes/${unnamed.id}/plugins`, { name: "cors" });
});

after(async () => {
  await browser?.close();
  node?.stop();
});

test("tables fit their sections and show whole paths", async () => {
  for (const width of [1280, 1366]) {
    for (const path of ["/services", "/services/orders"]) {
      const page = await open(browser, node, path, { width });
      const cell = page.getByRole("cell", { name: PATH });
      await cell.waitFor();
      await settle(page);
      const fits = await cell.evaluate((own) =>
        [own, own.closest("table").parentElement].map((box) => box.scrollWidth <= box.clientWidth),
      );
      assert.deepEqual(fits, [true, true], `${path} at ${width} px`);
      await close(page);
    }
  }
});

test("the access of a route isn't cut off", async () => {
  const page = await open(browser, node, "/services", { width: 1366 });
  const cell = page.getByRole("cell", { name: "allow: partners" }).first();
  assert.ok(await cell.evaluate((own) => own.scrollWidth <= own.clientWidth));
  await close(page);
});

test("long names that only differ at the end can be told apart", async () => {
  const name = "customer-notification-preferences-europe-west-production";
  for (const end of ["list", "item"]) {
    await node.add("/services/orders/routes", {
      name: `${name}-${end}`,
      paths: [`/${name}/${end}`],
    });
  }

  for (const width of [390, 1366]) {
    const page = await open(browser, node, "/services", { width });
    const link = page.getByRole("link", { name: `${name}-item` });
    const shortened = link.locator('[data-end="-item"]');
    const [{ width: room }, cell] = [await shortened.boundingBox(), await link.boundingBox()];
    assert.ok(room > 120 && room <= cell.width + 1, `${room} px for the name at ${width} px`);
    await close(page);
  }
});

test("routes without a name are shown by their paths", async () => {
  for (const [path, role] of [
    ["/consumers/anna", "link"],
    ["/plugins?view=used", "link"],
    [`/routes/${unnamed.id}`, "heading"],
  ]) {
    const page = await open(browser, node, path);
    await page.getByRole(role, { name: "/api/v1/invoices" }).waitFor();
    await close(page);
  }
});
