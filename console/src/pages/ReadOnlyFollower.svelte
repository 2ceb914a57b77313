<script lang="ts">
  import type { Snippet } from "svelte";
  import { joined } from "../format";
  import { asList } from "../json";
  import { ownName, ownVersion } from "../live.svelte";
  import { node } from "../state.svelte";

  /** The whole console of a node that has no Admin API for the configuration. */
  let { brand }: { brand: Snippet } = $props();

  const members = $derived.by(() => {
    const settings = node.info?.configuration;
    const addresses =
      settings?.role === "data_plane"
        ? [settings.cluster_control_plane]
        : asList(settings?.cluster_follow);
    return addresses.map((address) => String(address).replace(/:\d+$/, ""));
  });
</script>

<svelte:head><title>{ownName()} · Troop</title></svelte:head>
<main class="alone">
  <div class="brand">{@render brand()}</div>
  <h1>{ownName()} is a read-only follower</h1>
  <p class="mid">
    It proxies requests, and gets its configuration from {joined([...new Set(members)])}. Open the
    console there to change the configuration, or to see this node's traffic and alerts.
  </p>
  <p class="dim small">{ownVersion()}</p>
</main>
