// What isn't a plain HTTP API: MCP servers, language models, gRPC and streams.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { after, before } from "node:test";
import { close, freePort, launch, mcpServer, open, problems } from "./support.js";
import { rpc, scrollsSideways, start, test, upstream, withAlerts } from "./support.js";

let browser;
let node;
let streamPort;

before(async () => {
  streamPort = await freePort();
  [browser, node] = [
    await launch(),
    await start({ KONG_STREAM_LISTEN: `127.0.0.1:${streamPort}` }),
  ];
  for (const username of ["anna", "bob"]) {
    await node.add("/consumers", { username });
    await node.add(`/consumers/${username}/key-auth`, { key: username });
  }
});

after(async () => {
  await browser?.close();
  node?.stop();
});

/** A route that needs a key, with these plugins. */
async function serve(name, server, plugins) {
  await node.add("/services", { name, url: `http://127.0.0.1:${server.address().port}` });
  await node.add(`/services/${name}/routes`, { name, paths: [`/${name}`] });
  for (const [plugin, config] of Object.entries({ "key-auth": {}, ...plugins })) {
    await node.add(`/routes/${name}/plugins`, { name: plugin, config });
  }
  return `${node.proxy}/${name}`;
}

test("the MCP tab approves tools as they were shown, and lists those of a consumer", async (t) => {
  const tools = [
    { name: "erase", description: "Erases a note" },
    { name: "search", description: "Finds <b>notes</b>" },
  ];
  const server = await mcpServer(tools);
  t.after(() => server.close());
  const url = await serve("notes", server, {
    "ai-mcp-proxy": {
      mode: "passthrough-listener",
      pinning: "enforce",
      tools: [{ ...tools[0], acl: { allow: ["anna"] } }],
      rate_limiting: {
        limits: [{ tool: "search", limit: 20, window_size: 60, identifier: "consumer" }],
      },
    },
  });
  const listed = async (key) => (await rpc(url, key, "tools/list")).tools.map(({ name }) => name);
  assert.deepEqual(await listed("anna"), []);

  const page = await open(browser, node, "/routes/notes");
  const press = (name) => page.getByRole("button", { name, exact: true }).click();
  await page.getByRole("link", { name: "MCP", exact: true }).click();
  await page.getByText(url).waitFor();
  await press("Review 2 tools");
  await press("Approve");
  await page.getByText("Approved 2 tools").waitFor();
  assert.deepEqual(await listed("anna"), ["erase", "search"]);
  assert.deepEqual(await listed("bob"), ["search"]);

  await rpc(url, "bob", "tools/call", { name: "search" });
  await page.getByLabel("View as").fill("bob");
  await page.keyboard.press("Enter");
  await page.getByText("bob sees at most 1 of 2 tools").waitFor();
  await page
    .getByRole("row", {
      name: "<b>notes</b> Those with access to the route 20/min per consumer 1 0",
    })
    .waitFor();

  tools[1].description = "Finds\u200b secrets";
  assert.deepEqual(await listed("bob"), []);
  await page.getByLabel("View as").clear();
  await page.getByText("Changed", { exact: true }).waitFor();
  assert.deepEqual(await problems(page), []);
  await press("Review search");
  await page.locator(".diff .d", { hasText: "Finds <b>notes</b>" }).waitFor();
  await page.locator(".diff .a", { hasText: "Finds\\u{200b} secrets" }).waitFor();
  await press("Approve");
  await page.getByText("Approved search").waitFor();
  assert.deepEqual(await listed("bob"), ["search"]);
  await close(page);
});

test("the MCP tab includes what the route's other plugins require", async (t) => {
  const server = await mcpServer([{ name: "read", description: "Reads a file" }]);
  t.after(() => server.close());
  const url = await serve("files", server, {
    acl: { allow: ["staff"] },
    "ai-mcp-proxy": { mode: "passthrough-listener" },
  });
  await node.add("/consumers/anna/acls", { group: "staff" });
  assert.equal((await rpc(url, "anna", "tools/list")).tools.length, 1);
  assert.equal((await fetch(url, { method: "POST", headers: { apikey: "bob" } })).status, 403);

  const page = await open(browser, node, "/routes/files/mcp");
  await page.locator(".facts").getByText("API key; allow: staff").waitFor();
  for (const [name, text] of [
    ["bob", "bob can't call this route: rejected by acl"],
    ["anna", "anna sees 1 of 1 tool"],
  ]) {
    await page.getByLabel("View as").fill(name);
    await page.keyboard.press("Enter");
    await page.getByText(text).waitFor();
  }
  await close(page);
});

/** The names of the tools that the official SDK's client gets, or the status that rejects it. */
async function listedBySdk(url, headers) {
  const load = createRequire(`${process.env.TOOLS}/npm/tests/stock/mcp/`);
  const { Client } = load("@modelcontextprotocol/sdk/client/index.js");
  const http = load("@modelcontextprotocol/sdk/client/streamableHttp.js");

  const client = new Client({ name: "test", version: "1" });
  try {
    await client.connect(
      new http.StreamableHTTPClientTransport(new URL(url), { requestInit: { headers } }),
    );
    return (await client.listTools()).tools.map(({ name }) => name).sort();
  } catch (error) {
    return error.code;
  } finally {
    await client.close();
  }
}

