// Two people edit one entity. Neither loses an edit, and a replaced secret doesn't come back.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before } from "node:test";
import { close, launch, open, start, test } from "./support.js";

let browser;
let node;
/** Responds with the headers of the request. */
let echo;
let url;

before(async () => {
  echo = createServer((request, response) => response.end(JSON.stringify(request.headers)));
  await once(echo.listen(0, "127.0.0.1"), "listening");
  url = `http://127.0.0.1:${echo.address().port}`;
  [browser, node] = [await launch(), await start()];
  await node.add("/services", { name: "echo", url });
});

after(async () => {
  await browser?.close();
  node?.stop();
  echo?.close();
});

const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
const adding = (...headers) => ({ add: { headers } });

/** The two headers that the upstream gets. */
async function forwarded(gateway, path) {
  const headers = await (await fetch(gateway.proxy + path)).json();
  return [headers.authorization, headers["x-env"]];
}

/** Replaces a part of the open form's JSON. */
async function edit(page, part, replacement) {
  await press(page, "JSON");
  const text = await page.locator("textarea").inputValue();
  await page.locator("textarea").fill(text.replace(part, replacement));
}

/** Opens a new plugin on a route of its own, and returns its page and its path. */
async function openPlugin(route, name, config) {
  await node.add("/services/echo/routes", { name: route, paths: [`/${route}`] });
  const { id } = await node.add(`/routes/${route}/plugins`, { name, config });
  const page = await open(browser, node, `/plugins/${id}`);
  await page.locator(".savebar .solid:enabled").waitFor();
  return [page, `/plugins/${id}`];
}

async function save(page) {
  await page.getByRole("button", { name: "Save changes" }).click();
  await page.locator(".toast", { hasText: "Saved" }).waitFor();
}

test("an edit of a list keeps the secret that somebody else has put into it", async () => {
  const config = adding("Authorization:old", "X-Env:test");
  const [page, path] = await openPlugin("list", "request-transformer", config);
  await edit(page, "X-Env:test", "X-Env:prod");
  await node.send("PATCH", path, { config: adding("X-Team:a", "Authorization:new", "X-Env:test") });
  await save(page);

  assert.deepEqual(await forwarded(node, "/list"), ["new", "prod"]);
  const { headers } = (await node.get(path)).config.add;
  assert.deepEqual(headers, ["X-Team:a", "Authorization:new", "X-Env:prod"]);
  await close(page);
});

test("the choice between two secrets doesn't affect the other items", async () => {
  const config = adding("Authorization:old", "X-Env:test");
  const [page, path] = await openPlugin("clash", "request-transformer", config);
  await edit(page, /Authorization:•+([^]*)X-Env:test/, "Authorization:mine$1X-Env:prod");
  await node.send("PATCH", path, { config: adding("Authorization:theirs", "X-Env:test") });
  await page.getByRole("button", { name: "Save changes" }).click();

  await page.getByText("The difference is in a secret").waitFor();
  await page.getByRole("radio", { name: "Their change" }).check();
  await save(page);
  assert.deepEqual(await forwarded(node, "/clash"), ["theirs", "prod"]);
  await close(page);
});

test("an edit of a map keeps a replaced secret, and doesn't restore a removed one", async () => {
  const headers = { Authorization: "old", "X-Token": "leaked" };
  const [page, path] = await openPlugin("map", "http-log", { http_endpoint: url, headers });
  await edit(page, '"headers": {', '"headers": { "X-Env": "prod",');
  await node.send("PATCH", path, { config: { headers: { Authorization: "new" } } });
  await save(page);

  const logged = new Promise((resolve) => {
    echo.on("request", ({ method, headers }) => method === "POST" && resolve(headers));
  });
  await fetch(`${node.proxy}/map`);
  const { authorization, "x-env": env, "x-token": token } = await logged;
  assert.deepEqual([authorization, env, token], ["new", "prod", undefined]);
  await close(page);
});

test("records in a list are merged by field, wherever they have moved", async () => {
  const rule = (zone, upstream_name) => ({ condition: { zone }, upstream_name });
  const rules = [rule("eu", "paris"), rule("us", "ohio")];
  for (const name of ["paris", "ohio", "tokyo", "texas"]) await node.add("/upstreams", { name });
  const [page, path] = await openPlugin("rules", "route-by-header", { rules });
  await edit(page, "ohio", "texas");
  const theirs = [rule("jp", "tokyo"), rules[0], rule("usa", "ohio")];
  await node.send("PATCH", path, { config: { rules: theirs } });
  await save(page);

  assert.deepEqual((await node.get(path)).config.rules, theirs.with(2, rule("usa", "texas")));
  await close(page);
});

test("without a database, a secret that both have changed is a conflict", async (t) => {
  const file = (secret, env) =>
    JSON.stringify({
      _format_version: "3.0",
      services: [{ name: "echo", url, routes: [{ name: "all", paths: ["/"] }] }],
      plugins: [
        { name: "request-transformer", config: adding(`Authorization:${secret}`, `X-Env:${env}`) },
      ],
    });
  const settings = { KONG_DATABASE: "off", KONG_DECLARATIVE_CONFIG: "kong.yml" };
  const own = await start(settings, { "kong.yml": file("old", "test") });
  t.after(() => own.stop());

  const page = await open(browser, own, `/plugins/${(await own.get("/plugins")).data[0].id}`);
  await page.locator(".savebar .solid:enabled").waitFor();
  await edit(page, /Authorization:•+/, "Authorization:mine");
  await save(page);
  await own.add("/config", { config: file("theirs", "prod") });

  const review = page.getByRole("dialog", { name: "Changes to apply" });
  const apply = () => review.getByRole("button", { name: "Apply 1 change" }).click();
  await press(page, "Apply 1 change");
  await review.getByText("Somebody else has changed config.add.headers too").waitFor();
  await apply();
  await review.getByText("Nothing was applied.", { exact: true }).waitFor();
  assert.deepEqual(await forwarded(own, "/"), ["theirs", "prod"]);

  await press(page, "Keep my value");
  await apply();
  await page.getByText("Applied 1 change").waitFor();
  assert.deepEqual(await forwarded(own, "/"), ["mine", "prod"]);
  await close(page);
});
