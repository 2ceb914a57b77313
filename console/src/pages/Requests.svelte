<script lang="ts">
  import { get } from "../api.svelte";
  import { kindOf, pageOf } from "../kinds";
  import { health } from "../live.svelte";
  import RequestTable from "../parts/common/RequestTable.svelte";
  import Tabs from "../parts/common/Tabs.svelte";
  import Top from "../parts/common/Top.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Incomplete from "../parts/lists/Incomplete.svelte";
  import Paging from "../parts/lists/Paging.svelte";
  import type { RequestList } from "../responses";
  import { none } from "../roles";
  import { place, withQuery } from "../router.svelte";
  import { keepFresh, nameBy } from "../state.svelte";

  /** The requests that the nodes remember, including those that matched no route. */
  const OUTCOMES = [
    ["", "All"],
    ["failed", "Failed"],
    ["rejected", "Rejected"],
    ["canceled", "Canceled"],
    ["ok", "Successful"],
  ];
  const SCOPES = ["route", "service", "consumer"];
  const PAGE_SIZE = "100";

  let list = $state.raw<RequestList | null>(null);
  const loading = keepFresh(async () => {
    const query = new URLSearchParams({ size: PAGE_SIZE });
    for (const name of [...SCOPES, "outcome", "offset"]) {
      if (place.query[name]) query.set(name, place.query[name]);
    }
    list = await get<RequestList>(`/requests?${query}`);
  }, 5);
</script>

<Top title="Requests" />
<Tabs
  label="Outcomes"
  tabs={OUTCOMES.map(([outcome, name]) => ({
    name,
    href: withQuery({ outcome, offset: "" }),
    isCurrent: (place.query.outcome ?? "") === outcome,
  }))}
/>
<div class="bar small">
  {#each SCOPES.filter((scope) => place.query[scope]) as scope}
    {const id = $derived(place.query[scope])}
    {const { path, key } = $derived(kindOf(`${scope}s`)!)}
    <span>
      Only the {scope} <a class="m" href={pageOf(path, { id })}>{nameBy(path, id, key) || id}</a>
      <a class="link" href={withQuery({ [scope]: "", offset: "" })}>Show all</a>
    </span>
  {/each}
  <span class="dim">Nodes keep recent errors, and a sample of the other requests.</span>
</div>
{#if list?.missing_nodes.length}
  <p class="note warn gap-x">Requests to {list.missing_nodes.join(", ")} are missing.</p>
{:else if health.hasUnseenPeers}<Incomplete />{/if}
{#if list?.data.length && !loading.error}
  <RequestTable requests={list.data} caption="Requests" layout="page" />
{:else}
  <div class="void">
    <Empty {loading}><h2>{none("No recent requests", "recent requests")}</h2></Empty>
  </div>
{/if}
<Paging next={list?.offset} />
