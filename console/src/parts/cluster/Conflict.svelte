<script lang="ts">
  import { allowed, get, request, type Row, type ApiError } from "../../api.svelte";
  import { accepted, confirmed } from "../../confirm.svelte";
  import { capitalized, labelOf, timeOfDay, utc } from "../../format";
  import { idOf } from "../../json";
  import { kindOf, noun, SCOPE } from "../../kinds";
  import { gatewayTime } from "../../clock.svelte";
  import { health } from "../../live.svelte";
  import type { ClusterConflict, Entity, RecordVersion } from "../../responses";
  import { needs } from "../../roles";
  import { to } from "../../router.svelte";
  import { nameBy, say, sayError, saySaved } from "../../state.svelte";
  import Delete from "../forms/Delete.svelte";
  import VersionDiff from "../history/VersionDiff.svelte";
  import Status from "../common/Status.svelte";

  /** An entry of `/cluster/conflicts`, with a button for each way to resolve it. */
  let { conflict }: { conflict: ClusterConflict } = $props();

  const PARENTS = [...SCOPE, "upstream"];
  const NAMES = ["name", "username", "custom_id"] as const;
  /** The entities that can't be written by their ID. */
  const INDIRECT = /^(rbac_(role_|user_|ended_)|consumer_group_consumers|acme_|oauth2_auth)/;

  const one = $derived(noun(conflict.entity));
  const name = $derived(`${one} ${labelOf(conflict.body ?? conflict)}`);
  const record = $derived(`${conflict.entity}/${conflict.id}`);
  const isWritable = $derived(!INDIRECT.test(conflict.entity));
  const { other, reason } = $derived(conflict);
  const [opening, ending] = $derived(other ? reason.split(`${other.kind}/${other.id}`) : [reason]);

  /** Null if the cluster has dropped the entity. Undefined until it is loaded. */
  let current = $state.raw<RecordVersion | null>();
  /** The Admin API only has targets below their upstream. */
  const above = $derived(
    conflict.kind === "targets"
      ? `/upstreams/${(current?.body ?? conflict.body)?.upstream?.id}`
      : "",
  );
  const collection = $derived(`${above}/${conflict.kind}`);
  const path = $derived(`${collection}/${conflict.id}`);
  /** The entity that has kept a name which this one has too. */
  let holder = $state.raw<Entity | null>(null);
  $effect(() => {
    const twin = other?.kind === conflict.kind && currentOf(other.id);
    Promise.all([currentOf(conflict.id), twin]).then(
      ([own, theirs]) => ([current, holder] = [own, theirs ? theirs.body : null]),
      () => {},
    );
  });

  async function currentOf(id: string): Promise<RecordVersion | null> {
    const found = await allowed(get(`/cluster/history/${conflict.entity}/${id}`), null);
    return found?.versions.find((version) => version.current) ?? null;
  }

  /** The names that both have, and what is typed for each. */
  const shared = $derived(NAMES.filter((at) => holder?.[at] && holder[at] === conflict.body?.[at]));
  const renamed: Record<string, string> = $state({});

  /** There is no undo, as a revert can't restore a duplicate. */
  async function rename(event: SubmitEvent) {
    event.preventDefault();
    await request("PATCH", path, renamed).then(() => say({ text: `Renamed ${one}` }), sayError);
  }

  /** Whether another version has won. Otherwise, the entity clashes with another entity. */
  const isReplaced = $derived(!!current?.body && current.stamp !== conflict.stamp);
  /** The fields that differ. */
  const lost = $derived(
    Object.entries(conflict.body ?? {}).filter(
      ([name, value]) =>
        !name.endsWith("_at") && JSON.stringify(value) !== JSON.stringify(current?.body?.[name]),
    ),
  );
  /** The gateway hides secrets, so a version with some can't be restored from here. */
  const hasSecrets = $derived(JSON.stringify(conflict.body).includes("******"));

  function nodeOf({ node }: ClusterConflict | RecordVersion): string {
    return health.nodes.find((member) => member.id === node)?.name ?? node?.slice(0, 8) ?? "";
  }

  function withExpiry({ body, ends_at }: ClusterConflict | RecordVersion): Entity | null {
    return body && ends_at ? { ...body, expires: utc(ends_at / 1000) } : body;
  }

  /** The field that restores the expiry of the lost version. */
  function lostTtl(): Row {
    if (!conflict.ends_at) return current?.ends_at ? { ttl: 0 } : {};
    return { ttl: Math.max(1, Math.round(conflict.ends_at / 1000 - gatewayTime())) };
  }

  async function deleteInactive() {
    const [text, address] = [`Deleted ${name}`, `/cluster/conflicts/${record}`];
    const effect = `This deletes the ${name} that isn't in effect, and all that belongs to it.`;
    try {
      if (!(await accepted(`Delete ${one}`, [effect, "This can't be reverted."]))) return;
      await request("DELETE", address);
      // no undo: a revert can't restore a duplicate or an orphan
      say({ text });
    } catch (failure) {
      const isResolved = (failure as ApiError).status === 404;
      sayError(isResolved ? "Nothing was deleted: it is in effect now, or already gone" : failure);
    }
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

{#snippet reference(kind: string, id: string)}
  {const start = $derived(id.slice(0, 8))}
  {const known = $derived(kindOf(kind) ? nameBy(kind, id, kindOf(kind)?.key) : "")}
  {kind === conflict.kind ? one : noun(kind)}
  <!-- a missing entity has neither a name nor a page -->
  {#if known && known !== start}<a class="link" href={to(kind, id)}>{known}</a>{:else}{start}{/if}
{/snippet}

<div class="panel conflict stack">
  <p>
    <Status is="warn" label="conflict" />
    <b class="m">{capitalized(name)}</b>
    {#each PARENTS.filter((field) => idOf(conflict.body?.[field])) as field}
      {" "}of {@render reference(`${field}s`, idOf(conflict.body?.[field]))}
    {/each}
  </p>
  <p class="dim">
    {capitalized(opening || "the ")}{#if other}{@render reference(
        other.kind,
        other.id,
      )}{/if}{ending}
  </p>
  {#if current?.body && current.inactive}
    <p class="dim small">
      It isn't in effect and can't be edited. It can take effect later, unless you delete it.
    </p>
    <VersionDiff before={null} after={withExpiry(conflict)} />
    <div class="row">
      <button
        type="button"
        class="btn risk"
        onclick={deleteInactive}
        {@attach needs("delete", `/cluster/conflicts/${record}`)}
      >
        Delete
      </button>
    </div>
  {:else if current?.body && !current.effective}
    <p class="dim small">It isn't in effect: {current.reasons.join("; ")}.</p>
  {:else if current !== undefined && !isWritable}
    <VersionDiff before={current && withExpiry(current)} after={withExpiry(conflict)} />
    <p class="dim small">To resolve this, set the {one} again with the Admin API.</p>
  {:else if current && isReplaced}
    <p class="dim small">
      The version from {nodeOf(current)} ({timeOfDay(current.at / 1000)}) is active. The one from
      {nodeOf(conflict)} ({timeOfDay((conflict.at ?? 0) / 1000)}) would change this:
    </p>
    <VersionDiff before={withExpiry(current)} after={withExpiry(conflict)} />
    {#if hasSecrets}
      <p class="note warn">
        Secrets are hidden, and may differ too. To keep the version of {nodeOf(conflict)}, edit the
        {one} and type them again.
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
          onclick={() => resolve("PATCH", path, { ...Object.fromEntries(lost), ...lostTtl() })}
        >
          Keep {nodeOf(conflict)} version
        </button>
      {/if}
    </div>
  {:else if current?.body}
    {#if holder}
      <p class="dim small">This is how it differs from the {one} that has kept the name:</p>
      <VersionDiff before={holder} after={conflict.body} />
    {/if}
    <form class="row wrap" onsubmit={rename}>
      {#each shared as field}
        {const label = $derived(`New ${field.replace("_id", " ID")}`)}
        <input
          class="input short"
          required
          aria-label={label}
          placeholder={label}
          bind:value={renamed[field]}
        />
      {/each}
      {#if shared.length}
        <button class="btn" {@attach needs("update", path)}>Rename and keep both</button>
      {:else if kindOf(conflict.kind)}
        <a class="btn" href={to(conflict.kind, conflict.id, "edit")}>Edit and keep both</a>
      {/if}
      <Delete {path} {one} row={current.body} isDuplicate done={() => {}} />
    </form>
  {:else if current !== undefined && conflict.body}
    <p class="dim small">It no longer exists. This was the version of {nodeOf(conflict)}:</p>
    <VersionDiff before={null} after={withExpiry(conflict)} />
    {#if hasSecrets}
      <p class="note warn">
        Secrets are hidden. To restore the {one}, create it and type them again.
      </p>
    {:else}
      <div class="row">
        <button
          type="button"
          class="btn"
          onclick={() =>
            resolve("POST", collection, { ...conflict.body, ...lostTtl(), id: conflict.id })}
        >
          Create again
        </button>
      </div>
    {/if}
  {/if}
</div>
