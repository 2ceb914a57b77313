// Loads changes, and describes them in a few words.

import { get, allowed, type Row } from "../../api.svelte";
import { count, nameOf, number } from "../../format";
import { isRecord } from "../../json";
import { noun } from "../../kinds";
import { nameOfChanged, withCertificates, withNames } from "../../references";
import type { Change, ChangeDetails, ChangedRow, Entity } from "../../responses";
import { readable, type Field } from "../../schema";

/** How many kinds of entities a summary names. */
const MAX_KINDS = 3;

type ChangedEntity = Pick<ChangedRow, "entity" | "id" | "name" | "action">;

interface Count {
  entity: string;
  action: string;
  size: number;
}

/**
 * The latest changes, newest first, or `null` if the user may not see them. Those of an entity
 * include what belongs to it, such as plugins, targets and credentials. A route also has those of
 * its service and the service's plugins.
 */
export async function loadChanges(
  size: number,
  row?: Entity,
  query = "",
  keyOf = (change: Change): string => change.id,
): Promise<Change[] | null> {
  const filters = row ? [`&parent=${row.id}&with_routes=1`, `&id=${row.id}`] : [""];
  const service = row?.service?.id;
  // the last filter that finds a change provides its summary
  if (service) filters.unshift(`&parent=${service}&entity=plugins`, `&id=${service}`);
  const read = (filter: string) => get(`/changes?size=${size}${query}${filter}`);
  const pages = await allowed(Promise.all(filters.map(read)), null);
  if (!pages) return null;
  const all = pages.flatMap(({ data }) => data);
  // of a group, the largest part that a filter has found
  all.sort((a, b) => sizeOf([a]) - sizeOf([b]));
  const found = new Map(all.map((each) => [keyOf(each), each]));
  return [...found.values()].sort((a, b) => Date.parse(b.at) - Date.parse(a.at)).slice(0, size);
}

/** Like `loadChanges`, but the newest change of each group stands for all of them. */
export async function loadGroups(size: number, row?: Entity, query = ""): Promise<Change[] | null> {
  return loadChanges(size, row, `${query}&fold=all`, ({ id, group }) => group ?? id);
}

/** How many entities of each kind were created, updated and deleted, the most frequent first. */
function countsOf(changes: Partial<Change>[]): Count[] {
  const all = changes.flatMap(({ entities = {} }) =>
    Object.entries<Record<string, number>>(entities).flatMap(([entity, own]) =>
      Object.entries(own).map(([action, size]) => ({ entity, action, size })),
    ),
  );
  // an entity counts once, however often it was changed
  const rows = changes.flatMap(({ first = [] }) => first);
  return [...Map.groupBy(all, ({ entity, action }) => `${entity} ${action}`).values()]
    .map((same) => {
      const [{ entity, action }] = same;
      const known = rows.filter((row) => row.entity === entity && row.action === action);
      const repeated = known.length - new Set(known.map(({ id }) => id)).size;
      return { entity, action, size: totalOf(same) - repeated };
    })
    .filter(({ size }) => size)
    .sort((a, b) => b.size - a.size);
}

function totalOf(counts: Count[]): number {
  return counts.reduce((sum, { size }) => sum + size, 0);
}

/** `Service pay created with 4 other entities`, if a change has set up one service. */
function newService(counts: Count[], rows: ChangedEntity[]): string {
  const service = rows.find(({ entity }) => entity === "services");
  const isOnlyOne = counts.some(({ entity, size }) => entity === "services" && size === 1);
  const others = totalOf(counts) - 1;
  if (!service || !isOnlyOne || !others || counts.some(({ action }) => action !== "created")) {
    return "";
  }
  const rest = count(others, "other entity", "other entities");
  return `Service ${nameOf(service)} created with ${rest}`;
}

/** The summary of a change with more entities than it names. Empty for others. */
function ofMany(change: Partial<Change>): string {
  const { entities = {}, first = [] } = change;
  const counts = countsOf([change]);
  // a deletion is about one entity, however many it takes along
  const isCascade =
    counts.every(({ action }) => action === "deleted") && entities[first[0]?.entity]?.deleted === 1;
  if (isCascade) return "";
  return newService(counts, first) || (totalOf(counts) > first.length ? byKind(counts) : "");
}

/** How many changes these are, including those that the gateway has only counted. */
export function sizeOf(changes: Change[]): number {
  return changes.reduce((sum, { folded = 0 }) => sum + 1 + folded, 0);
}

