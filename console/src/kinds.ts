// The entities that the console has pages for. Their fields come from the gateway's schemas.

import { isPathSegment } from "./api.svelte";
import { UUID } from "./credentials";
import type { Nameable } from "./format";
import type { AvailablePlugin, ForeignKey } from "./responses";
import { to } from "./router.svelte";

/** The fields that say what a plugin applies to. */
export const SCOPE = ["route", "service", "consumer", "consumer_group"];

export interface Kind {
  /** The collection in the Admin API, and the path of its page. */
  path: string;
  /** The name of its schema. */
  schema: string;
  one: string;
  many: string;
  /** The section of the navigation. */
  section: string;
  /** The field that can be used in paths instead of the ID. */
  key?: "name" | "username" | "prefix";
}

const DECLARED: (Omit<Kind, "schema"> & Partial<Kind>)[] = [
  { path: "services", one: "service", many: "Services & routes", section: "services", key: "name" },
  { path: "routes", one: "route", many: "Routes", section: "services", key: "name" },
  { path: "upstreams", one: "upstream", many: "Upstreams", section: "upstreams", key: "name" },
  { path: "consumers", one: "consumer", many: "Consumers", section: "consumers", key: "username" },
  {
    path: "consumer_groups",
    one: "consumer group",
    many: "Consumer groups",
    section: "consumers",
    key: "name",
  },
  { path: "plugins", one: "plugin", many: "Plugins", section: "plugins" },
  { path: "certificates", one: "certificate", many: "Certificates", section: "certificates" },
  {
    path: "ca_certificates",
    one: "CA certificate",
    many: "CA certificates",
    section: "certificates",
  },
  { path: "vaults", one: "vault", many: "Vaults", section: "certificates", key: "prefix" },
  { path: "keys", one: "key", many: "Keys", section: "certificates", key: "name" },
  {
    path: "key-sets",
    schema: "key_sets",
    one: "key set",
    many: "Key sets",
    section: "certificates",
    key: "name",
  },
];

export const kinds: Kind[] = DECLARED.map((kind) => ({ schema: kind.path, ...kind }));

export function kindOf(pathOrSchema: string): Kind | undefined {
  return kinds.find((kind) => kind.path === pathOrSchema || kind.schema === pathOrSchema);
}

/** A collection that has a form. */
export interface FormKind {
  path: string;
  schema: string;
  /** The collections that it can be below. */
  parents: string[];
  /** The plugin on whose page it is listed. */
  plugin?: string;
}

const PARENTS: Record<string, string[]> = {
  routes: ["services"],
  plugins: ["services", "routes", "consumers", "consumer_groups"],
};

/** What an address can open a form for, besides `formsOfPlugins`. */
export const formKinds: FormKind[] = [
  ...kinds.map(({ path, schema }) => ({ path, schema, parents: PARENTS[path] ?? [] })),
  ...[
    ["targets", "targets", "upstreams"],
    ["acls", "acls", "consumers"],
    ["basic-auth", "basicauth_credentials", "consumers"],
    ["header-cert-auth", "header_cert_auth_credentials", "consumers"],
    ["hmac-auth", "hmacauth_credentials", "consumers"],
    ["jwt", "jwt_secrets", "consumers"],
    ["key-auth", "keyauth_credentials", "consumers"],
    ["key-auth-enc", "keyauth_enc_credentials", "consumers"],
    ["mtls-auth", "mtls_auth_credentials", "consumers"],
    ["oauth2", "oauth2_credentials", "consumers"],
    // only the search leads to these
    ["listeners", "listeners"],
    ["oauth2_tokens", "oauth2_tokens"],
    ["rbac/roles", "rbac_roles"],
    ["rbac/users", "rbac_users"],
    ["sessions", "sessions"],
  ].map(([path, schema, ...parents]) => ({ path, schema, parents })),
];

/** The forms for the entities of the available plugins, which can be a user's own. */
export function formsOfPlugins(available: AvailablePlugin[]): FormKind[] {
  return available.flatMap(({ name: plugin, entities = [] }) =>
    entities.map(({ name: schema, path, consumer_path }) =>
      consumer_path
        ? { path: consumer_path, schema, parents: ["consumers"] }
        : { path, schema, parents: [], plugin },
    ),
  );
}

/** What a form creates or edits. */
export interface FormSubject extends Omit<FormKind, "parents"> {
  parent?: Kind;
}

/** The subject of the form at `/create/…` or `/edit/…`. Null if there is no such form. */
export function formAt(
  [action, path, last, ...rest]: string[],
  query: Record<string, string>,
  ofPlugins: FormKind[],
): FormSubject | null {
  const form = [...formKinds, ...ofPlugins].find((each) => each.path === path);
  const parent = kinds.find((kind) => query[kind.path]);
  if (!form || rest.length) return null;
  const hasPage = !!kindOf(path);
  const fitsParent = parent
    ? form.parents.includes(parent.path) && isPathSegment(query[parent.path])
    : hasPage || !!form.plugin || (action === "edit" && !form.parents.length);
  const fitsLast =
    action === "edit" ? !hasPage && UUID.test(last ?? "") : !last || path === "plugins";
  return fitsParent && fitsLast ? { ...form, parent } : null;
}

/** Edits of these can be shared as a link. Others have keys, which must not be in addresses. */
export const SHARED = ["services", "routes", "upstreams", "plugins"];

/** What stands for a row in paths: its name if possible, or else its ID. */
export function keyOf(pathOrSchema: string, row: Nameable & ForeignKey): string {
  const field = kindOf(pathOrSchema)?.key;
  const name = (field && row[field]) ?? "";
  return isPathSegment(name) && !UUID.test(name) ? name : row.id;
}

/** The page of a row. */
export function pageOf(pathOrSchema: string, row: Nameable & ForeignKey): string {
  return to(kindOf(pathOrSchema)?.path ?? pathOrSchema, keyOf(pathOrSchema, row));
}

/** What rows without a page of their own are called. */
const NOUNS: Record<string, string> = {
  acls: "ACL group",
  graphql_ratelimiting_cost_decorations: "GraphQL cost",
  snis: "SNI",
  keyauth_credentials: "API key",
  keyauth_enc_credentials: "API key",
  basicauth_credentials: "basic-auth credential",
  hmacauth_credentials: "hmac-auth credential",
  jwt_secrets: "JWT credential",
  mtls_auth_credentials: "mtls-auth credential",
  header_cert_auth_credentials: "header-cert-auth credential",
  oauth2_credentials: "OAuth 2.0 client",
  oauth2_tokens: "OAuth 2.0 token",
  consumer_group_consumers: "group member",
  rbac_role_endpoints: "endpoint permission",
  rbac_role_entities: "entity permission",
};

/** `route`, `API key` */
export function noun(pathOrSchema: string): string {
  const own = kindOf(pathOrSchema)?.one ?? NOUNS[pathOrSchema];
  return own ?? pathOrSchema.replace(/^rbac_|s$/g, "").replaceAll("_", " ");
}
