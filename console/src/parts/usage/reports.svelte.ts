// Reports of the usage ledger. Its days and months are those of UTC.

import { untrack } from "svelte";
import { connection, get, oneAtATime, request, type ApiError } from "../../api.svelte";
import { gatewayTime } from "../../clock.svelte";
import { download } from "../../document";
import { costOf, number } from "../../format";
import type { UsageCounts, UsageReport } from "../../responses";
import { say, sayError, type Loading } from "../../state.svelte";

export type ReportQuery = Record<string, string>;

/** The ledger has the current month, and this many before it. */
export const KEPT_MONTHS = 13;
/** How many rows a table has at first, and at most. */
export const [FEW_ROWS, MANY_ROWS] = [50, 1_000];

export interface Measure {
  name: string;
  of: (counts: UsageCounts) => number;
  text: (value: number, total: number) => string;
}

const MEASURES: Measure[] = [
  { name: "Requests", of: (counts) => counts.requests, text: number },
  { name: "Tool calls", of: (counts) => counts.tool_calls, text: number },
  { name: "Tokens", of: (counts) => counts.prompt_tokens + counts.completion_tokens, text: number },
  { name: "Cost", of: (counts) => counts.cost, text: costOf },
];

/** Requests, and whatever else a report has counted. */
export function measuresOf({ total }: UsageReport): Measure[] {
  return MEASURES.filter(({ of }, at) => at === 0 || of(total) > 0);
}

/** `2026-12`, one month before January 2027. */
export function monthsAgo(months: number): string {
  const now = new Date(gatewayTime() * 1000);
  const first = Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - months);
  return new Date(first).toISOString().slice(0, "2026-12".length);
}

const months = new Intl.DateTimeFormat("en-GB", {
  month: "long",
  year: "numeric",
  timeZone: "UTC",
});
const days = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeZone: "UTC" });

/** `December 2026` */
export const monthName = (month: string) => months.format(new Date(month));
/** `24 Dec 2026` */
export const dayName = (day: string) => days.format(new Date(day));

const pathOf = (query: ReportQuery) => `/usage?${new URLSearchParams(query)}` as const;

export interface LoadedReport extends Loading {
  /** Null until there is one for the current query. */
  report: UsageReport | null;
  refresh: () => void;
}

/** A report is expensive, so unlike with `keepFresh`, only one that has failed is repeated. */
export function loadReport(query: () => ReportQuery): LoadedReport {
  const path = $derived(pathOf(query()));
  let last = $state.raw<{ path: string; report?: UsageReport; failure?: ApiError } | null>(null);
  const current = $derived(last?.path === path ? last : null);

  let wanted = pathOf({});
  const load = oneAtATime(async () => {
    const asked = wanted;
    last = await get(asked).then(
      (report) => ({ path: asked, report }),
      (failure: ApiError) => ({ path: asked, failure }),
    );
  });

  $effect(() => {
    wanted = path;
    void untrack(load);
  });
  $effect(() => {
    void connection.changes;
    untrack(() => current?.failure && refresh());
  });

  function refresh() {
    last = null;
    void load();
  }

  return {
    refresh,
    get report() {
      return current?.report ?? null;
    },
    get isDone() {
      return !!current?.report;
    },
    get error() {
      const failure = current?.failure;
      return [failure?.message, failure?.body?.hint].filter(Boolean).join(": ");
    },
    get isDenied() {
      return current?.failure?.status === 403;
    },
  };
}

/** Saves all rows. Readers of the file don't see the page's warning, so its name has one. */
export async function downloadReport(name: string, query: ReportQuery): Promise<void> {
  try {
    const path = pathOf({ ...query, format: "csv" });
    const [{ text }, { headers }] = await request<{ text: string }>("GET", path);
    const warning = headers.get("X-Troop-Warning");
    download(`${name}${warning ? "-incomplete" : ""}.csv`, text);
    if (warning) say({ text: `Downloaded, but ${warning}` });
  } catch (failure) {
    sayError(failure);
  }
}
