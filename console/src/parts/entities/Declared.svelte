<script lang="ts">
  import { withRoutes } from "../../bulk";
  import { download } from "../../document";
  import { nameOf } from "../../format";
  import type { Entity } from "../../responses";
  import { keepFresh } from "../../state.svelte";
  import Copy from "../common/Copy.svelte";
  import { exported, type ExportedFile } from "../lists/deckExport";
  import Empty from "../lists/Empty.svelte";

  /** A route with its service, or a service with its routes, as a file for decK. */
  let { path, row }: { path: string; row: Entity } = $props();

  let file = $state.raw<ExportedFile>();
  const loading = keepFresh(async () => (file = await exported(await withRoutes([{ path, row }]))));
</script>

{#snippet save(label: string, text: string)}
  <button type="button" class="link small" onclick={() => download(`${nameOf(row)}.yaml`, text)}>
    {label}
  </button>
{/snippet}

<section class="region">
  {#if file}
    {const { text, withSecrets, notes } = $derived(file)}
    <div class="head wrap">
      <h2>File for decK</h2>
      <div class="end">
        <Copy label="Copy" text={() => text} />
        {@render save("Download", text)}
        {#if withSecrets}{@render save("Download with secrets", withSecrets)}{/if}
      </div>
    </div>
    {#each notes as note}<p class="note">{note}</p>{/each}
    <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
    <pre class="diff" role="group" aria-label="YAML" tabindex="0">{text}</pre>
  {:else}<Empty {loading} />{/if}
</section>
