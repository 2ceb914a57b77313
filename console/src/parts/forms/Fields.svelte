<script lang="ts" module>
  /** What a nested record needs from the record that contains it. */
  export interface Outer {
    /** The text in the filter. */
    search?: string;
    usesRedis: boolean;
  }
</script>

<script lang="ts">
  import { untrack } from "svelte";
  import type { Row } from "../../api.svelte";
  import { capitalized } from "../../format";
  import { asList } from "../../json";
  import { isStream } from "../../routes";
  import { initial, isGroup, isNeeded, same, shown, type Field } from "../../schema";
  import { GENERAL } from "../../storeErrors";
  import { messagesOf } from "../../validation";
  import Control from "./Control.svelte";
  import Icon from "../common/Icon.svelte";
  import NumberInput, { numberProblem } from "./NumberInput.svelte";
  import Status from "../common/Status.svelte";

  /** The fields of a record. Those that nobody needs are folded, with their defaults. */
  interface Props {
    id: string;
    fields: Field[];
    value: Row;
    errors?: Row;
    /** The values that are saved, to mark the edited ones. */
    saved?: Row;
    /** Of a nested record. It tells apart lists with the same title. */
    label?: string;
    outer?: Outer;
  }
  let { id, fields, value = $bindable(), errors = {}, saved, label, outer }: Props = $props();

  /** Records with fewer fields than this aren't folded. */
  const FEW = 8;
  /** More folded fields than this have a filter. */
  const MANY = 20;
  /** The main fields of the two kinds of routes. */
  const OF_HTTP = ["hosts", "paths", "methods", "strip_path", "preserve_host"];
  const OF_STREAMS = ["snis", "sources", "destinations"];

  const isRedis = ({ name }: Field) => name === "redis";
  /** Whether each field configures a storage. Only one of them is used. */
  const areStorages = $derived(fields.some(isRedis) && fields.every((field) => field.fields));
  /** A nested record that names its important fields folds the others, however few. */
  const isRanked = $derived(!!outer && fields.some((field) => field.order !== undefined));
  const isShort = $derived(fields.length <= FEW && !areStorages && !isRanked);

  // decided once, so that nothing moves while people type
  const chosen = untrack(() =>
    fields.filter((field) => {
      const isSet = !same(field, value[field.name], initial(field));
      // a link can reset a field to its default
      const isChanged = !!saved && !same(field, value[field.name], saved[field.name]);
      const isForRedis = /\.redis\.(host|port|password)$/.test(`${id}.${field.name}`);
      const isListed = isForRedis || field.isAlternative || field.order !== undefined;
      return isShort || isSet || isChanged || isNeeded(field) || isListed;
    }),
  );
  /** Groups of numbers share a row, such as limits for several periods. */
  const numbers = untrack(() =>
    [...Map.groupBy(fields, (field) => field.group)].filter(
      ([group, own]) => group && own.every((field) => ["number", "integer"].includes(field.type)),
    ),
  );
  const others = untrack(() =>
    fields.filter((field) => !numbers.some(([group]) => group === field.group)),
  );
  /** Records and lists take much room, so those with values come before the empty ones. */
  function position(field: Field): number {
    const isFilled =
      (field.fields || field.elements) && !same(field, value[field.name], initial(field));
    return (
      field.order ??
      (isNeeded(field) || field.name === "name" ? -1 : isFilled ? Number.MAX_VALUE : Infinity)
    );
  }
  const always = others
    .filter((field) => chosen.includes(field))
    .sort((a, b) => position(a) - position(b) || 0);
  const folded = others.filter((field) => !chosen.includes(field));
  const usesRedis = $derived(
    outer?.usesRedis || always.some((field) => field.one_of && value[field.name] === "redis"),
  );
  const isStreamRoute = $derived(
    fields.some(({ name }) => name === "sources") && isStream(value.protocols),
  );
  /** Some fields appear below the others when one of those selects Redis, or a stream protocol. */
  const revealed = $derived(
    folded.filter(
      (field) =>
        (usesRedis && [field, ...(field.fields ?? [])].some(isRedis)) ||
        (isStreamRoute && OF_STREAMS.includes(field.name)),
    ),
  );
  const isUnused = ({ name }: Field) =>
    isStreamRoute && OF_HTTP.includes(name) && !asList(value[name]).length && !errors[name];
  const first = $derived([...always, ...revealed]);
  const rest = $derived(folded.filter((field) => !revealed.includes(field)));
  let sought = $state("");
  const search = $derived(sought.trim().toLowerCase());
  const hasOuterMatch = $derived(
    rest.some((field) => outer?.search && matches(field, outer.search)),
  );
  let isOpen = $derived(hasOuterMatch || untrack(() => id === "config" && !chosen.length));
  /** Inputs stay when they are folded again, with what is typed into them. */
  let hasBeenOpen = $state(false);
  $effect(() => {
    if (isOpen) hasBeenOpen = true;
  });
  const isWrong = $derived(rest.some((field) => errors?.[field.name]));
  function matches(field: Field, part: string, parent = id): boolean {
    const path = `${parent}.${field.name}`.toLowerCase();
    if (part.includes(".") && path.includes(part)) return true;
    const text = `${field.name} ${field.title} ${field.group ?? ""}`.toLowerCase();
    return text.includes(part) || !!field.fields?.some((inner) => matches(inner, part, path));
  }
  const found = $derived(rest.filter((field) => matches(field, search) || errors?.[field.name]));
  const defaults = $derived(
    rest
      .filter((field) => field.type !== "record" && shown(initial(field)) !== "none")
      .map((field) => `${field.name} ${shown(initial(field))}`)
      .join(" · "),
  );

  function isEdited(field: Field): boolean {
    return !!saved && !field.fields && !same(field, value[field.name], saved[field.name]);
  }

  /** Descriptions of Kong's schemas, without what the form shows anyway. */
  function hint(field: Field): string {
    const says = field.description ?? "";
    if (["name", "tags", "protocol"].includes(field.name) && /representing/.test(says)) return "";
    const plain = says.replace(
      /^An? (unique )?(string|integer|(set|array) of strings) representing (an? )?/,
      "",
    );
    return capitalized(plain.replaceAll("`", "").replace(/\[([^\]]+)\]\([^)]+\)/g, "$1"));
  }
