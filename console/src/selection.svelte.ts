// The rows that are selected in a list, for actions on all of them.

import { count } from "./format";
import { noun } from "./kinds";
import type { Entity } from "./responses";

export interface Selected {
  /** The collection in the Admin API, such as `routes`. */
  path: string;
  row: Entity;
}

class Selection {
  private list = "";
  /** By ID, in the order in which they were selected. */
  private rows: Map<string, Selected> = $state.raw(new Map());

  get size(): number {
    return this.rows.size;
  }

  get all(): Selected[] {
    return [...this.rows.values()];
  }

  /** What gets a new plugin. That of a service also runs on its routes, so they need no copy. */
  get pluginTargets(): Selected[] {
    return this.all.filter(({ path, row }) => path !== "routes" || !this.has(row.service?.id));
  }

  has(id = ""): boolean {
    return this.rows.has(id);
  }

  /** Each list has its own selection, which ends when another one opens. */
  open(list: string): void {
    if (this.list !== list) this.clear();
    this.list = list;
  }

  set(rows: Selected[], isSelected: boolean): void {
    const next = new Map(this.rows);
    for (const each of rows) {
      if (isSelected) {
        next.set(each.row.id, each);
        continue;
      }

      // A service stands for all of its routes, so it can't stay selected without one of them.
      next.delete(each.row.id);
      if (each.path === "routes" && each.row.service) next.delete(each.row.service.id);
    }
    this.rows = next;
  }

  clear(): void {
    this.rows = new Map();
  }
}
export const selection = new Selection();

/** `2 services and 9 routes`. `entity` is a collection or schema. */
export function counted(entities: string[]): string {
  const sizes = new Map<string, number>();
  for (const entity of entities) sizes.set(entity, (sizes.get(entity) ?? 0) + 1);
  const texts = [...sizes].map(([entity, size]) => count(size, noun(entity)));
  return texts.join(", ").replace(/, ([^,]+)$/, " and $1");
}
