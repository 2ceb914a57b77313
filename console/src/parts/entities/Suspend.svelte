<script lang="ts">
  import { request } from "../../api.svelte";
  import { nameOf } from "../../format";
  import type { Entity } from "../../responses";
  import { needs } from "../../roles";
  import { sayError, saySaved } from "../../state.svelte";
  import { isSuspended } from "../../suspension";
  import FormDialog from "../forms/FormDialog.svelte";

  /** A button that suspends a consumer, or ends its suspension. */
  let { consumer }: { consumer: Entity } = $props();
  const path = $derived(`/consumers/${consumer.id}/suspension`);

  /** The text in the open form. */
  let message = $state<string>();

  async function suspend() {
    const [, response] = await request("PUT", path, { message: message?.trim() || undefined });
    void saySaved("Suspended", consumer.id, response);
  }

  async function resume() {
    try {
      const [, response] = await request("DELETE", path);
      await saySaved("Resumed", consumer.id, response);
    } catch (failure) {
      sayError(failure);
    }
  }
</script>

<!-- one button, so that it keeps the focus -->
<button
  type="button"
  class="btn"
  onclick={() => (isSuspended(consumer) ? resume() : (message = ""))}
  {@attach needs(isSuspended(consumer) ? "delete" : "update", path)}
>
  {isSuspended(consumer) ? "Resume" : "Suspend"}
</button>
{#if message !== undefined}
  <FormDialog
    title="Suspend {nameOf(consumer)}"
    action="Suspend consumer"
    save={suspend}
    onclose={() => (message = undefined)}
  >
    <p class="mid">
      Its requests get 403 and use up no quota. It keeps its credentials and groups.
    </p>
    <label class="stack">
      Message for the consumer
      <input class="input" placeholder="Your account is suspended" bind:value={message} />
    </label>
  </FormDialog>
{/if}
