// What a role may not read is called hidden, never absent.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, downloaded, launch, open, problems, start, test } from "./support.js";

let browser;
let node;

before(async () => {
  [browser, node] = [await launch(), await start()];
  const tags = ["team-a"];
  const user = (name, roles) => [
    ["/rbac/users", { name, user_token: `the-token-of-${name}-for-tests` }],
    [`/rbac/users/${name}/roles`, { roles }],
  ];
  const requests = [
    ["/services", { name: "shop", url: "http://shop.test", tags }],
    ["/services/shop/routes", { name: "cart", paths: ["/cart"], tags }],
    ["/plugins", { name: "key-auth" }],
    ["/upstreams", { name: "pool" }],
    ["/consumers", { username: "anna" }],
    ["/consumers/anna/key-auth", {}],
    ["/consumers/anna/acls", { group: "staff" }],
    ["/rbac/roles", { name: "team-a" }],
    ["/rbac/roles/team-a/endpoints", { endpoint: "*", actions: "*" }],
    ["/rbac/roles/team-a/entities", { entity_type: "tags", entity_id: "team-a", actions: "*" }],
    ["/rbac/roles", { name: "any-entity" }],
    ["/rbac/roles/any-entity/endpoints", { endpoint: "*", actions: "*" }],
    ["/rbac/roles/any-entity/entities", { entity_id: "*", actions: "*" }],
    ...user("root", "super-admin"),
    ...user("olga", "operator"),
    ...user("rita", "read-only"),
    ...user("bob", "team-a"),
    ...user("wanda", "any-entity"),
    ["/rbac/users", { name: "nora", user_token: "the-token-of-nora-for-tests" }],
  ];
  for (const [path, body] of requests) {
    const headers = { "Content-Type": "application/json" };
    if (/olga|rita|bob|wanda|nora/.test(path + body.name)) {
      headers["Kong-Admin-Token"] = "the-token-of-root-for-tests";
    }
    const options = { method: "POST", headers, body: JSON.stringify(body) };
    assert.ok((await fetch(node.admin + path, options)).ok, path);
  }
});

after(async () => {
  await browser?.close();
  node?.stop();
});

async function openAs(name, path) {
  const page = await open(browser, node, path);
  await page.getByLabel("Token").fill(`the-token-of-${name}-for-tests`);
  await page.keyboard.press("Enter");
  return page;
}

test("an operator is told that credentials are hidden", async () => {
  const page = await openAs("olga", "/consumers?view=locked");
  await page.getByRole("row", { name: /anna.*Hidden/ }).waitFor();
  assert.equal(await page.getByRole("link", { name: /credentials/ }).count(), 0);
  assert.match(await downloaded(page, "Export CSV"), /anna,,,Hidden,/);
  assert.deepEqual(await problems(page), []);
  await page.getByRole("link", { name: "anna" }).click();
  await page.getByRole("link", { name: "Open page" }).click();
  await page.getByText("Groups that your role doesn't include are hidden").waitFor();
  await page.getByRole("row", { name: /cart.*Hidden from your role/ }).waitFor();
  await close(page);
});

test("an operator can change the plugins of consumers, but nothing else about them", async () => {
  const page = await openAs("olga", "/consumers/anna");
  const dimmed = page.locator("[aria-disabled=true]");
  for (const name of ["Edit", "Delete", "Add credential", "Add to group"]) {
    await dimmed.filter({ hasText: name }).first().waitFor();
  }
  assert.equal(await page.getByRole("link", { name: "Add plugin" }).isEnabled(), true);
  await page.getByRole("link", { name: "Node" }).first().click();
  await dimmed.filter({ hasText: "Drain" }).waitFor();
  await close(page);
});

test("an operator creates a service that needs a key, without a consumer", async () => {
  const page = await openAs("olga", "/new");
  await page.getByText("Your role can't add consumers").waitFor();
  await page.getByRole("textbox").first().fill("http://stock.test");
  await page.getByRole("button", { name: "Create service" }).click();
  await page.getByText(/stock is (ready|created)/).waitFor();
  await close(page);
});

