// Tools from an OpenAPI description.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, launch, open, problems, rpc, start, test, upstream } from "./support.js";

const DESCRIPTION = `
openapi: 3.0.3
info: { title: Shop }
paths:
  /orders:
    get: { operationId: listOrders, summary: Lists orders, tags: [sales] }
    post:
      operationId: importOrders
      requestBody: { content: { multipart/form-data: {} } }
  /warehouses/{warehouse_id}/shelves/{shelf_id}/articles/{article_id}:
    delete: { operationId: removeArticleFromShelfOfWarehouseWithoutNotifyingAnyone }
`;

let browser;
let node;
let api;

before(async () => {
  [browser, node, api] = [await launch(), await start(), await upstream()];
  await node.add("/consumers", { username: "agent" });
  await node.add("/consumers/agent/key-auth", { key: "agent-key" });
});

after(async () => {
  await browser?.close();
  node?.stop();
  api?.close();
});

test("the tools that are picked from a pasted or chosen description work", async () => {
  for (const width of [390, 1280]) {
    const page = await open(browser, node, "/new?for=mcp", { width });
    await page.getByRole("link", { name: "OpenAPI description" }).click();
    const text = page.getByRole("textbox", { name: "OpenAPI description" });
    await text.fill("services: []");
    await page.getByText("Not an OpenAPI specification").waitFor();

    if (width === 390) await text.fill(DESCRIPTION);
    else {
      const file = { name: "shop.yaml", mimeType: "text/yaml", buffer: Buffer.from(DESCRIPTION) };
      await page.getByLabel("OpenAPI file").setInputFiles(file);
    }
    const skipped = await page.getByRole("list", { name: "Skipped operations" }).innerText();
    assert.match(skipped, /importOrders.*multipart\/form-data/s);
    assert.deepEqual(await problems(page), []);

    if (width === 390) await page.getByRole("checkbox", { name: "listOrders" }).check();
    else {
      await page.getByLabel("Filter tools").fill("sales");
      await page.getByRole("button", { name: "Select 1" }).click();
    }
    await page.getByLabel("URL of the API").fill(`http://127.0.0.1:${api.address().port}/v1`);
    await page.getByLabel("Name", { exact: true }).fill(`shop-${width}`);
    await page.getByRole("button", { name: "Create 1 tool" }).click();
    await page.getByRole("table", { name: "Tools" }).getByText("listOrders").waitFor();
    await close(page);

    const url = `${node.proxy}/shop-${width}-mcp`;
    const { tools } = await rpc(url, "agent-key", "tools/list");
    assert.deepEqual(
      tools.map(({ name }) => name),
      ["listOrders"],
    );
    const { content } = await rpc(url, "agent-key", "tools/call", { name: "listOrders" });
    assert.equal(content[0].text, "hello from /v1/orders");
    assert.equal(await rpc(url, "wrong-key", "tools/list"), undefined);
  }
});
