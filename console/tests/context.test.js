// Pages take their surroundings into account: sticky bars, a form's scope, and the node's state.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, launch, open, settle, start, test } from "./support.js";

let browser;
let node;

before(async () => {
  [browser, node] = await Promise.all([launch(), start()]);
  for (const name of ["a", "b"]) {
    await node.add("/services", { name, url: "http://127.0.0.1:9" });
    const route = { name: `get-${name}`, methods: ["GET"], hosts: ["a.com", "b.com"] };
    await node.add(`/services/${name}/routes`, route);
  }
  const consumers = Array.from({ length: 30 }, (_, at) => ({ username: `c${at}` }));
  await node.addAll("/consumers", consumers);
});

after(async () => {
  await browser?.close();
  node?.stop();
});

function coveredFocus() {
  const focused = document.activeElement;
  const { x, y, width, height } = focused.getBoundingClientRect();
  const front = document.elementFromPoint(x + width / 2, y + height / 2);
  const bar = front?.closest(".top, .savebar, .dock, thead");
  return bar && focused.closest("main") && !bar.contains(focused) ? focused.outerHTML : "";
}

test("no bar covers the focus", async () => {
  for (const width of [1920, 390]) {
    for (const path of ["/services/a/edit", "/consumers"]) {
      const page = await open(browser, node, path, { width });
      await page.setViewportSize({ width, height: 600 });
      await settle(page);
      if (path === "/consumers") await page.locator("tbody").getByRole("checkbox").first().check();
      else await page.getByRole("textbox").first().focus();
      for (let step = 0; step < 50; step++) {
        await page.keyboard.press(step < 25 ? "Tab" : "Shift+Tab");
        assert.equal(await page.evaluate(coveredFocus), "", `${path} at ${width}`);
      }
      await close(page);
    }
  }
});

test("a route with cors isn't told to add OPTIONS, as it gets preflights without", async () => {
  const route = await node.add("/services/a/routes", { paths: ["/post"], methods: ["POST"] });
  await node.add(`/routes/${route.id}/plugins`, { name: "cors" });
  const headers = { Origin: "http://app.test", "Access-Control-Request-Method": "POST" };
  assert.equal((await fetch(`${node.proxy}/post`, { method: "OPTIONS", headers })).status, 200);

  const page = await open(browser, node, `/routes/${route.id}/edit`);
  await page.getByText("POST", { exact: true }).waitFor();
  await settle(page);
  assert.equal(await page.getByText("Add OPTIONS").count(), 0);
  await close(page);
  await node.send("DELETE", `/routes/${route.id}`);
});

test("search ranks plugins by their names", async () => {
  const page = await open(browser, node, "/");
  await page.getByRole("button", { name: "Search" }).click();
  await page.getByLabel("Search everything").fill("log");
  for (const name of [/http-\s?log/, /file-\s?log/]) {
    await page.getByRole("option", { name }).waitFor();
  }
  await page.getByLabel("Search everything").fill("ratelimit");
  await page.locator("#hit-0").getByText("rate-limiting", { exact: true }).waitFor();
  await close(page);
});

test("summaries of health checks, hosts and the connection are accurate", async () => {
  const active = { type: "tcp", healthy: { interval: 5 }, unhealthy: { http_failures: 2 } };
  await node.add("/upstreams", { name: "u", healthchecks: { active } });
  const page = await open(browser, node, "/upstreams/u");
  await page.getByText("never marks a target unhealthy").waitFor();
  await page.goto(`${node.console}/routes/get-a`);
  await page.locator("dd", { hasText: "a.com, b.com" }).waitFor();
  node.kill();
  await page.getByText("Disconnected from").waitFor();
  await close(page);
});
