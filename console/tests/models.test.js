// Tokens and cost of language models, with the commands of the how-to.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { after, before } from "node:test";
import { close, launch, open, problems, start, test } from "./support.js";

const HOW_TO = new URL("../../docs/how-to/language-models.md", import.meta.url);
const CLAUDE = "claude-sonnet-4-6";
/** By the path of the request. Claude's is that of a coding agent's turn. */
const USAGES = {
  "/v1/chat/completions": { prompt_tokens: 2_000, completion_tokens: 500 },
  "/v1/messages": {
    input_tokens: 100,
    cache_read_input_tokens: 100_000,
    cache_creation_input_tokens: 1_000,
    output_tokens: 300,
  },
};

let browser;
let node;
let provider;

/** Runs the page's commands for the Admin API, with this test's addresses. */
function followHowTo() {
  const own = `http://127.0.0.1:${provider.address().port}`;
  const blocks = readFileSync(HOW_TO, "utf8").matchAll(/^```sh\n(curl localhost:8001.*?)^```$/gms);
  const script = [...blocks]
    .map(([, block]) => block)
    .join("")
    .replaceAll("localhost:8001", node.admin)
    .replaceAll(/http:\/\/localhost:11434|https:\/\/api\.anthropic\.com/g, own)
    .replace("url=http://localhost", "url=http://127.0.0.1:1");
  assert.doesNotMatch(script, /:\/\/(?!127\.0\.0\.1:)/, "the page has a new address");

  const curl = 'curl() { command curl --silent --fail-with-body --noproxy "*" "$@"; }\n';
  execFileSync("bash", ["-ec", curl + script]);
}

async function ask(key, model) {
  const response = await fetch(`${node.proxy}/v1/chat/completions`, {
    method: "POST",
    headers: { Authorization: `Bearer ${key}`, "Content-Type": "application/json" },
    body: JSON.stringify({ model, messages: [{ role: "user", content: "Hello" }] }),
  });
  assert.equal(response.status, 200, await response.text());
}

/** The texts of the cells in each row of a table. */
async function rows(page, subject) {
  const table = page.getByRole("table", { name: `Tokens and cost by ${subject}` });
  await table.waitFor();
  const texts = await table.locator("tbody tr").allInnerTexts();
  return texts.map((text) => text.trim().split(/\s+/).join(" "));
}

before(async () => {
  provider = createServer(async (request, response) => {
    await json(request);
    response.setHeader("Content-Type", "application/json");
    response.end(JSON.stringify({ content: [], choices: [], usage: USAGES[request.url] }));
  });
  await once(provider.listen(0, "127.0.0.1"), "listening");
  [browser, node] = [await launch(), await start()];

  followHowTo();
  await node.add("/consumers", { username: "ben" });
  await node.add("/consumers/ben/key-auth", { key: "key-of-ben" });
  for (const model of [CLAUDE, CLAUDE, "qwen3"]) await ask("change-me", model);
  await ask("key-of-ben", "qwen3");
});

after(async () => {
  await browser?.close();
  node?.stop();
  provider?.close();
});

test("a route and its service show tokens and cost by model and by caller", async () => {
  const [route] = (await node.get("/routes")).data;
  for (const path of [`/routes/${route.id}`, "/services/models"]) {
    const page = await open(browser, node, path);
    assert.deepEqual(await rows(page, "model"), [
      `${CLAUDE} anthropic 2 202,200 600 0.0771`,
      "qwen3 openai 2 4,000 1,000 0.0080",
    ]);
    assert.deepEqual(await rows(page, "caller"), [
      "anna 3 204,200 1,100 0.0811",
      "ben 1 2,000 500 0.0040",
    ]);
    await page.getByText("Last 1 h · 4 calls · 207,800 tokens · cost 0.0851").waitFor();
    await close(page);
  }
});

test("a consumer shows its own models, also on a phone", async () => {
  const page = await open(browser, node, "/consumers/ben", { width: 390 });
  assert.deepEqual(await rows(page, "model"), ["qwen3 openai 2,000 500 0.0040"]);
  assert.deepEqual(await problems(page), []);
  await close(page);
});

test("the time range decides which calls count", async () => {
  const page = await open(browser, node, "/services/models?range=7d");
  await page.getByText("Last 7 d · 4 calls").waitFor();

  const now = Math.floor(Date.now() / 1000);
  const earlier = await node.get(`/model-usage?from=${now - 3_000}&until=${now - 2_000}`);
  assert.equal(earlier.total.calls, 0);
  await close(page);
});
