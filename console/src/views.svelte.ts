// Searches and filters that people have saved. They stay in this browser.

import { place } from "./router.svelte";

interface SavedView {
  /** The path of the page, below that of the console. */
  page: string;
  name: string;
  /** What the address contains, such as `q=tag:shop`. */
  query: string;
}

const KEY = "troop-views";

function stored(): SavedView[] {
  try {
    return JSON.parse(localStorage.getItem(KEY) ?? "[]");
  } catch {
    return [];
  }
}

class SavedViews {
  private list: SavedView[] = $state.raw(stored());

  /** What this page shows. The time range and the open row aren't a part of it. */
  get current(): string {
    const query = new URLSearchParams(place.query);
    query.delete("range");
    query.delete("open");
    query.sort();
    return query.toString();
  }

  get ofPage(): SavedView[] {
    return this.list.filter((view) => view.page === place.segments.join("/"));
  }

  save(name: string): void {
    const view = { page: place.segments.join("/"), name, query: this.current };
    this.store([...storedExcept(view), view]);
  }

  remove(view: SavedView): void {
    this.store(storedExcept(view));
  }

  private store(list: SavedView[]): void {
    this.list = list;
    localStorage.setItem(KEY, JSON.stringify(list));
  }
}

/** Reads the views again, as another tab may have changed them. */
function storedExcept({ page, query }: SavedView): SavedView[] {
  return stored().filter((other) => other.page !== page || other.query !== query);
}

export const views = new SavedViews();
