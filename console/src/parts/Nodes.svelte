<script lang="ts">
  import { connection } from "../api.svelte";
  import { count } from "../format";
  import { health } from "../live.svelte";
  import { to } from "../router.svelte";
  import { keepFresh } from "../state.svelte";
  import { type Traffic, loadByNode, rateOfNode } from "../traffic";
  import Status from "./Status.svelte";

  /** The nodes of a cluster, with their load. */
  let loads = $state.raw<Traffic | null>(null);

  keepFresh(async () => (loads = await loadByNode()), 5);

  const lost = $derived(health.nodes.filter((member) => !member.alive).length);
  const unready = $derived(health.nodes.filter((member) => member.alive && member.ready === false));
  const draining = $derived(
    health.problems.filter(({ rule }) => rule === "draining").map(({ entity }) => entity),
  );
</script>

<section class="region rule nodes">
  <span class="row">
    <h2><a href={to("cluster")}>Nodes</a></h2>
    <span class={["small", lost ? "bad" : "dim"]}>
      {#if connection.lostAt}Unknown
      {:else if lost}{lost} of {count(health.nodes.length, "node")} unhealthy
      {:else if draining.length}{draining.length} draining
      {:else if unready.length}{unready.length} not ready
      {:else if health.cutOffFrom}Can't reach {health.cutOffFrom}
      {:else}All healthy{/if}
    </span>
  </span>
  {#each health.nodes as member (member.id)}
    <span class="row small">
      {#if connection.lostAt}<Status is="off" label="unknown" />
      {:else if draining.includes(member.id)}<Status is="warn" label="draining" />
      {:else if unready.includes(member)}<Status is="warn" label="not ready" />
      {:else}
        <Status is={member.alive ? "ok" : "bad"} label={member.alive ? "healthy" : "unhealthy"} />
      {/if}
      <span class="m">{member.name ?? member.id}</span>
      {#if !member.alive}<span class="bad">doesn't respond</span>
      {:else if loads}<span class="dim">{rateOfNode(member, loads)}/s</span>{/if}
    </span>
  {/each}
</section>
