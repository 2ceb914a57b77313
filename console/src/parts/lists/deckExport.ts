// Entities as a file for decK, together with what they depend on.

import { all, allowed, apiPath, connection, get, type Row } from "../../api.svelte";
import { refreshed, withRoutes } from "../../bulk";
import { answerTo } from "../../confirm.svelte";
import { download } from "../../document";
import type { Page } from "../../endpoints";
import { count, joined, nameOf } from "../../format";
import { asList, asRecord, idOf } from "../../json";
import { kindOf, SCOPE } from "../../kinds";
import type { Entity } from "../../responses";
import { seesPart } from "../../roles";
import { compact, isVaultReference, schemaOf, withAllSecrets, type Field } from "../../schema";
import type { Selected } from "../../selection.svelte";
import { sayError } from "../../state.svelte";
import { deckFile, forDeck, needsId, usableName, variable } from "../../yaml";

/** What can be exported. Certificates and keys would be incomplete. */
export const EXPORTED = ["services", "routes", "upstreams", "consumers", "consumer_groups"];

/** What entities can refer to, besides consumers. There can be too many of those to list. */
const SHARED = ["services", "upstreams", "certificates", "ca_certificates", "vaults"];
const LEFT_OUT: Record<string, string> = {
  consumers: "credentials, groups and plugins",
  consumer_groups: "members and plugins",
};
const WHOLE = "To get these too, use troop config dump.";
const PART = "Load with deck gateway apply. A sync deletes what isn't in this file.";
/** What a role that may not see secrets gets in their place. */
const HIDDEN = "******";

export interface ExportedFile {
  /** The file, with variables in place of secrets. */
  text: string;
  /** The file with its secrets, if it has any and the user may see them. */
  withSecrets?: string;
  /** What people must know before they load it. */
  notes: string[];
}

/** A row as an entry of the file. */
export function entryOf(path: string, fields: Field[], row: Row): Row {
  return { ...(needsId(path, row) && { id: row.id }), ...forDeck(path, compact(fields, row)) };
}

const listed = (path: string) => allowed(all<Entity>(path), []);
const rowsOf = (entities: Selected[], path: string) =>
  entities.filter((each) => each.path === path).map(({ row }) => row);

/** All texts in a value, except in fields with one of these names. */
function textsIn(value: unknown, ignored: string[] = []): string[] {
  if (typeof value === "string") return [value];
  const entries = Object.entries(value ?? {}).filter(([name]) => !ignored.includes(name));
  return entries.flatMap(([, inner]) => textsIn(inner, ignored));
}

/** The entities, with the plugins that run on their routes and all that any of them refer to. */
async function withDependencies(chosen: Selected[], plugins: Entity[]): Promise<Selected[]> {
  const found = new Map<string, Selected>();
  const texts = new Set<string>();
  function add(path: string, row: Entity) {
    if (found.has(row.id)) return;
    found.set(row.id, { path, row });
    for (const text of textsIn(row, ["name", "tags"])) {
      texts.add(isVaultReference(text) ? `vault ${text.split("/")[2]}` : text);
    }
    for (const mirror of asList(row.config?.mirrors))
      texts.add(`service ${asRecord(mirror).service}`);
  }

  /** Without its plugins and groups, the consumer of anonymous requests might get more access. */
  const anonymous = new Set<unknown>();
  async function addAnonymous(key: unknown) {
    if (!key || typeof key !== "string" || anonymous.has(key)) return;
    anonymous.add(key);
    const consumer = await allowed(get<Entity>(apiPath`/consumers/${key}`), null);
    if (!consumer) return;

    const groups = await listed(`/consumers/${consumer.id}/consumer_groups`);
    add("consumers", { ...consumer, groups, acls: await listed(`/consumers/${consumer.id}/acls`) });
    for (const group of groups) add("consumer_groups", group);
  }

  for (const { path, row } of chosen) add(path, row);
  const hasRoutes = chosen.some(({ path }) => path === "services" || path === "routes");
  const shared = await Promise.all(SHARED.map((path) => listed(`/${path}`)));

  for (let size = 0; size < found.size;) {
    size = found.size;
    for (const plugin of hasRoutes ? plugins : []) {
      if (SCOPE.some((name) => plugin[name] && !found.has(idOf(plugin[name])))) continue;
      add("plugins", plugin);
      await addAnonymous(plugin.config?.anonymous);
    }

    for (const [at, path] of SHARED.entries()) {
      for (const row of shared[at]) {
        const name = path === "upstreams" ? nameOf(row) : `${path.slice(0, -1)} ${nameOf(row)}`;
        if (texts.has(row.id) || texts.has(name)) add(path, row);
      }
    }
  }
  return [...found.values()];
}

/** Returns a row with a variable for each secret. `names` collects the variables of the file. */
function withVariables(fields: Field[], row: Entity, names: Set<string>): Row {
  function variableFor(field: string, secret: unknown): string {
    const start = `${nameOf(row)}_${field || "secret"}`.toUpperCase().replace(/[\W_]+/g, "_");
    let name = start;
    for (let number = 2; names.has(name); number++) name = `${start}_${number}`;
    names.add(name);
    return variable(name) + (String(secret).includes("\n") ? "\n" : "");
  }

  const replaced = withAllSecrets(
    fields,
    row,
    (secret, field, lead = "") => lead + variableFor(field.name, secret),
  );
  if (connection.seesSecrets) return replaced;
  return JSON.parse(JSON.stringify(replaced), (field, value) =>
    typeof value === "string" && value.includes(HIDDEN) ? variableFor(field, value) : value,
  );
}

