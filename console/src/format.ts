// Texts for people: numbers with units, times, names.

import { clock } from "./clock.svelte";
import type { Entity, UpstreamDetails } from "./responses";

export const DAY = 86_400;
const dates = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const years = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });
const times = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const minutes = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const weekdays = new Intl.DateTimeFormat("en-GB", { weekday: "short", day: "numeric" });
const days = new Intl.DateTimeFormat("en-GB", { weekday: "long", day: "numeric", month: "long" });

/** By the number of decimals. Creating them for each number would slow down long lists. */
const decimals = [0, 1, 2].map(
  (maximumFractionDigits) => new Intl.NumberFormat("en-US", { maximumFractionDigits }),
);

const [costs, smallCosts] = [2, 4].map(
  (digits) =>
    new Intl.NumberFormat("en-US", {
      minimumFractionDigits: digits,
      maximumFractionDigits: digits,
    }),
);

export function number(value: number): string {
  return decimals[value < 10 ? 1 : 0].format(value);
}

/** With separators, but not rounded: `900,000`, `0.125` */
export function grouped(value: number): string {
  return String(value).replace(/\d+/, (digits) => digits.replace(/\B(?=(\d{3})+$)/g, ","));
}

/** `1 route`, `4 routes` */
export function count(value: number, one: string, many = `${one}s`): string {
  return `${number(value)} ${value === 1 ? one : many}`;
}

/** Whether an upstream gets no requests because of its threshold, although targets are left. */
export function isBelowThreshold(details?: UpstreamDetails | null): boolean {
  return details?.healthy === false && details.available_targets > 0;
}

/** `1 of 2 targets healthy`, from an upstream's details. Only checks tell what is healthy. */
export function targetHealth(details?: UpstreamDetails | null): string {
  if (!details?.targets) return "No active targets";
  const { targets, available_targets: available, checks } = details;
  if (isBelowThreshold(details)) return `Down: only ${available} of ${targets} healthy`;
  const all = count(targets, "target");
  if (checks) return `${available} of ${all} ${details.checks_connections ? "healthy" : "in use"}`;
  return available < targets ? `${available} of ${all} in use, not checked` : `${all}, not checked`;
}

/** `a, b and c` */
export function joined(texts: string[]): string {
  return new Intl.ListFormat("en-GB").format(texts);
}

export function seconds(time: number | string): number {
  return typeof time === "string" ? Date.parse(time) / 1000 : time;
}

/** Relative for a day, then a date. */
export function ago(time: number | string): string {
  const at = seconds(time);
  const passed = clock.coarse - at;
  if (passed < 60) return "Just now";
  if (passed < 3600) return `${Math.floor(passed / 60)} min ago`;
  if (passed < DAY) return `${Math.floor(passed / 3600)} h ago`;
  return date(at);
}

/** For times that are only known to the hour. */
export function hoursAgo(time: number | null): string {
  if (!time) return "Not seen";
  if (clock.coarse - time < 3600) return "This hour";
  return clock.coarse - time < 2 * 3600 ? "Last hour" : ago(time);
}

export function date(time: number): string {
  const day = new Date(time * 1000);
  return (day.getFullYear() === new Date().getFullYear() ? dates : years).format(day);
}

export function utc(time: number | string): string {
  return `${new Date(seconds(time) * 1000).toISOString().slice(0, 19).replace("T", " ")} UTC`;
}

/** `2026-12-26 13:00–13:59 UTC`, for times that are only known to the hour. */
export function utcHour(time?: number | null): string {
  return time ? utc(time).replace(/(\d\d):\d\d:\d\d/, "$1:00–$1:59") : "";
}

export function timeOfDay(time: number | string): string {
  return times.format(new Date(seconds(time) * 1000));
}

/** `02:58` */
export function minuteOf(time: number | string): string {
  return minutes.format(new Date(seconds(time) * 1000));
}

/** When something began: `02:58` for a day, then a date. */
export function moment(time: number): string {
  return clock.coarse - time < DAY ? minuteOf(time) : date(time);
}

