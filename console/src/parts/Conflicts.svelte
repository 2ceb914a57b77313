<script lang="ts">
  import type { Row } from "../api.svelte";
  import Conflict from "./Conflict.svelte";

  /** The entries of `/cluster/conflicts`. Null if the user may not read them. */
  let { conflicts }: { conflicts: Row[] | null } = $props();
</script>

<section class="region">
  <div class="head"><h2>Conflicts</h2></div>
  {#each conflicts ?? [] as conflict (conflict.id + conflict.stamp + conflict.reason)}
    <Conflict {conflict} />
  {:else}
    <p class="dim">{conflicts ? "No conflicts" : "Your role doesn't include conflicts"}</p>
  {/each}
</section>
