<script lang="ts">
  import { node } from "../state.svelte";
</script>

<!-- otherwise, what only these nodes have seen would look unused -->
{#if node.lost.length}
  <p class="note warn gap-x">
    What {node.lost.join(", ")} knows is missing here: requests, last uses and health checks.
  </p>
{/if}
