<script lang="ts">
  import { elapsed, moment } from "../../format";
  import { clock } from "../../clock.svelte";
  import { timeRange } from "../../range";
  import type { Traffic } from "../../traffic";

  /** Says whether figures are old or incomplete. */
  let { traffic }: { traffic: Traffic } = $props();
  /** In seconds. Figures are loaded more often. */
  const MAX_AGE = 30;
  const age = $derived(timeRange().isLive ? clock.now - traffic.until : 0);
</script>

{#if traffic.missing.length}
  <p class="small warn">Without the requests to {traffic.missing.join(", ")}</p>
{:else if traffic.completeSince > Math.max(clock.coarse, traffic.until) + MAX_AGE}
  <p class="small warn">Requests may be missing, as a node's clock is ahead</p>
{:else if traffic.completeSince > traffic.from}
  {const since = $derived(traffic.completeSince)}
  <p class="small dim">
    {#if since > traffic.recordedSince}Complete since {moment(since)}, when a node started
    {:else}Counted since {moment(since)}{/if}
  </p>
{/if}
{#if age > MAX_AGE}<p class="small warn">These numbers are {elapsed(age)} old</p>{/if}
