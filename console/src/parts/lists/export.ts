// Tables as CSV files.

import { csv, download } from "../../document";
import { health, isCurrent, ownName } from "../../live.svelte";

/** Saves a table. Its readers don't see the page's warning about a node, so the name has one. */
export function downloadTable(name: string, headings: string[], rows: unknown[][]): void {
  const warning = health.cutOffFrom || !isCurrent() ? "-may-be-outdated" : "";
  download(`${name}${warning}.csv`, csv(headings, rows));
}

/** The heading of a column about requests, which says if other nodes may have had more. */
export function usageHeading(title: string): string {
  return health.hasUnseenPeers ? `${title} (${ownName()} only)` : title;
}
