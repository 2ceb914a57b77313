// The console in a real browser with a real gateway: what people do with it, by mouse and keyboard.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { gzipSync } from "node:zlib";
import { certificate, close, launch, open as openAt, test } from "./support.js";
import { COLOR_RULES, problems, scrollsSideways, start, upstream } from "./support.js";

const CONSUMERS = 1_500;

/** The limit for the files that the first view needs, compressed, in bytes. */
const FIRST_VIEW = 150_000;

let browser;
let gateway;
let service;

function open(path, { node = gateway, ...options } = {}) {
  return openAt(browser, node, path, options);
}

before(async () => {
  [browser, gateway, service] = [await launch(), await start(), await upstream()];
  const url = `http://127.0.0.1:${service.address().port}`;
  await gateway.add("/upstreams", { name: "pool" });
  await gateway.add("/upstreams/pool/targets", { target: "127.0.0.1:9" });
  await gateway.add("/services", { name: "payments", url });
  await gateway.add("/services/payments/routes", { name: "checkout", paths: ["/checkout"] });
  await gateway.add("/services/payments/plugins", { name: "key-auth" });
  const limit = await gateway.add("/routes/checkout/plugins", {
    name: "rate-limiting",
    config: { minute: 600 },
  });
  gateway.limit = limit.id;
  await gateway.add("/consumer_groups", { name: "partners" });
  const names = Array.from({ length: CONSUMERS }, (_, at) => `client-${at}`);
  await gateway.addAll(
    "/consumers",
    names.map((username) => ({ username })),
  );
  await gateway.add("/consumers/client-7/key-auth", { key: "a-long-secret-key" });
  const { id, key } = await gateway.add("/certificates", certificate(["pay.test"], 90));
  await gateway.add("/vaults", { name: "env", prefix: "secrets" });
  await gateway.add("/keys", { name: "signing", kid: "1", pem: { private_key: key } });
  const request = (await fetch(`${gateway.proxy}/checkout`)).headers.get("X-Kong-Request-Id");
  PAGES.push(`/certificates/${id}`, `/requests/${request}`, `/plugins/${limit.id}`);
});

after(async () => {
  await browser?.close();
  gateway?.stop();
  service?.close();
});

const PAGES = [
  "/",
  "/services",
  "/services/payments",
  "/routes/checkout",
  "/routes/checkout/edit",
  "/services?view=unused",
  "/upstreams",
  "/upstreams/pool",
  "/consumers",
  "/consumers?open=client-7",
  "/consumers/client-7",
  "/consumer_groups/partners",
  "/plugins",
  "/plugins?view=used",
  "/create/plugins/openid-connect",
  "/create/upstreams",
  "/create/key-auth?consumers=client-7",
  "/certificates",
  "/vaults",
  "/keys",
  "/changes",
  "/requests",
  "/usage",
  "/approvals",
  "/connections",
  "/users",
  "/roles",
  "/audit",
  "/cluster",
  "/explain?url=http%3A%2F%2Flocalhost%2Fcheckout",
  "/explain?url=https%3A%2F%2Flocalhost%2Fcheckout",
  "/new",
];

// in two parts, to stay far below the time limit on a busy machine
for (const half of [0, 1]) {
  test(`no page has accessibility violations or scrolls sideways (${half + 1} of 2)`, async () => {
    const found = [];
    const page = await open("/");
    const resize = (width) => page.setViewportSize({ width, height: 900 });
    for (const path of PAGES.filter((_, at) => at % 2 === half)) {
      await resize(1440);
      await page.goto(gateway.console + path);
      await page.locator("main :is(h1, h2):visible").first().waitFor();
      await page.locator(".sk").first().waitFor({ state: "hidden" });
      for (const width of [1440, 1920, 1000, 800, 390]) {
        await resize(width);
        if (await scrollsSideways(page)) found.push([path, width, "scrolls sideways"]);
        if (width !== 1440 && width !== 390) continue;
        for (const [colorScheme, rules] of [["dark", COLOR_RULES], ["light"]]) {
          await page.emulateMedia({ colorScheme });
          for (const each of await problems(page, rules))
            found.push([path, width, colorScheme, each]);
        }
      }
    }
    await close(page);
    assert.deepEqual(found, []);
  });
}

