<script lang="ts">
  import { isSuspended, type Tagged } from "../../suspension";

  /** Marks a consumer while it is suspended. */
  let { row }: { row: Tagged } = $props();
</script>

{#if isSuspended(row)}<span class="chip warn suspended">Suspended</span>{/if}
