// The form of each plugin, with all of its fields, on screens of three sizes.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { close, launch, open, start, test } from "./support.js";

const WIDTHS = [390, 1_280, 1_920];
/** The least width of an input that people can type into, in pixels. */
const MIN_INPUT = 90;

let browser;
let node;

before(async () => {
  [browser, node] = [await launch(), await start()];
});

after(async () => {
  await browser?.close();
  node?.stop();
});

/** Opens a plugin's form without loading the console again, shows all fields, and keeps a copy. */
async function unfold(plugin) {
  const turn = () => new Promise((resolve) => setTimeout(resolve));
  const link = Object.assign(document.createElement("a"), { href: `/create/plugins/${plugin}` });
  document.querySelector("main").append(link);
  link.click();
  link.remove();

  const isReady = () =>
    document.querySelector("main h1")?.textContent === `Add ${plugin}` &&
    document.querySelector(".editor .field, .editor .more");
  while (!isReady()) await turn();

  // Each list gets one element, which can have lists and folded fields of its own.
  const seen = new Set();
  for (;;) {
    const all = document.querySelectorAll(".editor .more:not([open]), .editor .field button.btn");
    const fresh = [...all].filter((element) => !seen.has(element));
    if (!fresh.length) break;

    for (const element of fresh) {
      seen.add(element);
      if (element.matches("button")) {
        element.click();
      } else {
        element.open = true;
        element.dispatchEvent(new Event("toggle"));
      }
    }
    await turn();
  }

  window.copies.set(plugin, document.querySelector(".editor > .region").cloneNode(true));
}

/** The controls that are too narrow, or that stick out of their form. */
function unusable(minInput) {
  const found = [];
  for (const [plugin, form] of window.copies) {
    document.querySelector(".editor > .region").replaceWith(form);
    const report = (problem) => found.push(`${plugin} at ${innerWidth} px: ${problem}`);

    const { right: edge } = form.getBoundingClientRect();
    if (!edge) report("the form isn't shown");
    if (document.documentElement.scrollWidth > innerWidth) report("the page scrolls sideways");

    for (const control of form.querySelectorAll(".input, .opt, .btn, .icon, .link")) {
      const { width, right } = control.getBoundingClientRect();
      const name = control.id || control.ariaLabel || control.textContent.trim();
      // The limits for six periods share a row, and only take a few digits.
      const least = control.closest(".periods") ? minInput / 2 : minInput;
      if (width && control.matches(".input") && width < least) report(`${name} has ${width} px`);
      if (right > edge) report(`${name} sticks out`);
    }
  }
  return found;
}

test("the form of each plugin is usable on a phone, a laptop and a large screen", async () => {
  const plugins = Object.keys((await node.get("/")).plugins.available_on_server);
  const page = await open(browser, node, "/plugins");
  await page.waitForSelector(".plug");

  // Drawing takes most of the time. So the forms are collected unseen, and measured without a frame
  // in between.
  await page.evaluate(() => {
    Object.assign(window, { copies: new Map(), confirm: () => true });
    document.body.style.display = "none";
  });
  for (const plugin of plugins) await page.evaluate(unfold, plugin);
  await page.evaluate(() => void (document.body.style.display = ""));

  const found = [];
  for (const width of WIDTHS) {
    await page.setViewportSize({ width, height: 900 });
    found.push(...(await page.evaluate(unusable, MIN_INPUT)));
  }

  assert.deepEqual(found, []);
  await close(page);
});
