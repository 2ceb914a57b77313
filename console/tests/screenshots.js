// Takes the pictures in docs/images: `npm run screenshots`. Three nodes serve a small shop for
// 16 minutes, so that the charts are full. Needs Linux, `pngquant` and the font Inter.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as pause } from "node:timers/promises";
import { close, launch, open, settle, start } from "./support.js";

const MINUTE = 60_000;
const IMAGES = new URL("../../docs/images/", import.meta.url).pathname;
/** With more colors, a picture can be larger than 200 KB. */
const COLORS = "80";

/** The routes of each service: method, requests per second and median latency in milliseconds. */
const SHOP = {
  accounts: { login: ["POST", 0.6, 70], profile: ["GET", 0.9, 18] },
  catalog: { images: ["GET", 2.2, 9], products: ["GET", 1.8, 24], reviews: ["GET", 0.5, 35] },
  checkout: { cart: ["GET", 1.4, 30], confirm: ["POST", 2.6, 520], refunds: ["POST", 0.3, 140] },
  orders: { create: ["POST", 0.7, 85], export: ["GET", 0, 0], list: ["GET", 1.1, 40] },
  search: { products: ["GET", 4.5, 45], suggest: ["GET", 2.4, 12] },
  shipping: { labels: ["POST", 0.4, 110], tracking: ["GET", 0.8, 28] },
};
const PUBLIC = ["catalog", "search"];
/** The first ones send the most requests. */
const CONSUMERS = `acme-mobile acme-web kite-travel nordbank lumen-shop postal-eu zephyr-air
  vela-books yard-logistics mono-retail fjord-outdoor atlas-maps opal-beauty harbor-foods
  juniper-home tandem-bikes warehouse-4 ops-scripts ci-smoke bulk-import`.split(/\s+/);

const keyOf = (consumer) => Buffer.from(`${consumer} of the shop`).toString("hex").slice(0, 32);

/** One instance of a service. Its `status` is that of its health check. */
async function target(host) {
  const server = createServer((request, response) => {
    const [, service, route] = request.url.split("/");
    if (!route) return response.writeHead(server.status).end();
    const spread = Math.exp(Math.random() + Math.random() - 1);
    setTimeout(() => response.end("{}"), SHOP[service][route][2] * spread);
  });
  server.status = 200;
  await once(server.listen(8080, host), "listening");
  return server;
}

/** Creates the shop, and returns the targets of each service. */
async function configure(node) {
  const plugin = (scope, name, config) => node.add(`${scope}/plugins`, { name, config });
  const limit = (scope, minute) => plugin(scope, "rate-limiting", { minute, policy: "cluster" });
  const active = {
    http_path: "/health",
    healthy: { interval: 5, successes: 2 },
    unhealthy: { interval: 5, http_failures: 2, tcp_failures: 2 },
  };
  const targets = {};
  for (const [at, [name, routes]] of Object.entries(SHOP).entries()) {
    const host = `${name}-eu`;
    await node.add("/upstreams", { name: host, healthchecks: { active } });
    targets[name] = [];
    for (let number = 1; number <= (name === "search" ? 5 : 2); number++) {
      const address = `127.20.${at + 1}.1${number}`;
      targets[name].push(await target(address));
      await node.add(`/upstreams/${host}/targets`, { target: `${address}:8080` });
    }
    await node.add("/services", { name, host, retries: name === "checkout" ? 0 : 2 });
    for (const [route, [method]] of Object.entries(routes)) {
      await node.add(`/services/${name}/routes`, {
        name: `${name}-${route}`,
        methods: [method],
        paths: [`/${name}/${route}`],
        strip_path: false,
        tags: ["shop"],
      });
    }
    if (!PUBLIC.includes(name)) await plugin(`/services/${name}`, "key-auth");
    if (name !== "catalog") await limit(`/services/${name}`, name === "search" ? 3000 : 600);
  }
  for (const name of ["retail", "partners"]) await node.add("/consumer_groups", { name });
  for (const [at, username] of CONSUMERS.entries()) {
    await node.add("/consumers", { username, custom_id: `cust-${1412 + 37 * at}` });
    await node.add(`/consumers/${username}/key-auth`, { key: keyOf(username) });
    const group = at % 3 ? "partners" : "retail";
    await node.add(`/consumers/${username}/consumer_groups`, { group });
  }
  const confirm = "/routes/checkout-confirm";
  await plugin("", "correlation-id", { header_name: "X-Request-Id" });
  await plugin(confirm, "request-transformer", { remove: { headers: ["Cookie"] } });
  await limit(confirm, 60);
  return targets;
}

