// Kong's schemas, which describe the fields of all entities and plugins, with Troop's details.

import { apiPath, get, type Row } from "./api.svelte";
import { duration, grouped } from "./format";
import { asList, asRecord, isRecord } from "./json";
import type { AvailablePlugin, FieldDescription, RecordDescription } from "./responses";
import { isSecretName, secretStart } from "./secrets";
import TAGS from "./tags.json";

export interface Field extends Omit<FieldDescription, "fields" | "elements" | "values"> {
  name: string;
  type: string;
  title: string;
  /** Whether it has a secret. Also set for those that the gateway calls `sensitive`. */
  encrypted?: boolean;
  /** Whether it is a nested field with a name such as `client_secret`. */
  hasSecretName?: boolean;
  /** Of a record. */
  fields?: Field[];
  /** Of a list, and the values of a map. */
  elements?: Field;
  /** Whether spaces around a value are never meant. */
  isTrimmed?: boolean;
  /** Whether one of several fields like this is needed. */
  isAlternative?: boolean;
}

/** The gateway sets these fields of entities. Nested fields can have the same names. */
const FIXED = ["id", "created_at", "updated_at", "cert_digest", "user_token_ident"];

/** Fields that people can't set, and those that this gateway doesn't support. */
function isFixed(path: string, definition: FieldDescription): boolean {
  return FIXED.includes(path) || "eq" in definition;
}

/** The ends of the names of fields for which spaces around a value are never meant. */
const TRIMMED =
  /(^|_)(path|host|(host|user)?name|ur[il]|endpoint|header|key|id|group|tag|sni|target|ip|origin)s?$/;

/** `alternatives` are the dotted paths of the fields of which one is needed. */
function read(
  name: string,
  definition: FieldDescription,
  alternatives: string[],
  path: string,
): Field {
  const own = path + name;
  const below = `${own}.`;
  const { elements = definition.values, multiline, unit } = definition;
  const isSecret = definition.encrypted || definition.sensitive;
  // maps whose values can come from a vault have headers such as Authorization
  const encrypted = isSecret || definition.values?.referenceable;
  // lists of patterns and of values for a body can also be separated by commas
  const isLiteral = name === "json" || definition.format === "regex";
  const isTrimmed = !isLiteral && (TRIMMED.test(name) || definition.comma_separated);
  const inherited = { multiline, unit, encrypted, isTrimmed };
  return {
    title: name,
    isTrimmed,
    ...definition,
    ...(isSecret && { encrypted: true }),
    name,
    type: definition.type ?? "any",
    fields: definition.fields && fieldsOf(definition, alternatives, below),
    elements: elements && read("", { ...inherited, ...elements }, alternatives, below),
    hasSecretName: !!path && isSecretName(name),
    isAlternative: alternatives.includes(own),
  };
}

function fieldsOf(record: FieldDescription, above: string[] = [], path = ""): Field[] {
  const { fields = [], entity_checks: checks = [] } = record;
  const own = checks.flatMap((check) => check.at_least_one_of ?? check.only_one_of ?? []);
  const alternatives = [...above, ...own.map((name) => path + name)];
  return fields
    .flatMap((entry) => Object.entries(entry))
    .filter(([name, definition]) => !isFixed(path + name, definition))
    .map(([name, definition]) => read(name, definition, alternatives, path));
}

let plugins: Promise<AvailablePlugin[]> | undefined;

/** The available plugins with their groups and titles, in the order of the groups. */
export function availablePlugins(): Promise<AvailablePlugin[]> {
  plugins ??= get("/plugins/enabled?details=1").then((found) => found.data ?? []);
  plugins.catch(() => (plugins = undefined));
  return plugins;
}

/** The available plugins whose name or purpose has all words of a search. */
export function matchingPlugins(available: AvailablePlugin[], search: string): AvailablePlugin[] {
  // without their endings, so that `tracing` finds `traces`
  const stems = search.toLowerCase().replace(/(?<=\w{4})(ing|ion|(?<![ip])s)\b/g, "");
  return available.filter(({ name, title, group, keywords }) => {
    const text = `${name} ${name.replaceAll("-", "")} ${title} ${group} ${keywords}`.toLowerCase();
    // `ip` is a part of many words
    const words = text.split(/\W/);
    const has = (stem: string) =>
      stem.length > 2 ? text.includes(stem) : words.some((word) => word.startsWith(stem));
    return stems.split(/[\s_-]+/).every(has);
  });
}

const loaded = new Map<string, Promise<Field[]>>();

