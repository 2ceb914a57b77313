<script lang="ts">
  import { labelOf } from "../../format";
  import { selection, type Selected } from "../../selection.svelte";

  /** The cell with the check box of a row. `X` clicks it, too. */
  let { path, row }: Selected = $props();
</script>

<td class="pick">
  <label>
    <input
      type="checkbox"
      data-pick
      aria-label="Select {labelOf(row)}"
      checked={selection.has(row.id)}
      onchange={(event) => selection.set([{ path, row }], event.currentTarget.checked)}
    />
  </label>
</td>
