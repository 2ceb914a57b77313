<script lang="ts">
  import { tick } from "svelte";
  import { count, date } from "../../format";
  import { asList, idOf } from "../../json";
  import { kindOf } from "../../kinds";
  import { pending } from "../../pending.svelte";
  import type { Certificate, Entity } from "../../responses";
  import { needs } from "../../roles";
  import { to } from "../../router.svelte";
  import { addressesOf, isStream } from "../../routes";
  import { initial, readable, same, schemaOf, settings, type Field } from "../../schema";
  import { nameBy, saySaved } from "../../state.svelte";
  import { validityOf } from "../../validity";
  import Editor from "../../editor/Editor.svelte";
  import Icon from "../common/Icon.svelte";
  import { chainOf } from "./chain";
  import Status from "../common/Status.svelte";
  import Waiting from "../forms/Waiting.svelte";

  /** The fields of an entity that differ from their defaults. */
  interface Props {
    schema: string;
    row: Entity;
    /** Whether values are edited in place. Then the most important defaults are listed too. */
    isEditable?: boolean;
  }
  let { schema, row, isEditable = false }: Props = $props();
  const IMPORTANT = [
    "protocol",
    "protocols",
    "port",
    "strip_path",
    "connect_timeout",
    "read_timeout",
    "retries",
  ];
  /** A route without a service can be correct, as that of an MCP listener is. */
  const ANSWERED = "only plugins answer its requests";
  const BESIDE = ["name", "username", "tags", "enabled"];

  let fields: Field[] = $state.raw([]);
  /** The fields of vaults and plugins depend on their name. */
  const variant = $derived((["vaults", "plugins"].includes(schema) && row.name) || undefined);
  $effect(() => void schemaOf(schema, variant).then((found) => (fields = found)));

  const set = $derived(
    fields
      .filter(
        (field) =>
          !BESIDE.includes(field.name) &&
          !(field.name === "strip_path" && isStream(row.protocols)) &&
          !(field.multiline && field.type === "string") &&
          row[field.name] !== undefined &&
          // an empty field differs from its default, if it has one
          (isKept(field) || (row[field.name] ?? initial(field)) !== null) &&
          (isKept(field) ||
            !same(field, row[field.name], initial(field)) ||
            pending.affects(row.id, field.name) ||
            (isEditable && IMPORTANT.includes(field.name))),
      )
      .sort((a, b) => (a.order ?? fields.length) - (b.order ?? fields.length)),
  );

  /** The name of the field that is being edited. */
  let edited = $state("");

  function isRouteService(field: Field): boolean {
    return schema === "routes" && field.name === "service";
  }

  /** Whether a field is listed even if it is empty. */
  function isKept(field: Field): boolean {
    return field.name === edited || isRouteService(field);
  }

  async function close() {
    const button = `edit-${edited}`;
    edited = "";
    await tick();
    document.getElementById(button)?.focus();
  }

  function saved(changed: Entity, response: Response) {
    void close();
    void saySaved("Saved", changed.id, response);
  }
</script>

{#snippet pencil(name: string, title: string)}
  {#if !pending.creates(row.id)}<Waiting id={row.id} field={name} />{/if}
  {#if isEditable}
    <button
      type="button"
      class="icon"
      id="edit-{name}"
      aria-label="Edit {title}"
      disabled={!!edited}
      onclick={() => (edited = name)}
      {@attach needs("update", kindOf(schema)?.path ?? schema)}
    >
      <Icon name="edit" />
    </button>
  {/if}
{/snippet}
{#snippet form(title: string)}
  {const kind = $derived(kindOf(schema)!)}
  <dt class="hidden">{title}</dt>
  <dd class="whole">
    <Editor {kind} path="/{kind.path}/{row.id}" only={edited} done={saved} cancel={close} />
  </dd>
{/snippet}

<dl class={["facts", { editable: isEditable }]}>
  {#if row.details?.not_after}
    {const { is, label, days, flaw } = $derived(validityOf(row as Certificate))}
    <dt>Expires</dt>
    <dd class={is}>
      <Status {is} {label} />
      {date(row.details.not_after)}, {days < 0 ? "expired" : `in ${count(days, "day")}`}{flaw &&
        ` · ${flaw}`}
    </dd>
    <dt>Issuer</dt>
    <dd>{row.details.issuer}</dd>
    {#if row.snis && chainOf(row.cert)}
      <dt>Chain</dt>
      <dd>{chainOf(row.cert)}</dd>
    {/if}
    <dt>Key</dt>
    <dd>{row.details.key}</dd>
    {#if row.details.names?.length}
      <dt>Names</dt>
      <dd>{row.details.names.join(", ")}</dd>
    {/if}
  {/if}
  {#each set as field (field.name)}
    {const value = $derived(row[field.name])}
    {#if edited === field.name}{@render form(field.title)}{:else}
      <dt>{field.title}</dt>
      <dd>
        {#if value === null && isRouteService(field)}<span class="dim">None: {ANSWERED}</span>
        {:else if value === null}<span class="dim">None</span>
        {:else if field.type === "foreign"}
          {const kind = $derived(kindOf(field.reference!))}
          <a class="m" href={to(kind?.path ?? field.reference!, idOf(value))}>
            {nameBy(kind?.path ?? field.reference!, idOf(value), kind?.key)}
          </a>
        {:else if ["hosts", "paths", "methods"].includes(field.name)}
          {#each asList(value) as each, at}{at ? ", " : ""}<code>{each}</code>{/each}
        {:else if field.name === "sources" || field.name === "destinations"}<code>
            {addressesOf(row[field.name])}
          </code>
        {:else if field.fields}
          {#each settings(field, value) as each}<div>{each}</div>{/each}
        {:else}{readable(field, value)}{/if}
        {@render pencil(field.name, field.title)}
      </dd>{/if}
  {/each}
  {#if edited === "tags"}{@render form("Tags")}
  {:else if row.tags?.length || isEditable}
    <dt>Tags</dt>
    <dd class="row wrap">
      {#each row.tags ?? [] as tag}<span class="chip">{tag}</span>{:else}<span class="dim">
          None
        </span>{/each}
      {@render pencil("tags", "Tags")}
    </dd>
  {/if}
  {#if row.created_at}<dt>Created</dt>
    <dd>{date(row.created_at)}</dd>{/if}
  <dt>ID</dt>
  <dd><code class="dim">{row.id}</code></dd>
</dl>
