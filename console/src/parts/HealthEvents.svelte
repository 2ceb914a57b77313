<script lang="ts">
  import type { Row } from "../api.svelte";
  import Status from "./Status.svelte";
  import Time from "./Time.svelte";
  import { described, eventsOf } from "./timeline";

  /** When the targets of an upstream last became healthy or unhealthy. */
  let { targets }: { targets: Row[] } = $props();

  const MAX_EVENTS = 6;
  const events = $derived(eventsOf(targets).slice(0, MAX_EVENTS));
</script>

<section class="region">
  <div class="head"><h2>Events</h2></div>
  {#if events.length}
    <table class="inset">
      <caption class="hidden">Changes of health, newest first</caption>
      <tbody>
        {#each events as event}
          {const { at, target, healthy, nodes } = $derived(event)}
          {const isEverywhere = $derived(nodes.size === target.nodes.length)}
          <tr>
            <td class="dim"><Time {at} /></td>
            <td class="flex wrapped">
              <Status
                is={healthy ? "ok" : isEverywhere ? "bad" : "warn"}
                label={healthy ? "recovery" : "problem"}
              />
              <code>{target.target}</code>
              {described(event)}
            </td>
            {#if target.nodes.length > 1}
              <td class="num dim small">{nodes.size} of {target.nodes.length} nodes</td>
            {/if}
          </tr>
        {/each}
      </tbody>
    </table>
  {:else}<p class="dim">No target has changed its health since the nodes started.</p>{/if}
</section>
