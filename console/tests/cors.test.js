// A real browser calls the proxy from another origin.

import assert from "node:assert/strict";
import { launch, start, test, upstream } from "./support.js";

test("a page can call a route that only lists POST, if cors allows its origin", async (context) => {
  const [browser, node, service, site] = await Promise.all([
    launch(),
    start(),
    upstream(),
    upstream(),
  ]);
  context.after(async () => {
    await browser.close();
    node.stop();
    service.close();
    site.close();
  });

  const port = site.address().port;
  await node.add("/services", { name: "api", url: `http://127.0.0.1:${service.address().port}` });
  await node.add("/services/api/routes", { paths: ["/message"], methods: ["POST"] });
  const config = { origins: [`http://127.0.0.1:${port}`], credentials: true };
  await node.add("/services/api/plugins", { name: "cors", config });

  // A body in JSON makes the browser send a preflight request first.
  const page = await browser.newPage();
  const callFrom = async (origin) => {
    await page.goto(origin);
    return page.evaluate(async (url) => {
      const headers = { "Content-Type": "application/json" };
      const request = { method: "POST", headers, body: "{}", credentials: "include" };
      return fetch(url, request).then(
        (response) => response.text(),
        () => "blocked",
      );
    }, `${node.proxy}/message`);
  };

  assert.equal(await callFrom(`http://127.0.0.1:${port}`), "hello from /");
  assert.equal(await callFrom(`http://localhost:${port}`), "blocked");
});
