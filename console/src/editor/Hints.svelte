<script lang="ts">
  import { NO_SERVICE } from "../hints";
  import { asList } from "../json";
  import Mistakes from "../parts/forms/Mistakes.svelte";
  import type { EntityWarning } from "../responses";
  import { setAt, valueAt } from "../schema";
  import { mayHavePeers } from "../state.svelte";
  import { afterPause } from "../typing";
  import { validate } from "../validation";
  import type { Draft } from "./draft.svelte";

  /** Likely mistakes in a draft. */
  let { draft }: { draft: Draft } = $props();

  /** Others are only checked when they are saved, as checking one can hash a password. */
  const VALIDATED = ["routes", "services", "upstreams", "plugins"];
  const PER_NODE = "per-node-limit";

  const { schema } = $derived(draft.kind);
  const sent = $derived(
    draft.isReady && VALIDATED.includes(schema) && JSON.stringify(draft.entity),
  );
  let warnings: EntityWarning[] = $state.raw([]);
  $effect(() => {
    const entity = sent;
    if (!entity) return;
    return afterPause(async (isCurrent) => {
      const found = await validate(schema, JSON.parse(entity));
      if (isCurrent()) warnings = found.warnings;
    });
  });

  function applies({ rule, field, value }: EntityWarning): boolean {
    if (rule === PER_NODE) return mayHavePeers();
    return value === null || asList(valueAt(draft.doc, field)).includes(value);
  }

  function correct({ field, value }: EntityWarning, better: string) {
    const list = asList(valueAt(draft.doc, field)).map((each) => (each === value ? better : each));
    setAt(draft.doc, field, list);
    draft.show(draft.format);
  }
</script>

{#if draft.knowsScope}
  <Mistakes {schema} plugin={draft.plugin} row={draft.whole} />
{/if}
{#if !draft.textError}
  {#each warnings.filter(applies) as warning}
    {const { rule, value, message, fix } = $derived(warning)}
    <p class={["note wrapped", { warn: rule !== PER_NODE }]} role="status">
      {#if value}<code>{value}</code>:{/if}
      {message}
      {#if fix}
        · <button type="button" class="link" onclick={() => correct(warning, fix.value)}>
          {fix.label}
        </button>
      {/if}
    </p>
  {/each}
  {#if schema === "routes" && draft.doc.service === null}
    <p class="note">Without a service, {NO_SERVICE}.</p>
  {/if}
{/if}