test("the first view is small", async () => {
  const page = await open("/");
  await page.locator(".lanes .plot canvas").first().waitFor();
  const loaded = await page.evaluate(() =>
    performance.getEntriesByType("resource").map((resource) => resource.name),
  );
  const files = [gateway.console, ...loaded.filter((url) => !/\/(api\/|session$)/.test(url))];
  const sizes = files.map(async (url) => {
    const response = await fetch(url);
    return gzipSync(await response.arrayBuffer()).length;
  });
  const size = (await Promise.all(sizes)).reduce((sum, each) => sum + each, 0);
  assert.ok(files.length > 3 && size < FIRST_VIEW, `${size} bytes in ${files.length} files`);
  await close(page);
});

test("charts show nothing for the time before the node started", async () => {
  const page = await open("/");
  assert.equal(await page.locator(".lanes td").first().textContent(), "–");
  await close(page);
});

test("a developer gets from N to a working request in a few steps, by keyboard", async () => {
  const page = await open("/");
  await page.locator("h2.big").waitFor();
  await page.keyboard.press("n");
  const url = page.getByRole("textbox", { name: "Service URL" });
  await url.fill(`http://127.0.0.1:${service.address().port}`);
  await page.getByRole("textbox", { name: "Path" }).fill("/invoices");
  await page.getByText("Available").waitFor();
  await page.getByRole("textbox", { name: "Requests" }).fill("100");
  await page.keyboard.press("Control+Enter");
  await page.getByText("invoices is ready").waitFor();
  const command = await page.locator("pre.diff").innerText();
  const [, address] = command.match(/'(http[^']+)'/);
  const [, key] = command.match(/apikey: (\w+)/);
  const response = await fetch(`${address}/7`, { headers: { apikey: key } });
  assert.equal(await response.text(), "hello from /7");
  assert.equal(response.headers.get("x-ratelimit-limit-minute"), "100");
  assert.equal((await fetch(address)).status, 401);
  await close(page);
});

test("errors appear at their field, and a saved change can be undone", async () => {
  const page = await open(`/plugins/${gateway.limit}`);
  const hour = page.getByRole("spinbutton", { name: "hour" });
  await hour.fill("5");
  await page
    .getByText("+ hour: 5")
    .or(page.locator(".diff .a", { hasText: "hour: 5" }))
    .first()
    .waitFor();
  await page.keyboard.press("Control+Enter");
  await page.getByText("The limit for hour(5.0) cannot be lower").waitFor();
  assert.equal(await hour.getAttribute("aria-invalid"), "true");
  await hour.fill("5000");
  await gateway.send("PATCH", `/plugins/${gateway.limit}`, { config: { second: 50 } });
  await page.getByRole("button", { name: "Save changes" }).click();
  await page.getByText("Saved").waitFor();
  const read = async () => (await fetch(`${gateway.admin}/plugins/${gateway.limit}`)).json();
  const { config } = await read();
  assert.deepEqual([config.second, config.hour], [50, 5000], "the other change is kept");
  await page.getByRole("button", { name: "Undo" }).click();
  await page.getByText("Reverted").waitFor();
  assert.equal((await read()).config.hour, null);
  await close(page);
});

test("a form sends only what was edited, and merges changes of others", async () => {
  const page = await open("/services/payments/edit");
  const path = page.getByRole("textbox", { name: "Path" });
  await path.fill("/v2");
  const other = { method: "PATCH", headers: { "Content-Type": "application/json" } };
  await fetch(`${gateway.admin}/services/payments`, { ...other, body: '{"retries": 3}' });
  await page.getByRole("button", { name: "YAML" }).click();
  const text = page.getByRole("textbox", { name: "The service as YAML" });
  await text.fill((await text.inputValue()).replace("/v2", "/v3"));
  await page.getByRole("button", { name: "Save changes" }).click();
  await page.getByText("Saved").waitFor();
  const saved = await (await fetch(`${gateway.admin}/services/payments`)).json();
  assert.deepEqual([saved.path, saved.retries], ["/v3", 3]);
  await close(page);
});

