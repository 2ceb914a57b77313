// Selling an API: reports of usage, suspensions and credits.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, downloaded, launch, open, problems, start, test, upstream } from "./support.js";

/** Names and messages must stay text, in the page and in the file. */
const BEN = "=ben";
const MESSAGE = "Pay <b>100%</b> of invoice 4/2, please";

let browser;
let node;
let service;

before(async () => {
  [browser, node, service] = await Promise.all([launch(), start(), upstream()]);
  await node.add("/services", { name: "shop", url: `http://127.0.0.1:${service.address().port}` });
  for (const name of ["v1", "v2"]) {
    await node.add("/services/shop/routes", { name, paths: [`/${name}`] });
  }
  await node.add("/plugins", { name: "key-auth" });
  for (const [key, names] of Object.entries({
    anna: { username: "anna" },
    ben: { custom_id: BEN },
    cleo: { username: "cleo" },
  })) {
    const { id } = await node.add("/consumers", names);
    await node.add(`/consumers/${id}/key-auth`, { key });
  }
});

after(async () => {
  await browser?.close();
  node?.stop();
  service?.close();
});

const send = (apikey, path) => fetch(node.proxy + path, { headers: { apikey } });

async function statuses(times, apikey, path) {
  const found = [];
  while (found.length < times) found.push((await send(apikey, path)).status);
  return found;
}

/** The name and the requests in each row of a table. */
async function rows(page, by) {
  const table = page.getByRole("table", { name: `Usage by ${by}` });
  await table.waitFor();
  const texts = await table.locator("tbody tr").allInnerTexts();
  return texts.map((text) =>
    text
      .split("\t", 2)
      .map((cell) => cell.trim())
      .join(" "),
  );
}

test("a month's usage is shown and downloaded, and a route shows who uses it", async () => {
  const page = await open(browser, node, "/usage");
  await page.getByText("add the plugin usage").waitFor();
  await node.add("/plugins", { name: "usage" });
  assert.deepEqual(await statuses(3, "anna", "/v2"), [200, 200, 200]);
  assert.deepEqual(await statuses(2, "ben", "/v1"), [200, 200]);
  assert.deepEqual(await statuses(1, "nobody", "/v1"), [401]);

  await page.getByRole("button", { name: "Refresh" }).click();
  assert.deepEqual(await rows(page, "consumer"), ["anna 3", `${BEN} 2`]);
  await page.getByRole("img", { name: "Requests by day" }).locator("i").first().waitFor();
  assert.match(await downloaded(page, "Export CSV"), /^,[\w-]{36},'=ben,2,/m);
  await page.getByRole("link", { name: "Outcome" }).click();
  assert.deepEqual(await rows(page, "outcome"), ["Served 5", "Rejected 1"]);
  await page.setViewportSize({ width: 390, height: 900 });
  assert.deepEqual(await problems(page), []);

  await page.getByLabel("Month").selectOption({ index: 13 });
  await page.getByText("No usage in this month").waitFor();

  await page.goto(`${node.console}/routes/v1/consumers`);
  assert.deepEqual(await rows(page, "consumer"), [`${BEN} 2`, "No consumer 1"]);
  await close(page);
});

test("a report says what it lacks, and isn't made again after each change", async () => {
  const page = await open(browser, node, "/services");
  let reports = 0;
  await page.route("**/api/usage?*", async (route) => {
    reports++;
    const report = await (await route.fetch()).json();
    const gaps = [{ node: "b", since: "2027-01-02T03:04:05Z" }];
    await route.fulfill({ json: { ...report, is_complete: false, gaps, missing_nodes: ["c"] } });
  });
  await page.getByRole("link", { name: "Usage", exact: true }).click();
  const lacks = "the latest counts of c and what b has counted after 2027-01-02 03:04:05 UTC";
  await page.getByText(`This report is incomplete. It may lack ${lacks}.`).waitFor();

  await node.add("/upstreams", { name: "pool" });
  await page.getByRole("link", { name: "Upstreams 1" }).waitFor();
  assert.equal(reports, 2);
  await close(page);
});

test("a consumer gets a credit, and is suspended with a message and resumed", async () => {
  const config = { quota: "api", policy: "cluster", year: 3 };
  await node.add("/consumers/cleo/plugins", { name: "rate-limiting", config });
  assert.deepEqual(await statuses(4, "cleo", "/v2"), [200, 200, 200, 429]);

  const page = await open(browser, node, "/consumers/cleo");
  await page.getByRole("button", { name: "Credit 3/year" }).click();
  await page.getByLabel("Requests to credit").fill("2");
  await page.getByRole("button", { name: "Credit quota" }).click();
  await page.getByRole("row", { name: /Quota api.* 1 of 3/ }).waitFor();

  await page.getByRole("button", { name: "Suspend" }).click();
  await page.getByLabel("Message for the consumer").fill(MESSAGE);
  await page.getByRole("button", { name: "Suspend consumer" }).click();
  await page.getByText(MESSAGE).first().waitFor();
  const response = await send("cleo", "/v2");
  assert.deepEqual([response.status, (await response.json()).message], [403, MESSAGE]);

  await page.getByRole("button", { name: "Resume" }).click();
  await page.getByText("While it is suspended").waitFor({ state: "detached" });
  assert.deepEqual(await statuses(3, "cleo", "/v2"), [200, 200, 429]);
  await close(page);
});
