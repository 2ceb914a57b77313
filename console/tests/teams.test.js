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
      await call("PATCH", "/services/shop-api", { port: server.address().port });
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
  await page.locator("tr", { hasText: /root\s*updated user search-ci/ }).waitFor();
  assert.ok(!(await page.locator("main").textContent()).includes(token));
  await page.getByRole("link", { name: "Writes" }).click();
  await page.locator("tr", { hasText: /root\s*PATCH \/rbac\/users/ }).waitFor();
  assert.ok(!(await page.locator("main").textContent()).includes(token));
  await close(page);
});

test("the audit log says who has deleted a key, and leaves out dry runs", async () => {
  await add("/consumers", { username: "globex" });
  await add("/consumers/globex/key-auth", { key: "globex-key" });
  await call("DELETE", "/consumers/globex?dry_run=1");
  assert.equal((await fetch(`${node.proxy}/mail?apikey=globex-key`)).status, 200);
  await call("DELETE", "/consumers/globex", undefined, tokenOf("admin"));
  assert.equal((await fetch(`${node.proxy}/mail?apikey=globex-key`)).status, 401);

  const page = await openAs("admin", "/");
  await page.getByRole("link", { name: "Audit log" }).click();
  const rows = page.locator("tbody tr");
  await rows.nth(1).waitFor();
  await page.getByRole("searchbox").fill("deleted key globex");
  await rows.nth(1).waitFor({ state: "detached" });
  assert.match(await rows.innerText(), /admin\s+deleted API key \w+ of consumer globex/);
  assert.deepEqual(await problems(page), []);

  await page.getByLabel("Until").fill("2020-01-01T00:00");
  await page.getByText("No entries").waitFor();
  await close(page);
});

test("the only super-admin can't be locked out, and built-in roles aren't replaced", async () => {
  const page = await openAs("root", "/users");
  await page.getByRole("button", { name: "Disable root" }).click();
  await page.getByText("You are the only super-admin").first().waitFor();
  assert.equal((await call("GET", "/rbac/users")).status, 200);

  await page.getByRole("link", { name: "Roles", exact: true }).click();
  await page.getByRole("cell", { name: "viewer", exact: true }).waitFor();
  await page.getByRole("button", { name: "New team role" }).click();
  await page.getByLabel("Tag").fill("viewer");
  await page.getByRole("button", { name: "Add role" }).click();
  await page.getByText("There already is a role viewer").waitFor();
  await close(page);
});