/** `Thu 24` */
export function weekday(time: number): string {
  return weekdays.format(new Date(time * 1000));
}

export function dayOf(time: number | string): string {
  return days.format(new Date(seconds(time) * 1000));
}

/** `60 s`, `250 ms` */
export function duration(milliseconds: number): string {
  return milliseconds >= 1000 && milliseconds % 100 === 0
    ? `${grouped(milliseconds / 1000)} s`
    : `${number(milliseconds)} ms`;
}

/** `42 s`, `14 min`, `1 h 25 min`, `3 days` */
export function elapsed(seconds: number): string {
  const passed = Math.max(0, Math.round(seconds));
  if (passed < 60) return `${passed} s`;
  if (passed < 3600) return `${Math.floor(passed / 60)} min`;
  if (passed >= 2 * DAY) return `${Math.floor(passed / DAY)} days`;
  const rest = Math.floor((passed % 3600) / 60);
  return `${Math.floor(passed / 3600)} h${rest ? ` ${rest} min` : ""}`;
}

/** A share as a number in percent: `11.4`, `0.04` */
export function percent(part: number, whole: number): string {
  const value = whole ? (part / whole) * 100 : 0;
  if (value > 0 && value < 0.005) return "<0.01";
  // `format` rounds some halves differently than the messages of alerts do
  const scale = value < 1 ? 100 : 10;
  return decimals[2].format(Math.round(value * scale) / scale);
}

/** A part of a total cost. A call can cost a fraction of a cent, so small totals get more decimals. */
export function costOf(value: number, total: number): string {
  if (!value) return "–";
  const [format, smallest] = total < 1 ? [smallCosts, 0.0001] : [costs, 0.01];
  return value < smallest ? `<${format.format(smallest)}` : format.format(value);
}

/** Requests per second. */
export function rate(value: number): string {
  return value > 0 && value < 0.05 ? "<0.1" : number(value);
}

/** Names at the start stay as they are, such as in `key-auth: no API key`. */
export function capitalized(text: string): string {
  return text.replace(/^(?!\w+[-_.][\w.-]+[: ])./, (letter) => letter.toUpperCase());
}

/** Certificates and credentials expire soon if fewer days than this are left, as in lint. */
export const EXPIRY_WARNING_DAYS = 30;

/** The rows that have the most frequent value of a field. */
export function mostFrequent<Item>(rows: Item[], field: keyof Item): Item[] {
  const groups = [...Map.groupBy(rows, (row) => row[field]).values()];
  return groups.sort((a, b) => b.length - a.length)[0] ?? [];
}

/** The first and last characters of a secret, at most a quarter of it. */
export function abridged(secret: string): string {
  const ends = Math.min(4, Math.floor(secret.length / 8));
  return ends > 1 ? `${secret.slice(0, ends)}…${secret.slice(-ends)}` : "••••••••";
}

type NameField = "prefix" | "name" | "username" | "custom_id" | "target" | "group" | "snis" | "kid";

/** An entity, a reference to one, or a change of one. */
export interface Nameable extends Pick<
  Entity,
  NameField | "details" | "methods" | "hosts" | "paths"
> {
  id?: string;
  label?: string | null;
  before?: Nameable | null;
  after?: Nameable | null;
}

/** What a row is called. */
export function nameOf(row: Nameable): string {
  const name =
    // the `name` of a vault is its kind
    row.prefix ??
    row.name ??
    // an unnamed route in an explanation
    row.label ??
    row.username ??
    row.custom_id ??
    row.target ??
    row.group ??
    row.snis?.[0] ??
    row.details?.names?.[0] ??
    row.details?.subject ??
    row.kid;
  return name ?? row.id?.slice(0, 8) ?? "";
}

/** Like `nameOf`, but a route without a name has its methods, and its first host and path. */
export function labelOf(row: Nameable): string {
  const { methods, hosts, paths } = row.after ?? row.before ?? row;
  const address = !row.name && [hosts?.[0], paths?.[0]].join("");
  return address ? `${methods ?? ""} ${address}`.trim() : nameOf(row);
}