test("changes of the same field appear side by side", async () => {
  await gateway.add("/services", { name: "shared", url: "http://shared.test/a" });
  const page = await open("/services/shared/edit");
  await page.getByRole("textbox", { name: "Host" }).fill("mine.test");
  await page.getByRole("textbox", { name: "Path" }).fill("/mine");
  const theirs = { host: "theirs.test", path: "/theirs", retries: 1 };
  await gateway.send("PATCH", "/services/shared", theirs);
  await page.getByRole("button", { name: "Save changes" }).click();
  assert.ok(await page.getByRole("radio", { name: "Your change /mine" }).isChecked());
  await page.getByRole("radio", { name: "Their change theirs.test" }).check();
  assert.equal(await page.getByRole("textbox", { name: "Host" }).inputValue(), "theirs.test");
  assert.deepEqual(await problems(page), []);
  await page.getByRole("button", { name: "Save changes" }).click();
  await page.getByText("Saved").waitFor();
  const { host, path, retries } = await gateway.get("/services/shared");
  assert.deepEqual({ host, path, retries }, { ...theirs, path: "/mine" });
  await close(page);
});

test("a service is edited in place, and a route has tabs", async () => {
  const page = await open("/services/payments");
  await page.getByRole("button", { name: "Edit Retries" }).click();
  const retries = page.getByRole("spinbutton", { name: "Retries" });
  await retries.fill("-1");
  await page.keyboard.press("Enter");
  await page.getByText("value should be between").waitFor();
  assert.deepEqual(await problems(page), []);
  await retries.fill("9");
  await page.keyboard.press("Enter");
  await page.getByText("Saved").waitFor();
  assert.equal((await gateway.get("/services/payments")).retries, 9);
  // the focus is on the button again
  await page.keyboard.press("Enter");
  await retries.fill("1");
  await page.keyboard.press("Escape");
  await retries.waitFor({ state: "hidden" });

  await fetch(`${gateway.proxy}/checkout?apikey=a-long-secret-key`);
  await page.getByRole("link", { name: "checkout", exact: true }).first().click();
  const tabs = page.getByRole("navigation", { name: "Parts of this page" });
  for (const [name, text] of [
    ["Plugins 2", "In execution order"],
    ["Changes", /retries \d → 9/],
    ["YAML", "minute: 600"],
    ["Consumers", "client-7"],
  ]) {
    await tabs.getByRole("link", { name }).click();
    await page.getByText(text).waitFor();
  }
  assert.deepEqual(await problems(page), []);
  await close(page);
});

test("changes are found by text, entity and person", async () => {
  await gateway.send("PATCH", "/upstreams/pool", { slots: 77 });
  await gateway.add("/consumers", { username: "latest" });
  const page = await open("/changes");
  await page.getByRole("searchbox").fill("POOL slots");
  await page.getByRole("link", { name: /pool slots [\d,]+ → 77/ }).waitFor();
  assert.equal(await page.locator("[data-row]").count(), 1);
  await page.getByRole("combobox", { name: "Person" }).selectOption({ label: "Admin API" });
  await page.getByRole("combobox", { name: "Kind of entity" }).selectOption("routes");
  await page.getByText("No such changes").waitFor();
  assert.match(page.url(), /q=POOL\+slots&source=admin_api&entity=routes/);
  await close(page);
});