/** The fields of an entity. With the name of a plugin or vault, `config` has its fields. */
export function schemaOf(entity: string, name?: string): Promise<Field[]> {
  const key = `${entity}/${name ?? ""}`;
  let schema = loaded.get(key);
  if (!schema) {
    schema = load(entity, name);
    loaded.set(key, schema);
    schema.catch(() => loaded.delete(key));
  }
  return schema;
}

/** The schema can't list these: as in Kong, other names are rejected as "not installed". */
const VAULT_KINDS = ["env", "hcv", "aws", "gcp", "azure"];

/** Describes the reserved tags that people can give to entities of this kind. */
function tagHints(entity: string): string {
  const own = Object.values(TAGS).filter((tag) => tag.entity === entity && tag.hint);
  return own.map(({ hint }) => hint).join("\n");
}

async function load(entity: string, name?: string): Promise<Field[]> {
  const fields = fieldsOf(await get<RecordDescription>(apiPath`/schemas/${entity}?details=1`));
  if (entity === "vaults") fields.find((field) => field.name === "name")!.one_of = VAULT_KINDS;
  const tags = fields.find((field) => field.name === "tags");
  if (tags) tags.description = tagHints(entity) || tags.description;
  if (!name) return fields;
  const own = await get<RecordDescription>(apiPath`/schemas/${entity}/${name}?details=1`);
  const hidden = own.fields.flatMap((entry) =>
    Object.entries(entry).filter(([, definition]) => "eq" in definition),
  );
  const specific = fieldsOf(own);
  return fields
    .filter((field) => !hidden.some(([other]) => other === field.name))
    .map((field) => specific.find((other) => other.name === field.name) ?? field);
}

/** The value of a field that nobody has set. */
export function initial(field: Field): unknown {
  if (field.type === "record" && field.fields && (field.required || field.default)) {
    const given = (field.default ?? {}) as Row;
    return Object.fromEntries(
      field.fields.map((inner) => [inner.name, given[inner.name] ?? initial(inner)]),
    );
  }
  return structuredClone(field.default) ?? null;
}

/** More options than this are a menu instead of buttons. */
export const MAX_BUTTONS = 6;

export const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];

/** Whether a list has HTTP methods. Its name doesn't tell: there are also payment methods. */
export function hasHttpMethods({ format }: Field): boolean {
  return format === "method";
}

/** Whether people have to enter a value. */
export function isNeeded(field: Field): boolean {
  return !!field.required && field.default === undefined && !field.auto && field.type !== "record";
}

/** The values that a field can have. Booleans without a default have a third state: unset. */
export function optionsOf(field: Field): (string | number | boolean)[] | undefined {
  return field.type === "boolean" && field.default === undefined ? [true, false] : field.one_of;
}

/** Whether a field is a list with a text field for each element. */
export function isTextList(field: Field): boolean {
  const { type, elements } = field;
  const hasChoices = hasHttpMethods(field) || !!elements?.one_of;
  return ["array", "set"].includes(type) && elements?.type === "string" && !hasChoices;
}

/** Whether a field has several inputs, so that a label can't refer to one. */
export function isGroup(field: Field): boolean {
  const options = optionsOf(field)?.length ?? Infinity;
  return ["record", "map", "array", "set"].includes(field.type) || options <= MAX_BUTTONS;
}

/** Names that a document contains, but the schema doesn't. */
export function unknown(fields: Field[], value: Row, path = ""): string[] {
  return Object.entries(value).flatMap(([name, own]) => {
    const field = fields.find((each) => each.name === name);
    if (!field) return [path + name];
    return field.fields && isRecord(own) ? unknown(field.fields, own, `${path}${name}.`) : [];
  });
}

export function same(field: Field | undefined, a: unknown, b: unknown): boolean {
  return JSON.stringify(normal(field, a)) === JSON.stringify(normal(field, b));
}

/** A value in which the order of sets and maps makes no difference. */
function normal(field: Field | undefined, value: unknown): unknown {
  if (value == null) return null;
  if (Array.isArray(value)) {
    const items = value.map((item) => normal(field?.elements, item));
    return field?.type === "set" ? items.sort() : items;
  }
  if (typeof value !== "object") return value;
  const inner = field?.fields;
  const names = inner ? inner.map((each) => each.name) : Object.keys(value).sort();
  return names.map((name) => [
    name,
    normal(inner?.find((each) => each.name === name) ?? field?.elements, (value as Row)[name]),
  ]);
}

