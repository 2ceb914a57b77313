<script lang="ts">
  import { nameOf } from "../../format";
  import type { Entity } from "../../responses";
  import Empty from "../lists/Empty.svelte";
  import DownloadReport from "./DownloadReport.svelte";
  import Gaps from "./Gaps.svelte";
  import {
    dayName,
    FEW_ROWS,
    KEPT_MONTHS,
    loadReport,
    MANY_ROWS,
    monthsAgo,
  } from "./reports.svelte";
  import UsageTable from "./UsageTable.svelte";

  /** Who still uses a route or service, if the usage ledger knows. */
  let { scope, row }: { scope: string; row: Entity } = $props();

  /** Before the current one. One is enough to find those who only call once a month. */
  let months = $state(1);
  let size = $state(FEW_ROWS);

  const query = $derived({ [scope]: row.id, from: `${monthsAgo(months)}-01`, outcome: "all" });
  const loading = loadReport(() => ({ ...query, size: `${size}` }));
  const report = $derived(loading.report);
  const isExtended = $derived(months > 1 || size > FEW_ROWS);
</script>

{#if report?.rows || isExtended}
  <section class="region rule">
    <div class="head wrap">
      <h2>Who still uses it</h2>
      <span class="dim small">
        All requests since {dayName(query.from)}
        {#if months < KEPT_MONTHS}
          ·
          <button type="button" class="link" onclick={() => (months = KEPT_MONTHS)}>
            Show {KEPT_MONTHS} months
          </button>
        {/if}
      </span>
      <DownloadReport name="consumers-of-{nameOf(row)}" {query} />
    </div>
    {#if report}
      {#if !report.is_complete}<Gaps {report} />{/if}
      <UsageTable {report} by="consumer" isAboutLastUse showMore={() => (size = MANY_ROWS)} />
    {:else}<Empty {loading} />{/if}
  </section>
{:else if !loading.isDenied}<Empty {loading} title="Usage" />{/if}
