// As in Kong, `/api` also matches `/apiadmin`, and `strip_path` turns that into `/admin`.

import type { Row } from "../api.svelte";

/** For each protected route, a path with which a public route can reach the same server. */
export function slashBypasses(routes: Row[], services: Map<string, Row>): Map<string, string> {
  const open = routes.filter((route) => route.strip_path && route.details?.access.public);
  const byPath = Map.groupBy<string, Row>(
    open.flatMap((route) => (route.paths ?? []).map((path: string) => ({ path, route }))),
    ({ path }) => path,
  );
  const server = ({ service }: Row) => {
    const own = services.get(service?.id);
    return own && `${own.host}:${own.port}`;
  };
  const found = new Map<string, string>();
  for (const inner of routes.filter(({ details }) => details?.access.public === false)) {
    // a route without a service only exists to stop requests
    const reaches = ({ route }: Row) => !inner.service || server(route) === server(inner);
    for (const path of inner.paths ?? []) {
      for (const { index } of path.matchAll(/\/(?=.)/g)) {
        const prefix = path.slice(0, index);
        if (byPath.get(prefix)?.some(reaches)) found.set(inner.id, prefix + path.slice(index + 1));
      }
    }
  }
  return found;
}