test("an explanation shows how the request changes on its way", async () => {
  const page = await open("/explain?url=http%3A%2F%2Flocalhost%2Fcheckout%2Fcart");
  await page.locator(".diff .d", { hasText: "GET /checkout/cart" }).waitFor();
  await page.locator(".diff .a", { hasText: /GET (\/v3)?\/cart/ }).waitFor();
  await page.getByRole("row", { name: /key-auth .* 401 No API key found/ }).waitFor();
  await page.getByText(/aren't tried.*rate-limiting/).waitFor();
  await close(page);
});

test("an explanation has the TLS step, and the headers that the service gets", async () => {
  await gateway.add("/services/payments/routes", { name: "tagged", paths: ["/tagged"] });
  const config = { add: { headers: ["X-Shop:de"] } };
  await gateway.add("/routes/tagged/plugins", { name: "request-transformer", config });
  const page = await open("/explain?url=https%3A%2F%2Fshop.test%2Ftagged");
  await page.getByText("The default certificate, as no SNI matches shop.test").waitFor();
  await page.getByRole("row", { name: /request-transformer .* Sets X-Shop/ }).waitFor();
  await page.locator(".diff .a", { hasText: "X-Shop: de" }).waitFor();
  await page.locator(".diff .d", { hasText: "Host: shop.test" }).waitFor();
  await page.getByText("Changes by these plugins are unknown: key-auth").waitFor();
  await close(page);
});

test("changes of decK and manual ones have their own tabs", async () => {
  const headers = { "Content-Type": "application/json", "User-Agent": "decK/v1.64.0" };
  const body = JSON.stringify({ name: "synced" });
  await fetch(`${gateway.admin}/upstreams`, { method: "POST", headers, body });
  const page = await open("/changes?q=upstreams+created");
  await page.getByRole("link", { name: "decK 1" }).click();
  await page.getByRole("row", { name: /Upstream pool created/ }).waitFor({ state: "hidden" });
  await page.getByRole("row", { name: /Upstream synced created.* decK/ }).waitFor();
  await page.getByRole("link", { name: "Manual 1" }).click();
  await page.getByRole("row", { name: /Upstream pool created/ }).waitFor();
  assert.equal(await page.locator("[data-row]").count(), 1);
  await close(page);
});

test("a group's plugins have summaries, and a consumer near its limit is listed", async () => {
  const limit = { name: "rate-limiting", config: { day: 1 } };
  await gateway.add("/consumer_groups/partners/plugins", limit);
  await gateway.add("/consumer_groups/partners/consumers", { consumer: "client-9" });
  await gateway.add("/consumers/client-9/key-auth", { key: "key-of-9" });
  await gateway.add("/services/payments/routes", { name: "daily", paths: ["/daily"] });
  await fetch(`${gateway.proxy}/daily?apikey=key-of-9`);
  const page = await open("/consumer_groups/partners");
  await page.getByRole("row", { name: /rate-limiting 1\/day per consumer/ }).waitFor();
  while (!(await gateway.get("/near-limit")).data.length) await page.waitForTimeout(100);
  await page.goto(`${gateway.console}/consumers?view=near`);
  await page.getByRole("row", { name: /client-9 100% of 1\/day/ }).waitFor();
  assert.deepEqual(await problems(page), []);
  await close(page);
});

test("routes without traffic for 30 days are listed", async () => {
  const node = await start();
  for (const name of ["used", "unused"]) await node.add("/routes", { name, paths: [`/${name}`] });
  const page = await open("/services?view=unused", { node });
  await page.getByText("Uses are recorded since").waitFor();
  await page.getByRole("link", { name: /No traffic for 30 days\s0/ }).waitFor();
  await fetch(`${node.proxy}/used`);
  while (!(await node.get("/routes/used?usage=1")).last_used) await page.waitForTimeout(100);
  const json = { data: [], now: new Date(Date.now() + 31 * 86_400_000) };
  await page.route("**/api/alerts", (route) => route.fulfill({ json }));
  await page.reload();
  await page.getByRole("row", { name: /unused .* Not seen/ }).waitFor();
  await page.getByRole("link", { name: /No traffic for 30 days\s1/ }).waitFor();
  node.stop();
  await close(page);
});

test("people are asked before their edits are lost", async () => {
  const page = await open("/services/payments");
  await page.getByRole("link", { name: "Edit" }).click();
  const host = page.getByRole("textbox", { name: "Host" });
  await host.fill("other.test");
  const asked = new Promise((resolve) => page.once("dialog", resolve));
  await page.evaluate(() => history.back());
  await (await asked).dismiss();
  assert.equal(await host.inputValue(), "other.test");
  await page.getByRole("button", { name: "Discard" }).click();
  await page.getByRole("heading", { name: "Routes" }).waitFor();
  await close(page);
});

test("targets and keys are edited where they belong", async () => {
  const page = await open("/upstreams/pool");
  await page.getByRole("row", { name: "127.0.0.1:9" }).getByRole("link", { name: "Edit" }).click();
  await page.getByRole("spinbutton", { name: "Weight" }).fill("7");
  await page.getByRole("button", { name: "Save changes" }).click();
  await page.getByText("Saved").waitFor();
  const targets = await (await fetch(`${gateway.admin}/upstreams/pool/targets`)).json();
  assert.equal(targets.data[0].weight, 7);
  await page.goto(`${gateway.console}/consumers/client-8`);
  await page.getByRole("combobox", { name: "Add credential" }).selectOption("key-auth");
  await page.locator('[id="entity.key"][type=password]').fill("a-key-from-elsewhere");
  await page.getByRole("button", { name: "Add API key" }).click();
  await page.getByText("Added API key").waitFor();
  const keys = await (await fetch(`${gateway.admin}/consumers/client-8/key-auth`)).json();
  assert.equal(keys.data[0].key, "a-key-from-elsewhere");
  await close(page);
});

test("deleting a service says what else is deleted, and can be reverted", async () => {
  await gateway.add("/services", { name: "old", url: "http://old.test" });
  await gateway.add("/services/old/routes", { name: "old", paths: ["/old"] });
  const page = await open("/services/old");
  await page.getByRole("button", { name: "Delete" }).first().click();
  await page.getByText("This also deletes 1 route").waitFor();
  await page.getByRole("button", { name: "Delete 2 entities" }).click();
  await page.getByText("Deleted service old").waitFor();
  assert.equal((await fetch(`${gateway.admin}/routes/old`)).status, 404);
  await page.getByRole("button", { name: "Undo" }).click();
  await page.getByText("This restores 1 route without authentication").waitFor();
  await page.getByRole("button", { name: "Undo the change" }).click();
  await page.getByText("Reverted").waitFor();
  assert.equal((await fetch(`${gateway.admin}/routes/old`)).status, 200);
  await close(page);
});

test("any row of a long list is found by typing or scrolling", async () => {
  const page = await open("/consumers");
  await page.getByText(/^1,50\d consumers$/).waitFor();
  assert.ok((await page.locator("[data-row]").count()) < 100, "only the visible rows exist");
  await page.evaluate(() => scrollTo(0, document.body.scrollHeight));
  await page.getByRole("link", { name: "client-999", exact: true }).waitFor();
  await page.evaluate(() => scrollTo(0, 0));
  await page.keyboard.press("/");
  await page.keyboard.type("client-1234");
  await page.getByText("1 consumer", { exact: true }).waitFor();
  await page.locator("input[type=search]").blur();
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "client-1234" }).waitFor();
  await page.keyboard.press("Control+k");
  await page.keyboard.type("checkout");
  await page
    .getByRole("option", { name: /checkout/ })
    .first()
    .waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "checkout" }).waitFor();
  await close(page);
});