</script>

{#snippet name(field: Field)}
  {field.title}
  <code>
    {#each field.name.split(/(?<=_)/) as part}{part}<wbr />{/each}
  </code>
{/snippet}
{#snippet wrong(texts: string[])}
  {#each texts as text}<p class="err">
      <Status is="bad" label="Error" /><span class={{ code: text.includes("\n") }}>{text}</span>
    </p>{/each}
{/snippet}
{#snippet row(field: Field, isHidden = false)}
  {const problem = $derived(errors?.[field.name])}
  {const texts = $derived(
    field.fields || field.elements?.fields
      ? [problem].flat().filter((text) => typeof text === "string")
      : messagesOf(problem),
  )}
  <div class={["field", { edited: isEdited(field) }]} style:display={isHidden ? "none" : null}>
    {#if isGroup(field)}
      <span class="label">{@render name(field)}</span>
    {:else}
      <label class="label" for="{id}.{field.name}">{@render name(field)}</label>
    {/if}
    <div>
      <Control
        {field}
        id="{id}.{field.name}"
        label={label && field.elements ? `${field.title} (${label})` : field.title}
        outer={{ search: search || outer?.search, usesRedis }}
        errors={problem}
        saved={saved?.[field.name]}
        bind:value={value[field.name]}
      />
      {@render wrong(texts)}
      {#if hint(field)}<p
          class="hint"
          style:white-space={field.name === "tags" ? "pre-line" : null}
        >
          {hint(field)}
        </p>{/if}
      {#if field.name === "snis" && fields.some(({ name }) => name === "cert") && !asList(value.snis)[0]}
        <p class="hint">
          Without an SNI, clients never get this certificate. A client certificate needs none.
        </p>
      {/if}
    </div>
  </div>
{/snippet}

{#if asList(errors[GENERAL]).length}
  <p class="note bad" role="alert" tabindex="-1">{messagesOf(errors[GENERAL]).join(". ")}</p>
{/if}
{#each numbers as [group, own]}
  <div class="field" role="group" aria-label={group}>
    <span class="label">{group}<code>{own[0].name} … {own.at(-1)!.name}</code></span>
    <div>
      <div class="periods">
        {#each own as field (field.name)}
          <label class={{ edited: isEdited(field) }}>
            <NumberInput
              class="input"
              placeholder="–"
              isWrong={!!errors?.[field.name]}
              bind:value={value[field.name]}
            />{field.name}
          </label>
        {/each}
      </div>
      {@render wrong(
        messagesOf(own.map(({ name }) => numberProblem(value[name]) || errors?.[name])),
      )}
    </div>
  </div>
{/each}
{#each first as field (field.name)}{@render row(field, isUnused(field))}{/each}
{#if rest.length}
  <details class="more" bind:open={() => isOpen || isWrong, (next) => (isOpen = next)}>
    <summary>
      <Icon name="right" /><span>{rest.length} more {rest.length === 1 ? "field" : "fields"}</span>
      <span class="dim cut">{defaults && `Defaults: ${defaults}`}</span>
    </summary>
    {#if hasBeenOpen || isWrong}
      {#if rest.length > MANY}
        <input
          class="input"
          type="search"
          aria-label="Find a field"
          placeholder="Find a field"
          bind:value={sought}
        />
        {#if !found.length}<p class="hint">No other field matches.</p>{/if}
      {/if}
      {#each rest as field, at (field.name)}
        {#if !sought && field.group !== rest[at - 1]?.group}<h2 class="part">
            {field.group ?? "Others"}
          </h2>{/if}
        {@render row(field, !found.includes(field))}
      {/each}
    {/if}
  </details>
{/if}
