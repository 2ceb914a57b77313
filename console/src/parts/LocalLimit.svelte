<script lang="ts">
  import type { Row } from "../api.svelte";
  import { mayHavePeers } from "../state.svelte";

  /** Says if the limit in a plugin's configuration is multiplied by the number of nodes. */
  let { config }: { config?: Row } = $props();
  const field = $derived(["policy", "strategy"].find((name) => config?.[name] === "local"));
</script>

{#if field && mayHavePeers()}
  <p class="note">
    Each node allows the full limit. To share it, set <code>{field}</code> to <code>cluster</code>.
  </p>
{/if}