/** An entity, with its schema and what else its entry has. */
type Described = Selected & { fields: Field[]; extra: Row };

async function described({ path, row }: Selected, usedIds: Set<string>): Promise<Described> {
  const hasConfig = path === "plugins" || path === "vaults";
  const fields = await schemaOf(kindOf(path)?.schema ?? path, hasConfig ? row.name! : undefined);

  const extra: Row = {};
  if (usedIds.has(row.id) || (path !== "plugins" && !keyOf(row))) extra.id = row.id;
  if (row.acls) {
    extra.acls = asList(row.acls).map((acl) => ({ group: asRecord(acl).group }));
    extra.groups = asList(row.groups).map((group) => ({ name: asRecord(group).name }));
  }
  if (path === "upstreams") {
    const targets = await all(`/upstreams/${row.id}/targets`);
    extra.targets = targets.map(({ target, weight, tags }) => ({
      target,
      weight,
      ...(tags && { tags }),
    }));
  }
  return { path, row, fields, extra };
}

const keyOf = (row: Entity) => usableName({ name: row.name ?? row.username });

/** The content of the file, with routes below their services, and plugins below their owners. */
function contentOf(entities: Described[], shown: (fields: Field[], row: Entity) => Row): Row {
  const names = new Map(entities.map(({ row }) => [row.id, keyOf(row)]));
  const entries = new Map<string, Row>(entities.map(({ row }) => [row.id, {}]));
  const content: Row = { _format_version: "3.0" };

  // Owners come first, so that their own fields are above what is nested in them.
  const depth = ({ path }: Selected) => ["routes", "plugins"].indexOf(path);
  for (const { path, row, fields, extra } of entities.toSorted((a, b) => depth(a) - depth(b))) {
    const own = { ...shown(fields, row) };
    const scopes = SCOPE.filter((name) => row[name]);
    for (const name of scopes)
      own[name] = { id: idOf(row[name]), name: names.get(idOf(row[name])) };

    // Below one of several owners, a plugin would lose the others. A role can include a route
    // without its service, which the route then refers to by ID.
    const isNested = scopes.length === 1 && ["service", "route"].includes(scopes[0]);
    const owner = isNested ? entries.get(idOf(row[scopes[0]])) : undefined;
    if (owner) own[scopes[0]] = null;

    const entry = Object.assign(entries.get(row.id)!, entryOf(path, fields, own), extra);
    asList(((owner ?? content)[path] ??= [])).push(entry);
  }
  return content;
}

async function totalOf(path: string): Promise<number> {
  return (await allowed(get<Page>(`/${path}?total=only`), null))?.total ?? 0;
}

async function notesAbout(entities: Selected[]): Promise<string[]> {
  const [{ path }] = entities;
  const plugins = rowsOf(entities, "plugins");
  const notes: string[] = [];

  if (LEFT_OUT[path]) notes.push(`The file has no ${LEFT_OUT[path]}. ${WHOLE}`);
  else if (path !== "upstreams") {
    if (seesPart("plugins", ...SHARED)) {
      notes.push(
        "The file only has what your role includes. Without the global plugins, its routes may be public.",
      );
    }

    const global = plugins.filter((plugin) => !SCOPE.some((name) => plugin[name])).map(nameOf);
    if (global.length) {
      notes.push(`Global plugins apply to all routes where the file is loaded: ${joined(global)}.`);
    }

    const [consumers, certificates] = await Promise.all(["consumers", "certificates"].map(totalOf));
    if (plugins.length && consumers) {
      notes.push(`The consumers of clients, their credentials and plugins are left out. ${WHOLE}`);
    }
    if (certificates > rowsOf(entities, "certificates").length) {
      notes.push("The certificates that the gateway presents to clients are left out.");
    }
  }
  return notes;
}

/** Makes the file for at least one entity. */
export async function exported(chosen: Selected[]): Promise<ExportedFile> {
  const plugins = await listed("/plugins");
  const found = await withDependencies(chosen, plugins);
  // An ID in the configuration of a plugin, as in `anonymous`, must stay the same.
  const usedIds = new Set(plugins.flatMap(({ config }) => textsIn(config)));
  const entities = await Promise.all(found.map((each) => described(each, usedIds)));

  const variables = new Set<string>();
  const content = contentOf(entities, (fields, row) => withVariables(fields, row, variables));
  const notes = await notesAbout(found);
  const head = [...notes, PART].map((note) => `# ${note}\n`).join("");
  const text = head + deckFile(content);
  if (!variables.size) return { text, notes };

  const size = count(variables.size, "variable");
  notes.push(`Secrets are replaced by ${size}, which you must set to load the file.`);
  if (!connection.seesSecrets) return { text, notes };

  const whole = deckFile(contentOf(entities, (_, row) => row));
  return { text, notes, withSecrets: `# This file contains secrets.\n${head}${whole}` };
}

/** Saves entities as they are now. If there is something to know about the file, it asks first. */
export async function exportEntities(chosen: Selected[]): Promise<void> {
  try {
    const entities = await refreshed(chosen);
    if (!entities.length) throw new Error("There is nothing to export");

    const { text, withSecrets, notes } = await exported(entities);
    const answer = await answerTo("Export", notes, withSecrets && "Export with secrets");
    const name = entities[0].path.replace("routes", "services");
    if (answer) download(`${name}.yaml`, answer === "other" ? withSecrets! : text);
  } catch (error) {
    sayError(error);
  }
}

/** Like `exportEntities`, but a selected service stands for all of its routes. */
export async function exportSelected(selected: Selected[]): Promise<void> {
  await withRoutes(selected).then(exportEntities, sayError);
}