test("a team reverts its part of a batch that has changed two teams", async () => {
  const requests = ["shop", "bank"].map((team) => ({
    method: "PATCH",
    path: `/services/${team}-api`,
    body: { retries: 9 },
  }));
  assert.ok((await call("POST", "/batch", { requests })).ok);
  const [{ id }] = (await (await call("GET", "/changes")).json()).data;

  const page = await openAs("team", `/changes/${id}`);
  await page.getByRole("button", { name: "Revert change" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Revert", exact: true }).click();
  await page.locator(".toast", { hasText: "Reverted" }).waitFor();
  const retriesOf = async ({ path }) => (await (await call("GET", path)).json()).retries;
  assert.deepEqual(await Promise.all(requests.map(retriesOf)), [5, 9]);
  await close(page);
});

test("a team learns how to revert several of its entities in a batch of two teams", async () => {
  const requests = ["/services/shop-api", "/routes/shop-route", "/services/bank-api"].map(
    (path) => ({
      method: "PATCH",
      path,
      body: path.startsWith("/routes") ? { regex_priority: 3 } : { retries: 3 },
    }),
  );
  assert.ok((await call("POST", "/batch", { requests })).ok);
  const [{ id }] = (await (await call("GET", "/changes")).json()).data;

  const page = await openAs("team", `/changes/${id}`);
  await page.getByRole("button", { name: "Revert change" }).click();
  await page.getByText("use Revert next to each of them").waitFor();
  await page.keyboard.press("Escape");
  await page.getByRole("button", { name: "Revert only service shop-api" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Revert", exact: true }).click();
  await page.locator(".toast", { hasText: "Reverted" }).waitFor();
  assert.equal((await (await call("GET", "/services/shop-api")).json()).retries, 5);
  await close(page);
});

test("a team gets no controls for users, roles, nodes and past configurations", async () => {
  const page = await openAs("team", "/changes");
  for (const [path, name] of [
    ["/changes", "View the configuration before this"],
    ["/cluster", "Drain"],
    ["/users", "New user"],
    ["/roles", "New team role"],
  ]) {
    await page.locator(".foot", { hasText: "shop" }).waitFor();
    await page.goto(node.console + path);
    await page.getByRole("button", { name, disabled: true }).waitFor();
  }
  assert.equal(await page.getByRole("link", { name: "Users & roles" }).count(), 0);
  await close(page);
});

test("on a phone, the names and roles of users can be read", async () => {
  const page = await openAs("root", "/users?q=team-and-viewer");
  await page.setViewportSize({ width: 390, height: 800 });
  const isCut = (element) => element.scrollWidth > element.clientWidth;
  assert.equal(await page.locator("tbody b").evaluate(isCut), false);
  assert.ok((await page.locator("tbody td.flex").boundingBox()).width > 100);
  await close(page);
});

test("an expired token is shown and replaced, and a new role needs no reload", async () => {
  await add("/rbac/users", { name: "late", roles: "viewer", user_token: tokenOf("late") });
  const own = await openAs("late", "/");
  await own.locator(".foot", { hasText: "viewer" }).waitFor();
  await add("/rbac/users/late/roles", { roles: "admin" });
  await own.evaluate(() => dispatchEvent(new Event("visibilitychange")));
  await own.getByRole("link", { name: "Audit log" }).waitFor();

  // The end of the session must not be hidden behind an open dialog.
  await own.keyboard.press("?");
  await own.getByRole("dialog", { name: "Keyboard shortcuts" }).waitFor();
  await call("PATCH", "/rbac/users/late", { expires_at: 1_000_000_000 });
  await own.getByText("Your session has ended").waitFor();

  const page = await openAs("root", "/users?q=late");
  await page.getByText(/The token expired on .* 2001/).waitFor();
  await page.getByRole("button", { name: "Replace token of late" }).click();
  const token = await page.locator("dialog[open] .secret").innerText();
  await page.getByRole("button", { name: "Replace token", exact: true }).click();
  await page.getByText("Replaced the token of late").waitFor();
  assert.equal((await call("GET", "/services", undefined, tokenOf("late"))).status, 401);

  await own.getByLabel("Token", { exact: true }).fill(token);
  await own.getByRole("button", { name: "Sign in", exact: true }).click();
  await own.getByText("Your session has ended").waitFor({ state: "detached" });
  await close(own);

  await page.getByRole("button", { name: "New user" }).click();
  await page.getByLabel("Name", { exact: true }).fill("late");
  await page.getByRole("checkbox", { name: "viewer" }).check();
  await page.getByRole("button", { name: "Add user" }).click();
  await page.getByText("Another entity already has this name").waitFor();
  await close(page);
});

test("a team takes its route out of service, and brings it back", async () => {
  const page = await openAs("team", "/services");
  for (const [action, status] of [
    ["Disable", 503],
    ["Enable", 200],
  ]) {
    await page.getByRole("checkbox", { name: "Select shop-route" }).check();
    await page.getByRole("button", { name: action, exact: true }).click();
    await page.getByRole("button", { name: `${action} 1 route` }).click();
    await page.getByText(`${action}d 1 route`).waitFor();
    // An enabled route can still be marked as failing.
    const state = action === "Disable" ? "visible" : "detached";
    await page.getByRole("row", { name: /disabled shop-route/i }).waitFor({ state });

    node.kill();
    await node.restart();
    assert.equal((await fetch(`${node.proxy}/shop`)).status, status);
  }
  await close(page);
});

test("a team is told what its export lacks, and a viewer gets no secrets", async () => {
  const config = { add: { headers: ["Authorization:s3cret"] } };
  await add("/routes/shop-route/plugins", { name: "request-transformer", config, tags: ["shop"] });
  const team = await openAs("team", "/routes/shop-route/yaml");
  await team.locator(".note", { hasText: "its routes may be public" }).waitFor();
  await close(team);

  const viewer = await openAs("viewer", "/routes/shop-route/yaml");
  const text = await viewer.getByRole("group", { name: "YAML" }).innerText();
  assert.match(text, /env "DECK_REQUEST_TRANSFORMER_/);
  assert.doesNotMatch(text, /\*\*\*|s3cret/);
  assert.equal(await viewer.getByRole("button", { name: "with secrets" }).count(), 0);
  await close(viewer);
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

test("the first user must be able to manage the others, and its token can be copied", async (t) => {
  const own = await start();
  t.after(() => own.stop());
  const page = await open(browser, own, "/users");
  await page.getByRole("button", { name: "New user" }).click();
  await page.getByLabel("Name", { exact: true }).fill("anna");
  await page.getByRole("checkbox", { name: "viewer" }).check();
  await page.getByRole("button", { name: "Add user" }).click();
  await page.getByText("The first user needs the role super-admin").waitFor();

  await page.getByRole("checkbox", { name: "super-admin" }).check();
  await page.getByRole("button", { name: "Add user" }).click();
  const question = page.getByRole("dialog", { name: "Add the first user" });
  const token = await question.locator(".note").last().innerText();
  await question.getByRole("button", { name: "Add the first user" }).click();
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.keyboard.press("Enter");
  await page.getByRole("row", { name: /anna.*super-admin/ }).waitFor();
  assert.equal((await fetch(`${own.admin}/services`)).status, 401);
  await close(page);
});
