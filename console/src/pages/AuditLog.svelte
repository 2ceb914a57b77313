<script lang="ts">
  import { get } from "../api.svelte";
  import { dayOf, timeOfDay, utc } from "../format";
  import { ownName } from "../live.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Paging from "../parts/lists/Paging.svelte";
  import AccessTabs from "../parts/users/AccessTabs.svelte";
  import { place, withQuery } from "../router.svelte";
  import { keepFresh, mayHavePeers } from "../state.svelte";

  // The requests to this node's Admin API, newest first.

  interface AuditEntry {
    request_timestamp: number;
    rbac_user_name: string | null;
    client_ip: string | null;
    method: string;
    path: string;
    status: number;
    payload: string | null;
  }
  /** `hint` is only there while the log is off. */
  type AuditPage = { data: AuditEntry[]; offset?: string; hint?: string };

  const PAGE_SIZE = "200";
  /** Most entries are reads, so it can take several pages to find some changes. */
  const [MIN_ROWS, MAX_PAGES] = [25, 25];

  const showsReads = $derived(place.query.reads === "1");
  let page = $state.raw<AuditPage | null>(null);

  const loading = keepFresh(async () => {
    const withReads = showsReads;
    let found: AuditPage = { data: [], offset: place.query.offset };
    for (let pages = 0; pages < MAX_PAGES; pages++) {
      const { offset } = found;
      const query = new URLSearchParams({ size: PAGE_SIZE, ...(offset && { offset }) });
      const next = await get<AuditPage>(`/audit/requests?${query}`);

      const wanted = next.data.filter(({ method }) => withReads || method !== "GET");
      found = { ...next, data: [...found.data, ...wanted] };
      if (!found.offset || found.data.length >= MIN_ROWS) break;
    }
    page = found;
  });
</script>

<AccessTabs />
{#if !page?.hint}
  <div class="bar">
    <span class="seg" role="group" aria-label="Entries">
      <a href={withQuery({ reads: "", offset: "" })} aria-current={!showsReads}>Without reads</a>
      <a href={withQuery({ reads: "1", offset: "" })} aria-current={showsReads}>All requests</a>
    </span>
    {#if mayHavePeers()}
      <span class="dim small">This is the log of {ownName()}. Each node keeps its own.</span>
    {/if}
  </div>
{/if}
{#if page?.data.length && !loading.error}
  <table class="audit-list">
    <caption class="hidden">Audit log</caption>
    <thead>
      <tr>
        <th scope="col">Time</th>
        <th scope="col">User</th>
        <th scope="col" class="flex">Request</th>
        <th scope="col" class="above-900">Client</th>
        <th scope="col" class="num">Status</th>
      </tr>
    </thead>
    <tbody>
      {#each page.data as entry}
        {const at = $derived(entry.request_timestamp)}
        <tr>
          <td title={utc(at)}><span class="above-900">{`${dayOf(at)}, `}</span>{timeOfDay(at)}</td>
          <td class="capped">{entry.rbac_user_name ?? "–"}</td>
          <td class="flex wrapped">
            {#if entry.payload}
              <details>
                <summary><code>{entry.method} {entry.path}</code></summary>
                <code class="mid">{entry.payload}</code>
              </details>
            {:else}<code>{entry.method} {entry.path}</code>{/if}
          </td>
          <td class="dim above-900">{entry.client_ip ?? "–"}</td>
          <td class={["num", { warn: entry.status >= 400 }]}>{entry.status}</td>
        </tr>
      {/each}
    </tbody>
  </table>
{:else}
  <div class="void">
    <Empty {loading}>
      {#if page?.hint}
        <h2>The audit log is off</h2>
        <p class="mid">
          To record each request to the Admin API, set <code>audit_log = on</code> and restart the node.
        </p>
      {:else}<h2>
          {page?.offset ? "Only reads so far. There are older entries." : "No entries"}
        </h2>{/if}
    </Empty>
  </div>
{/if}
<Paging next={page?.offset} />