/** Whether a group's changes depend on each other, unlike those of a loop in a script. */
export function isSync({ changes, rows }: { changes: Change[]; rows: ChangedEntity[] }): boolean {
  const has = (action: string, entity: string) =>
    rows.some((row) => row.action === action && row.entity === entity);
  const replaces = rows.some(({ entity }) => has("created", entity) && has("deleted", entity));
  // a route's plugins or service were deleted by a call of their own
  const isPart = (change: Change) =>
    !change.entities.routes &&
    (change.entities.plugins?.deleted || change.entities.services?.deleted);
  return (
    changes.some(({ tool }) => tool) ||
    replaces ||
    (has("deleted", "routes") && changes.some(isPart))
  );
}

/** Describes all changes of a group, which begin with the newest. */
export function summaryOfGroup(changes: Change[]): string {
  const counts = countsOf(changes);
  return changes.length === 1 || totalOf(counts) === 1 ? summary(changes[0]) : byKind(counts);
}

/** The heading of a change or group from `GET /changes/{id}`. */
export function titleOf({ changes, rows, total }: ChangeDetails): string {
  if (total === 1) return nameOfChanged(rows[0]);
  const created = changes.length === 1 && newService(countsOf(changes), rows);
  return created || count(total, "entity", "entities");
}

/** `10,000 consumers created, 501 routes updated and 3 more`, for a sync or the like. */
function byKind(counts: Count[]): string {
  const total = totalOf(counts);
  const named = counts.slice(0, MAX_KINDS);
  const rest = named.reduce((left, { size }) => left - size, total);
  const texts = named.map(({ entity, action, size }, at) =>
    [count(size, noun(entity)), action !== named[at + 1]?.action && action]
      .filter(Boolean)
      .join(" "),
  );
  return texts.join(", ") + (rest ? ` and ${number(rest)} more` : "");
}

/**
 * `payments read_timeout 60 s → 3 s`, or `Service payments deleted`. `isOwn` says that the change
 * was requested for an entity, with which the gateway's summary begins.
 */
export function summary(change: Partial<Change>, isOwn = false): string {
  const text = (!isOwn && !change.folded && ofMany(change)) || change.summary;
  return text ?? `${count(totalOf(countsOf([change])), "entity", "entities")} changed`;
}

const SOURCES: Record<string, string> = {
  admin_api: "Admin API",
  console: "Console",
  controller: "Kubernetes",
  declarative_config: "File",
};

const TOOLS: Record<string, string> = { deck: "decK", troop: "troop" };

/** The user who has made a change, or else its source. */
export function person(change: Partial<Change>): string {
  return (
    change.user ?? SOURCES[change.source ?? ""] ?? String(change.source ?? "").replaceAll("_", " ")
  );
}

/** `anna`, `decK · ci-release` */
export function author(change: Partial<Change>): string {
  return [TOOLS[change.tool ?? ""], change.user].filter(Boolean).join(" · ") || person(change);
}

export interface Edit {
  /** `read_timeout`, `config.minute` */
  field: string;
  before: string;
  after: string;
}

const BY_ITSELF = ["created_at", "updated_at"];
/** Longer values are cut. */
const MAX_LENGTH = 48;
/** How much of them is shown before their first difference. */
const LEAD = 15;

function textOf(value: unknown, field?: Field): string {
  if (field && typeof value === "number") return readable(field, value);
  if (value === null || value === undefined) return "none";
  return typeof value === "string" ? value : JSON.stringify(value);
}

/** Cuts a long text so that its first difference from another one stays visible. */
function short(text: string, other: string): string {
  let common = 0;
  while (text[common] && text[common] === other[common]) common++;
  const isLate = Math.max(text.length, other.length) > MAX_LENGTH && common > MAX_LENGTH - LEAD;
  if (isLate) text = `…${text.slice(common - LEAD)}`;
  return text.length > MAX_LENGTH ? `${text.slice(0, MAX_LENGTH)}…` : text;
}

/** The fields that differ between two versions of an entity. */
export function edits(fields: Field[], before: Row, after: Row, path = ""): Edit[] {
  if (!path) [before, after] = [before, after].map(withCertificates);
  const names = [...new Set([...Object.keys(before), ...Object.keys(after)])];
  return names.flatMap((name) => {
    const [old, now] = [before[name] ?? null, after[name] ?? null];
    if (BY_ITSELF.includes(path + name) || JSON.stringify(old) === JSON.stringify(now)) return [];
    const field = path + name;
    const known = fields.find((each) => each.name === name);
    const [from, to] = [old, now].map((value) => withNames(field, value));
    if (isRecord(from) && isRecord(to)) return edits(known?.fields ?? [], from, to, `${field}.`);
    const [first, second] = [from, to].map((value) => textOf(value, known));
    return [{ field, before: short(first, second), after: short(second, first) }];
  });
}
