// curl commands for people to copy.

import { connection } from "./api.svelte";
import { adminUrl, node } from "./state.svelte";

/** In single quotes, as shells need it. */
export function quoted(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/** The command that sends a change to the Admin API. */
export function curl(method: string, path: string, body: unknown): string {
  const lines = [`curl -X ${method} ${quoted(adminUrl() + path)}`];
  const header = node.info?.configuration.rbac_auth_header ?? "Kong-Admin-Token";
  if (connection.user) lines.push(`-H "${header}: $TOKEN"`);
  lines.push("-H 'Content-Type: application/json'", `-d ${quoted(JSON.stringify(body))}`);
  return lines.join(" \\\n  ");
}