/** All fields, with the defaults of those that are missing. */
export function complete(fields: Field[], value: Row): Row {
  return Object.fromEntries(
    fields.map((field) => {
      const own = value[field.name];
      // in YAML, a record without any lines is null
      const isEmpty = own === null && field.required && field.fields;
      if (own === undefined || isEmpty) return [field.name, initial(field)];
      return [field.name, field.fields && own ? complete(field.fields, asRecord(own)) : own];
    }),
  );
}

/** Only the fields that differ from their defaults, or whose default is replaced in `other`. */
export function compact(fields: Field[], value: Row, other: Row = value): Row {
  const kept: Row = {};
  for (const field of fields) {
    const own = cleaned(value[field.name]);
    const theirs = cleaned(other[field.name]);
    const inner =
      field.fields && isRecord(own) && compact(field.fields, own, asRecord(theirs ?? own));
    const hasValue =
      typeof own === "object" ? Object.keys(inner || own || {}).length > 0 : own !== undefined;
    if (same(field, own, initial(field)) && (!hasValue || same(field, own, theirs))) continue;
    kept[field.name] = inner || own;
  }
  return kept;
}

/** Without list elements that are still empty. */
export function cleaned(value: unknown): unknown {
  return Array.isArray(value) ? value.filter((item) => item !== null && item !== "") : value;
}

/** The fields that have changed, for PATCH. Records are merged, everything else is replaced. */
export function changes(fields: Field[], before: Row, after: Row): Row {
  const changed: Row = {};
  for (const field of fields) {
    const [old, own] = [before[field.name] ?? null, cleaned(after[field.name]) ?? null];
    if (same(field, cleaned(old), own)) continue;
    // elements that are still empty don't start a list
    if (old === null && asList(after[field.name]).length && same(field, own, [])) continue;
    if (field.type !== "record" || !old || !own) changed[field.name] = own;
    else if (field.fields)
      changed[field.name] = changes(field.fields, asRecord(old), asRecord(own));
    else changed[field.name] = withRemoved(old, own);
  }
  return changed;
}

/** A record without a schema, with null for each removed key, which a merge would keep. */
function withRemoved(before: unknown, after: unknown): unknown {
  if (!isRecord(before) || !isRecord(after)) return after ?? null;
  const names = Object.keys({ ...before, ...after });
  return Object.fromEntries(names.map((name) => [name, withRemoved(before[name], after[name])]));
}

export const MASK = "••••••••";

export function isVaultReference(value: unknown): boolean {
  return typeof value === "string" && value.startsWith("{vault://");
}

/** `lead` is the start of a text that isn't secret, such as the name of a header. */
type Replace = (secret: unknown, field: Field, lead?: string) => unknown;

/** A value with each secret replaced, including those in its records, lists and maps. */
function withSecrets(
  field: Field | undefined,
  value: unknown,
  replace: Replace,
  isNamed = field?.hasSecretName,
): unknown {
  if (!field || !value || isVaultReference(value)) return value;
  const { encrypted, fields, elements } = field;
  const isNested = typeof value === "object";
  if (encrypted && !(isNested && elements)) return replace(value, field);
  if (fields) return isRecord(value) ? withAllSecrets(fields, value, replace) : value;
  if (isNested) {
    const each = (item: unknown, name = "") =>
      withSecrets(elements ?? field, item, replace, isNamed || isSecretName(name));
    if (Array.isArray(value)) return value.map((item) => each(item));
    return Object.fromEntries(Object.entries(value).map(([name, own]) => [name, each(own, name)]));
  }
  if (typeof value !== "string" || field.one_of) return value;
  // a mask that was moved or renamed must not be saved as text
  if (isNamed || value.includes(MASK)) return replace(value, field);
  // a mask would hide the rest of a script
  const start = field.multiline ? undefined : secretStart(value);
  return start ? replace(value, field, value.slice(0, start)) : value;
}

export function withAllSecrets(fields: Field[], value: Row, replace: Replace): Row {
  const entries = Object.entries(value).map(([name, own]) => {
    const field = fields.find((each) => each.name === name);
    return [name, withSecrets(field, own, replace)];
  });
  return Object.fromEntries(entries);
}

/** The secrets of a document. Several in a field are numbered, as people can move or delete some. */
function masksOf(fields: Field[], stored: Row): { field: Field; secret: unknown; mask: string }[] {
  const found = new Map<Field, [unknown, string][]>();
  withAllSecrets(fields, stored, (secret, field, lead = "") =>
    found.set(field, [...(found.get(field) ?? []), [secret, lead + MASK]]),
  );
  return [...found].flatMap(([field, own]) =>
    own.map(([secret, mask], at) => ({
      field,
      secret,
      mask: own.length > 1 ? `${mask} ${at + 1}` : mask,
    })),
  );
}

