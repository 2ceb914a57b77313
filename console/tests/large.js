// A large configuration, and the ways in which people find a row in it.

const ROUTES = 500;

/** Creates 50 services with 500 routes, and this many consumers. */
export async function addLargeConfiguration(node, consumers) {
  const names = Array.from({ length: ROUTES }, (_, at) => `route-${at}`);
  await node.addAll(
    "/services",
    names.filter((_, at) => at % 10 === 0).map((name) => ({ name, url: "http://127.0.0.1:9" })),
  );
  const routes = names.map((name, at) => ({
    name,
    paths: [`/${name}`],
    service: { name: names[at - (at % 10)] },
  }));
  await node.addAll("/routes", routes);
  await node.addAll(
    "/consumers",
    Array.from({ length: consumers }, (_, at) => ({ username: `client-${at}` })),
  );
  await node.add("/routes/route-7/plugins", { name: "key-auth" });
}

/** Types into the filter, and returns how long it takes until the list shows `text`. */
export function filter(page, query, text) {
  return page.evaluate(
    async ([query, text]) => {
      const field = document.querySelector("[data-filter]");
      const begin = performance.now();
      field.value = query;
      field.dispatchEvent(new InputEvent("input", { bubbles: true }));
      while (
        ![...document.querySelectorAll("p[role=status]")].some((p) => p.innerText.startsWith(text))
      ) {
        if (performance.now() - begin > 15_000) throw new Error(`no ${text}`);
        await new Promise(requestAnimationFrame);
      }
      return performance.now() - begin;
    },
    [query, text],
  );
}

/** Types a name into the search of all entities, and opens the first result. */
export async function jumpTo(page, name) {
  await page.keyboard.press("Control+k");
  await page.keyboard.type(name, { delay: 60 });
  await page.getByRole("option", { name }).first().waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name }).waitFor();
}

/** Scrolls down by 120 pixels in each of this many frames. */
export function scrollDown(page, frames) {
  return page.evaluate(async (frames) => {
    for (let frame = 0; frame < frames; frame++) {
      scrollBy(0, 120);
      await new Promise(requestAnimationFrame);
    }
  }, frames);
}