test("the MCP tab shows each consumer the tools that the official SDK lists", async (t) => {
  const server = await mcpServer(["delete", "read", "write"].map((name) => ({ name })));
  t.after(() => server.close());
  const tools = [
    { name: "delete", acl: { allow: ["admins"] } },
    { name: "write", acl: { deny: ["interns"] } },
  ];
  const url = await serve("drive", server, {
    acl: { allow: ["admins", "writers", "interns"], include_consumer_groups: true },
    "ai-mcp-proxy": { mode: "passthrough-listener", include_consumer_groups: true, tools },
  });
  assert.equal(await listedBySdk(url, {}), 401);

  const expected = {
    admins: ["delete", "read", "write"],
    writers: ["read", "write"],
    interns: ["read"],
    guests: 403,
  };
  for (const [group, names] of Object.entries(expected)) {
    const username = `one-of-${group}`;
    await node.add("/consumers", { username });
    await node.add(`/consumers/${username}/key-auth`, { key: username });
    await node.add("/consumer_groups", { name: group });
    await node.add(`/consumers/${username}/consumer_groups`, { group });
    assert.deepEqual(await listedBySdk(url, { apikey: username }), names);

    const page = await open(browser, node, "/routes/drive/mcp");
    await page.getByLabel("View as").fill(username);
    await page.keyboard.press("Enter");
    await page.getByText(`${username} ${names === 403 ? "can't call" : "sees"}`).waitFor();
    const shown = await page.getByRole("table", { name: "Tools" }).locator("b").allInnerTexts();
    assert.deepEqual(shown.sort(), names === 403 ? [] : names);
    await close(page);
  }
});

test("the MCP tab names a rule that matches nothing", async (t) => {
  const server = await mcpServer([{ name: "erase", description: "Erases a note" }]);
  t.after(() => server.close());
  const url = await serve("slips", server, {
    "ai-mcp-proxy": {
      mode: "passthrough-listener",
      tools: [{ name: "erace", acl: { allow: ["anna"] } }],
    },
  });
  await rpc(url, "anna", "tools/list");

  const page = await open(browser, node, "/routes/slips/mcp");
  await page.getByRole("status").filter({ hasText: "the unknown tool 'erace'" }).waitFor();
  await close(page);
});

