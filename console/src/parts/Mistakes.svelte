<script lang="ts">
  import { all, apiPath, get, type Row } from "../api.svelte";
  import { listed } from "../effects";
  import { labelOf } from "../format";
  import type { Selected } from "../selection.svelte";
  import { lacksOptions, mistakesOf } from "./mistakes";

  /** Warns of values in a form that don't fit each other, or the plugins and routes around them. */
  interface Props {
    schema: string;
    plugin?: string;
    row: Row;
    /** The entities that a new plugin is added to. */
    targets: Selected[];
  }
  let { schema, plugin, row, targets }: Props = $props();

  const route = $derived(schema === "routes" ? row.id : (row.route?.id ?? row.route?.name));
  const service = $derived(row.service?.id ?? row.service?.name);
  const isCors = $derived(plugin === "cors" && row.enabled !== false);
  const missesPreflights = $derived(schema === "routes" && lacksOptions(row));

  async function plugins(): Promise<Row[]> {
    if (route) return (await get(apiPath`/routes/${route}/effective`)).plugins;
    const own = service ? await all(apiPath`/services/${service}/plugins`) : [];
    const global = (await all("/plugins?q=cors")).filter((each) => !each.service);
    return [...own, ...global].filter((each) => each.enabled && !each.route);
  }

  async function routes(): Promise<Row[]> {
    if (targets.length) {
      const ids = new Set(targets.map((target) => target.row.id));
      return (await all("/routes")).filter((each) => ids.has(each.id) || ids.has(each.service?.id));
    }
    if (route) return [await get(apiPath`/routes/${route}`)];
    return all(service ? apiPath`/services/${service}/routes` : "/routes");
  }

  function addOptions(names: string): string {
    return `cors only gets preflight requests that match a route. Add OPTIONS to ${names}.`;
  }

  async function corsWarning(): Promise<string> {
    if (isCors) {
      const names = listed((await routes()).filter(lacksOptions).map(labelOf));
      return names && addOptions(`the methods of ${names}`);
    }
    const hasCors = missesPreflights && (await plugins()).some(({ name }) => name === "cors");
    return hasCors ? addOptions("the methods") : "";
  }
</script>

{#each mistakesOf(plugin ?? schema, row) as text}
  <p class="note warn" role="status">{text}</p>
{/each}
<!-- the role may not include the other entities -->
{#await corsWarning().catch(() => "") then text}
  {#if text}<p class="note warn wrapped" role="status">{text}</p>{/if}
{/await}
