// Requests over time, and the changes that were made meanwhile.

import { allowed, get } from "./api.svelte";
import { capitalized, rate, seconds } from "./format";
import { author, loadGroups, summary } from "./parts/history/changes";
import { timeRange, type TimeRange } from "./range";
import type {
  AlertChange,
  Change,
  ClusterMember,
  Entity,
  RecentRequest,
  SeriesTotal,
  TargetHealth,
} from "./responses";
import { to } from "./router.svelte";
import { isStream } from "./routes";
import { usesFollowers } from "./state.svelte";

export type Points = (number | null)[];

/** The requests of a route, service or the like. The fields are those of `GET /series`. */
export interface Series {
  id: string;
  name: string | null;
  total: SeriesTotal;
  points: Record<string, Points>;
}

export interface Traffic {
  /** In seconds since the Unix epoch. */
  from: number;
  until: number;
  /** The length of an interval, in seconds. */
  step: number;
  data: Series[];
  /** Nodes whose requests are missing. */
  missing: string[];
  /** When the first and the last node started. Nodes don't know earlier requests. */
  recordedSince: number;
  completeSince: number;
}

/** A time range as parameters of the Admin API. */
export function periodOf(range: TimeRange): Record<string, string> {
  return range.isLive
    ? { from: range.id }
    : { from: String(Math.floor(range.from)), until: String(Math.ceil(range.until)) };
}

/** Like `loadSeries`, but unanswered requests count as failed instead of as client errors. */
export async function loadTraffic(
  of: string,
  options: Record<string, string> | string[][] = {},
  range: TimeRange = timeRange(),
): Promise<Traffic> {
  const query = new URLSearchParams(options);
  for (const name of ["measure", "sort"]) {
    const names = query.get(name) ?? "";
    if (names.includes("failed")) query.set(name, `${names},unanswered`);
  }
  const traffic = await loadSeries(of, [...query], range);
  for (const { total, points } of traffic.data) {
    for (const [name, sign] of [
      ["failed", 1],
      ["client_errors", -1],
      ["canceled", -1],
    ] as const) {
      total[name] += sign * total.unanswered;
      points[name] &&= points[name].map(
        (count, at) => (count ?? 0) + sign * (points.unanswered?.[at] ?? 0),
      );
    }
  }
  return traffic;
}

/** `of` is `all`, `route`, `service`, `node`, `target` or `consumer`. */
export async function loadSeries(
  of: string,
  options: Record<string, string> | string[][] = {},
  range: TimeRange = timeRange(),
): Promise<Traffic> {
  const query = [{ of, ...periodOf(range) }, options].map((part) => new URLSearchParams(part));
  const found = await get(`/series?${query.join("&")}`);
  return {
    from: seconds(found.from),
    until: seconds(found.until),
    step: found.step,
    data: found.data.map((series) => ({ points: {}, ...series })),
    missing: found.missing_nodes ?? [],
    recordedSince: seconds(found.recorded_since ?? 0),
    completeSince: seconds(found.complete_since ?? 0),
  };
}

/** The latest requests that match a query. Null if the user may not see them. */
export async function loadRequests(query: string): Promise<RecentRequest[] | null> {
  return (await allowed(get(`/requests?${query}`), null))?.data ?? null;
}

/** Why a request has failed. The system's own words for a failed connection are on its page. */
export function reasonOf(request?: RecentRequest): string {
  if (request?.unreachable) return "can't connect to the upstream";
  if (request && isUpstreamError(request))
    return `the upstream responded with ${resultOf(request)}`;
  return request?.reason ?? "";
}

/** For the gateway, a request is fine even if the upstream rejects it. */
export function isUpstreamError({ outcome, status, reason }: RecentRequest): boolean {
  return outcome === "ok" && status >= 400 && !reason;
}

/** The status that the client has received. Connections and sessions have none, so they get a word. */
export function resultOf({ scheme, status, grpc_status, outcome }: RecentRequest): string {
  if (!isStream([scheme])) return grpc_status ?? String(status);
  return outcome === "ok" ? "Forwarded" : capitalized(outcome);
}

