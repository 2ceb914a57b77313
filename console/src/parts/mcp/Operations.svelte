<script lang="ts">
  import type { SvelteSet } from "svelte/reactivity";
  import { capitalized, count, number } from "../../format";
  import type { OpenApiOperation } from "../../responses";

  /** The operations of an OpenAPI description. `chosen` has the names of those that people pick. */
  let { operations, chosen }: { operations: OpenApiOperation[]; chosen: SvelteSet<string> } =
    $props();

  const PAGE = 25;
  let size = $state(PAGE);
  let filter = $state("");

  const tools = $derived(operations.filter(({ skipped }) => !skipped));
  const skipped = $derived(operations.filter(({ skipped }) => skipped));
  const matching = $derived.by(() => {
    const words = filter.toLowerCase().split(/\s+/);
    return tools.filter(({ name, method, path, tags }) => {
      const text = [name, method, path, ...tags].join(" ").toLowerCase();
      return words.every((word) => text.includes(word));
    });
  });

  function choose(some: OpenApiOperation[], isChosen: boolean) {
    for (const { name } of some) {
      if (isChosen) chosen.add(name);
      else chosen.delete(name);
    }
  }

  /** Enter in the filter would create the tools that are selected so far. */
  function keepFromSubmitting(event: KeyboardEvent) {
    if (event.key === "Enter") event.preventDefault();
  }
</script>

<div class="row wrap">
  <input
    class="input grow"
    type="search"
    aria-label="Filter tools"
    placeholder="Name, method, path or tag"
    bind:value={filter}
    onkeydown={keepFromSubmitting}
  />
  <button type="button" class="btn" onclick={() => choose(matching, true)}>
    Select {number(matching.length)}
  </button>
  <button type="button" class="btn" onclick={() => chosen.clear()}>Clear selection</button>
</div>
<ul class="operations" aria-label="Tools">
  {#each matching.slice(0, size) as tool (tool.name)}
    <li>
      <label>
        <input
          type="checkbox"
          checked={chosen.has(tool.name)}
          onchange={(event) => choose([tool], event.currentTarget.checked)}
        />
        <span>
          <b class="m">{tool.name}</b><br /><code class="dim">{tool.method} {tool.path}</code>
          {#if tool.summary}<br /><span class="mid">{tool.summary}</span>{/if}
          {#if tool.shortened}
            <br /><span class="warn">
              Its schema is too large, so deeper fields accept any value.
            </span>
          {/if}
          {#each tool.warnings as warning}<br /><span class="warn">{warning}</span>{/each}
        </span>
      </label>
    </li>
  {/each}
</ul>
<p class="hint">
  <span role="status">{number(chosen.size)} of {count(tools.length, "tool")} selected</span>
  {#if matching.length > size}
    · <button type="button" class="link" onclick={() => (size += 4 * PAGE)}>Show more</button>
  {/if}
</p>

{#if skipped.length}
  <details class="spaced" open={skipped.length <= 5}>
    <summary class="warn">{count(skipped.length, "operation")} skipped</summary>
    <ul class="operations" aria-label="Skipped operations">
      {#each skipped as { name, method, path, skipped: reason } (name)}
        <li>
          <b class="m">{name}</b><br /><code class="dim">{method} {path}</code>
          <br /><span class="mid">{capitalized(reason ?? "")}</span>
        </li>
      {/each}
    </ul>
  </details>
{/if}
