// Loads the lists of approvals and connections, which change without any operator.

import { get } from "../../api.svelte";
import type { Page } from "../../endpoints";
import { place } from "../../router.svelte";
import { keepFresh } from "../../state.svelte";

/** The arguments of a call can have 64 KiB, so pages are short. */
const PAGE_SIZE = "25";
const REFRESH_SECONDS = 5;

/** The page of a collection that the address asks for, newest first. `where` filters it. */
export function loadNewest<Item>(path: string, where: () => string) {
  let page = $state.raw<Page<Item> | null>(null);

  const loading = keepFresh(async () => {
    const query = new URLSearchParams({ size: PAGE_SIZE, sort: "-created_at" });
    if (where()) query.set("where", where());
    if (place.query.offset) query.set("offset", place.query.offset);
    page = await get<Page<Item>>(`${path}?${query}`);
  }, REFRESH_SECONDS);

  return {
    loading,
    get rows() {
      return loading.error ? [] : (page?.data ?? []);
    },
    /** The offset of the next page, if there is one. */
    get next() {
      return new URLSearchParams(page?.next?.split("?")[1]).get("offset") ?? undefined;
    },
  };
}
