<script lang="ts">
  /** Names the Kubernetes object that an entity comes from, if there is one. */
  let { owner }: { owner?: string } = $props();
</script>

{#if owner}<span class="chip owner" title="From {owner}">From {owner}</span>{/if}
