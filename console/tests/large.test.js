// The console with 500 routes, and more consumers than fit on a page of the Admin API.
// `speed.js` measures how fast it is.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, before } from "node:test";
import { promisify } from "node:util";
import { addLargeConfiguration, filter, jumpTo, scrollDown } from "./large.js";
import { close, launch, open, settle, start, test, upstream } from "./support.js";

let browser;
let node;
let service;

before(async () => {
  [browser, node, service] = [await launch(), await start(), await upstream()];
  await addLargeConfiguration(node, 1_100);
});

after(async () => {
  await browser?.close();
  node?.stop();
  service?.close();
});

test("the overview transfers less than 150 KB, including its data", async (t) => {
  const page = await open(browser, node, "/");
  await page.locator(".lanes .plot canvas").first().waitFor();
  const entries = await page.evaluate(() =>
    performance.getEntries().map((entry) => [entry.name, entry.encodedBodySize ?? 0]),
  );
  // polls count once
  const size = [...new Map(entries).values()].reduce((sum, each) => sum + each);
  t.diagnostic(`${size} bytes`);
  assert.ok(size > 50_000 && size < 150_000, JSON.stringify(entries));
  await close(page);
});

test("filters find routes and consumers, without loading the traffic again", async () => {
  const page = await open(browser, node, "/services?flat=1");
  await page.getByText("50 services, 500 routes").waitFor();
  await filter(page, "route-49", "2 services, 11 routes");

  await page.goto(`${node.console}/consumers`);
  await page.getByText("1,100 consumers").first().waitFor();
  await settle(page);
  const asked = [];
  page.on("request", (request) => asked.push(request.url()));
  await filter(page, "client-98", "11 consumers");
  assert.ok(!asked.some((url) => url.includes("/series")), "traffic isn't loaded again");
  await close(page);
});

test("the search opens any consumer or route", async () => {
  const page = await open(browser, node, "/");
  await page.locator("h2.big").waitFor();
  for (const name of ["client-987", "route-432"]) await jumpTo(page, name);
  await close(page);
});

test("a long list only has the rows that are visible", async () => {
  const page = await open(browser, node, "/consumers");
  await page.getByText("1,100 consumers").first().waitFor();
  await settle(page);

  await scrollDown(page, 60);
  await settle(page);
  const rows = await page.locator("[data-row]").count();
  assert.ok(rows > 0 && rows < 100, `${rows} rows`);
  await close(page);
});

test("a developer gets from N to a working curl command in 6 interactions", async () => {
  const page = await open(browser, node, "/");
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.locator("h2.big").waitFor();
  await page.keyboard.press("n");
  await page.locator("[aria-label='Service URL']:focus").waitFor();
  await page.keyboard.type(`http://127.0.0.1:${service.address().port}`);
  await page.getByRole("textbox", { name: "Path" }).click();
  await page.keyboard.type("/invoices");
  await page.keyboard.press("Control+Enter");
  await page.getByText("invoices is ready").waitFor();
  await page.getByRole("button", { name: "Copy", exact: true }).click();
  const command = await page.evaluate(() => navigator.clipboard.readText());
  const { stdout } = await promisify(execFile)("sh", ["-c", `${command} -s`]);
  assert.equal(stdout, "hello from /");
  await close(page);
});

test("a security reviewer exports open routes, access and certificates with 2 clicks", async () => {
  const page = await open(browser, node, "/");
  for (const [name, heading, expected] of [
    [/^\d+ public routes$/, "Services & routes", /^Route,.*Access.*\r\nroute-0,/],
    ["Who can call each route", "Services & routes", /\r\nroute-7,.*API key/],
    [/^Certificates & keys/, "Certificates", /^SNI,Issuer,Key,Expires in,Expires on,Routes,ID/],
  ]) {
    await page.goto(node.console);
    await page.getByRole("link", { name }).click();
    await page.getByRole("heading", { name: heading, exact: true }).waitFor();
    await page.locator("p[role=status], .void").first().waitFor();
    const [download] = await Promise.all([
      page.waitForEvent("download"),
      page.getByRole("button", { name: "Export CSV" }).click(),
    ]);
    const file = readFileSync(await download.path(), "utf8");
    assert.match(file, expected);
    if (heading !== "Certificates") assert.equal(file.includes("\r\nroute-7,"), /Who/.test(name));
  }
  await close(page);
});
