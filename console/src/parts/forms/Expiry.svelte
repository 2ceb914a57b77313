<script lang="ts">
  import { request } from "../../api.svelte";
  import { LIFETIMES } from "../../credentials";
  import { DAY } from "../../format";
  import type { Entity } from "../../responses";
  import { needs } from "../../roles";
  import { saySaved } from "../../state.svelte";
  import FormDialog from "./FormDialog.svelte";

  /** Sets when the API key at a path of the Admin API expires. */
  let { path, row, label }: { path: string; row: Entity; label: string } = $props();

  /** The choice in the open form, in seconds. */
  let ttl = $state<number>();

  async function save() {
    const [, response] = await request("PATCH", path, { ttl });
    void saySaved("Changed the expiry", row.id, response);
  }
</script>

<button
  type="button"
  class="link small"
  onclick={() => (ttl = DAY)}
  {@attach needs("update", path)}
>
  Expiry<span class="hidden">{` of ${label}`}</span>
</button>
{#if ttl !== undefined}
  <FormDialog
    title="Expiry of key {label}"
    action="Set expiry"
    {save}
    onclose={() => (ttl = undefined)}
  >
    <p class="mid">From now on, the key is valid for:</p>
    <div class="opts" role="radiogroup" aria-label="The key is valid for">
      {#each [...LIFETIMES, ["No limit", 0]] as [text, seconds]}
        <label class="opt">
          <input type="radio" name="ttl" value={seconds} bind:group={ttl} />{text}
        </label>
      {/each}
    </div>
  </FormDialog>
{/if}
