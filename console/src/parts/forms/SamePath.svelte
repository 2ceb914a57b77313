<script lang="ts">
  import type { Row } from "../../api.svelte";
  import { asList, asRecord } from "../../json";
  import { afterPause } from "../../typing";
  import { pathWarnings } from "./takenPath";

  /** Warns if requests to the paths of a route in a form go to another route. */
  let { route }: { route: Row } = $props();

  /** How many paths are looked up. */
  const MAX_PATHS = 10;
  let warnings: string[] = $state.raw([]);

  $effect(() => {
    const [paths, hosts, methods] = [route.paths, route.hosts, route.methods].map((list) =>
      asList(list).filter(Boolean).map(String),
    );
    // A request without the route's headers or SNI says nothing about it.
    const isPlain = !Object.keys(asRecord(route.headers)).length && !asList(route.snis).length;
    const plain = paths.filter((path) => isPlain && path.startsWith("/")).slice(0, MAX_PATHS);
    const id = String(route.id ?? "");

    warnings = [];
    return afterPause(async (isCurrent) => {
      const texts = plain.map(async (path) =>
        (await pathWarnings({ id, path, hosts, methods })).map((text) => `${path}: ${text}.`),
      );
      const found = (await Promise.all(texts)).flat();
      if (isCurrent()) warnings = found;
    });
  });
</script>

{#each warnings as text}<p class="note warn wrapped" role="status">{text}</p>{/each}
