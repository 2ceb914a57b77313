<script lang="ts">
  import type { Row } from "../api.svelte";
  import { idOf } from "../json";
  import { kindOf } from "../kinds";
  import type { Clash } from "../merge";
  import { readable, same, setAt, settings, valueAt, type Field } from "../schema";
  import { nameBy } from "../state.svelte";

  /** Both values of each field, side by side. The chosen one is in the document. */
  let { clashes, doc = $bindable() }: { clashes: Clash[]; doc: Row } = $props();

  const SIDES = [
    ["theirs", "Their change"],
    ["yours", "Your change"],
  ] as const;

  function text(field: Field, value: unknown): string {
    if (value && field.fields) return settings(field, value).join("\n") || "Defaults";
    if (value && field.reference) {
      const kind = kindOf(field.reference);
      return nameBy(kind?.path ?? field.reference, idOf(value), kind?.key);
    }
    // scripts may only differ at their end
    return value && field.multiline && !field.encrypted
      ? [value].flat().join("\n")
      : readable(field, value);
  }
</script>

<div class="note warn clashes" tabindex="-1">
  <p class="m" role="alert">
    The same {clashes.length > 1 ? "fields have" : "field has"} changed since you began
  </p>
  <p class="mid">Choose what to keep, and save again. All other changes are merged.</p>
  {#each clashes as clash (clash.path)}
    <fieldset>
      <legend class="label">
        {clash.field.title} <code>{clash.path}</code>
        {#if text(clash.field, clash.theirs) === text(clash.field, clash.yours)}
          <span class="mid">The difference is in a secret, or in a part that isn't shown.</span>
        {/if}
      </legend>
      {#each SIDES as [side, title]}
        <label class="opt">
          <input
            type="radio"
            name="clash-{clash.path}"
            checked={same(clash.field, valueAt(doc, clash.path), clash[side])}
            onchange={() => setAt(doc, clash.path, structuredClone(clash[side]))}
          />
          <span class="dim small">{title}</span>
          <code>{text(clash.field, clash[side])}</code>
        </label>
      {/each}
    </fieldset>
  {/each}
</div>
