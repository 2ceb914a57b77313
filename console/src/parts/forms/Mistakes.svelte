<script lang="ts">
  import { apiPath, connection, get, type Row } from "../../api.svelte";
  import { nameList } from "../../effects";
  import type { Page } from "../../endpoints";
  import { asRecord } from "../../json";
  import { afterPause } from "../../typing";
  import { listedBy, mistakesOf } from "./mistakes";
  import SamePath from "./SamePath.svelte";

  /** Warns of values in a form that don't fit each other, or the entities around them. */
  interface Props {
    schema: string;
    plugin?: string;
    row: Row;
  }
  let { schema, plugin, row }: Props = $props();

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
