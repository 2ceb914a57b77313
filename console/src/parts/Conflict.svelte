<script lang="ts">
  import { allowed, get, request, type Row } from "../api.svelte";
  import { confirmed } from "../confirm.svelte";
  import { capitalized, labelOf } from "../format";
  import { kindOf, noun } from "../kinds";
  import { health } from "../live.svelte";
  import { to } from "../router.svelte";
  import { sayError, saySaved } from "../state.svelte";
  import Delete from "./Delete.svelte";
  import VersionDiff from "./VersionDiff.svelte";
  import Status from "./Status.svelte";

  /** An entry of `/cluster/conflicts`, with a button for each way to resolve it. */
  let { conflict }: { conflict: Row } = $props();

  /** Null if the cluster has dropped the entity. Undefined until it is loaded. */
  let current = $state.raw<Row | null>();
  /** The Admin API only has targets below their upstream. */
  const above = $derived(
    conflict.kind === "targets"
      ? `/upstreams/${(current?.body ?? conflict.body)?.upstream.id}`
      : "",
  );
  const collection = $derived(`${above}/${conflict.kind}`);
  const path = $derived(`${collection}/${conflict.id}`);
  $effect(() => {
    allowed(get(`/cluster/history/${conflict.kind}/${conflict.id}`), { versions: [] }).then(
      ({ versions }) => (current = versions.find((version: Row) => version.current) ?? null),
      () => {},
    );
  });

  /** Whether another version has won. Otherwise, the entity clashes with another entity. */
  const isReplaced = $derived(!!current?.body && current.stamp !== conflict.stamp);
  /** The fields that differ. */
  const lost = $derived(
    Object.entries((conflict.body ?? {}) as Row).filter(
      ([name, value]) =>
        !name.endsWith("_at") && JSON.stringify(value) !== JSON.stringify(current?.body?.[name]),
    ),
  );
  /** The gateway hides secrets, so a version with some can't be restored from here. */
  const hasSecrets = $derived(JSON.stringify(conflict.body).includes("******"));

  function nodeOf({ node }: Row): string {
    return health.nodes.find((member) => member.id === node)?.name ?? node.slice(0, 8);
  }

  async function resolve(method: string, address: string, fields: Row) {
    try {
      if (!(await confirmed("Resolve conflict", [method, address, fields]))) return;
      const [, response] = await request(method, address, fields);
      await saySaved("Resolved", conflict.id, response);
    } catch (failure) {
      sayError(failure);
    }
  }
</script>

<div class="panel conflict stack">
  <p>
    <Status is="warn" label="conflict" />
    <b class="m">{capitalized(noun(conflict.kind))} {labelOf(conflict.body ?? conflict)}</b>
    <span class="dim">{capitalized(conflict.reason)}</span>
  </p>
  {#if current && isReplaced}
    <p class="dim small">How the version of {nodeOf(conflict)} differs from the active one:</p>
    <VersionDiff before={current.body} after={conflict.body} />
    {#if hasSecrets}
      <p class="note warn">
        Secrets are hidden, and may differ too. To keep the version of {nodeOf(conflict)}, edit the
        {noun(conflict.kind)} and type them again.
      </p>
    {/if}
    <div class="row wrap">
      <button type="button" class="btn" onclick={() => resolve("PATCH", path, {})}>
        Keep {nodeOf(current)} version
      </button>
      {#if conflict.body && !hasSecrets}
        <button
          type="button"
          class="btn"
          onclick={() => resolve("PATCH", path, Object.fromEntries(lost))}
        >
          Keep {nodeOf(conflict)} version
        </button>
      {/if}
    </div>
  {:else if current?.body}
    <div class="row wrap">
      {#if kindOf(conflict.kind)}
        <a class="btn" href={to(conflict.kind, conflict.id, "edit")}>Edit and keep both</a>
      {/if}
      <Delete {path} one={noun(conflict.kind)} row={current.body} done={() => {}} />
    </div>
  {:else if current !== undefined && conflict.body}
    <p class="dim small">It no longer exists. This was the version of {nodeOf(conflict)}:</p>
    <VersionDiff before={null} after={conflict.body} />
    {#if hasSecrets}
      <p class="note warn">
        Secrets are hidden. To restore the {noun(conflict.kind)}, create it and type them again.
      </p>
    {:else}
      <div class="row">
        <button
          type="button"
          class="btn"
          onclick={() => resolve("POST", collection, { ...conflict.body, id: conflict.id })}
        >
          Create again
        </button>
      </div>
    {/if}
  {/if}
</div>
