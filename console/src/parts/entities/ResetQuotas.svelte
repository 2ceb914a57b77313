<script lang="ts">
  import { connection, request } from "../../api.svelte";
  import { accepted } from "../../confirm.svelte";
  import { needs } from "../../roles";
  import { isDbless, say, sayError } from "../../state.svelte";

  /** A button that restarts all counts of a consumer. Teams can't, as limits can be shared. */
  let { consumer }: { consumer: string } = $props();
  const path = $derived(`/consumers/${consumer}/quotas`);

  async function reset() {
    const effect =
      "The rate limits and budgets of this consumer and its credentials start again from zero. " +
      "Limits by IP address, header or service don't.";
    if (!(await accepted("Reset quotas", [effect]))) return;
    await request("DELETE", path).then(() => say({ text: "Reset the quotas" }), sayError);
  }
</script>

{#if connection.includesAllRows && !isDbless()}
  <button type="button" class="link small end" onclick={reset} {@attach needs("delete", path)}>
    Reset
  </button>
{/if}
