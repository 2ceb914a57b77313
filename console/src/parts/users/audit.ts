// Reads this node's audit log: the entities that were changed, or the requests to the Admin API.

import { get } from "../../api.svelte";
import { labelOf } from "../../format";
import { noun } from "../../kinds";

interface Entry {
  request_timestamp: number;
  rbac_user_id: string | null;
  rbac_user_name: string | null;
}

interface RequestEntry extends Entry {
  client_ip: string | null;
  method: string;
  path: string;
  status: number;
  payload: string | null;
}

interface ObjectEntry extends Entry {
  dao_name: string;
  entity_key: string;
  /** The entity as JSON, without its secrets. */
  entity: string;
  operation: "create" | "update" | "delete";
  /** `of consumer anna` */
  place?: string;
}

/** `hint` is only there while the log is off. */
export type AuditPage<Item> = { data: Item[]; offset?: string; hint?: string };

/** An entry in words. Only requests have a client and a status. */
export interface AuditRow {
  at: number;
  user: string | null;
  text: string;
  details: string | null;
  client?: string | null;
  status?: number;
}

export async function readRequests(
  query: string,
  withReads: boolean,
): Promise<AuditPage<AuditRow>> {
  const page = await get<AuditPage<RequestEntry>>(`/audit/requests?${query}`);
  const writes = ({ method, path }: RequestEntry) =>
    method !== "GET" && !/[?&]dry_run=1/.test(path);
  const data = page.data
    .filter((entry) => withReads || writes(entry))
    .map((entry) => ({
      at: entry.request_timestamp,
      user: entry.rbac_user_name,
      text: `${entry.method} ${entry.path}`,
      details: entry.payload,
      client: entry.client_ip,
      status: entry.status,
    }));
  return { ...page, data };
}

export async function readChanges(query: string): Promise<AuditPage<AuditRow>> {
  const page = await get<AuditPage<ObjectEntry>>(`/audit/objects?details=1&${query}`);
  const data = page.data.map((entry) => {
    const name = labelOf({ ...JSON.parse(entry.entity), id: entry.entity_key });
    return {
      at: entry.request_timestamp,
      user: entry.rbac_user_name ?? entry.rbac_user_id,
      text: `${entry.operation}d ${noun(entry.dao_name)} ${name} ${entry.place ?? ""}`,
      details: entry.entity,
    };
  });
  return { ...page, data };
}
