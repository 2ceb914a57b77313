<script lang="ts">
  import { connection, get } from "../../api.svelte";
  import { accepted } from "../../confirm.svelte";
  import { effectsOf } from "../../effects";
  import { download } from "../../document";
  import { capitalized, count, labelOf } from "../../format";
  import { idOf } from "../../json";
  import { noun } from "../../kinds";
  import { health, loadHealth } from "../../live.svelte";
  import { pending } from "../../pending.svelte";
  import { needsWholeConfig } from "../../roles";
  import { isDbless, say, sayError } from "../../state.svelte";
  import VersionDiff from "../history/VersionDiff.svelte";
  import Icon from "../common/Icon.svelte";

  /** Changes that aren't in effect yet, as the node has its configuration from a file. */
  let isBusy = $state(false);
  /** How many entities are shown in full. */
  const SHOWN = 50;
  let dialog: HTMLDialogElement;
  let isReviewed = $state(false);
  /** Says in the review that the configuration has changed. */
  let warning = $state("");
  const OVERLAP = "The configuration has changed, so your changes may have a different effect.";
  const LOST = "An earlier attempt got no response. Your changes may already be in effect.";
  const { rows, total } = $derived(pending.outcome);
  let effects: string[] = $state.raw([]);

  $effect(() => {
    if (isDbless()) pending.start();
  });

  async function run(work: () => Promise<void>) {
    isBusy = true;
    await work().catch(sayError);
    isBusy = false;
  }

  async function apply() {
    const text = `Applied ${count(pending.size, "change")}`;
    if (!(await pending.apply()))
      return review(pending.isUnconfirmed ? LOST : "Nothing was applied.");
    dialog.close();
    say({ text });
    void loadHealth().catch(() => {});
  }

  async function save() {
    if (!pending.size) download("kong.yml", (await get<{ config: string }>("/config")).config);
    else if (!(await pending.save())) await review("Nothing was downloaded.");
  }

  async function check(refusal = "") {
    warning = (await pending.review()) ? `${refusal} ${OVERLAP}` : refusal;
    // nothing can be read, or applied, while a change doesn't fit
    effects = pending.misfit ? [] : await effectsOf(pending.outcome);
  }

  async function review(refusal = "") {
    await check(refusal);
    isReviewed = true;
    dialog.showModal();
  }

  async function drop() {
    await pending.dropMisfit();
    if (pending.size) await check();
    else dialog.close();
  }

  function keep(overwrite: () => void) {
    overwrite();
    return check();
  }

  async function discard() {
    const lost = pending.size > 1 ? ["They aren't stored anywhere, so you can't undo this."] : [];
    if (await accepted(`Discard ${count(pending.size, "change")}`, lost)) await pending.discard();
  }

  function protect(event: BeforeUnloadEvent) {
    if (pending.size && !connection.isResetting) event.preventDefault();
  }
</script>

<svelte:window onbeforeunload={protect} />
{#snippet saveButton()}
  <button
    type="button"
    class="btn"
    disabled={isBusy}
    onclick={() => run(save)}
    {@attach needsWholeConfig}
  >
    <Icon name="download" />Download kong.yml
  </button>
{/snippet}
{#snippet applyButton()}
  <button type="button" class="btn" disabled={isBusy} onclick={() => run(apply)}>
    Apply {count(pending.size, "change")}
  </button>
{/snippet}
{#if pending.size}
  <div class="note pending" role="status">
    <p class="grow">
      <b class="m">{count(pending.size, "change")} not applied yet.</b>
      <span class="mid">
        This node is configured from a file. Apply the changes until the next restart, or download a
        full export: it has IDs and hashed passwords, and none of your file's comments.
      </span>
    </p>
    <button type="button" class="btn" onclick={() => run(review)}>Review</button>
    {@render saveButton()}
    {@render applyButton()}
    <button type="button" class="btn plain" disabled={isBusy} onclick={discard}>Discard</button>
  </div>
{:else if health.differsFromFile}
  <div class="note pending" role="status">
    <p class="grow">
      <b class="m">This node differs from its file.</b>
      <span class="mid">
        Changes end at the next restart or reload, unless you update the file. The download is a
        full export, without your file's comments.
      </span>
    </p>
    {@render saveButton()}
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
    {#if warning}<p class="note warn" role="alert">{warning}</p>{/if}
    {#if pending.misfit}
      {const { request, reason, overwrite } = $derived(pending.misfit)}
      {const row = $derived(pending.of(idOf(request.body) || request.path.split("/").at(-1)!))}
      <div class="note bad row wrap" role="alert">
        <p class="grow">
          This change no longer fits the configuration:
          <code>{request.method} {request.path}</code>
          {#if row}({noun(row.entity)} {labelOf(row)}){/if}
          <b class="m">{reason}</b>
        </p>
        <button type="button" class="btn" disabled={isBusy} onclick={() => run(drop)}>
          Drop this change
        </button>
        {#if overwrite}
          <button
            type="button"
            class="btn"
            disabled={isBusy}
            onclick={() => run(() => keep(overwrite))}
          >
            Keep my value
          </button>
        {/if}
      </div>
    {/if}
    {#each effects as effect}<p class="note warn">{effect}</p>{/each}
    {#each rows.slice(0, SHOWN) as row (row.id)}
      <p>{capitalized(noun(row.entity))} <b class="m">{labelOf(row)}</b> is {row.action}</p>
      <VersionDiff before={row.before} after={row.after} {rows} />
    {:else}<p class="mid">These changes make no difference.</p>{/each}
    {#if total > SHOWN}<p class="dim">and {count(total - SHOWN, "other")}</p>{/if}
    <div class="row wrap">
      <p class="grow mid">
        Reloading or closing this page discards these changes. The browser doesn't store them, as
        they can contain secrets.
      </p>
      {@render applyButton()}
    </div>
  {/if}
</dialog>
