// Finding and undoing a mistake, as each kind of user, and the pages that manage these users.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, launch, open, problems, start, test, upstream } from "./support.js";

const TEAMS = ["shop", "bank", "mail"];
/** The roles of each user, and the teams whose entities they see. */
const USERS = {
  admin: { roles: ["admin"], sees: TEAMS },
  team: { roles: ["shop"], sees: ["shop"] },
  "two-teams": { roles: ["shop", "bank"], sees: ["shop", "bank"] },
  "team-and-viewer": { roles: ["shop", "viewer"], sees: TEAMS },
  viewer: { roles: ["viewer"], sees: TEAMS },
};
const tokenOf = (name) => `the-token-of-${name}-for-tests`;

let browser;
let node;
let server;

async function call(method, path, body, token = tokenOf("root")) {
  const headers = { "Content-Type": "application/json", "Kong-Admin-Token": token };
  return fetch(node.admin + path, { method, headers, body: body && JSON.stringify(body) });
}

async function add(path, body) {
  const response = await call("POST", path, body);
  assert.equal(response.status, 201, `${path}: ${await response.text()}`);
}

before(async () => {
  [browser, server] = [await launch(), await upstream()];
  node = await start({ KONG_AUDIT_LOG: "on" });
  await node.add("/rbac/users", {
    name: "root",
    roles: "super-admin",
    user_token: tokenOf("root"),
  });

  for (const team of TEAMS) {
    const [url, tags] = [`http://127.0.0.1:${server.address().port}`, [team]];
    await add("/services", { name: `${team}-api`, url, tags });
    await add(`/services/${team}-api/routes`, { name: `${team}-route`, paths: [`/${team}`], tags });
    await add("/rbac/roles", { name: team });
    await add(`/rbac/roles/${team}/endpoints`, { endpoint: "*", actions: "*" });
    await add(`/rbac/roles/${team}/entities`, {
      entity_type: "team_tag",
      entity_id: team,
      actions: "*",
    });
  }
  for (const [name, { roles }] of Object.entries(USERS)) {
    await add("/rbac/users", { name, roles, user_token: tokenOf(name) });
  }

  for (const team of ["bank", "mail"]) {
    await add(`/routes/${team}-route/plugins`, { name: "key-auth" });
    assert.equal((await fetch(`${node.proxy}/${team}`)).status, 401);
  }
});

after(async () => {
  await browser?.close();
  node?.stop();
  server?.close();
});

async function openAs(name, path) {
  const page = await open(browser, node, path);
  await page.getByLabel("Token").fill(tokenOf(name));
  await page.keyboard.press("Enter");
  return page;
}

/** The teams that the main part of the page names. */
async function namedTeams(page) {
  const text = await page.locator("main").innerText();
  return TEAMS.filter((team) => text.includes(`${team}-`));
}

for (const [name, { sees }] of Object.entries(USERS)) {
  test(`${name} finds why a request has failed, and the change before it`, async () => {
    const author = tokenOf(name === "viewer" ? "team" : name);
    await call("PATCH", "/services/shop-api", { port: server.address().port });
    await call("PATCH", "/services/shop-api", { port: 9 }, author);
    assert.equal((await fetch(`${node.proxy}/shop/${name}`)).status, 502);

    const page = await openAs(name, "/requests");
    const row = page.getByRole("row", { name: `GET /shop/${name} shop-route` });
    await row.getByText("Can't connect to the upstream").waitFor();
    assert.deepEqual(await namedTeams(page), sees);

    await row.getByRole("link").click();
    await page.getByRole("link", { name: "Explain", exact: true }).click();
    await page.locator("main").getByRole("link", { name: "shop-route" }).first().waitFor();

    await page.getByRole("link", { name: "Changes" }).first().click();
    const revert = page.getByRole("button", { name: "Revert change" });
    await revert.waitFor();
    const foreign = (await namedTeams(page)).filter((team) => !sees.includes(team));
    assert.deepEqual(foreign, []);

    if (name === "viewer") {
      assert.equal(await revert.getAttribute("aria-disabled"), "true");
    } else {
      await revert.click();
      await page
        .getByRole("dialog")
        .getByRole("button", { name: /^Revert/ })
        .click();
      await page.locator(".toast").getByText("Reverted").waitFor();
      assert.equal((await fetch(`${node.proxy}/shop`)).status, 200);
    }
    await close(page);
  });
}

