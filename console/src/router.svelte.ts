// The path and query of the page. Filters are in the query, so that every view can be shared.

import { base, connection } from "./api.svelte";

/** The time range of pages without one in their address. See range.ts. */
export const DEFAULT_RANGE = "1h";

/** Pages read this instead of `location`, whose changes don't update them. */
export const place = $state({
  path: base,
  segments: [] as string[],
  query: {} as Record<string, string>,
  /** Counts navigations, but not what a page writes to its own address. */
  visits: 0,
});

/** Whether the page has edits that would be lost. */
let hasEdits: (() => boolean) | null = null;
/** The address of the page that is shown. */
let shown = "";
/** The search text of the page, if it is kept out of addresses. */
let privateSearch = "";
/** The timer that saves the scroll position, and the frame that restores it. */
let [saving, restoring] = [0, 0];

/** From now on, people are asked before they leave a page with edits. */
export function protect(edits: () => boolean): () => void {
  hasEdits = edits;
  return () => {
    if (hasEdits === edits) hasEdits = null;
  };
}

/** The edits of this page are saved or not needed any more. */
export function release(): void {
  hasEdits = null;
}

export function isEdited(): boolean {
  return hasEdits?.() ?? false;
}

/** Whether a dialog or the sign-in form is in front of the page, which then ignores keys. */
export function isCovered(): boolean {
  return connection.needsToken || !!document.querySelector("dialog[open]");
}

function mayLeave(): boolean {
  if (isEdited() && !confirm("Discard your changes?")) return false;
  release();
  return true;
}

/** A malformed escape stays as it is, and then names nothing. */
function decoded(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function read(search = ""): void {
  privateSearch = search;
  shown = location.href;
  place.path = location.pathname;
  // `groups` is short for `consumer_groups`
  const path = location.pathname.slice(base.length).replace(/^groups(?=\/|$)/, "consumer_groups");
  place.segments = path.split("/").filter(Boolean).map(decoded);
  // value by value, so that a filter doesn't reload what depends on the time range
  const query = Object.fromEntries(new URLSearchParams(location.search));
  if (search) query.q = search;
  for (const name of Object.keys(place.query)) if (!(name in query)) delete place.query[name];
  Object.assign(place.query, query);
}

/** The address of a view. Values are escaped. */
export function to(...segments: string[]): string {
  return base + segments.map(encodeURIComponent).join("/");
}

/** The same view with other values in its query; empty ones are removed. */
export function withQuery(changes: Record<string, string>, path = place.path): string {
  const query = new URLSearchParams({ ...place.query, ...changes });
  if (query.get("q") === privateSearch && !("q" in changes)) query.delete("q");
  for (const [name, value] of [...query]) if (!value) query.delete(name);
  return `${path}${query.size ? `?${query}` : ""}`;
}

/** Pages keep the time range of the previous one. */
function withRange(address: string): string {
  const url = new URL(address, location.href);
  const range = url.searchParams.get("range") ?? place.query.range;
  if (range && range !== DEFAULT_RANGE) url.searchParams.set("range", range);
  else url.searchParams.delete("range");
  return url.pathname + url.search;
}

/** `stays` is for links that only change a part of the page. */
export function go(address: string, stays = false): void {
  if (!mayLeave()) return;
  stopScrollingBack();
  savePosition();
  history.pushState(null, "", withRange(address));
  place.visits++;
  read();
  if (!stays) scrollTo(0, 0);
}

/** The browser has gone back or forward. */
function revisit(event: PopStateEvent): void {
  if (!mayLeave()) return history.pushState(null, "", shown);
  place.visits++;
  read();
  clearTimeout(saving);
  stopScrollingBack();
  scrollBack(event.state?.top ?? 0);
}

/** Scrolls to where the reader was, once the page is long enough again. */
function scrollBack(top: number, until = Date.now() + 3_000): void {
  scrollTo(0, top);
  if (scrollY < top - 1 && Date.now() < until) {
    restoring = requestAnimationFrame(() => scrollBack(top, until));
  }
}

function stopScrollingBack(): void {
  cancelAnimationFrame(restoring);
}

function savePosition(): void {
  history.replaceState({ top: scrollY }, "");
}

/** Back, Forward and Reload give no notice, so the position is saved whenever scrolling pauses. */
function keepPosition(): void {
  if (history.state?.top) scrollBack(history.state.top);
  addEventListener("scroll", () => {
    clearTimeout(saving);
    saving = window.setTimeout(savePosition, 300);
  });
  for (const input of ["wheel", "touchmove", "keydown"]) {
    addEventListener(input, (event) => {
      // a swipe that goes back ends with sideways wheel events
      const isSwipe =
        event instanceof WheelEvent && Math.abs(event.deltaX) >= Math.abs(event.deltaY);
      if (!isSwipe) stopScrollingBack();
    });
  }
}

/** Replaces the address without a new entry in the browser's history. */
export function replace(address: string): void {
  history.replaceState(history.state, "", address);
  read();
}

/** Searches for a text without putting it into the address, and so into the browser's history. */
export function searchPrivately(text: string): void {
  history.replaceState(history.state, "", withQuery({ q: "" }));
  read(text);
}

/** Links within the console don't load the page again. */
function follow(event: MouseEvent): void {
  const link = (event.target as Element).closest?.("a[href]") as HTMLAnchorElement | null;
  const isPlain = !event.defaultPrevented && event.button === 0;
  const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey || event.altKey;
  if (!link || !isPlain || opensElsewhere || link.target || link.hasAttribute("download")) return;
  if (link.origin !== location.origin || !link.pathname.startsWith(base)) return;
  event.preventDefault();
  go(link.pathname + link.search, "stay" in link.dataset);
}

/** Leads Kong Manager's bookmarks to the matching page. */
function redirectBookmark(): void {
  const path = location.pathname.slice(base.length);
  const own = path
    .replace(/^(default\/)?snis(\/.*)?$/, "certificates")
    .replace(/^default\/plugins\/select\/?$/, "plugins")
    .replace(/^default\/((?:plugins\/)?[\w-]+)\/create$/, "create/$1")
    .replace(/^default(\/|$)/, "")
    .replace(/^(workspaces|overview|dashboard)\/?$/, "")
    .replace(/^(create\/)?ca-certificates/, "$1ca_certificates")
    .replace(/^(create\/)?consumer-groups/, "$1consumer_groups")
    .replace(/^plugins\/[\w-]+\/(?=[\da-f-]{36})/, "plugins/");
  // without its scope, a new plugin would be global
  const query = location.search.replace(/([?&](?:service|route|consumer))Id=/g, "$1=");
  if (own !== path) history.replaceState(null, "", location.origin + base + own + query);
}

export function startRouter(): void {
  redirectBookmark();
  read();
  keepPosition();
  addEventListener("popstate", revisit);
  addEventListener("click", follow);
  addEventListener("beforeunload", (event) => {
    if (isEdited() && !connection.isResetting) event.preventDefault();
  });
}