/** When each interval ends. */
export function ends(
  { from, until, step }: Pick<Traffic, "from" | "until" | "step">,
  length: number,
): number[] {
  return Array.from({ length }, (_, at) => Math.min(from + (at + 1) * step, until));
}

/** Whether the last interval is still too short to stand alone. */
export function hasJustBegun({ from, until, step }: Traffic, points: Points): boolean {
  return until - from - (points.length - 1) * step < shortestInterval(step);
}

const shortestInterval = (step: number) => Math.min(step / 2, 30);

/**
 * Counts per second, unknown before Troop started. An interval that has just begun is filled up
 * with the previous rate, so that a single request isn't a peak.
 */
export function rates({ from, until, step, recordedSince }: Traffic, points: Points = []): Points {
  let previous: number | null = null;
  return points.map((count, at) => {
    const start = from + at * step;
    const length = Math.min(start + step, until) - Math.max(start, recordedSince);
    if (count === null || length <= 0) return null;
    const filled = previous === null ? 0 : Math.max(0, shortestInterval(step) - length);
    return (previous = (count + (previous ?? 0) * filled) / Math.max(1, length + filled));
  });
}

/** For how many seconds of the range requests were counted. */
export function recordedTime({ from, until, recordedSince }: Traffic): number {
  return Math.max(1, until - Math.max(from, recordedSince));
}

/** Requests per second, since the first of them. */
export function average(traffic: Traffic, { total, points }: Series): number {
  const { from, until, step, recordedSince } = traffic;
  const first = Math.max(
    0,
    (points.requests ?? []).findIndex((count) => count),
  );
  return total.requests / Math.max(1, until - Math.max(from + first * step, recordedSince));
}

export function mostlyFails({
  failed,
  requests,
}: Pick<SeriesTotal, "failed" | "requests">): boolean {
  return failed * 2 > requests;
}

/** The newest value that is known. */
export function latest(points: Points): number | null {
  return points.findLast((value) => value !== null) ?? null;
}

/** How long intervals are in a list, in seconds. A week would be too much for so many rows. */
const LIST_STEPS: Record<string, string> = {
  "5m": "10",
  "15m": "30",
  "1h": "300",
  "6h": "3600",
  "24h": "3600",
};
/** A response has at most 30,000 points. */
const LIST_SIZE = "900";

/** The requests of all routes, services or the like, for a list. */
export function loadOverview(of: string): Promise<Traffic> {
  const step = LIST_STEPS[timeRange().id];
  return loadTraffic(of, { size: LIST_SIZE, ...(step && { step, measure: "requests,failed" }) });
}

/** Whether `loadOverview` has returned everything that has had requests. */
export function isWholeList(traffic: Traffic): boolean {
  return !isCutOff(traffic) && !traffic.missing.length;
}

/** Whether `loadOverview` has only returned the busiest. */
export function isCutOff({ data }: Traffic): boolean {
  return data.length >= Number(LIST_SIZE);
}

/** The last minutes, in which intervals are short. */
export const RECENT: TimeRange = { id: "5m", from: 0, until: 0, isLive: true };

/** Short, so that people see when a drained target gets no more requests. */
export const CURRENT: TimeRange = { ...RECENT, id: "15s" };

/** The requests to each address of an upstream. */
export function loadTargets(upstream: string, range: TimeRange): Promise<Traffic> {
  return loadTraffic("target", { upstream, size: "1000" }, range);
}

type TargetAddresses = Pick<TargetHealth, "target" | "nodes">;

/** The IP addresses and ports of a target, on all nodes. */
export function addressesOf({ target, nodes }: TargetAddresses): string[] {
  const found = nodes.flatMap((each) => each.addresses);
  const addresses = found.map(({ ip, port }) => `${ip.includes(":") ? `[${ip}]` : ip}:${port}`);
  return [...new Set([target, ...addresses])].filter((each) => /^(\[.*\]|[\d.]+):\d+$/.test(each));
}

