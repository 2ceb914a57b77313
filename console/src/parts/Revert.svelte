<script lang="ts">
  import { tick } from "svelte";
  import { request, type ApiError, type Row } from "../api.svelte";
  import { madePublic } from "../confirm.svelte";
  import { plain } from "../document";
  import { capitalized, nameOf } from "../format";
  import { noun } from "../kinds";
  import { needs } from "../roles";
  import { saySaved } from "../state.svelte";
  import Diff from "./Diff.svelte";
  import Icon from "./Icon.svelte";

  /** A button that shows what a revert restores, and does it with a second click. */
  interface Props {
    id: string;
    /** What the change was, for a small button next to it. */
    summary?: string;
  }
  let { id, summary }: Props = $props();

  let dialog: HTMLDialogElement;
  let confirm: HTMLButtonElement | undefined = $state();
  let restored: Row[] = $state.raw([]);
  let total = $state(0);
  let opened = $state("");
  let problem: { message: string; hint?: string; canForce: boolean } | null = $state(null);
  let isBusy = $state(false);

  function explain(failure: unknown) {
    const { message, body, status } = failure as ApiError;
    problem = { message, hint: body?.hint, canForce: status === 409 && !!body.changes };
  }

  async function open() {
    // a second click on the same place can't confirm what nobody has seen
    [restored, total, opened, problem, isBusy] = [[], 0, "", null, true];
    dialog.showModal();
    try {
      const [preview] = await request("POST", `/changes/${id}/revert?dry_run=1`, {});
      [restored, total, opened] = [preview.rows, preview.total, madePublic(preview)];
    } catch (failure) {
      explain(failure);
    }
    isBusy = false;
    await tick();
    confirm?.focus();
  }

  async function revert(force: boolean) {
    isBusy = true;
    try {
      const path = `/changes/${id}/revert${force ? "?force=1" : ""}`;
      const [done, response] = await request("POST", path, {});
      dialog.close();
      await saySaved("Reverted", done.rows[0]?.id ?? "", response);
    } catch (failure) {
      explain(failure);
    }
    isBusy = false;
  }
</script>

<button
  type="button"
  class={summary ? "link" : "btn solid"}
  aria-label={summary && `Revert ${summary}`}
  onclick={open}
  {@attach needs("create", "changes")}
>
  {#if summary}Revert{:else}<Icon name="revert" />Revert change{/if}
</button>
<dialog class="roomy" bind:this={dialog} aria-label="Revert change">
  <h2 class="big">Revert this change?</h2>
  {#each restored.slice(0, 3) as row (row.id)}
    <p>{capitalized(noun(row.entity))} <b class="m">{nameOf(row)}</b></p>
    <Diff before={plain(row.before)} after={plain(row.after)} />
  {/each}
  {#if total > 3}<p class="dim">and {total - 3} more</p>{/if}
  {#if opened}<p class="note warn">{opened}</p>{/if}
  {#if problem}
    <div class="note warn" role="alert">
      <p class="m">{capitalized(problem.message)}</p>
      {#if problem.hint}<p class="mid">{capitalized(problem.hint)}</p>{/if}
    </div>
  {/if}
  <p class="row">
    {#if problem?.canForce}
      <button type="button" class="btn risk" disabled={isBusy} onclick={() => revert(true)}>
        Revert anyway
      </button>
    {:else}
      <button
        type="button"
        class="btn solid"
        bind:this={confirm}
        disabled={isBusy}
        onclick={() => revert(false)}
      >
        Revert
      </button>
    {/if}
    <button type="button" class="btn plain" onclick={() => dialog.close()}>Cancel</button>
  </p>
</dialog>
