<script lang="ts">
  import { get } from "../api.svelte";
  import { kindOf, pageOf } from "../kinds";
  import { health } from "../live.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import RequestTable from "../parts/common/RequestTable.svelte";
  import Tabs from "../parts/common/Tabs.svelte";
  import Top from "../parts/common/Top.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Incomplete from "../parts/lists/Incomplete.svelte";
  import Paging from "../parts/lists/Paging.svelte";
  import type { RequestList } from "../responses";
  import { none } from "../roles";
  import { go, place, replace, to, withQuery } from "../router.svelte";
  import { keepFresh, nameBy } from "../state.svelte";

  /** The requests that the nodes remember, including those that matched no route. */
  const OUTCOMES = [
    ["", "All"],
    ["failed", "Failed"],
    ["rejected", "Rejected"],
    ["canceled", "Canceled"],
    ["ok", "Forwarded"],
  ];
  const SCOPES = ["route", "service", "consumer"];
  const PAGE_SIZE = "100";
  const STATUS_LENGTH = 3;

  let wanted = $derived(place.query.status ?? "");
  let list = $state.raw<RequestList | null>(null);
  const loading = keepFresh(async () => {
    const query = new URLSearchParams({ size: PAGE_SIZE });
    for (const name of [...SCOPES, "outcome", "status", "offset"]) {
      if (place.query[name]) query.set(name, place.query[name]);
    }
    list = await get<RequestList>(`/requests?${query}`);
  }, 5);

  /** Opens the request with an ID, or lists those with a status. */
  function find(event: SubmitEvent) {
    event.preventDefault();
    const text = wanted.trim().toLowerCase();
    if (text.length > STATUS_LENGTH) go(to("requests", text));
    else replace(withQuery({ status: text, offset: "" }));
  }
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
  <form class="filter" onsubmit={find}>
    <Icon name="search" />
    <input
      data-filter
      aria-label="Request ID or status"
      placeholder="Request ID, 504 or 5xx"
      pattern={"\\s*([1-5](\\d\\d|xx)|[\\da-fA-F]{32})\\s*"}
      title="A request ID, or a status such as 504 or 5xx"
      bind:value={wanted}
    />
  </form>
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