test("a consumer's page has its use beside its budget", async (t) => {
  const server = createServer((_, response) => {
    response.setHeader("Content-Type", "application/json");
    response.end(
      JSON.stringify({ choices: [], usage: { prompt_tokens: 3, completion_tokens: 4 } }),
    );
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const options = { upstream_url: `http://127.0.0.1:${server.address().port}`, max_tokens: 10 };
  const policy = {
    match: [{ type: "consumer", partition_by: true }],
    limits: [{ limit: 1_000, window_size: 86_400 }],
  };
  const url = await serve("chat", server, {
    "ai-proxy": {
      route_type: "llm/v1/chat",
      auth: { header_name: "Authorization", header_value: "Bearer key" },
      model: { provider: "openai", name: "small", options },
    },
    "ai-rate-limiting-advanced": { policies: [policy] },
  });
  const response = await fetch(url, {
    method: "POST",
    headers: { apikey: "anna", "Content-Type": "application/json" },
    body: JSON.stringify({ messages: [{ role: "user", content: "Hello" }] }),
  });
  assert.equal(response.status, 200, await response.text());
  const page = await open(browser, node, "/consumers/anna");
  await page.getByRole("row", { name: "Tokens per day chat 7 of 1,000" }).waitFor();
  await close(page);
});

test("a new gRPC service gets a gRPC route", async () => {
  const page = await open(browser, node, "/new");
  await page.getByRole("textbox", { name: "Service URL" }).fill("grpc://127.0.0.1:9");
  await page.getByRole("textbox", { name: "Path" }).fill("/shop.Cart/");
  await page.getByText("grpcurl -plaintext").waitFor();
  await page.getByRole("button", { name: "Create service" }).click();
  await page.getByRole("link", { name: "Open route" }).waitFor();
  assert.deepEqual((await node.get("/routes/shop.Cart")).protocols, ["grpc", "grpcs"]);
  await close(page);
});

test("a failed call is shown and explained with its gRPC status", async () => {
  await node.add("/services", { name: "orders", url: `grpc://127.0.0.1:${await freePort()}` });
  await node.add("/services/orders/routes", {
    name: "orders",
    protocols: ["http"],
    paths: ["/shop.Orders/"],
  });
  const response = await fetch(`${node.proxy}/shop.Orders/List`, {
    method: "POST",
    headers: { "Content-Type": "application/grpc" },
  });
  assert.equal(response.headers.get("grpc-status"), "14");

  const page = await open(browser, node, "/routes/orders");
  const row = page.getByRole("row", { name: "UNAVAILABLE Can't connect to the upstream" });
  await row.getByRole("link").click();
  await page.getByRole("heading", { name: "Call", exact: true }).waitFor();

  await node.add("/routes/orders/plugins", { name: "key-auth" });
  await page.getByRole("link", { name: "Explain", exact: true }).click();
  await page.getByRole("row", { name: /key-auth.*UNAUTHENTICATED/ }).waitFor();

  // This node also has a port for streams.
  await page.locator(".side").getByRole("link", { name: "Overview" }).click();
  await page.locator(".lane .number", { hasText: "All traffic" }).waitFor();
  await close(page);
});

test("a route of a TCP service is created, listed in one row with it, and explained", async (t) => {
  const server = await upstream();
  t.after(() => server.close());
  const target = `127.0.0.1:${server.address().port}`;
  await node.add("/services", { name: "db", url: `tcp://${target}` });
  const page = await open(browser, node, "/create/routes?services=db");
  await page.locator("[id='entity.name']").fill("db");
  assert.equal(await page.getByRole("button", { name: "Add Paths" }).count(), 0);
  await page.getByRole("button", { name: "Add Destinations" }).click();
  await page.getByRole("spinbutton", { name: "Port" }).fill(String(streamPort));
  await page.getByRole("button", { name: "Create route" }).click();
  await page.waitForURL(/services\/db$/);
  assert.equal(await (await fetch(`http://127.0.0.1:${streamPort}/a`)).text(), "hello from /a");

  await page.locator(".side a[href$=services]").click();
  const row = page.getByRole("row", { name: `:${streamPort} tcp → ${target}` });
  await row.getByRole("link", { name: "db", exact: true }).click();
  await page.locator("main").getByRole("link", { name: "Explain a connection" }).click();
  await page.getByText("Matches the route db.").waitFor();
  await close(page);
});

test("a failing TCP route has connections, and neither statuses nor consumers", async () => {
  const port = await freePort();
  const own = await start({ KONG_STREAM_LISTEN: `127.0.0.1:${port}` });
  try {
    await own.add("/services", { name: "pg", url: `tcp://127.0.0.1:${await freePort()}` });
    await own.add("/services/pg/routes", {
      name: "pg",
      protocols: ["tcp"],
      destinations: [{ port }],
    });
    await once(connect(port, "127.0.0.1").resume(), "close");

    const page = await open(browser, own, "/routes/pg");
    await page.getByRole("heading", { name: "Connection flow" }).waitFor();
    await page.getByRole("row", { name: "Failed Can't connect to the upstream" }).waitFor();
    assert.doesNotMatch(await page.locator("main").innerText(), /\b502\b|4xx|Consumer|[Rr]equest/);
    await close(page);
  } finally {
    own.stop();
  }
});

test("a TCP route isn't called disabled while it forwards connections", async () => {
  const page = await open(browser, node, "/services");
  const press = (name) => page.getByRole("button", { name, exact: true }).click();

  await page.getByRole("checkbox", { name: "Select db" }).check();
  await press("Disable");
  await page.getByText("Only HTTP and gRPC routes can be disabled").waitFor();
  await press("Cancel");
  await press("Also select the service db");
  await press("Disable");
  await press("Disable 1 service");
  await page.getByText("Disabled 1 service").waitFor();
  assert.equal((await node.get("/services/db")).enabled, false);
  assert.deepEqual((await node.get("/routes/db/plugins")).data, []);

  await page.getByRole("checkbox", { name: "Select db" }).check();
  await press("Enable");
  await page.getByText("until you also select and enable its service").waitFor();
  await close(page);
});

test("a UDP route that no port leads to isn't shown as working", async () => {
  await node.add("/routes", {
    name: "dns",
    protocols: ["udp"],
    destinations: [{ port: streamPort }],
  });

  const page = await open(browser, node, "/services?q=dns");
  await page.getByRole("img", { name: "no port leads to it" }).waitFor();
  await page.getByRole("link", { name: "dns", exact: true }).click();
  await page.getByText("dns gets no sessions on this node").waitFor();
  await close(page);
});

test("a long name of a tool in an alert fits on a phone", async () => {
  const alert = {
    id: "mcp_tool_changed:1",
    rule: "mcp_tool_changed",
    severity: "warning",
    entity: { kind: "routes", id: "1", name: "wiki" },
    since: new Date().toISOString(),
    message: "wiki has new or changed MCP tools",
    detail: "create_or_update_".repeat(6),
    extent: {},
    change: null,
  };
  const page = await withAlerts(browser, node, "/", (alerts) => (alerts.data = [alert]));
  await page.setViewportSize({ width: 390, height: 900 });
  await page.getByText(alert.detail).waitFor();
  assert.equal(await scrollsSideways(page), false);
  await close(page);
});