test("the tabs count more consumers than a page has", async () => {
  await gateway.add("/consumers/client-1400/key-auth", { ttl: 3_600 });
  const keys = (await gateway.get("/key-auths")).data;
  const owners = new Set(keys.map((key) => key.consumer.id)).size;
  const locked = ((await gateway.get("/consumers?total=1")).total - owners).toLocaleString("en-US");
  const page = await open("/consumers");
  await page.getByRole("link", { name: /^Expiring credentials\s1$/ }).waitFor();
  await page.getByRole("link", { name: /^Inactive for 90 days\s0$/ }).waitFor();
  await page.getByRole("link", { name: /^Near limit\s\d$/ }).waitFor();
  await page.getByRole("link", { name: new RegExp(`^No credentials\\s${locked}$`) }).click();
  await page.getByText(`${locked} consumers`).waitFor();
  await page.getByRole("checkbox").first().check();
  await page.getByText(new RegExp(`${locked}.* selected`)).waitFor();
  await close(page);
});

test("a consumer opens next to the list, or on its page if the screen is narrow", async () => {
  await fetch(`${gateway.proxy}/checkout?apikey=a-long-secret-key`);
  const page = await open("/consumers?q=client-7");
  const panel = page.getByRole("region", { name: "Open consumer" });
  await page.getByRole("link", { name: "client-70", exact: true }).click();
  await panel.getByText("No credentials yet").waitFor();
  await page.keyboard.press("k");
  await page.keyboard.press("Enter");
  await panel.getByRole("heading", { name: "client-7", exact: true }).waitFor();
  await page.reload();
  await panel.getByRole("row", { name: /key-auth a-…ey/ }).waitFor();
  await panel.getByRole("row", { name: /checkout .* Allowed/ }).waitFor();
  await panel.getByRole("img", { name: /^Requests: / }).waitFor();
  assert.match(await page.locator("tr[aria-current]").innerText(), /client-7\s/);
  await page.keyboard.press("Escape");
  await panel.waitFor({ state: "hidden" });
  assert.match(page.url(), /consumers\?q=client-7$/);

  await page.goto(`${gateway.console}/consumers?q=client-7&open=gone`);
  await panel.getByText("There is no such consumer").waitFor();
  await page.setViewportSize({ width: 1000, height: 900 });
  await panel.waitFor({ state: "hidden" });
  await page.getByRole("link", { name: "client-7", exact: true }).click();
  await page.waitForURL(/consumers\/client-7$/);
  await close(page);
});

