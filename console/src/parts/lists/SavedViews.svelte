<script lang="ts">
  import { place, to } from "../../router.svelte";
  import { views } from "../../views.svelte";
  import FormDialog from "../forms/FormDialog.svelte";

  /** The views that people have saved for this page, as more tabs. */
  const current = $derived(views.current);
  const saved = $derived(views.ofPage);
  const isSaved = $derived(saved.some((view) => view.query === current));
  const hasFilter = $derived(["q", "view", "sort"].some((name) => place.query[name]));

  /** The name in the open form. */
  let name = $state<string>();
</script>

{#each saved as view (view.query)}
  {const isCurrent = $derived(view.query === current)}
  <a
    href="{to(...place.segments)}?{view.query}"
    data-stay
    aria-current={isCurrent ? "page" : undefined}
  >
    {view.name}
  </a>
  {#if isCurrent}
    <button type="button" aria-label="Delete view {view.name}" onclick={() => views.remove(view)}>
      ×
    </button>
  {/if}
{/each}
{#if hasFilter && !isSaved}
  <button type="button" onclick={() => (name = place.query.q ?? "")}>+ Save view</button>
{/if}
{#if name !== undefined}
  {const save = async () => views.save(name!.trim())}
  <FormDialog title="Save view" action="Save view" {save} onclose={() => (name = undefined)}>
    <input class="input" required aria-label="Name" autocomplete="off" bind:value={name} />
    <p class="hint">Only in this browser. To share the view, send its address.</p>
  </FormDialog>
{/if}
