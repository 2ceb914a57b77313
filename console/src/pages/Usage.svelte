<script lang="ts">
  import { capitalized } from "../format";
  import Top from "../parts/common/Top.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Days from "../parts/usage/Days.svelte";
  import DownloadReport from "../parts/usage/DownloadReport.svelte";
  import Gaps from "../parts/usage/Gaps.svelte";
  import { FEW_ROWS, KEPT_MONTHS, MANY_ROWS } from "../parts/usage/reports.svelte";
  import { loadReport, monthName, monthsAgo } from "../parts/usage/reports.svelte";
  import UsageTable from "../parts/usage/UsageTable.svelte";
  import { needs, none } from "../roles";
  import { go, place, replace, to, withQuery } from "../router.svelte";

  /** A month of the usage ledger. */
  const GROUPINGS = ["consumer", "group", "route", "tool", "outcome"];

  const months = $derived(Array.from({ length: KEPT_MONTHS + 1 }, (_, at) => monthsAgo(at)));
  const month = $derived(months.find((each) => each === place.query.month) ?? months[0]);
  const by = $derived(GROUPINGS.find((each) => each === place.query.by) ?? GROUPINGS[0]);
  const size = $derived(place.query.rows === "more" ? MANY_ROWS : FEW_ROWS);

  const days = loadReport(() => ({ month, by: "day" }));
  const table = loadReport(() => ({ month, by, size: `${size}` }));
  const incomplete = $derived(
    [table.report, days.report].find((report) => report && !report.is_complete),
  );

  function refresh() {
    days.refresh();
    table.refresh();
  }
</script>

<Top title="Usage">
  <select
    class="btn"
    aria-label="Month"
    value={month}
    onchange={({ currentTarget }) => go(withQuery({ month: currentTarget.value }), true)}
  >
    {#each months as each (each)}<option value={each}>{monthName(each)}</option>{/each}
  </select>
  <button type="button" class="btn" onclick={refresh}>Refresh</button>
</Top>
{#if incomplete}<div class="gap-x"><Gaps report={incomplete} /></div>{/if}
<section class="region">
  <div class="head wrap">
    <h2>Served in {monthName(month)}</h2>
    <span class="dim small">By day, in UTC</span>
  </div>
  {#if days.report?.rows}<Days report={days.report} />{/if}
  <!-- calls of language models are recorded without the plugin too -->
  {#if !days.report?.total.requests}
    <Empty loading={days}>
      <div class="stack">
        <p class="mid">
          {none("No served requests are recorded", "served requests")} in this month. To record requests
          and tool calls, add the plugin <code>usage</code>.
        </p>
        <p>
          <a
            class="btn"
            href={to("create", "plugins", "usage")}
            {@attach needs("create", "plugins")}
          >
            Add the plugin
          </a>
        </p>
      </div>
    </Empty>
  {/if}
</section>
{#if !days.isDenied}
  <section class="region rule">
    <div class="head wrap grouping">
      <h2>By</h2>
      <span class="seg" role="group" aria-label="Group by">
        {#each GROUPINGS as each}
          <a data-stay href={withQuery({ by: each, rows: "" })} aria-current={each === by}>
            {capitalized(each)}
          </a>
        {/each}
      </span>
      <span class="dim small">{by === "outcome" ? "All requests" : "Served requests"}</span>
      <DownloadReport name="usage-{month}-by-{by}" query={{ month, by }} />
    </div>
    {#if table.report?.rows}
      <UsageTable
        report={table.report}
        {by}
        showMore={() => replace(withQuery({ rows: "more" }))}
      />
    {:else}<Empty loading={table}><p class="dim">No usage in this month</p></Empty>{/if}
  </section>
{/if}