test("a request that matches no route is listed", async () => {
  await fetch(`${node.proxy}/nowhere`);
  const page = await openAs("admin", "/requests");
  await page.getByRole("row", { name: /404 GET \/nowhere No route/ }).waitFor();
  await close(page);
});

test("a team role and its user are made in the console, and the audit log has that", async () => {
  const page = await openAs("root", "/roles");
  await page.getByRole("button", { name: "New team role" }).click();
  await page.getByLabel("Tag").fill("search");
  await page.getByRole("button", { name: "Add role" }).click();
  await page.getByText("The entities with the tag search").click();
  await page.getByText("Allows all actions on the team's entities").waitFor();

  await page.getByRole("link", { name: "Users", exact: true }).click();
  await page.getByRole("button", { name: "New user" }).click();
  await page.getByLabel("Name", { exact: true }).fill("search-ci");
  await page.getByRole("checkbox", { name: "search" }).check();
  const token = await page.locator("dialog .secret").innerText();
  assert.deepEqual(await problems(page), []);
  await page.getByRole("button", { name: "Add user" }).click();

  const row = page.getByRole("row", { name: /search-ci/ });
  const services = async () =>
    (await (await call("GET", "/services", undefined, token)).json()).data;
  await row.waitFor();
  assert.deepEqual(await services(), []);

  await row.getByRole("button", { name: "search", exact: true }).click();
  await page.getByRole("checkbox", { name: "search" }).uncheck();
  await page.getByRole("checkbox", { name: "shop" }).check();
  await page.getByRole("button", { name: "Save" }).click();
  await row.getByRole("button", { name: "shop", exact: true }).waitFor();
  assert.equal((await services())[0].name, "shop-api");

  await row.getByRole("button", { name: "Disable" }).click();
  await row.getByRole("button", { name: "Enable" }).waitFor();
  assert.equal((await call("GET", "/services", undefined, token)).status, 401);

  await page.getByRole("link", { name: "Audit log" }).click();
  await page.locator("tr", { hasText: /root\s*PATCH \/rbac\/users/ }).waitFor();
  assert.ok(!(await page.locator("main").textContent()).includes(token));
  await close(page);
});

test("a consumer's quota is shown, and can be reset", async () => {
  await add("/consumers", { username: "anna" });
  await add("/consumers/anna/key-auth", { key: "anna-key" });
  await add("/routes/bank-route/plugins", { name: "rate-limiting", config: { year: 1 } });
  const status = async () => (await fetch(`${node.proxy}/bank?apikey=anna-key`)).status;
  assert.deepEqual([await status(), await status()], [200, 429]);

  const page = await openAs("admin", "/consumers/anna");
  await page.getByRole("row", { name: /bank-route.*1 of 1/ }).waitFor();
  await page.getByRole("button", { name: "Reset", exact: true }).click();
  await page.getByRole("button", { name: "Reset quotas" }).click();
  await page.getByText("Reset the quotas").waitFor();
  assert.equal(await status(), 200);
  await close(page);
});

test("a typed key leads to its owner, and stays out of the address", async () => {
  const key = "q7Lm2Xv9Rt4Bzz81KdPw03hYa6Tn5Ec2";
  await add("/consumers", { username: "bert" });
  await add("/consumers/bert/key-auth", { key });

  const page = await openAs("admin", "/consumers");
  const addresses = [];
  const pages = [];
  page.on("framenavigated", (frame) => pages.push(frame.url()));
  page.on("request", (request) => addresses.push(request.url()));
  await page.locator("[data-filter]").pressSequentially(key);
  await page.getByRole("heading", { name: "bert" }).waitFor();
  assert.ok(!pages.join().includes(key.slice(0, 3)));
  assert.ok(!addresses.join().includes(key.slice(0, 16)));
  await close(page);
});
