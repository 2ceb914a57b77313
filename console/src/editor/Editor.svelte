<script lang="ts">
  import { onDestroy, onMount, tick, untrack } from "svelte";
  import { count, nameOf } from "../format";
  import { kindOf, pageOf } from "../kinds";
  import Copy from "../parts/common/Copy.svelte";
  import Diff from "../parts/history/Diff.svelte";
  import Fields from "../parts/forms/Fields.svelte";
  import { named } from "../parts/entities/named";
  import Status from "../parts/common/Status.svelte";
  import Verbatim from "../parts/common/Verbatim.svelte";
  import { isCovered, protect } from "../router.svelte";
  import { keepFresh } from "../state.svelte";
  import { afterPause } from "../typing";
  import Clashes from "./Clashes.svelte";
  import { Draft, type EditorProps } from "./draft.svelte";
  import FormView from "./FormView.svelte";
  import Hints from "./Hints.svelte";
  import Preview from "./Preview.svelte";
  import { Saving } from "./saving.svelte";
  import TextView from "./TextView.svelte";

  /** Creates or edits an entity: as a form made from its schema, as YAML or as JSON. */
  let options: EditorProps = $props();
  const draft = new Draft(() => options);
  const saving = new Saving(draft);

  let mustOpen = true;
  keepFresh(async () => {
    if (!mustOpen) return;
    [mustOpen, draft.problem] = [false, null];
    await untrack(open).catch((error) => ([mustOpen, draft.problem] = [!draft.isReady, error]));
  });
  onMount(() => protect(() => draft.isEdited && !saving.isSaving));
  onDestroy(() => (saving.isGone = true));
  $effect(() => {
    if (draft.isReady && draft.format === "form") void draft.adaptToVault(draft.doc.name);
  });
  keepFresh(() => untrack(() => saving.follow()));
  // loads the names before anything is copied
  $effect(() => void named(draft.fields, draft.snapshot));

  $effect(() => {
    void [draft.doc.cert, draft.doc.key];
    if (!untrack(() => draft.lacksServerNames())) return;
    return afterPause(() => draft.suggestServerNames(() => !saving.isSaving));
  });

  async function open() {
    await draft.open();
    await tick();
    if (draft.only)
      saving.root?.querySelector<HTMLElement>("input, select, textarea, button")?.focus();
  }

  function pasted(event: ClipboardEvent) {
    const isHost = (event.target as Element).id === "entity.host";
    if (isHost && draft.splitUrl(event.clipboardData?.getData("text"))) event.preventDefault();
  }

  function keys(event: KeyboardEvent) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !isCovered()) {
      event.preventDefault();
      void saving.save();
    }
  }

  /** A small form is saved with Enter and closed with Esc. */
  function smallKeys(event: KeyboardEvent) {
    if (event.defaultPrevented) return;
    const isInput = (event.target as Element).matches("input:not([role=combobox])");
    if (event.key === "Escape") saving.discard();
    else if (event.key === "Enter" && isInput) void saving.save();
    else return;
    event.preventDefault();
    event.stopPropagation();
  }
</script>

<svelte:window onkeydown={keys} onpaste={pasted} />

{#snippet notes()}
  {#if saving.outdated && !saving.clashes.length}<p class="note warn" role="status">
      {saving.outdated}
    </p>{/if}
  {#if draft.problem}
    <div class="note bad" role="alert" tabindex="-1">
      {#if draft.problem.message}<p class="m"><Verbatim text={draft.problem.message} /></p>{/if}
      {#if draft.problem.hint}<p class="mid"><Verbatim text={draft.problem.hint} /></p>{/if}
    </div>
  {/if}
  {#if saving.clashes.length && draft.format === "form"}<Clashes
      clashes={saving.clashes}
      bind:doc={draft.doc}
    />{/if}
{/snippet}

{#if draft.only}
  <!-- svelte-ignore a11y_no_static_element_interactions -->
  <div class="editor in-place stack" bind:this={saving.root} onkeydown={smallKeys}>
    {@render notes()}
    {#if draft.isReady}
      <Fields
        id="entity"
        fields={draft.fields}
        bind:value={draft.doc}
        errors={saving.tree}
        saved={draft.before}
      />
      <Hints {draft} />
      {#if draft.changed}<Diff before={draft.former} after={draft.edited} />{/if}
    {/if}
    <div class="row">
      <button
        type="button"
        class="btn solid"
        disabled={saving.isSaving || !draft.isReady}
        onclick={() => saving.save()}
      >
        Save changes
      </button>
      <button type="button" class="btn plain" onclick={() => saving.discard()}>
        {draft.isEdited ? "Discard" : "Cancel"}
      </button>
    </div>
  </div>
{:else}
  <div class="editor cols wide-left fill rule" bind:this={saving.root}>
    <section class="region" aria-label="Configuration">
      {@render notes()}
      {#if draft.isShared}
        <p class="note warn">The pending changes come from a link. Review them before you save.</p>
      {/if}
      {#if saving.holder}
        <p class={["note", { twin: draft.plugin, warn: draft.plugin }]} tabindex="-1">
          The {draft.kind.one}
          <a class="link" href={pageOf(draft.kind.path, saving.holder)}>{nameOf(saving.holder)}</a>
          already exists{draft.plugin ? " with this scope. Change that one instead" : ""}.
        </p>
      {/if}
      <div class="seg" role="group" aria-label="Format">
        {#each ["form", "yaml", "json"] as const as each}
          <button
            type="button"
            aria-pressed={draft.format === each}
            onclick={() => saving.focusUnreadable() || draft.show(each)}
          >
            {each === "form" ? "Form" : each.toUpperCase()}
          </button>
        {/each}
      </div>
      {#if !draft.isReady}
        {#if !draft.problem}<p class="sk"></p>{/if}
      {:else if draft.format === "form"}
        <FormView {saving} />
      {:else}
        <TextView {saving} />
      {/if}
    </section>
    <div>
      <Preview {saving} />
    </div>
  </div>
  <div class="savebar">
    {#if saving.invalid}
      <span class="row bad" role="status">
        <Status is="bad" label="Error" />{count(saving.invalid, "invalid field")}
      </span>
    {/if}
    <span class="grow cut warn">{saving.invalid || draft.textError ? "" : draft.scopeWarning}</span>
    {#if draft.canShare}<Copy
        label="Copy as link"
        text={() => draft.link()}
        focusError={() => saving.focusUnreadable()}
      />{/if}
    <button type="button" class="btn plain" onclick={() => saving.discard()}>
      {draft.isEdited ? "Discard" : "Cancel"}
    </button>
    <button
      type="button"
      class="btn solid"
      disabled={saving.isSaving || !draft.isReady}
      onclick={() => saving.save()}
    >
      {!draft.isNew
        ? "Save changes"
        : `${draft.plugin || !kindOf(draft.kind.path) ? "Add" : "Create"} ${draft.kind.one}`}
      <kbd>Ctrl ↵</kbd>
    </button>
  </div>
{/if}
