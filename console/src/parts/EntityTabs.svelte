<script lang="ts">
  import { allowed, get, ofAllRows, type Row } from "../api.svelte";
  import { seesPart } from "../roles";
  import { place, to } from "../router.svelte";
  import { keepFresh } from "../state.svelte";
  import Tabs from "./Tabs.svelte";

  /** The parts of a route's or service's page. */
  let { path, row }: { path: string; row: Row } = $props();

  /** More changes than this aren't counted. */
  const MAX_CHANGES = 100;
  const counts: Record<string, number | undefined> = $state({});

  async function total(below: string): Promise<number | undefined> {
    return (await allowed(get(`/${path}/${row.id}/${below}?size=1&total=1`), {})).total;
  }

  keepFresh(async () => {
    const [plugins, ...pages] = await Promise.all([
      row.details?.plugins?.length ?? (seesPart() ? undefined : total("plugins")),
      ...[row.id, row.service?.id]
        .filter(Boolean)
        .map((id) => ofAllRows(() => get(`/changes?size=${MAX_CHANGES}&id=${id}`), null)),
    ]);
    const ids = pages.flatMap((page) => page?.data.map((change: Row) => change.id) ?? []);
    counts.plugins = plugins;
    counts.changes = pages.every((page) => page && !page.next) ? new Set(ids).size : undefined;
  });

  const tabs = $derived(
    [
      ["", "Overview"],
      ["edit", "Configuration"],
      ["plugins", "Plugins"],
      ["consumers", "Consumers"],
      ["changes", "Changes"],
      ["yaml", "YAML"],
    ].map(([part, name]) => ({
      name,
      href: to(...[path, place.segments[1], part].filter(Boolean)),
      isCurrent: part === (place.segments[2] ?? ""),
      count: counts[part],
    })),
  );
</script>

<Tabs {tabs} label="Parts of this page" />
