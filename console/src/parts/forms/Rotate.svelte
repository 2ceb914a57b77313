<script lang="ts">
  import { connection, get, request, writes, type ApiError } from "../../api.svelte";
  import { rejection } from "../../bulk";
  import { DAY, elapsed } from "../../format";
  import { LIFETIMES, newSecret } from "../../credentials";
  import type { Entity } from "../../responses";
  import { needs } from "../../roles";
  import { protect } from "../../router.svelte";
  import { saySaved } from "../../state.svelte";
  import Copy from "../common/Copy.svelte";

  /** Replaces an API key without an interruption: both keys work until the old one expires. */
  interface Props {
    /** The collection in the Admin API. */
    path: string;
    row: Entity;
    label: string;
  }
  let { path, row, label }: Props = $props();

  let dialog: HTMLDialogElement;
  let ttl = $state(DAY);
  let key = $state("");
  let isAdded = $state(false);
  let isBusy = $state(false);
  let error = $state("");
  /** Whether an attempt got no response, so that the key may exist already. */
  let isUnconfirmed = false;

  function open() {
    if (!isBusy) [key, isAdded, isUnconfirmed, error] = [newSecret(), false, false, ""];
    dialog.showModal();
  }

  async function run(event: Event) {
    event.preventDefault();
    if (isAdded) return dialog.close();
    if (isBusy) return;
    isBusy = true;
    try {
      // a key that expires earlier isn't extended, however long the page has been open
      const remaining = Math.min(ttl, (await get<Entity>(`${path}/${row.id}`)).ttl ?? Infinity);
      if (!dialog?.open) return;

      const requests = [
        { method: "POST", path, body: { key, ...(row.tags && { tags: row.tags }) } },
        { method: "PATCH", path: `${path}/${row.id}`, body: { ttl: remaining } },
      ];
      // Once it is sent, the rotation can't be canceled, and this may be the only copy of the key.
      const release = protect(() => true);
      const [, response] = await request("POST", "/batch", { requests }).finally(() => {
        release();
        dialog?.showModal();
      });
      isAdded = true;
      await saySaved("Rotated the key", row.id, response);
    } catch (failure) {
      const { message, status, body } = rejection(failure as ApiError);
      // only the gateway can tell, as key-auth-enc stores a hash
      if (isUnconfirmed && status === 409 && body.fields?.key) {
        isAdded = true;
        connection.changes++;
        return await saySaved("Rotated the key", row.id);
      }
      isUnconfirmed ||= status === 0 || status >= 500;
      error = message;
    } finally {
      isBusy = false;
    }
  }
</script>

<button type="button" class="link small" onclick={open} {@attach needs("update", path)}>
  Rotate<span class="hidden"> {label}</span>
</button>
<dialog bind:this={dialog} aria-label="Rotate key">
  <form class="stack" onsubmit={run}>
    <h2>Rotate key {label}</h2>
    {#if isAdded}
      <p class="mid">
        This is the new key.
        {#if writes.divert}It doesn't work until you apply the changes.
        {:else}Both keys work until the old one expires.{/if}
      </p>
      <p class="row"><code class="secret">{key}</code><Copy label="Copy" text={() => key} /></p>
    {:else}
      <p class="mid">Adds a new key. The old one expires after:</p>
      <div class="opts" role="radiogroup" aria-label="The old key expires after">
        {#each LIFETIMES as [text, seconds]}
          <label class="opt">
            <input type="radio" name="ttl-{row.id}" value={seconds} bind:group={ttl} />{text}
          </label>
        {/each}
      </div>
      {#if row.ttl}
        <p class="note">
          The old key expires in {elapsed(row.ttl)} at the latest. The new one doesn't expire.
        </p>
      {/if}
      {#if error}<p class="note bad" role="alert">{error}</p>{/if}
    {/if}
    <div class="row">
      <!-- a disabled button would lose the focus -->
      <button class="btn solid" aria-disabled={isBusy}>{isAdded ? "Done" : "Add new key"}</button>
      {#if !isAdded}
        <button type="button" class="btn plain" onclick={() => dialog.close()}>Cancel</button>
      {/if}
    </div>
  </form>
</dialog>
