// Merges two people's edits of one entity: records by field, maps by key, and lists by item.

import type { Row } from "./api.svelte";
import { asList, asRecord, isRecord } from "./json";
import { cleaned, complete, overlap, same, valueAt, type Field } from "./schema";
import { holdsPairs } from "./secrets";

/** A field that both have changed. Its two values only differ where the edits contradict. */
export interface Clash {
  path: string;
  field: Field;
  theirs: unknown;
  yours: unknown;
}

/** What both have started from, and what each has made of it. */
type Versions<Value = unknown> = [base: Value, theirs: Value, yours: Value];
type Side = "theirs" | "yours";

/** Returns a document with both edits. Where they clash, it has your values. */
export function merge(fields: Field[], ...versions: Versions<Row>): { doc: Row; clashes: Clash[] } {
  const [theirs, doc] = (["theirs", "yours"] as const).map((winner) =>
    mergeFields(fields, versions, winner),
  );
  const clashes = overlap(fields, theirs, doc).map(([path, field]) => ({
    path,
    field,
    theirs: valueAt(theirs, path),
    yours: valueAt(doc, path),
  }));
  return { doc: structuredClone(doc), clashes };
}

function valuesOf(versions: Versions, name: string): Versions {
  return versions.map((version) => asRecord(version)[name]) as Versions;
}

function mergeFields(fields: Field[], versions: Versions, winner: Side): Row {
  return Object.fromEntries(
    fields.map((field) => [field.name, mergeValue(field, valuesOf(versions, field.name), winner)]),
  );
}

function mergeValue(field: Field | undefined, versions: Versions, winner: Side): unknown {
  const [base, theirs, yours] = versions;
  if (same(field, base, yours)) return theirs;
  if (same(field, base, theirs) || same(field, theirs, yours)) return yours;

  let merged: object | undefined;
  const areRecords = isRecord(theirs) && isRecord(yours);
  if (field?.fields) {
    const start = complete(field.fields, asRecord(base));
    if (areRecords) merged = mergeFields(field.fields, [start, theirs, yours], winner);
  } else if (field?.type === "map" || (areRecords && field?.type !== "foreign")) {
    merged = mergeEntries(field?.elements, followRenames(versions), winner);
  } else if (field?.elements) merged = mergeList(field, versions, winner);

  // A list that nobody meant to empty can mean "all", as the hosts of a route do.
  if (merged && Object.keys(merged).length) return merged;
  return winner === "theirs" ? theirs : yours;
}

function mergeEntries(values: Field | undefined, versions: Versions, winner: Side): Row {
  const names = Object.keys({ ...asRecord(versions[1]), ...asRecord(versions[2]) });
  const entries = names.map((name) => [name, mergeValue(values, valuesOf(versions, name), winner)]);
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

/** If you have only renamed a key of a map, it gets the value that is stored now. */
function followRenames(versions: Versions): Versions {
  const [base, theirs, yours] = versions.map(asRecord);
  const removed = Object.keys(base).filter((name) => !(name in yours));
  const entries = Object.entries(yours).map(([name, value]) => {
    const former = !(name in base) && removed.find((old) => same(undefined, base[old], value));
    return [name, former ? (theirs[former] ?? value) : value];
  });
  return [base, theirs, Object.fromEntries(entries)];
}

/** Returns nothing if the items can't be told apart, or if both have changed their order. */
function mergeList(field: Field, versions: Versions, winner: Side): unknown[] | undefined {
  const lists = versions.map((version) => asList(cleaned(version)));
  const hasTwins = (list: unknown[]) => new Set(list.map(textOf)).size < list.length;
  // A number in an array belongs to its position, as each limit does to its window.
  const isPositional = field.type === "array" && lists.flat().some((item) => Number.isFinite(item));
  if (isPositional || lists.some(hasTwins)) return;

  const keyed = lists.map((list) => keyedItems(field, lists[0], list)) as Versions<Row>;
  const items = mergeEntries(field.elements, keyed, winner);

  const [base, theirs, yours] = keyed.map(Object.keys);
  const isReordered = (keys: string[]) =>
    String(keys.filter((key) => key in keyed[0])) !==
    String(base.filter((key) => keys.includes(key)));
  if (isReordered(theirs) && isReordered(yours)) return;

  // An item that only one list has stays in front of the item that follows it there.
  const [order, other] = isReordered(yours) ? [yours, theirs] : [theirs, yours];
  let next = order.length;
  for (const key of other.toReversed()) {
    if (order.includes(key)) next = order.indexOf(key);
    else order.splice(next, 0, key);
  }
  return order.filter((key) => key in items).map((key) => items[key]);
}

const textOf = (item: unknown) => JSON.stringify(item);

/** The name in an item such as `Authorization:Bearer 123`. */
function nameIn(list: Field, item: unknown): string | undefined {
  return holdsPairs(list.name) ? String(item).split(":")[0].toLowerCase() : undefined;
}

/** The items of a list, by keys that stay the same when an item of `base` is edited or moved. */
function keyedItems(field: Field, base: unknown[], list: unknown[]): Row {
  const places = new Map(base.map((item, at) => [textOf(item), at]));
  const origins = list.map((item) => places.get(textOf(item)));
  const missing = new Set(base.keys());
  for (const origin of origins) missing.delete(origin ?? -1);

  // Each other item is an edit of the missing one that is most like it, or else it is new.
  const pairs = list.flatMap((item, at) =>
    (origins[at] === undefined ? [...missing] : []).map((origin) => {
      const score = likeness(field, base[origin], item) + (origin === at ? 0.5 : 0);
      return { at, origin, score };
    }),
  );
  for (const { at, origin, score } of pairs.sort((a, b) => b.score - a.score)) {
    if (score > 0 && origins[at] === undefined && missing.delete(origin)) origins[at] = origin;
  }

  const keyed: Row = {};
  for (const [at, item] of list.entries()) {
    const key = `#${origins[at] ?? `+${nameIn(field, item) ?? textOf(item)}`}`;
    keyed[key in keyed ? `#+${textOf(item)}` : key] = item;
  }
  return keyed;
}

/** The number of values that two items share. It is negative if they have different names. */
function likeness(field: Field, a: unknown, b: unknown): number {
  if (isRecord(a) && isRecord(b)) return sharedValues(a, b);
  if (!holdsPairs(field.name)) return 0;
  return nameIn(field, a) === nameIn(field, b) ? 1 : -1;
}

function sharedValues(a: unknown, b: unknown): number {
  if (!isRecord(a)) return Number(textOf(a) === textOf(b));
  return Object.keys(a).reduce((sum, name) => sum + sharedValues(a[name], asRecord(b)[name]), 0);
}
