<script lang="ts">
  import { all, apiPath, connection, get, type Row } from "../../api.svelte";
  import { nameList } from "../../effects";
  import type { Page } from "../../endpoints";
  import { labelOf } from "../../format";
  import { asRecord, idOf } from "../../json";
  import type { EffectivePlugin, EffectivePlugins, Entity } from "../../responses";
  import type { Selected } from "../../selection.svelte";
  import { afterPause } from "../../typing";
  import { lacksOptions, listedBy, mistakesOf } from "./mistakes";
  import SamePath from "./SamePath.svelte";

  /** Warns of values in a form that don't fit each other, or the plugins and routes around them. */
  interface Props {
    schema: string;
    plugin?: string;
    row: Row;
    /** The entities that a new plugin is added to. */
    targets: Selected[];
  }
  let { schema, plugin, row, targets }: Props = $props();

  /** A name that people have typed isn't looked up yet. */
  const keyOf = (reference: unknown) => idOf(reference) || String(asRecord(reference).name ?? "");
  const route = $derived(schema === "routes" ? idOf(row) : keyOf(row.route));
  const service = $derived(keyOf(row.service));
  const isCors = $derived(plugin === "cors" && row.enabled !== false);
  const missesPreflights = $derived(schema === "routes" && lacksOptions(row));

  async function plugins(): Promise<(Entity | EffectivePlugin)[]> {
    if (route) return (await get<EffectivePlugins>(apiPath`/routes/${route}/effective`)).plugins;
    const own = service ? await all(apiPath`/services/${service}/plugins`) : [];
    const global = (await all("/plugins?q=cors")).filter((each) => !each.service);
    return [...own, ...global].filter((each) => each.enabled && !each.route);
  }

  async function routes(): Promise<Entity[]> {
    if (targets.length) {
      const ids = new Set(targets.map((target) => target.row.id));
      return (await all("/routes")).filter(
        (each) => ids.has(each.id) || ids.has(idOf(each.service)),
      );
    }
    if (route) return [await get<Entity>(apiPath`/routes/${route}`)];
    return all(service ? apiPath`/services/${service}/routes` : "/routes");
  }

  function addOptions(names: string): string {
    return `cors only gets preflight requests that match a route. Add OPTIONS to ${names}.`;
  }

  async function corsWarning(): Promise<string> {
    if (isCors) {
      const names = nameList((await routes()).filter(lacksOptions).map(labelOf));
      return names && addOptions(`the methods of ${names}`);
    }
    const hasCors = missesPreflights && (await plugins()).some(({ name }) => name === "cors");
    return hasCors ? addOptions("the methods") : "";
  }

  /** How many groups are looked up. */
  const MAX_GROUPS = 10;
  let emptyGroups = $state("");

  /** Whether groups can come from an identity provider or a directory. */
  async function hasExternalGroups(): Promise<boolean> {
    const found = ["openid-connect", "ldap-auth"].map((name) =>
      get(`/plugins?size=1&q=name:${name}`),
    );
    return (await Promise.all(found)).some(({ data }) => data.length);
  }

  async function isEmpty(group: string, config: Row): Promise<boolean> {
    const found = await get<Page>(apiPath`/acls?size=1&where=${`group=${group}`}`);
    const isDenied = Array.isArray(config.deny) && config.deny.includes(group);
    if (found.data.length) return false;
    if (!isDenied && !config.include_consumer_groups) return true;
    return !(await get<Page>(apiPath`/consumer_groups?size=1&where=${`name=${group}`}`)).data
      .length;
  }

  // A mistyped group locks everybody out, or nobody. A limited role can't see all members.
  $effect(() => {
    const config = asRecord($state.snapshot(row.config));
    emptyGroups = "";
    if (plugin !== "acl" || config.always_use_authenticated_groups) return;
    if (!connection.includesAllRows) return;
    // `where` takes `null` for no value
    const groups = listedBy(config)
      .map(String)
      .filter((name) => name !== "null")
      .slice(0, MAX_GROUPS);
    return afterPause(async (isCurrent) => {
      if (!groups.length || (await hasExternalGroups())) return;
      const empty = await Promise.all(
        groups.map((each) => isEmpty(each, config).catch(() => false)),
      );
      if (isCurrent()) emptyGroups = nameList(groups.filter((_, at) => empty[at]));
    });
  });

  const anonymous = $derived(asRecord(row.config).anonymous);
  let lacksAnonymous = $state(false);
  $effect(() => {
    const name = anonymous;
    lacksAnonymous = false;
    if (!name || typeof name !== "string" || !connection.includesAllRows) return;
    return afterPause(async (isCurrent) => {
      const status = await get(apiPath`/consumers/${name}`).catch((error) => error.status);
      if (isCurrent()) lacksAnonymous = status === 404;
    });
  });
</script>

{#each mistakesOf(plugin ?? schema, row) as text}
  <p class="note warn" role="status">{text}</p>
{/each}
{#if schema === "routes"}<SamePath route={row} />{/if}
{#if emptyGroups}
  <p class="note warn wrapped" role="status">No consumer has been added to {emptyGroups} yet.</p>
{/if}
{#if lacksAnonymous}
  <p class="note warn wrapped" role="status">
    There is no consumer called {anonymous}, so requests without a valid credential will fail.
  </p>
{/if}
<!-- the role may not include the other entities -->
{#await corsWarning().catch(() => "") then text}
  {#if text}<p class="note warn wrapped" role="status">{text}</p>{/if}
{/await}
