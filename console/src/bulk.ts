// Actions on several entities at once: one request each, of which all or none take effect.

import { all, allowed, ApiError, type Row } from "./api.svelte";
import { labelOf } from "./format";
import { asList, idOf, isRecord } from "./json";
import type { Entity } from "./responses";
import { ownFields } from "./roles";
import type { Selected } from "./selection.svelte";

export interface BatchedRequest {
  method: string;
  path: string;
  body?: Row;
}

/** The rows as they are now: others may have changed them since they were listed. */
export async function refreshed(selected: Selected[]): Promise<Selected[]> {
  const paths = [...new Set(selected.map(({ path }) => path))];
  const lists: Entity[][] = await Promise.all(
    // certificates come without their private keys
    paths.map((path) => all(path.endsWith("certificates") ? `/${path}?details=1` : `/${path}`)),
  );
  const now = new Map(lists.flat().map((row) => [row.id, row]));
  return selected.flatMap(({ path, row: { id } }) =>
    now.has(id) ? { path, row: now.get(id)! } : [],
  );
}

export function retagged(selected: Selected[], tags: string[], removes: boolean): BatchedRequest[] {
  return selected.flatMap(({ path, row }) => {
    const before: string[] = row.tags ?? [];
    const after = removes
      ? before.filter((tag) => !tags.includes(tag))
      : [...new Set([...before, ...tags])];
    if (after.length === before.length) return [];
    return [{ method: "PATCH", path: `/${path}/${row.id}`, body: { tags: after } }];
  });
}

/** Routes have no `enabled`. A plugin with this tag responds with 503 instead of the service. */
const OUT_OF_SERVICE = "out-of-service";
const TERMINATION = "request-termination";

function isOutOfService({ name, tags }: Entity): boolean {
  return name === TERMINATION && !!tags?.includes(OUT_OF_SERVICE);
}

const terminations = () => allowed(all(`/plugins?where=name=${TERMINATION}`), []);

/** The IDs of the routes that are out of service. */
export async function disabledRoutes(): Promise<Set<string>> {
  const found = (await terminations()).filter((plugin) => plugin.enabled && isOutOfService(plugin));
  return new Set(found.map(({ route }) => idOf(route)));
}

export async function switched(selected: Selected[], enabled: boolean): Promise<BatchedRequest[]> {
  const ids = new Set(selected.map(({ row }) => row.id));
  const hasRoutes = selected.some(({ path }) => path === "routes");
  const found = hasRoutes ? await terminations() : [];
  const plugins = Map.groupBy(
    found.filter((plugin) => !plugin.consumer && !plugin.consumer_group),
    ({ route }) => idOf(route),
  );

  return selected.flatMap(({ path, row }): BatchedRequest | [] => {
    const own = `/${path}/${row.id}`;
    if (path !== "routes") {
      return row.enabled === !enabled ? { method: "PATCH", path: own, body: { enabled } } : [];
    }

    const plugin = plugins.get(row.id)?.find(isOutOfService);
    const below = `${own}/plugins`;
    if (enabled) return plugin ? { method: "DELETE", path: `${below}/${plugin.id}` } : [];
    // A route is disabled together with its service.
    if (plugin?.enabled || ids.has(idOf(row.service))) return [];
    if (plugin) return { method: "PATCH", path: `${below}/${plugin.id}`, body: { enabled: true } };
    if (!asList(row.protocols).some((name) => /^(http|grpc)/.test(String(name)))) {
      const advice = "Only HTTP and gRPC routes can be disabled. Disable its service instead.";
      throw new Error(`The route ${labelOf(row)} is for ${String(row.protocols)}. ${advice}`);
    }
    if (plugins.has(row.id)) {
      throw new Error(`The route ${labelOf(row)} already has a ${TERMINATION}. Edit that instead.`);
    }

    const tags = [...(ownFields().tags ?? []), OUT_OF_SERVICE];
    return { method: "POST", path: below, body: { name: TERMINATION, tags } };
  });
}

/** The selection, after the routes of its services. Each row is there once. */
export async function withRoutes(selected: Selected[]): Promise<Selected[]> {
  const services = new Set(
    selected.filter(({ path }) => path === "services").map(({ row }) => row.id),
  );
  const routes = services.size ? await allowed(all("/routes"), []) : [];
  const own = routes.filter((row) => services.has(idOf(row.service)));
  const rows = [...own.map((row) => ({ path: "routes", row })), ...selected];
  return [...new Map(rows.map((each) => [each.row.id, each])).values()];
}

/** Routes aren't deleted together with their service, so they are deleted first. */
export async function deleted(selected: Selected[]): Promise<BatchedRequest[]> {
  const rows = await withRoutes(selected);
  return rows.map(({ path, row }) => ({ method: "DELETE", path: `/${path}/${row.id}` }));
}

/** The error of the request that made a batch fail, or else that of the batch. */
export function rejection(failure: unknown): ApiError {
  const error = failure as ApiError;
  const last = error.body?.results?.at(-1);
  return last && isRecord(last.body) && last.body.message
    ? new ApiError(last.status, last.body)
    : error;
}
