<script lang="ts">
  import type { Snippet } from "svelte";
  import type { ApiError } from "../../api.svelte";
  import { rejection } from "../../bulk";

  /** A small form in a dialog. It stays open and shows the reason if saving fails. */
  interface Props {
    title: string;
    action: string;
    /** Returns false if the user has changed their mind. */
    save: () => Promise<boolean | void>;
    onclose: () => void;
    children: Snippet;
  }
  let { title, action, save, onclose, children }: Props = $props();

  let dialog: HTMLDialogElement;
  let error = $state("");
  let isBusy = $state(false);

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    if (isBusy) return;

    [isBusy, error] = [true, ""];
    try {
      if ((await save()) !== false) dialog?.close();
    } catch (failure) {
      error = rejection(failure as ApiError).message;
    } finally {
      isBusy = false;
    }
  }
</script>

<dialog bind:this={dialog} aria-label={title} {onclose} {@attach (own) => own.showModal()}>
  <form class="stack" onsubmit={submit}>
    <h2>{title}</h2>
    {@render children()}
    {#if error}<p class="note bad" role="alert">{error}</p>{/if}
    <div class="row">
      <button class="btn solid" aria-disabled={isBusy}>{action}</button>
      <button type="button" class="btn plain" onclick={() => dialog.close()}>Cancel</button>
    </div>
  </form>
</dialog>
