// Measures how fast the console is with 500 routes and 10,000 consumers, as a part of the load test.
// It prints a table, and fails if a bar isn't reached. The bars are for a release build on a machine
// that does nothing else:
//
//   TROOP=$PWD/../target/release/troop npm run speed

import { readFileSync } from "node:fs";
import { addLargeConfiguration, filter, jumpTo, scrollDown } from "./large.js";
import { close, launch, open, settle, start } from "./support.js";

/** The slowest part of the overview is refreshed this often, in milliseconds. */
const REFRESH_PERIOD = 15_000;

/** Prints a row of the table. */
function report(figure, bar, measured) {
  const isReached = measured < bar;
  const verdict = isReached ? "reached" : "**not reached**";
  console.log(`| ${figure} | < ${bar} | ${measured.toFixed(2)} | ${verdict} |`);
  if (!isReached) process.exitCode = 1;
}

/**
 * Returns a function that says how long the page has worked since, in milliseconds of processor time.
 * This depends less on what else the machine does than the time on the clock.
 */
async function stopwatch(page) {
  const debugging = await page.context().newCDPSession(page);
  await debugging.send("Performance.enable", { timeDomain: "threadTicks" });
  const worked = async () => {
    const { metrics } = await debugging.send("Performance.getMetrics");
    return 1_000 * metrics.find(({ name }) => name === "TaskDuration").value;
  };
  const begin = await worked();
  return async () => (await worked()) - begin;
}

/** How long the gateway has worked, in milliseconds of processor time. Needs Linux. */
function nodeTime(node) {
  const fields = readFileSync(`/proc/${node.child.pid}/stat`, "utf8").split(") ")[1].split(" ");
  return 10 * (Number(fields[11]) + Number(fields[12]));
}

async function measureRoutes(browser, node) {
  const page = await open(browser, node, "/services?flat=1");
  await page.getByText("50 services, 500 routes").waitFor();

  const worked = await stopwatch(page);
  await filter(page, "route-49", "2 services, 11 routes");
  report("filtering routes, CPU ms of the page", 100, await worked());
  await close(page);
}

async function measureConsumers(browser, node) {
  const page = await open(browser, node, "/consumers");
  await page.getByText("10,000 consumers").first().waitFor();
  await settle(page);

  const frames = 60;
  const worked = await stopwatch(page);
  await scrollDown(page, frames);
  report("scrolling consumers, CPU ms of a frame", 16, (await worked()) / frames);

  await page.evaluate(() => scrollTo(0, 0));
  await settle(page);
  report("filtering consumers, ms", 100, await filter(page, "client-987", "11 consumers"));
  await close(page);
}

async function measureSearch(browser, node) {
  const page = await open(browser, node, "/");
  await page.locator("h2.big").waitFor();

  for (const name of ["client-9876", "route-432"]) {
    const begin = performance.now();
    await jumpTo(page, name);
    report(`typing and opening ${name}, ms`, 5_000, performance.now() - begin);
  }
  await close(page);
}

async function measureOpenOverview(browser, node) {
  const page = await open(browser, node, "/");
  await page.locator(".lanes .plot canvas").first().waitFor();
  await settle(page);
  // The first period also has the work of loading the page and the configuration.
  await page.waitForTimeout(REFRESH_PERIOD);

  const worked = await stopwatch(page);
  const nodeBefore = nodeTime(node);
  const begin = performance.now();
  await page.waitForTimeout(2 * REFRESH_PERIOD);
  const percentOfCore = (time) => (100 * time) / (performance.now() - begin);
  report("an open overview, % of a core for the page", 1, percentOfCore(await worked()));
  report("the same for the gateway", 1, percentOfCore(nodeTime(node) - nodeBefore));
  await close(page);
}

const browser = await launch();
let node;
try {
  node = await start();
  await addLargeConfiguration(node, 10_000);

  console.log("| figure | bar | measured | |\n|---|---|---|---|");
  for (const measure of [measureRoutes, measureConsumers, measureSearch, measureOpenOverview]) {
    await measure(browser, node);
  }
} finally {
  node?.stop();
  await browser.close();
}
