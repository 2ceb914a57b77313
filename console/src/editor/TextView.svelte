<script lang="ts">
  import { located } from "../storeErrors";
  import FieldHint from "./FieldHint.svelte";
  import type { Saving } from "./saving.svelte";

  /** A draft as YAML or JSON. */
  let { saving }: { saving: Saving } = $props();
  const { draft } = $derived(saving);
</script>

{#if saving.invalid}
  <div class="note bad spaced" role="alert" tabindex="-1">
    {#each saving.unsolved as error}<p>{located(error)}</p>{/each}
  </div>
{/if}
<textarea
  class="input code whole"
  spellcheck="false"
  aria-label="The {draft.kind.one} as {draft.format.toUpperCase()}"
  aria-invalid={!!draft.textError}
  data-unreadable={draft.textError || undefined}
  bind:value={draft.text}
  oninput={(event) =>
    draft.readText((event as Partial<InputEvent>).inputType === "insertFromPaste")}></textarea>
{#if draft.textError}<p class="err" role="alert">{draft.textError}</p>{/if}
{#if draft.unknownField}<FieldHint
    schema={draft.kind.schema}
    name={draft.plugin ??
      (draft.isVault ? (draft.fixedName ?? draft.doc.name?.toString()) : undefined)}
    field={draft.unknownField}
  />{/if}
<p class="hint">Fields that are missing here have their defaults.</p>
