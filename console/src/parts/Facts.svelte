<script lang="ts">
  import type { Row } from "../api.svelte";
  import { count, date, expiry } from "../format";
  import { kindOf } from "../kinds";
  import { to } from "../router.svelte";
  import { initial, readable, same, schemaOf, settings, type Field } from "../schema";
  import { nameBy } from "../state.svelte";
  import Status from "./Status.svelte";

  /** The fields of an entity that differ from their defaults. */
  let { schema, row }: { schema: string; row: Row } = $props();
  const BESIDE = ["name", "username", "tags", "enabled"];

  let fields: Field[] = $state.raw([]);
  $effect(() => void schemaOf(schema).then((found) => (fields = found)));

  const set = $derived(
    fields
      .filter(
        (field) =>
          !BESIDE.includes(field.name) &&
          !(field.multiline && field.type === "string") &&
          (row[field.name] ?? null) !== null &&
          !same(field, row[field.name], initial(field)),
      )
      .sort((a, b) => (a.order ?? fields.length) - (b.order ?? fields.length)),
  );
</script>

<dl class="facts">
  {#if row.details?.not_after}
    {const { is, label, days } = $derived(expiry(row))}
    <dt>Expires</dt>
    <dd class={is}>
      <Status {is} {label} />
      {date(row.details.not_after)}, {days < 0 ? "expired" : `in ${count(days, "day")}`}
    </dd>
    <dt>Issuer</dt>
    <dd>{row.details.issuer}</dd>
    <dt>Key</dt>
    <dd>{row.details.key}</dd>
    {#if row.details.names?.length}
      <dt>Names</dt>
      <dd>{row.details.names.join(", ")}</dd>
    {/if}
  {/if}
  {#each set as field}
    {const value = $derived(row[field.name])}
    <dt>{field.title}</dt>
    <dd>
      {#if field.type === "foreign"}
        {const kind = $derived(kindOf(field.reference!))}
        <a class="m" href={to(kind?.path ?? field.reference!, value.id)}>
          {nameBy(kind?.path ?? field.reference!, value.id, kind?.key)}
        </a>
      {:else if ["hosts", "paths", "methods"].includes(field.name)}
        {#each value as each}<code>{each}</code>{" "}{/each}
      {:else if field.fields}
        {#each settings(field, value) as each}<div>{each}</div>{/each}
      {:else}{readable(field, value)}{/if}
    </dd>
  {/each}
  {#if row.tags?.length}
    <dt>Tags</dt>
    <dd class="row wrap">
      {#each row.tags as tag}<span class="chip">{tag}</span>{/each}
    </dd>
  {/if}
  {#if row.created_at}<dt>Created</dt>
    <dd>{date(row.created_at)}</dd>{/if}
  <dt>ID</dt>
  <dd><code class="dim">{row.id}</code></dd>
</dl>
