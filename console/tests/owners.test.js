// Entities that come from Kubernetes objects.
//
// Only the ingress controller may set the tag of an owner, so the page gets responses in which an
// ordinary tag is replaced by it. tests/stock/kubernetes tests the responses of a real controller.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, launch, open, problems, start, test } from "./support.js";

const OWNER = "Ingress shop/web";

let browser;
let node;
let route;
let plugin;

before(async () => {
  [browser, node] = [await launch(), await start()];
  const tags = ["owned"];
  await node.add("/services", { name: "shop", url: "http://127.0.0.1:9", tags });
  route = await node.add("/services/shop/routes", { name: "web", paths: ["/"], tags });
  const limit = { name: "rate-limiting", config: { minute: 7 }, tags };
  plugin = await node.add("/routes/web/plugins", limit);
});

after(async () => {
  await browser?.close();
  node?.stop();
});

/** Adds what the gateway says about owned entities to a part of a response. */
function withOwners(_key, value) {
  if (value === "owned") return "troop:owner=Ingress:shop:web";
  const isMention = [route.id, plugin.id].includes(value?.id) && value.name && !value.tags;
  return isMention ? { ...value, owner: OWNER } : value;
}

/** Opens a page that gets such responses. */
async function openWithOwners() {
  const page = await open(browser, node, "/cluster");
  await page.route(/\/api\/(routes|services|plugins|changes|explain)/, async (intercepted) => {
    const response = await intercepted.fetch();
    await intercepted.fulfill({ response, json: JSON.parse(await response.text(), withOwners) });
  });
  return page;
}

test("pages name the Kubernetes object of an entity, and offer no change of it", async () => {
  const [change] = (await node.get("/changes?size=1")).data;
  const page = await openWithOwners();
  const main = page.locator("main");

  for (const [path, content] of [
    ["/services", "7/min per IP"],
    ["/explain?route=web", "Matched"],
    [`/changes/${change.id}`, "View the configuration before this"],
    [`/plugins/${plugin.id}`, "minute: 7"],
    ["/routes/web/edit", "edit that object in Kubernetes"],
    ["/routes/web", "In execution order"],
  ]) {
    await page.goto(node.console + path);
    await main.getByText(content).first().waitFor();
    await main.getByText(`From ${OWNER}`, { exact: true }).first().waitFor();

    const name = /^(Edit|Delete|Revert|Disable|Save)\b/;
    const offers = main.getByRole("button", { name }).or(main.getByRole("link", { name }));
    assert.deepEqual(await offers.allInnerTexts(), [], path);
  }

  assert.equal(await page.getByRole("switch").getAttribute("aria-disabled"), "true");
  await page.setViewportSize({ width: 390, height: 900 });
  assert.deepEqual(await problems(page), []);
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await close(page);
});
