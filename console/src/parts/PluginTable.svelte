<script lang="ts">
  import { allowed, all, get, request, type Row } from "../api.svelte";
  import { to } from "../router.svelte";
  import { keepFresh, sayError, saySaved } from "../state.svelte";
  import Icon from "./Icon.svelte";
  import { scopeOf } from "./scopes";

  /** The plugins of an entity. For a route, those of all scopes, in the order in which they run. */
  let { path, id, scope }: { path: string; id: string; scope: string } = $props();

  interface Line {
    plugin: Row;
    order?: number;
    note?: string;
  }
  let lines: Line[] = $state.raw([]);
  let isLoaded = $state(false);

  keepFresh(async () => {
    const found = scope === "route" ? await allowed(get(`${path}/effective`), null) : null;
    lines = found ? effective(found) : (await all(`${path}/plugins?details=1`)).map(own);
    isLoaded = true;
  });

  function own({ details, ...plugin }: Row): Line {
    return { plugin: { ...plugin, problem: details?.problem }, note: details?.summary };
  }

  function effective(found: Row): Line[] {
    const running: Row[] = found.plugins.filter((plugin: Row) => plugin.id);
    return [
      ...running.map((plugin, at) => ({ plugin, order: at + 1, note: plugin.summary })),
      ...running.flatMap((plugin) =>
        plugin.overrides.map((other: Row) => ({ plugin: other, note: "Overridden on this route" })),
      ),
      ...found.plugins.flatMap((plugin: Row) =>
        plugin.exceptions.map((other: Row) => ({ plugin: other, note: other.summary })),
      ),
      ...found.disabled_plugins.map((plugin: Row) => ({
        plugin: { ...plugin, enabled: false },
        note: "Disabled",
      })),
    ];
  }

  async function enable(plugin: Row, enabled: boolean) {
    try {
      const [, response] = await request("PATCH", `/plugins/${plugin.id}`, { enabled });
      await saySaved(`${enabled ? "Enabled" : "Disabled"} ${plugin.name}`, plugin.id, response);
    } catch (error) {
      sayError(error);
    }
  }
</script>

<section class="region">
  <div class="head">
    <h2>Plugins</h2>
    {#if scope === "route"}<span class="dim small">In execution order</span>{/if}
    <a class="btn end" href="{to('plugins')}?{scope}={id}"><Icon name="plus" />Add plugin</a>
  </div>
  {#if lines.length}
    <table class="inset">
      <caption class="hidden">Plugins</caption>
      <thead>
        <tr>
          {#if scope === "route"}<td></td>{/if}
          <th scope="col">Plugin</th>
          <th scope="col" class="flex">Configuration</th>
          {#if scope === "route"}<th scope="col" class="c1">Scope</th>{/if}
          <th scope="col">Enabled</th>
        </tr>
      </thead>
      <tbody>
        {#each lines as { plugin, order, note }, at (at + plugin.id)}
          <tr class={{ dim: scope === "route" && !order }} data-row>
            {#if scope === "route"}<td>{order ?? "–"}</td>{/if}
            <td><a class="m" href={to("plugins", plugin.id)}>{plugin.name}</a></td>
            <td class={["flex", { bad: plugin.problem }]}>
              {plugin.problem || note}
            </td>
            {#if scope === "route"}<td class="c1 dim">{scopeOf(plugin, id)}</td>{/if}
            <td>
              <input
                type="checkbox"
                role="switch"
                class="switch"
                aria-label="{plugin.name} enabled"
                checked={plugin.enabled ?? true}
                onchange={(event) => enable(plugin, event.currentTarget.checked)}
              />
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  {:else if isLoaded}<p class="dim">No plugins</p>{/if}
</section>
