// Finds the routes that compete with the route in a form. The gateway's router names the winner.

import { all, allowed, apiPath, connection, get, post } from "../../api.svelte";
import { pending } from "../../pending.svelte";
import type { Route } from "../../responses";
import { labelBy } from "../../state.svelte";

/** What a route matches. Only a stored route has an ID. */
export interface Match {
  id?: string;
  path: string;
  hosts: string[];
  methods?: string[];
  isGrpc?: boolean;
}

/** Whether this is another route, and one that takes some of the same methods. */
function competes(route: Route, { id, methods = [] }: Match): boolean {
  const theirs = route.methods?.length ? route.methods : methods;
  return route.id !== id && (!methods.length || theirs.some((each) => methods.includes(each)));
}

function isTwin(route: Route, match: Match): boolean {
  const hasSameHosts = String(route.hosts ?? []) === String(match.hosts);
  return competes(route, match) && hasSameHosts && !!route.paths?.includes(match.path);
}

/** The other route that gets such a request now. A team can't ask that, and only finds twins. */
export async function rivalOf(match: Match): Promise<Route | undefined> {
  const { id, path, hosts, methods, isGrpc } = match;
  if (!connection.includesAllRows) {
    return (await all<Route>(apiPath`/routes?q=${path}`)).find((route) => isTwin(route, match));
  }

  const { route } = await post("/explain", {
    url: `http://${hosts[0]?.replace("*", "example") ?? "localhost"}${path}`,
    method: methods?.[0],
    ...(isGrpc && { method: "POST", headers: { "Content-Type": "application/grpc" } }),
  });
  if (route && route.id !== id) return allowed(get(`/routes/${route.id}`), undefined);
}

/** Warnings about the routes that get the same requests, or some of them. */
export async function pathWarnings(match: Match): Promise<string[]> {
  const { path, hosts } = match;
  if (/[?#]/.test(path)) return ["No request matches this, as a path ends before ? or #"];

  const [rival, similar] = await Promise.all([
    rivalOf(match),
    all<Route>(apiPath`/routes?q=${path}`),
  ]);

  // The gateway only explains the routes that are in effect, but the list has the waiting ones too.
  const taken = similar.find((route) => pending.affects(route.id) && isTwin(route, match)) ?? rival;
  const others = similar.filter((route) => route.id !== taken?.id && competes(route, match));

  // A host counts for more than a path.
  const isWithin = (each: string) => each.replace(/^~\^?/, "").startsWith(path);
  const shadowed = others.find(
    (route) => hosts.length && !route.hosts?.length && route.paths?.some(isWithin),
  );
  const sharing = others.find(
    (route) =>
      isTwin(route, match) || (route.paths?.includes(path) && route.hosts?.includes(hosts[0])),
  );

  const named = (route: Route) => `the route ${labelBy("routes", route)}`;
  return [
    taken &&
      `These requests ${pending.affects(taken.id) ? "will" : "now"} go to ${named(taken)}` +
        (isTwin(taken, match) ? ", which has the same path and may keep its requests" : ""),
    shadowed && `May take requests from ${named(shadowed)}`,
    sharing && `Shares its path with ${named(sharing)}`,
  ].filter((text) => text !== undefined);
}