test("an upstream shows the changes of its targets, also among others", async () => {
  await gateway.add("/upstreams", { name: "farm" });
  await gateway.add("/upstreams", { name: "next-door" });
  const requests = ["next-door", "farm"].map((name, at) => ({
    method: "POST",
    path: `/upstreams/${name}/targets`,
    body: { target: `127.0.0.1:${at + 1}` },
  }));
  await gateway.add("/batch", { requests });
  await gateway.send("DELETE", "/upstreams/farm/targets/127.0.0.1:2");
  const page = await open("/upstreams/farm");
  const history = page.locator("section", { hasText: "Recent changes" }).locator(".line a");
  await history.first().waitFor();
  assert.deepEqual(await history.allInnerTexts(), [
    "Target 127.0.0.1:2 of upstream farm deleted",
    "Target 127.0.0.1:2 of upstream farm created; 1 other entity changed",
    "Upstream farm created",
  ]);
  await close(page);
});

test("a consumer shows the changes of all kinds of its credentials", async () => {
  await gateway.add("/consumers", { username: "hanna" });
  await gateway.add("/consumers/hanna/hmac-auth", { username: "hanna-signs" });
  const page = await open("/consumers/hanna");
  const history = page.locator("section", { hasText: "Recent changes" }).locator(".line a");
  await history.filter({ hasText: "hanna-signs" }).waitFor();
  await close(page);
});

test("users sign in with their token, and see when the gateway is gone", async () => {
  const node = await start({ KONG_PASSWORD: "a-token-for-tests" });
  const page = await open("/cluster", { node });
  await page.getByLabel("Token").fill("wrong");
  await page.keyboard.press("Enter");
  await page.getByText("This token isn't valid").waitFor();
  await page.getByLabel("Token").fill("a-token-for-tests");
  await page.keyboard.press("Enter");
  await page.getByText("This node", { exact: true }).waitFor();
  await page.reload();
  await page.getByText("kong_admin").waitFor();
  await page.context().clearCookies();
  const ended = page.getByText("Your session has ended. Your edits are kept.");
  await ended.waitFor();
  await page.getByLabel("Token").fill("a-token-for-tests");
  await page.keyboard.press("Enter");
  await ended.waitFor({ state: "hidden" });
  node.child.kill("SIGKILL");
  await page.getByText("The gateway doesn't respond.").waitFor({ timeout: 8_000 });
  node.stop();
  await close(page);
});