/** Sends requests to all nodes, at a rate per second that depends on the minute. */
async function traffic(nodes, method, path, rate, consumer) {
  for (let due = 0; ;) {
    const before = Date.now();
    await pause(100 + 200 * Math.random());
    due += (rate(before / MINUTE) * (Date.now() - before)) / 1_000;
    for (; due >= 1; due--) {
      const { proxy } = nodes[Math.floor(Math.random() * nodes.length)];
      const caller = consumer ?? CONSUMERS[Math.floor(Math.random() ** 2 * CONSUMERS.length)];
      const headers = Math.random() < 0.015 ? {} : { apikey: keyOf(caller) };
      fetch(proxy + path, { method, headers }).then((response) => response.arrayBuffer());
    }
  }
}

/** What happens in the shop, by minute. */
async function story(nodes, { search }) {
  const [first, second, third] = nodes;
  const events = [
    [2.2, () => second.send("PATCH", "/services/catalog", { retries: 3 })],
    [4, () => (search[3].status = 503)],
    [4.8, () => (search[3].status = 200)],
    [5.1, () => third.add("/consumers/acme-mobile/key-auth", { ttl: 30 * 86_400 })],
    [6.4, () => first.send("PATCH", "/services/shipping", { connect_timeout: 5_000 })],
    [10, () => first.send("PATCH", "/services/checkout", { read_timeout: 800 })],
    [12, () => search[0].close().closeAllConnections()],
    [13.3, () => second.add("/consumers", { username: "willow-toys", custom_id: "cust-2204" })],
    [14.6, () => third.add("/consumers/willow-toys/key-auth", {})],
  ];
  await Promise.all(events.map(([minute, event]) => pause(minute * MINUTE).then(event)));
  await pause(1.4 * MINUTE);
}

async function pictures(node) {
  process.env.FONTCONFIG_FILE = new URL("fonts.conf", import.meta.url).pathname;
  // with only an emulated scale, text is a pixel too high
  const browser = await launch(["--force-device-scale-factor=2"]);
  async function take(name, path, { theme, prepare } = {}) {
    const address = `${path}${path.includes("?") ? "&" : "?"}range=15m`;
    const page = await open(browser, node, address, { theme, scale: 2 });
    await prepare?.(page);
    await page.locator("canvas, .spark").first().waitFor();
    await page.mouse.move(0, 0);
    await settle(page);
    const input = await page.screenshot({ animations: "disabled" });
    const file = `${IMAGES}console-${name}.png`;
    writeFileSync(file, execFileSync("pngquant", ["--nofs", "--speed=1", COLORS, "-"], { input }));
    await close(page);
  }
  const idOf = async (path) => (await node.get(path)).id;
  const { data: plugins } = await node.get("/routes/checkout-confirm/plugins");
  const limit = plugins.find(({ name }) => name === "rate-limiting");

  await take("overview", "/");
  await take("services", "/services");
  await take("route", `/routes/${await idOf("/routes/checkout-confirm")}`);
  await take("upstream", `/upstreams/${await idOf("/upstreams/search-eu")}`, {
    prepare: (page) => page.locator(".disclosure", { hasText: ".11:8080" }).click(),
  });
  await take("plugin", `/plugins/${limit.id}`, {
    async prepare(page) {
      const field = page.getByRole("spinbutton", { name: "minute" });
      await field.fill("90");
      await field.blur();
      await page.getByText("90/min per consumer").first().waitFor();
    },
  });
  await take("consumers", `/consumers?open=${await idOf("/consumers/acme-mobile")}`);
  await take("cluster", "/cluster", { theme: "dark" });
  await browser.close();
}

const seeds = [1, 2, 3].map((number) => `127.20.0.${number}:7946`);
const nodes = [];
process.on("exit", () => nodes.forEach((node) => node.stop()));
for (const [at, address] of seeds.entries()) {
  const node = await start({
    KONG_NODE_NAME: `gw-${at + 1}`,
    KONG_CLUSTER: "on",
    KONG_CLUSTER_SECRET: "a-secret-of-more-than-32-characters",
    KONG_CLUSTER_LISTEN: address,
    KONG_CLUSTER_SEEDS: seeds.join(),
    KONG_CLUSTER_SIZE_HINT: "3",
  });
  nodes.push(node);
}
for (const node of nodes) while (!(await fetch(`${node.admin}/status/ready`)).ok) await pause(200);

const targets = await configure(nodes[0]);
for (const [service, routes] of Object.entries(SHOP)) {
  for (const [route, [method, mean]] of Object.entries(routes)) {
    const wave = (minute) => Math.sin(minute / 1.7) / 6 + Math.sin(1.9 * minute + 5 * mean) / 10;
    traffic(nodes, method, `/${service}/${route}`, (minute) => mean * (1 + wave(minute)));
  }
}
const bursts = (minute) => 1.3 * (1 + Math.sin(1.5 * minute));
traffic(nodes, "POST", "/checkout/confirm", bursts, "bulk-import");
await story(nodes, targets);
await pictures(nodes[0]);
process.exit();
