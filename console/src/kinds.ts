// The entities that the console has pages for. Their fields come from the gateway's schemas.

import type { Row } from "./api.svelte";
import { UUID } from "./keys";
import { to } from "./router.svelte";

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
  key?: string;
}

export const kinds: Kind[] = [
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
].map((kind) => ({ schema: kind.path, ...kind }));

export function kindOf(pathOrSchema: string): Kind | undefined {
  return kinds.find((kind) => kind.path === pathOrSchema || kind.schema === pathOrSchema);
}

/** Edits of these can be shared as a link. Others have keys, which must not be in addresses. */
export const SHARED = ["services", "routes", "upstreams", "plugins"];

/** Browsers resolve `.` and `..`, even if they are escaped. */
export function isPathSegment(name: string): boolean {
  return !/^\.{0,2}$/.test(name);
}

/** What stands for a row in paths: its name if possible, or else its ID. */
export function keyOf(pathOrSchema: string, row: Row): string {
  const name = row[kindOf(pathOrSchema)?.key ?? ""] ?? "";
  return isPathSegment(name) && !UUID.test(name) ? name : row.id;
}

/** The page of a row. */
export function pageOf(pathOrSchema: string, row: Row): string {
  return to(kindOf(pathOrSchema)?.path ?? pathOrSchema, keyOf(pathOrSchema, row));
}

/** What rows without a page of their own are called. */
const NOUNS: Record<string, string> = {
  acls: "ACL group",
  snis: "SNI",
  keyauth_credentials: "API key",
  keyauth_enc_credentials: "API key",
  basicauth_credentials: "basic-auth credential",
  hmacauth_credentials: "hmac-auth credential",
  jwt_secrets: "JWT credential",
  mtls_auth_credentials: "mtls-auth credential",
  header_cert_auth_credentials: "header-cert-auth credential",
  oauth2_credentials: "OAuth 2.0 client",
  consumer_group_consumers: "group member",
  rbac_role_endpoints: "endpoint permission",
  rbac_role_entities: "entity permission",
};

/** `route`, `API key` */
export function noun(pathOrSchema: string): string {
  const own = kindOf(pathOrSchema)?.one ?? NOUNS[pathOrSchema];
  return own ?? pathOrSchema.replace(/^rbac_|s$/g, "").replaceAll("_", " ");
}
