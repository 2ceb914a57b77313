<script lang="ts">
  import { allowed, all, get, request, type Row } from "../../api.svelte";
  import { confirmed } from "../../confirm.svelte";
  import { reachOf } from "../../effects";
  import { idOf } from "../../json";
  import { kindOf, SCOPE } from "../../kinds";
  import { summaryOf } from "../../limits";
  import { pending } from "../../pending.svelte";
  import type { EffectivePlugins, Entity, ScopedPlugin, Service } from "../../responses";
  import { blocked, needs, none, seesPart, restriction } from "../../roles";
  import { to } from "../../router.svelte";
  import { keepFresh, nameBy, sayError, saySaved } from "../../state.svelte";
  import Empty from "./Empty.svelte";
  import Icon from "../common/Icon.svelte";
  import { scopeOf } from "../forms/scopes";
  import Waiting from "../forms/Waiting.svelte";
  import { ownerOf, ownership } from "../../owners";
  import Owner from "../common/Owner.svelte";

  /** The plugins of an entity. For a route, those of all scopes, in the order in which they run. */
  let { path, id, scope }: { path: string; id: string; scope: string } = $props();

  /** An entity, or a plugin that is in effect on a route. */
  type Listed = Partial<ScopedPlugin> & Entity;
  interface Line {
    plugin: Listed;
    order?: number;
    note?: string | null;
  }
  let lines: Line[] = $state.raw([]);
  let isEffective = $state(false);

  const loading = keepFresh(async () => {
    const found = scope === "route" ? await allowed(get(`/routes/${id}/effective`), null) : null;
    const attached = found && !pending.size ? [] : await all(`${path}/plugins?details=1`);
    const others = scope === "route" && !found ? await ofService() : [];
    lines = found
      ? withPending(effective(found), attached.map(own))
      : [...attached, ...others].map(own);
    isEffective = !!found;
  });

  /** For users who may not see all plugins of a route. */
  async function ofService(): Promise<Listed[]> {
    const service = await allowed(get<Service>(`${path}/service`), null);
    if (!service) return [];
    const plugins = await allowed(all(`/services/${service.id}/plugins?details=1`), []);
    const general = plugins.filter((plugin) => !plugin.route);
    return general.map((plugin) => ({ ...plugin, scope: { service } }));
  }

  /** The node only knows the order of the plugins that are in effect. */
  function withPending(running: Line[], attached: Line[]): Line[] {
    const kept = running.flatMap((line) => {
      const change = pending.of(line.plugin.id);
      if (!change) return [line];
      if (!change.after) return [];
      const { note } = attached.find(({ plugin }) => plugin.id === change.id) ?? line;
      return [{ ...line, plugin: { ...line.plugin, enabled: change.after.enabled }, note }];
    });
    const ids = new Set(kept.map(({ plugin }) => plugin.id));
    const added = attached.filter(({ plugin }) => pending.of(plugin.id) && !ids.has(plugin.id));
    return [...kept, ...added];
  }

  function own(plugin: Listed): Line {
    const { details } = plugin;
    const { limit_by, identifier } = plugin.config ?? {};
    // on a public route, the same limit is shown as one per IP address
    const fallsBack =
      !plugin.consumer && !plugin.consumer_group && (limit_by ?? identifier) === "consumer";
    const note =
      details?.summary && summaryOf(details) + (fallsBack ? " (per IP without a consumer)" : "");
    return { plugin: { ...plugin, problem: details?.problem }, note };
  }

  /** The entity's own plugins only have the IDs of what they apply to. */
  function scoped(plugin: Listed): Pick<Listed, "scope"> {
    if (plugin.scope || !plugin[scope]) return plugin;
    const own = SCOPE.filter((field) => plugin[field]).map((field) => {
      const [path, id] = [`${field}s`, idOf(plugin[field])];
      return [field, { id, name: nameBy(path, id, kindOf(path)?.key) || undefined }];
    });
    return { scope: Object.fromEntries(own) };
  }

  /** What else a plugin is limited to, such as `Consumer anna`. */
  function otherScopes(plugin: Listed): string {
    const { [scope]: _, ...others } = scoped(plugin).scope ?? {};
    return Object.keys(others).length ? scopeOf({ scope: others }, id) : "";
  }

  function effective(found: EffectivePlugins): Line[] {
    const running = found.plugins.filter((plugin) => plugin.id);
    return [
      // a consumer's or group's plugin runs in the same position as the one that it replaces
      ...found.plugins.flatMap((plugin, at) => [
        ...(plugin.id
          ? [{ plugin: { ...plugin, id: plugin.id }, order: at + 1, note: summaryOf(plugin) }]
          : []),
        ...plugin.exceptions.map((other) => ({
          plugin: other,
          order: at + 1,
          note: `${plugin.id ? "Instead" : "Only"} for some consumers: ${summaryOf(other)}`,
        })),
      ]),
      ...running.flatMap((plugin) =>
        plugin.overrides.map((other) => ({ plugin: other, note: "Overridden on this route" })),
      ),
      ...found.disabled_plugins.map((plugin) => ({
        plugin: { ...plugin, enabled: false },
        note: "Disabled",
      })),
    ];
  }

  /** The switch only moves once the change is saved. */
  async function toggle(event: Event, plugin: Listed) {
    event.preventDefault();
    const enabled = plugin.enabled === false;
    const change: [string, string, Row] = ["PATCH", `/plugins/${plugin.id}`, { enabled }];
    try {
      // only the plugins of a route's page can have a wider scope
      const reach = plugin.scope ? await reachOf(plugin.scope) : "";
      const action = `${enabled ? "Enable" : "Disable"} ${plugin.name}`;
      if (!(await confirmed(action, change, reach))) return;
      const [, response] = await request(...change);
      await saySaved(`${enabled ? "Enabled" : "Disabled"} ${plugin.name}`, plugin.id, response);
    } catch (error) {
      sayError(error);
    }
  }
