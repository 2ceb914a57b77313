// Asks the gateway's router which route gets the requests that another route is meant for.

import { all, apiPath, connection, get, post } from "../../api.svelte";
import type { Route } from "../../responses";
import { labelBy } from "../../state.svelte";

/** What a route matches. */
export interface Match {
  path: string;
  hosts: string[];
  method?: string;
  isGrpc?: boolean;
}

export function isTwin(route: Route, { path, hosts }: Match): boolean {
  return !!route.paths?.includes(path) && String(route.hosts ?? []) === String(hosts);
}

/** The route that gets such a request now. A team can't ask that, and only finds its own twins. */
export async function routeFor(match: Match, own = ""): Promise<Route | null> {
  const { path, hosts, method, isGrpc } = match;
  if (!connection.includesAllRows) {
    const routes = await all<Route>(apiPath`/routes?q=${path}`);
    return routes.find((route) => route.id !== own && isTwin(route, match)) ?? null;
  }

  const { route } = await post("/explain", {
    url: `http://${hosts[0]?.replace("*", "example") ?? "localhost"}${path}`,
    method,
    ...(isGrpc && { method: "POST", headers: { "Content-Type": "application/grpc" } }),
  });
  return route && get(`/routes/${route.id}`);
}

/** `the route shop, which has the same path and may keep its requests` */
export function rivalText(route: Route, match: Match): string {
  const twin = isTwin(route, match) ? ", which has the same path and may keep its requests" : "";
  return `the route ${labelBy("routes", route)}${twin}`;
}
