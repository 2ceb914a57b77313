<script lang="ts">
  import { connection } from "../../api.svelte";
  import { count } from "../../format";
  import { health, statusOfNode } from "../../live.svelte";
  import { to } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { type Traffic, loadByNode, rateOfNode } from "../../traffic";
  import Status from "../common/Status.svelte";

  /** The nodes of a cluster, with their load. */
  let loads = $state.raw<Traffic | null>(null);

  keepFresh(async () => (loads = await loadByNode(health.nodes)), 5);

  const statuses = $derived(health.nodes.map(statusOfNode));
  const unhealthy = $derived(statuses.filter(({ is }) => is === "bad").length);
  const warning = $derived(statuses.find(({ is }) => is === "warn")?.label);
</script>

<section class="region rule nodes">
  <span class="row">
    <h2><a href={to("cluster")}>Nodes</a></h2>
    <span class={["small", unhealthy ? "bad" : "dim"]}>
      {#if connection.lostAt}Unknown
      {:else if unhealthy}{unhealthy} of {count(health.nodes.length, "node")} unhealthy
      {:else if warning}{statuses.filter(({ label }) => label === warning).length} {warning}
      {:else if health.cutOffFrom}Can't reach {health.cutOffFrom}
      {:else}All healthy{/if}
    </span>
  </span>
  {#each health.nodes as member (member.id)}
    <span class="row small">
      {#if connection.lostAt}<Status is="off" label="unknown" />
      {:else}<Status {...statusOfNode(member)} />{/if}
      <span class="m">{member.name ?? member.id}</span>
      {#if !member.alive}<span class="bad">doesn't respond</span>
      {:else if loads}<span class="dim">{rateOfNode(member, loads)}/s</span>{/if}
    </span>
  {/each}
</section>
