// Changes in a few words.

import type { Row } from "../api.svelte";
import { capitalized, nameOf } from "../format";
import { noun } from "../kinds";

/** `payments read_timeout 60000 → 3000`, or `Service payments deleted and 3 more` */
export function summary(change: Row): string {
  // names stay as they are, but not what follows from the kind of entity
  const isSentence = / (created|deleted)\b/.test(change.summary ?? "");
  // for entities without a name, the gateway only has an ID and the name of their schema
  const isNameless =
    isSentence && /^(certificates|consumer_group_consumers)$/.test(change.first?.[0]?.entity);
  if (change.summary && !isNameless)
    return isSentence ? capitalized(change.summary) : change.summary;
  const total = Object.values((change.entities ?? {}) as Record<string, Record<string, number>>)
    .flatMap((counts) => Object.values(counts))
    .reduce((sum, count) => sum + count, 0);
  const [first] = change.first ?? [];
  if (!first) return `${total} entities changed`;
  // certificates are known by their SNIs
  const sni = first.entity === "certificates" && change.first.find((row: Row) => row.name);
  const others =
    total - (sni ? change.first.filter((row: Row) => row.entity === "snis").length : 0) - 1;
  const rest = others > 0 ? ` and ${others} more` : "";
  return capitalized(`${noun(first.entity)} ${nameOf(sni || first)} ${first.action}${rest}`);
}

const SOURCES: Record<string, string> = { admin_api: "Admin API", declarative: "File" };

const TOOLS: Record<string, string> = { deck: "decK", troop: "troop" };

/** The user who has made a change, or else its source. */
export function person(change: Row): string {
  return change.user ?? SOURCES[change.source] ?? String(change.source ?? "").replaceAll("_", " ");
}

/** `anna`, `decK · ci-release` */
export function author(change: Row): string {
  return [TOOLS[change.tool], change.user].filter(Boolean).join(" · ") || person(change);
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

function short(value: unknown): string {
  if (value === null || value === undefined) return "none";
  const text = typeof value === "string" ? value : JSON.stringify(value);
  return text.length > MAX_LENGTH ? `${text.slice(0, MAX_LENGTH)}…` : text;
}

function isRecord(value: unknown): value is Row {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** The fields that differ between two versions of an entity. */
export function edits(before: Row, after: Row, path = ""): Edit[] {
  const names = [...new Set([...Object.keys(before), ...Object.keys(after)])];
  return names.flatMap((name) => {
    const [old, now] = [before[name] ?? null, after[name] ?? null];
    if (BY_ITSELF.includes(name) || JSON.stringify(old) === JSON.stringify(now)) return [];
    const field = path + name;
    if (isRecord(old) && isRecord(now)) return edits(old, now, `${field}.`);
    return [{ field, before: short(old), after: short(now) }];
  });
}
