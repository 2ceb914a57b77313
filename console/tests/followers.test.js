// Followers on the page of the cluster.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, freePort, launch, open, problems, start, test } from "./support.js";

const SECRET = {
  TROOP_CLUSTER_NAME: "shop",
  TROOP_CLUSTER_READ_ONLY_SECRET: "0123456789abcdef".repeat(4),
};

let browser;
before(async () => (browser = await launch()));
after(() => browser.close());

test("the page names the followers that are gone, and stays short with 500", async (t) => {
  const address = `127.0.0.1:${await freePort()}`;
  const member = await start({ ...SECRET, TROOP_CLUSTER_LISTEN: address, TROOP_NODE_NAME: "gw" });
  t.after(() => member.stop());
  const followers = [];
  for (const name of ["edge-1", "edge-2"]) {
    const follower = await start({
      ...SECRET,
      TROOP_CLUSTER_FOLLOW: address,
      TROOP_NODE_NAME: name,
    });
    t.after(() => follower.stop());
    followers.push(follower);
  }

  const page = await open(browser, member, "/cluster");
  const summary = page.locator(".followers");
  const rows = page.getByRole("table", { name: "Followers" }).locator("tbody tr");
  await summary.getByText("2 current").waitFor();
  await rows.filter({ hasText: /edge-1.*%\s*[\d.]+ MiB/s }).waitFor();
  await page.getByRole("button", { name: "Add node" }).click();
  await page.getByText(`:${address.split(":")[1]} \\ TROOP_CLUSTER_READ_ONLY_SECRET=`).waitFor();
  await page.getByText("TROOP_CLUSTER_NAME=shop").waitFor();
  await page.keyboard.press("Escape");

  const ofFollower = await open(browser, followers[0], "/services");
  await ofFollower.getByRole("heading", { name: "edge-1 is a read-only follower" }).waitFor();
  await ofFollower.getByText("its configuration from 127.0.0.1.").waitFor();
  await close(ofFollower);

  followers[1].kill();
  await summary.getByText("1 current, 1 gone").waitFor();
  assert.match(await rows.first().innerText(), /edge-2.*Gone/s);
  assert.deepEqual(await problems(page), []);

  // The gateway lists the first 50, and counts the others.
  const json = await member.get("/cluster/status");
  const [gone, current] = json.followers.data;
  const others = Array.from({ length: 49 }, (_, at) => ({ ...current, name: `edge-${at + 3}` }));
  json.followers = { ...json.followers, current: 499, data: [gone, ...others] };
  await page.route("**/api/cluster/status", (route) => route.fulfill({ json }));
  await page.reload();
  await summary.getByText("499 current, 1 gone").waitFor();
  assert.equal(await rows.count(), 10);

  await page.getByRole("button", { name: "Show more" }).click();
  await page.getByText("450 other followers").waitFor();
  assert.equal(await rows.count(), 50);
  await page.setViewportSize({ width: 390, height: 900 });
  assert.deepEqual(await problems(page), []);
  await close(page);
});
