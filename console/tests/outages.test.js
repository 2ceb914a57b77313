// What the console does if a proxy responds instead of the gateway, or a response is lost.

import { after, before } from "node:test";
import { close, launch, open, settle, start, test } from "./support.js";

const BAD_GATEWAY = { status: 502, contentType: "text/html", body: "Bad Gateway" };
let browser;
let node;

before(async () => {
  [browser, node] = [await launch(), await start()];
  await node.add("/services", { name: "pay", url: "http://127.0.0.1:1" });
  await node.add("/services/pay/routes", { name: "checkout", paths: ["/checkout"] });
});

after(async () => {
  await browser?.close();
  node?.stop();
});

test("a proxy's response is no sign of life", async () => {
  const page = await open(browser, node, "/consumers");
  await page.getByRole("navigation", { name: "Main" }).waitFor();
  for (const response of [
    BAD_GATEWAY,
    { status: 503, json: { message: "failure to get a peer from the ring-balancer" } },
    { status: 200, contentType: "text/html", body: "Sign in" },
    { status: 302, headers: { Location: "https://sso.test/" } },
  ]) {
    const pattern = /\/(api\/|session)/;
    await page.route(pattern, (route) => route.fulfill(response));
    await page.getByText("The gateway doesn't respond.").waitFor();
    const { username } = await node.add("/consumers", { username: `during-${response.status}` });
    await page.unroute(pattern);
    await page.getByText(username).first().waitFor();
  }
  await close(page);
});

test("lists follow changes if a proxy buffers the events", async () => {
  const page = await open(browser, node, "/consumers");
  await settle(page);
  await page.route("**/api/events", () => {});
  await page.reload();
  await page.getByRole("navigation", { name: "Main" }).waitFor();
  await page.waitForTimeout(2_000);
  await node.add("/consumers", { username: "unannounced" });
  await page.getByText("unannounced").first().waitFor({ timeout: 40_000 });
  await close(page);
});

test("forms and charts that failed to load are retried", async () => {
  await fetch(`${node.proxy}/checkout`);
  const failure = { status: 500, headers: { "X-Troop-Console": "1" }, json: {} };
  for (const [path, pattern, shown] of [
    [
      "/create/services",
      /\/api\/schemas\/services/,
      (page) => page.getByRole("textbox", { name: "Host" }),
    ],
    ["/routes/checkout", /chart\.js$/, (page) => page.locator(".plot canvas")],
  ]) {
    const page = await open(browser, node, "/nowhere");
    await page.route(pattern, (route) => route.fulfill(failure), { times: 1 });
    await page.goto(node.console + path);
    await shown(page).first().waitFor();
    await close(page);
  }
});

test("a new service whose response was lost is recognized", async () => {
  const page = await open(browser, node, "/new");
  await page.getByRole("textbox", { name: "Service URL" }).fill("http://127.0.0.1:1");
  await page.getByRole("textbox", { name: "Path" }).fill("/lossy");
  const lose = (route) => route.fetch().then(() => route.fulfill(BAD_GATEWAY));
  await page.route("**/api/batch", lose, { times: 1 });
  const create = page.getByRole("button", { name: "Create service" });
  await create.click();
  await page.getByText("Check whether your change was saved").waitFor();
  await create.click();
  await page.getByRole("link", { name: "Open route" }).waitFor();
  await close(page);
});
