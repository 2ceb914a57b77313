<script lang="ts">
  import { date, timeOfDay, utc } from "../format";
  import { ownName } from "../live.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Filter from "../parts/lists/Filter.svelte";
  import Paging from "../parts/lists/Paging.svelte";
  import AccessTabs from "../parts/users/AccessTabs.svelte";
  import { readChanges, readRequests, type AuditPage, type AuditRow } from "../parts/users/audit";
  import { place, replace, withQuery } from "../router.svelte";
  import { keepFresh, mayHavePeers } from "../state.svelte";

  // What was changed through this node's Admin API, or its requests, newest first.

  const VIEWS = { "": "Entities", writes: "Writes", all: "All requests" };
  const BOUNDS = { after: "From", before: "Until" };
  const PAGE_SIZE = "200";
  /** The gateway can only filter by time, so it can take several pages to find some entries. */
  const [MIN_ROWS, MAX_PAGES] = [25, 25];

  const view = $derived(place.query.view ?? "");
  let page = $state.raw<AuditPage<AuditRow> | null>(null);

  const loading = keepFresh(async () => {
    const [shown, words] = [view, (place.query.q ?? "").toLowerCase().split(/\s+/)];
    const matches = ({ user, text, details }: AuditRow) =>
      words.every((word) => [user, text, details].join(" ").toLowerCase().includes(word));
    const times = Object.keys(BOUNDS)
      .filter((bound) => Date.parse(place.query[bound]))
      .map((bound) => [bound, String(Math.floor(Date.parse(place.query[bound]) / 1000))]);

    let found: AuditPage<AuditRow> = { data: [], offset: place.query.offset };
    for (let pages = 0; pages < MAX_PAGES; pages++) {
      const query = new URLSearchParams([["size", PAGE_SIZE], ...times]);
      if (found.offset) query.set("offset", found.offset);
      const next = await (shown
        ? readRequests(String(query), shown === "all")
        : readChanges(String(query)));

      found = { ...next, data: [...found.data, ...next.data.filter(matches)] };
      if (!found.offset || found.data.length >= MIN_ROWS) break;
    }
    page = found;
  });
</script>

<AccessTabs />
{#if !page?.hint}
  <div class="bar">
    <Filter label="Search by user or entity" />
    <span class="seg" role="group" aria-label="Entries">
      {#each Object.entries(VIEWS) as [name, title]}
        <a href={withQuery({ view: name, offset: "" })} aria-current={view === name}>{title}</a>
      {/each}
    </span>
    {#each Object.entries(BOUNDS) as [bound, title]}
      <label class="row mid">
        {title}
        <input
          class="input"
          type="datetime-local"
          value={place.query[bound] ?? ""}
          onchange={(event) =>
            replace(withQuery({ [bound]: event.currentTarget.value, offset: "" }))}
        />
      </label>
    {/each}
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
        <th scope="col" class="flex">{view ? "Request" : "Change"}</th>
        {#if view}
          <th scope="col" class="above-900">Client</th>
          <th scope="col" class="num">Status</th>
        {/if}
      </tr>
    </thead>
    <tbody>
      {#each page.data as { at, user, text, details, client, status = 0 }}
        <tr>
          <td title={utc(at)}>{date(at)}, {timeOfDay(at)}</td>
          <td class="capped">{user ?? "–"}</td>
          <td class="flex wrapped">
            {#if details}
              <details><summary>{text}</summary><code class="mid">{details}</code></details>
            {:else}{text}{/if}
          </td>
          {#if view}
            <td class="dim above-900">{client ?? "–"}</td>
            <td class={["num", { warn: status >= 400 }]}>{status}</td>
          {/if}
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
          {page?.offset ? "Nothing found so far. There are older entries." : "No entries"}
        </h2>{/if}
    </Empty>
  </div>
{/if}
<Paging next={page?.offset} />