/** The requests to all addresses of a target. */
export function loadOf(
  target: TargetAddresses,
  loads: Series[],
): { requests: number; failed: number } {
  const addresses = addressesOf(target);
  const load = { requests: 0, failed: 0 };
  for (const { total } of loads.filter(({ id }) => addresses.includes(id))) {
    load.requests += total.requests;
    load.failed += total.failed;
  }
  return load;
}

/** The requests of these nodes. Without their IDs, other followers could take their places. */
export function loadByNode(nodes: { id: string }[]): Promise<Traffic> {
  const ids = usesFollowers() ? nodes.map(({ id }) => ["id", id]) : [];
  return loadTraffic("node", [["measure", "requests"], ...ids], RECENT);
}

/** A node's requests per second, or a dash if they are unknown. */
export function rateOfNode(
  node: Pick<ClusterMember, "id" | "name" | "alive">,
  traffic: Traffic | null,
): string {
  if (!traffic || !node.alive || traffic.missing.includes(node.name ?? node.id)) return "–";
  const series = traffic.data.find(({ id }) => id === node.id);
  return rate(latest(rates(traffic, series?.points.requests)) ?? 0);
}

/** A change of the configuration in a chart. */
export interface Mark {
  /** The IDs of the change and of its group. */
  ids: string[];
  at: number;
  text: string;
  by: string;
  address: string;
  /** What the change has reverted. */
  reverts: string | null;
  /** The entity that the revert was limited to. */
  revertsOnly?: string;
}

const MAX_MARKS = 50;

/** The filter for changes in the time range. */
function inRange(): string {
  const { from, until, isLive } = timeRange();
  return `&after=${Math.floor(from)}${isLive ? "" : `&before=${Math.ceil(until)}`}`;
}

/** The latest changes, by default in the time range: all, or those of an entity. */
export async function loadMarks(row?: Entity, times = inRange()): Promise<Mark[]> {
  const shared = row ? "&with_shared=1" : "";
  const groups = (await loadGroups(MAX_MARKS, row, times + shared)) ?? [];
  return groups.map(markOf).sort((a, b) => a.at - b.at);
}

/** The marks with that of a problem's change, which takes the place of its group. */
export function withCause(
  marks: Mark[],
  change: AlertChange | null,
): { marks: Mark[]; causes: Mark[] } {
  if (!change) return { marks, causes: [] };
  const cause = markOf(change);
  const others = marks.filter(({ address }) => address !== cause.address);
  return { marks: [...others, cause].sort((a, b) => a.at - b.at), causes: [cause] };
}

export function markOf(change: Change | AlertChange): Mark {
  const id = change.group ?? change.id;
  return {
    ids: [id, change.id],
    at: seconds(change.at),
    text: summary(change),
    by: author(change),
    address: to("changes", id),
    reverts: change.reverts ?? null,
    revertsOnly: change.reverts_only,
  };
}

/** The last revert of an alert's change, or of the entity that it names. */
export function lastRevertOf(marks: Mark[], change: AlertChange | null): Mark | undefined {
  return marks.findLast(
    ({ reverts, revertsOnly }) =>
      reverts &&
      [change?.id, change?.group].includes(reverts) &&
      (!revertsOnly || revertsOnly === change?.entity?.id),
  );
}

/** The same, unless something has overwritten that revert. */
export function revertOf(marks: Mark[], change: AlertChange | null): Mark | undefined {
  return change?.in_effect ? undefined : lastRevertOf(marks, change);
}

export function revertLabel(isPartial: boolean): string {
  return isPartial ? "Partly reverted" : "Reverted";
}

/** The values until a time, and those since then. They meet in one point. */
export function split(times: number[], values: Points, since: number): [Points, Points] {
  return [
    values.map((value, at) => (times[at] <= since ? value : null)),
    values.map((value, at) => ((times[at + 1] ?? Infinity) > since ? value : null)),
  ];
}

/** What the requests of a measure are called in a chart. */
export function measureName(measure: string): string {
  return measure === "client_errors" ? "4xx" : capitalized(measure);
}