/** A document with a mask for each secret that is also in `stored`. */
export function masked(fields: Field[], value: Row, stored: Row): Row {
  const masks = masksOf(fields, stored);
  return withAllSecrets(fields, value, (secret, field) => {
    const known = masks.find((each) => each.field === field && same(field, each.secret, secret));
    return known?.mask ?? secret;
  });
}

/** A document with the stored secrets in place of their masks. Throws an error for other masks. */
export function unmasked(fields: Field[], value: Row, stored: Row): Row {
  const masks = masksOf(fields, stored);
  return withAllSecrets(fields, value, (text, field) => {
    if (!String(text).includes(MASK)) return text;
    const known = masks.find((each) => each.field === field && each.mask === text);
    if (!known) throw new Error(`${text} isn't a stored secret of this field. Type the secret.`);
    return known.secret;
  });
}

/** A short text for a value. */
export function shown(value: unknown): string {
  if (value === null || value === undefined || value === "") return "none";
  if (value === true) return "on";
  if (value === false) return "off";
  if (Array.isArray(value)) return value.length ? value.map(shown).join(", ") : "none";
  return typeof value === "object" ? JSON.stringify(value) : String(value);
}

/** Longer texts, such as scripts, are only in the form. */
const MAX_LENGTH = 200;

/** A value with a mask for each secret, only to be shown. */
export function withoutSecrets(field: Field | undefined, value: unknown): unknown {
  return withSecrets(field, value, (_secret, _field, lead = "") => lead + MASK);
}

/** A value as people read it, without secrets. */
export function readable(field: Field, value: unknown): string {
  value = withoutSecrets(field, value);
  if (typeof value === "number" && field.unit) {
    return field.unit === "ms"
      ? duration(value)
      : `${grouped(value)} ${field.unit}`.replace(" %", "%");
  }
  if (typeof value === "number" && !field.name.endsWith("port")) return grouped(value);
  const plain = shown(value);
  return plain.length > MAX_LENGTH ? `${plain.slice(0, MAX_LENGTH)}…` : plain;
}

/** `healthy.interval: 5`, for each field of a record that differs from its default. */
export function settings(record: Field, value: unknown, path = ""): string[] {
  return record.fields!.flatMap((field) => {
    const own = asRecord(value)[field.name];
    if (same(field, own, initial(field))) return [];
    if (field.fields && own) return settings(field, own, `${path}${field.name}.`);
    return [`${path}${field.name}: ${readable(field, own)}`];
  });
}

/** Whether one of these values belongs to a field for secrets, or looks like a secret. */
export function hasSecrets(fields: Field[], value: Row): boolean {
  return fields.some((field) => {
    const { encrypted, referenceable, fields: inner } = { ...field.elements, ...field };
    const nested = inner ?? field.elements?.fields;
    if (value[field.name] == null) return false;
    if (encrypted || referenceable) return true;
    const items = [value[field.name]].flat();
    let isFound = items.some((each) => typeof each === "string" && secretStart(each));
    withSecrets(field, value[field.name], () => (isFound = true));
    return isFound || (!!nested && items.some((each) => hasSecrets(nested, asRecord(each))));
  });
}

/** The fields that two PATCH requests set to different values, with their dotted paths. */
export function overlap(fields: Field[], a: Row, b: Row, above = ""): [string, Field][] {
  return fields.flatMap((field): [string, Field][] => {
    const { name, fields: inner } = field;
    if (!(name in a && name in b)) return [];
    if (inner && a[name] && b[name])
      return overlap(inner, asRecord(a[name]), asRecord(b[name]), `${above}${name}.`);
    return same(field, a[name], b[name]) ? [] : [[above + name, field]];
  });
}

/** The value at a dotted path. */
export function valueAt(row: Row, path: string): unknown {
  return (
    path.split(".").reduce<unknown>((above, name) => (above as Row | null)?.[name], row) ?? null
  );
}

export function setAt(row: Row, path: string, value: unknown): void {
  const names = path.split(".");
  const last = names.pop()!;
  names.reduce((above, name) => asRecord((above[name] ??= {})), row)[last] = value;
}

/** A document with the changes of a PATCH request. */
export function patched(fields: Field[], value: Row, patch: Row): Row {
  const result = { ...value };
  for (const { name, fields: inner } of fields.filter((field) => field.name in patch)) {
    const [old, own] = [value[name], patch[name]];
    result[name] = inner && isRecord(old) && isRecord(own) ? patched(inner, old, own) : own;
  }
  return result;
}
