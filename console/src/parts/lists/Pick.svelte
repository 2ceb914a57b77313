<script lang="ts">
  import { labelOf } from "../../format";
  import { selection, type Selected } from "../../selection.svelte";

  /** The cell with the check box of a row. `X` clicks it, too. `parts` are selected with it. */
  let { path, row, parts = [] }: Selected & { parts?: Selected[] } = $props();
</script>

<td class="pick">
  <label>
    <input
      type="checkbox"
      data-pick
      aria-label="Select {labelOf(row)}"
      checked={selection.has(row.id)}
      onchange={(event) => selection.set([{ path, row }, ...parts], event.currentTarget.checked)}
    />
  </label>
</td>
