// Entities as YAML and as files for decK. Loaded when needed, as the library is large.

import { dump, load, type YAMLException } from "js-yaml";
import type { Row } from "./api.svelte";
import { asList, asRecord, idOf, isRecord } from "./json";
import { SCOPE } from "./kinds";

export function yaml(value: unknown): string {
  const isEmpty = value && typeof value === "object" && !Object.keys(value).length;
  return isEmpty ? "" : dump(value, { noRefs: true, lineWidth: -1 });
}

/** This is random, so that no stored value contains it. */
const MARK = `variable${crypto.getRandomValues(new BigUint64Array(1))}`;

/**
 * Stands for the variable `DECK_{name}` in the content of a `deckFile`. Its `#` makes YAML quote the
 * text, so that a secret such as `1234` stays a string. A line break after it allows several lines.
 */
export function variable(name: string): string {
  return `${MARK} #${name}#`;
}

/** A file for decK, which must not take stored values for variables and fill in secrets. */
export function deckFile(content: Row): string {
  let text = yaml(content);
  // JSON is valid YAML, and has escape sequences in all strings
  if (text.includes("${{")) text = JSON.stringify(content, null, 2).replaceAll("${{", "\\u0024{{");
  return text.replace(new RegExp(`(^ +)?${MARK} #(\\w+)#`, "gm"), (_, indent = "", name) => {
    const lines = indent && ` | indent ${indent.length}`;
    return `${indent}\${{ env "DECK_${name}"${lines} }}`;
  });
}

function loadYaml(text: string): unknown {
  try {
    return load(text);
  } catch (error) {
    const { reason, mark } = error as YAMLException;
    if (!mark) throw error;
    const hint = /\balias\b/.test(reason) ? ". Put values that start with * in quotes." : "";
    throw new Error(`Line ${mark.line + 1}, column ${mark.column + 1}: ${reason}${hint}`, {
      cause: error,
    });
  }
}

/** Throws an error with a message for people. A list called `kind` may be around the entity. */
export function parse(text: string, format: "yaml" | "json", kind = ""): Row {
  const whole: unknown = !text.trim() ? {} : format === "json" ? JSON.parse(text) : loadYaml(text);
  const read = asRecord(whole);
  const listed = asList(read[kind]);
  // an entry that was copied from a file, or a file that has nothing else
  const sections = Object.keys(read).filter((name) => !name.startsWith("_"));
  const isWrapped = Array.isArray(read[kind]) && sections.length === 1;
  if (read._format_version && !(isWrapped && listed.length === 1)) {
    throw new Error("This form takes one entity. Load a whole file with troop config sync FILE");
  }
  // before format 3.0, paths were regular expressions without a ~
  if (kind === "routes" && parseFloat(String(read._format_version)) < 3) {
    throw new Error(
      `Paths have another meaning in format ${read._format_version}. Load the file with troop config sync FILE`,
    );
  }
  const entries = isWrapped ? listed : whole;
  if (isWrapped && listed.length > 1) throw new Error(`Enter only one of the ${kind} at a time`);
  const value: unknown = Array.isArray(entries) && entries.length === 1 ? entries[0] : entries;
  if (!isRecord(value)) {
    throw new Error("Expected fields, such as name: value");
  }
  const { _comment, _ignore, ...fields } = value;
  return fields;
}

/** A version of an entity, without empty fields and those that change by themselves. */
export function plain(version: Row | null): string {
  const { id, created_at, updated_at, ...own } = version ?? {};
  const text = JSON.stringify(own, (_, value) => (value === null ? undefined : value));
  return yaml(JSON.parse(text));
}

/** Whether decK can only identify an entity by its ID. */
export function needsId(path: string, entity: Row): boolean {
  return ["services", "routes", "certificates"].includes(path) && !usableName(entity);
}

/** A name that looks like an ID could refer to another entity. */
export function usableName({ name }: Row): string | undefined {
  return name && typeof name === "string" && !/^[\da-f]{32}$/i.test(name.replaceAll("-", ""))
    ? name
    : undefined;
}

/** An entity whose references are `{ name }` or `{ id }`, in the forms that decK expects. */
export function forDeck(path: string, entity: Row): Row {
  const own = { ...entity };
  const asText = { plugins: SCOPE, services: ["client_certificate"] }[path] ?? [];
  for (const field of asText)
    if (own[field]) own[field] = asRecord(own[field]).name ?? idOf(own[field]);
  if (path === "certificates" && own.snis) own.snis = asList(own.snis).map((name) => ({ name }));
  // decK requires what is a default here
  if (path === "jwt") own.algorithm ??= "HS256";
  return own;
}

/** An entity that others are in. decK resets the fields that its `entry` lacks. */
export interface Parent {
  path: string;
  id?: string;
  entry: Row;
}

/** A file for `deck gateway apply`, with the entities where decK expects them. */
export function deck(
  kind: { path: string; schema: string; isCustom?: boolean },
  entities: Row[],
  parent?: Parent,
): string {
  if (kind.isCustom) {
    const custom = entities.map((fields) => ({ type: kind.schema, fields }));
    return deckFile({ _format_version: "3.0", custom_entities: custom });
  }
  const own = { [kind.schema]: entities.map((entity) => forDeck(kind.path, entity)) };
  const content = parent ? { [parent.path]: [{ ...parent.entry, ...own }] } : own;
  return deckFile({ _format_version: "3.0", ...content });
}