test("only roles that read everything can download the whole configuration", async () => {
  for (const [name, isBlocked] of Object.entries({ olga: true, rita: false })) {
    const page = await openAs(name, "/changes");
    await page.getByRole("button", { name: "View past config" }).click();
    const title = await page.getByText("Download with secrets").getAttribute("title");
    assert.equal(/whole configuration/.test(title), isBlocked, name);
    await close(page);
  }
});

test("a reader sees credentials", async () => {
  const page = await openAs("rita", "/consumers");
  await page.getByRole("row", { name: /anna.*key-auth/ }).waitFor();
  await page.getByRole("link", { name: /No credentials\s0/ }).waitFor();
  await close(page);
});

test("a team isn't told that there is nothing else", async () => {
  const page = await openAs("bob", "/services?view=public");
  await page.getByRole("row", { name: /cart.*Hidden Hidden/ }).waitFor();
  assert.match(await downloaded(page, "Export CSV"), /\/cart,Hidden,Hidden,Hidden,team-a/);
  await page.getByRole("link", { name: "cart" }).click();
  await page.getByText("No plugins that your role includes").waitFor();
  await page.getByRole("link", { name: "Upstreams" }).click();
  await page.getByText("No upstreams that your role includes").waitFor();
  await page.getByRole("link", { name: "Consumers" }).click();
  await page.getByText("No consumers that your role includes").waitFor();
  assert.equal(await page.getByRole("link", { name: "Near limit" }).count(), 0);
  await close(page);
});

test("a team is asked for a plugin's scope, sees it, and undoes it", async () => {
  const page = await openAs("bob", "/create/plugins/cors");
  await page.getByText("Choose a route or service, unless").first().waitFor();
  assert.equal(await page.getByText("Global: all").count(), 0);
  await page.goto(`${node.console}/routes/cart`);
  await page.getByRole("link", { name: "Add plugin" }).click();
  await page.getByRole("link", { name: /^cors / }).click();
  await page.getByRole("button", { name: "Add plugin" }).click();
  await page.getByRole("row", { name: /cors.*This route/ }).waitFor();
  await page.getByRole("button", { name: "Undo" }).click();
  await page.getByRole("button", { name: "Undo the change" }).click();
  await page.getByText("No plugins that your role includes").waitFor();
  await close(page);
});

test("a role with the entity * is asked before it adds a global plugin", async () => {
  const page = await openAs("wanda", "/create/plugins/cors");
  await page.getByRole("button", { name: "Add plugin" }).click();
  await page.getByText("This plugin applies to all routes.").waitFor();
  await close(page);
});

test("a team's overview has its own changes, and asks for no events", async () => {
  const page = await open(browser, node, "/");
  const asked = [];
  page.on("request", (request) => asked.push(request.url()));
  await page.getByLabel("Token").fill("the-token-of-bob-for-tests");
  await page.keyboard.press("Enter");
  await page.getByText("Your role doesn't include all traffic").waitFor();
  await page.getByText("All healthy").waitFor();
  await page.locator(".both").getByText(/cart/).first().waitFor();
  assert.doesNotMatch(await page.locator(".both").innerText(), /anna|pool/);
  assert.doesNotMatch(asked.join(), /api\/events/);
  await close(page);
});

test("a user who may read nothing can sign out", async () => {
  const page = await openAs("nora", "/");
  await page.getByRole("button", { name: "Try again" }).waitFor();
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByLabel("Token").waitFor();
  await close(page);
});

test("a curl command sends the token in the header that the node expects", async (t) => {
  const token = "the-token-of-kong-admin-for-tests";
  const own = await start({ KONG_PASSWORD: token, KONG_RBAC_AUTH_HEADER: "X-Admin" });
  t.after(() => own.stop());
  const page = await open(browser, own, "/create/consumers");
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.getByLabel("Token").fill(token);
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Copy as curl" }).click();
  await page.getByRole("button", { name: "Copied" }).waitFor();
  assert.match(await page.evaluate(() => navigator.clipboard.readText()), /"X-Admin: \$TOKEN"/);
  await close(page);
});
