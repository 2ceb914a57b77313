<script lang="ts">
  import type { Row } from "../api.svelte";
  import Conflict from "./Conflict.svelte";

  /** The entries of `/cluster/conflicts`. */
  let { conflicts }: { conflicts: Row[] } = $props();
</script>

<section class="region">
  <div class="head"><h2>Conflicts</h2></div>
  {#each conflicts as conflict (conflict.id + conflict.stamp + conflict.reason)}
    <Conflict {conflict} />
  {:else}<p class="dim">No conflicts</p>{/each}
</section>
