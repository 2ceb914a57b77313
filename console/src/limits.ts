// Rate limits in words. One that each node counts by itself says so, if there are other nodes.

import { DAY, elapsed, grouped } from "./format";
import { mayHavePeers } from "./state.svelte";

interface Summarized {
  summary?: string | null;
  per_node?: boolean;
}

const WINDOWS: Record<number, string> = { 1: "s", 60: "min", 3_600: "h", 86_400: "day" };
/** The gateway reports the months and years of the calendar as this many days. */
const PERIODS: Record<number, string> = { 30: "month", 365: "year" };

/** `min`, `10 s` */
export function windowName(seconds: number): string {
  return WINDOWS[seconds] ?? (seconds % 60 ? `${grouped(seconds)} s` : elapsed(seconds));
}

/** `600/min` */
export function perWindow(limit: number, seconds: number): string {
  return `${grouped(limit)}/${PERIODS[seconds / DAY] ?? windowName(seconds)}`;
}

/** What a plugin does: `600/min per consumer, per node` */
export function summaryOf(plugin?: Summarized | null): string {
  const { summary, per_node } = plugin ?? {};
  return summary && per_node && mayHavePeers() ? `${summary}, per node` : (summary ?? "");
}

/** The limits of a route, also those that only some requests have. Null if it has none. */
export function limitsOf(
  route?: { rate_limits?: Summarized[]; rate_limit?: string | null } | null,
): string | null {
  // behind a load balancer, a node of an earlier version may respond
  return route?.rate_limits?.map(summaryOf).join("; ") || (route?.rate_limit ?? null);
}
