// Secrets that no schema marks stay out of links and YAML.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before } from "node:test";
import { close, launch, open, settle, start, test } from "./support.js";

let browser;
let node;

before(async () => {
  const files = {
    "kong/plugins/tenant/handler.lua": `return { PRIORITY = 1000, VERSION = "1.0.0" }`,
    "kong/plugins/tenant/schema.lua": `local text = { type = "string" }
      return { name = "tenant", fields = { { config = { type = "record", fields = {
        { id = text }, { client_secret = text }, { url = text },
        { rules = { type = "array", elements = { type = "record", fields = { { id = text } } } } },
      } } } } }`,
  };
  [browser, node] = [await launch(), await start({ KONG_PLUGINS: "bundled,tenant" }, files)];
});

after(async () => {
  await browser?.close();
  node?.stop();
});

test("the console knows the gateway's names of credentials", () => {
  const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");
  for (const list of ["SUFFIXES", "NAMES"]) {
    const [, theirs] = read("../../src/services/redact.rs").match(`_${list}: ([^;]+)`);
    const [, own] = read("../src/secrets.ts").match(`${list} =([^.]+)`);
    assert.deepEqual(own.match(/\w+/g), theirs.match(/\w+(?=",)/g));
  }
});

test("links have no stored headers or typed secrets, and masks keep their values", async () => {
  for (const [stored, added, links] of [
    [["Authorization:Bearer s3cret", "Ocp-Apim-Subscription-Key:s3cret"], "X-Env:prod", 0],
    [["X-Internal:abc"], "X-Env:prod", 0],
    [[], "X-Api-Key:typed", 0],
    [[], "X-Env:prod", 1],
  ]) {
    const config = { add: { headers: stored } };
    const { id } = await node.add("/plugins", { name: "request-transformer", config });
    const page = await open(browser, node, `/plugins/${id}`);
    await settle(page);
    await page.getByRole("button", { name: "JSON" }).click();
    const text = await page.locator("textarea").inputValue();
    assert.doesNotMatch(text, /s3cret/);
    const headers = [...(JSON.parse(text).config?.add.headers ?? []), added];
    await page.locator("textarea").fill(JSON.stringify({ config: { add: { headers } } }));
    await page.locator(".diff .a", { hasText: added }).waitFor();
    assert.equal(await page.getByRole("button", { name: "Copy as link" }).count(), links);
    await page.getByRole("button", { name: "Save changes" }).click();
    await settle(page);
    assert.deepEqual((await node.get(`/plugins/${id}`)).config.add.headers, [...stored, added]);
    await close(page);
    await node.send("DELETE", `/plugins/${id}`);
  }
});

test("a custom plugin's YAML has its fields called id, but not its secrets", async () => {
  await node.add("/routes", { name: "shop", headers: { apikey: ["s3cret"] } });
  const config = {
    id: "acme",
    client_secret: "s3cret",
    url: "http://anna:s3cret@a.test",
    rules: [{ id: "first" }],
  };
  const { id } = await node.add("/routes/shop/plugins", { name: "tenant", config });
  const page = await open(browser, node, "/routes/shop/yaml");
  const text = await page.getByRole("group", { name: "YAML" }).innerText();
  assert.match(text, /id: acme[^]*id: first/);
  assert.doesNotMatch(text, /s3cret/);
  await page.goto(`${node.console}/plugins/${id}`);
  assert.equal(await page.getByRole("textbox", { name: /^id/i }).last().inputValue(), "first");
  await close(page);
});