</script>

<section class="region">
  <div class="head">
    <h2>Plugins</h2>
    {#if isEffective}<span class="dim small">In execution order</span>
    {:else if lines.length && seesPart()}
      <span class="dim small">Only those that your role includes</span>
    {/if}
    <a class="btn end" href="{to('plugins')}?{scope}={id}" {@attach needs("create", "plugins")}>
      <Icon name="plus" />Add plugin
    </a>
  </div>
  {#if lines.length}
    <table class="inset">
      <caption class="hidden">Plugins</caption>
      <thead>
        <tr>
          {#if scope === "route"}<td></td>{/if}
          <th scope="col">Plugin</th>
          <th scope="col" class="flex">Configuration</th>
          {#if scope === "route"}<th scope="col" class="above-900">Scope</th>{/if}
          <th scope="col">Enabled</th>
        </tr>
      </thead>
      <tbody>
        {#each lines as { plugin, order, note }, at (at + plugin.id)}
          <tr class={{ dim: isEffective && !order }} data-row>
            {#if scope === "route"}<td>{order ?? "–"}</td>{/if}
            <td>
              <a class="m" href={to("plugins", plugin.id)}>{plugin.name}</a>
              <Waiting id={plugin.id} />
            </td>
            <td class={["flex", { bad: plugin.problem }]}>
              {#if scope !== "route" && otherScopes(plugin)}<b class="m">
                  {otherScopes(plugin)}:
                </b>{/if}
              <Owner owner={ownerOf(plugin)} />
              {plugin.problem || note}
            </td>
            {#if scope === "route"}<td class="above-900 dim">{scopeOf(scoped(plugin), id)}</td>{/if}
            <td>
              <input
                type="checkbox"
                role="switch"
                class="switch"
                aria-label="{plugin.name} enabled"
                checked={plugin.enabled ?? true}
                onclick={(event) => toggle(event, plugin)}
                {@attach blocked(ownership(plugin) || restriction("update", "plugins"))}
              />
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  {:else}<Empty {loading}><p class="dim">{none("No plugins", "plugins")}</p></Empty>{/if}
</section>
