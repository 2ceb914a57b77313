<script lang="ts">
  import { apiPath, get, type ApiError } from "../../api.svelte";
  import type { Drawing } from "../../chart";
  import { date, nameOf, rate } from "../../format";
  import { pageOf } from "../../kinds";
  import type { Consumer } from "../../responses";
  import { needs } from "../../roles";
  import { withQuery } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { average, ends, loadTraffic, rates, type Traffic } from "../../traffic";
  import Access from "./Access.svelte";
  import Chart from "../charts/Chart.svelte";
  import Budgets from "./Budgets.svelte";
  import Credentials from "./Credentials.svelte";
  import Quotas from "./Quotas.svelte";
  import Suspended from "./Suspended.svelte";
  import Empty from "../lists/Empty.svelte";
  import Failures from "../charts/Failures.svelte";
  import Icon from "../common/Icon.svelte";
  import Stale from "../common/Stale.svelte";
  import { ownerOf } from "../../owners";
  import Owner from "../common/Owner.svelte";

  /** The consumer that is open next to the list. Its page has the rest. */
  let { id }: { id: string } = $props();

  const path = $derived(apiPath`/consumers/${id}`);
  let row = $state.raw<Consumer | null>(null);
  const loading = keepFresh(async () => {
    row = await get<Consumer>(`${path}?details=1`).catch((failure: ApiError) => {
      if (failure.status !== 404) throw failure;
      return null;
    });
  });

  let traffic = $state.raw<Traffic | null>(null);
  const counting = keepFresh(async () => {
    if (row) traffic = await loadTraffic("consumer", { id: row.id, measure: "requests" });
  }, 5);
  const series = $derived(traffic?.data[0]);

  function drawing(of: Traffic): Drawing {
    const values = rates(of, of.data[0].points.requests);
    const lines = [{ label: "Requests", values, color: "--c-2xx", fill: "--c-2xx" }];
    const times = ends(of, values.length);
    return { times, lines, unit: "/s", height: 100, parts: 2, hasTimes: true };
  }
</script>

<section class="detail" aria-label="Open consumer">
  <div class="region">
    <div class="row">
      {#if row}
        <h2 class="big cut grow">{nameOf(row)}</h2>
        {#if ownerOf(row)}<Owner owner={ownerOf(row)} />{:else}<a
            class="btn"
            href="{pageOf('consumers', row)}/edit"
            {@attach needs("update", path)}
          >
            <Icon name="edit" />Edit
          </a>{/if}
        <a class="btn" href={pageOf("consumers", row)}>Open page</a>
      {:else}
        <div class="grow"><Empty {loading}><h2>There is no such consumer</h2></Empty></div>
      {/if}
      <a class="icon" href={withQuery({ open: "" })} aria-label="Close" data-stay data-clear>
        <Icon name="cross" />
      </a>
    </div>
    {#if row}
      <p class="dim meta">
        <Suspended {row} />
        {[
          row.username && row.custom_id,
          ...(row.details?.groups ?? []),
          `Created ${date(row.created_at)}`,
        ]
          .filter(Boolean)
          .join(" · ")}
      </p>
      <div class="requests">
        {#if traffic && series?.total.requests}
          <Chart
            label="Requests: {rate(average(traffic, series))}/s on average"
            drawing={drawing(traffic)}
          />
        {:else if traffic}<p class="dim blank">No requests in this time</p>
        {:else if counting.error}<Empty loading={counting} />{/if}
      </div>
      {#if traffic}<Stale {traffic} />{/if}
    {/if}
  </div>
  {#if row}
    <Quotas consumer={row.id} />
    <Budgets consumer={row.id} />
    <Credentials consumer={row} isNarrow />
    <Access consumer={row} isNarrow />
    <Failures scope="consumer" id={row.id} isNarrow />
  {/if}
</section>
