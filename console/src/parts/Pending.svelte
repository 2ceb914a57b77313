<script lang="ts">
  import { connection } from "../api.svelte";
  import { madePublic } from "../confirm.svelte";
  import { capitalized, count, nameOf } from "../format";
  import { noun } from "../kinds";
  import { pending } from "../pending.svelte";
  import { readableVersion } from "../references";
  import { node, say, sayError } from "../state.svelte";
  import Diff from "./Diff.svelte";
  import Icon from "./Icon.svelte";

  /** Changes that aren't in effect yet, as the node has its configuration from a file. */
  let isBusy = $state(false);
  /** How many entities are shown in full. */
  const SHOWN = 50;
  let dialog: HTMLDialogElement;
  let isReviewed = $state(false);
  const { rows, total, made_public: opened = [] } = $derived(pending.outcome);

  $effect(() => {
    if (node.info?.configuration.troop_store === "off") pending.start();
  });

  async function run(work: () => Promise<void>) {
    isBusy = true;
    await work().catch(sayError);
    isBusy = false;
  }

  async function apply() {
    const text = `Applied ${count(pending.size, "change")}`;
    await pending.apply();
    say({ text });
  }

  function review() {
    isReviewed = true;
    dialog.showModal();
  }

  function protect(event: BeforeUnloadEvent) {
    if (pending.size && !connection.isResetting) event.preventDefault();
  }
</script>

<svelte:window onbeforeunload={protect} />
{#if pending.size}
  <div class="note pending" role="status">
    <p class="grow">
      <b class="m">{count(pending.size, "change")} not applied yet.</b>
      <span class="mid">
        This node is configured from a file. Download the updated file, or apply it until the next
        restart.
      </span>
    </p>
    <button type="button" class="btn" onclick={review}>Review</button>
    <button type="button" class="btn" disabled={isBusy} onclick={() => run(() => pending.save())}>
      <Icon name="download" />Download kong.yml
    </button>
    <button type="button" class="btn" disabled={isBusy} onclick={() => run(apply)}>
      Apply {count(pending.size, "change")}
    </button>
    <button type="button" class="btn plain" onclick={() => pending.discard()}>Discard</button>
  </div>
{/if}
<dialog
  class="large"
  bind:this={dialog}
  aria-label="Changes to apply"
  onclose={() => (isReviewed = false)}
>
  <div class="row between">
    <h2>Changes to apply</h2>
    <button type="button" class="btn plain" onclick={() => dialog.close()}>Close</button>
  </div>
  {#if isReviewed}
    {#if opened.length}<p class="note warn">{madePublic(pending.outcome)}</p>{/if}
    {#each rows.slice(0, SHOWN) as row (row.id)}
      <p>{capitalized(noun(row.entity))} <b class="m">{nameOf(row)}</b> is {row.action}</p>
      <Diff before={readableVersion(row.before, rows)} after={readableVersion(row.after, rows)} />
    {:else}<p class="mid">These changes cancel each other out.</p>{/each}
    {#if total > SHOWN}<p class="dim">and {count(total - SHOWN, "other")}</p>{/if}
  {/if}
</dialog>
