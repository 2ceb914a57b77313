// The scopes of effective plugins.

import type { Row } from "../api.svelte";
import { capitalized } from "../format";
import { labelBy } from "../state.svelte";

/** `Global`, `Service payments`, or `This route` for the entity with this ID. */
export function scopeOf(plugin: Row, id: string): string {
  if (!plugin.scope) return "";
  const names = Object.entries(plugin.scope as Record<string, Row>).map(([kind, row]) =>
    row.id === id ? `this ${kind}` : `${kind.replace("consumer_", "")} ${labelBy(`${kind}s`, row)}`,
  );
  return capitalized(names.join(", ")) || "Global";
}

/** The fields that say what a plugin applies to. */
export const SCOPE = ["route", "service", "consumer", "consumer_group"];
