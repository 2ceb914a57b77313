// What people see first on a new gateway.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, launch, open, start, test } from "./support.js";

let browser;
let node;

before(async () => ([browser, node] = [await launch(), await start()]));
after(async () => {
  await browser?.close();
  node?.stop();
});

test("a gateway that other machines can change without a token has a warning", async () => {
  const page = await open(browser, node, "/services");
  const warning = page.getByText("To require a token, run troop admin create");
  await page.getByText("No services yet").waitFor();
  assert.equal(await warning.count(), 0);
  // tests only listen on 127.0.0.1
  const json = { needs_token: false, user: null, unprotected: true };
  await page.route("**/session", (route) => route.fulfill({ json }));
  await page.reload();
  await warning.waitFor();
  await close(page);
});
