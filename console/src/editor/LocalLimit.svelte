<script lang="ts">
  import type { Row } from "../api.svelte";
  import { mayHavePeers } from "../state.svelte";

  /** Says if the limit in a plugin's configuration is multiplied by the number of nodes. */
  let { config }: { config?: Row } = $props();
  const field = $derived(["policy", "strategy"].find((name) => config?.[name] === "local"));
  /** Only with `strategy` does sharing depend on `sync_rate`. */
  const lacksRate = $derived(
    !!config?.strategy && "sync_rate" in config && (config.sync_rate ?? -1) < 0,
  );
  const settings = $derived([
    field && `${field} to cluster`,
    lacksRate && "sync_rate to 0 or more",
  ]);
</script>

{#if (field || lacksRate) && mayHavePeers()}
  <p class="note">
    Each node allows the full limit. To share it, set {settings.filter(Boolean).join(" and ")}.
  </p>
{/if}
