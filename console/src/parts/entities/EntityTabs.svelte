<script lang="ts">
  import { allowed, get } from "../../api.svelte";
  import type { Page } from "../../endpoints";
  import type { Entity } from "../../responses";
  import { seesPart } from "../../roles";
  import { place, to } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { loadChanges } from "../history/changes";
  import Tabs from "../common/Tabs.svelte";
  import { ownerOf } from "../../owners";
  import { wordsFor } from "../../routes";

  /** The parts of a route's or service's page. */
  let { path, row }: { path: string; row: Entity } = $props();

  /** More changes than this aren't counted. */
  const MAX_CHANGES = 100;
  const counts: Record<string, number | undefined> = $state({});

  async function total(below: string): Promise<number | undefined> {
    return (await allowed(get<Page>(`/${path}/${row.id}/${below}?total=only`), null))?.total;
  }

  keepFresh(async () => {
    const [plugins, changes] = await Promise.all([
      row.details?.plugins?.length ?? (seesPart() ? undefined : total("plugins")),
      loadChanges(MAX_CHANGES + 1, row),
    ]);
    counts.plugins = plugins;
    counts.changes = changes && changes.length <= MAX_CHANGES ? changes.length : undefined;
  });

  const tabs = $derived(
    [
      ["", "Overview"],
      ...(row.details?.plugins?.includes("ai-mcp-proxy") ? [["mcp", "MCP"]] : []),
      ...(ownerOf(row) ? [] : [["edit", "Configuration"]]),
      ["plugins", "Plugins"],
      ...(wordsFor(row).isStream ? [] : [["consumers", "Consumers"]]),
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
