<script lang="ts">
  import type { Row } from "../../api.svelte";
  import { asList, asRecord } from "../../json";
  import type { Route } from "../../responses";
  import { afterPause } from "../../typing";
  import { rivalText, routeFor, type Match } from "./takenPath";

  /** Warns if requests to the paths of a route in a form go to another route. */
  let { route }: { route: Row } = $props();

  /** How many paths are looked up. */
  const MAX_PATHS = 10;
  let rivals: [Route, Match][] = $state.raw([]);

  $effect(() => {
    const [paths, hosts, [method]] = [route.paths, route.hosts, route.methods].map((list) =>
      asList(list).filter(Boolean).map(String),
    );
    // A request without the route's headers or SNI says nothing about it.
    const isPlain = !Object.keys(asRecord(route.headers)).length && !asList(route.snis).length;
    const plain = paths.filter((path) => isPlain && path.startsWith("/")).slice(0, MAX_PATHS);
    const own = String(route.id ?? "");

    rivals = [];
    return afterPause(async (isCurrent) => {
      const found = plain.map(async (path): Promise<typeof rivals> => {
        const match = { path, hosts, method };
        const rival = await routeFor(match, own).catch(() => null);
        return rival && rival.id !== own ? [[rival, match]] : [];
      });
      const all = (await Promise.all(found)).flat();
      if (isCurrent()) rivals = all;
    });
  });
</script>

{#each rivals as [rival, match]}
  <p class="note warn wrapped" role="status">
    Requests to {match.path} now go to {rivalText(rival, match)}.
  </p>
{/each}
