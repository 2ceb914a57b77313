<script lang="ts">
  import { diff, type DiffLine } from "../document";

  /** How two texts differ, or lines that are already compared. */
  let props: { before: string; after: string } | { lines: DiffLine[] } = $props();
  const lines = $derived("lines" in props ? props.lines : diff(props.before, props.after));
  const words = { a: "added", d: "removed", c: "" };
</script>

<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div class="diff" role="group" aria-label="Changed lines" tabindex="0">
  {#each lines as { kind, text }}
    <div class={kind}>
      {#if words[kind]}<span class="hidden">{words[kind]}: </span>{/if}{text}
    </div>
  {:else}
    <div class="c">No differences</div>
  {/each}
</div>
