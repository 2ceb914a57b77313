<script lang="ts">
  import { untrack } from "svelte";
  import { apiPath, get, type Row } from "../api.svelte";
  import { joined, labelOf } from "../format";
  import { UUID } from "../credentials";
  import { formsOfPlugins, kindOf, kinds, noun, pageOf, SCOPE, type FormSubject } from "../kinds";
  import Editor from "../editor/Editor.svelte";
  import { entryOf } from "../parts/lists/deckExport";
  import Top from "../parts/common/Top.svelte";
  import type { Entity } from "../responses";
  import { go, place, to } from "../router.svelte";
  import { availablePlugins, schemaOf } from "../schema";
  import { counted, selection } from "../selection.svelte";
  import { keepFresh, nameBy, saySaved } from "../state.svelte";
  import type { Parent } from "../yaml";

  /**
   * Creates an entity: `/create/routes?service=ID`, `/create/plugins/cors`, or below a parent,
   * `/create/key-auth?consumers=anna`. Edits those without a page of their own:
   * `/edit/key-auth/ID?consumers=anna`. Adds a plugin to all selected rows:
   * `/create/plugins/cors?for=selection`. With `?plugin=ID`, it returns to that plugin's page.
   */
  let { form }: { form: FormSubject } = $props();

  const { path, schema, parent } = untrack(() => form);
  const [action, , last] = place.segments;
  const [id, plugin] = action === "edit" ? [last] : [undefined, last];
  const kind = kindOf(path);
  const one = plugin ?? noun(schema);
  const verb = id ? "Edit" : plugin || !kind ? "Add" : "New";
  const owner = parent && place.query[parent.path];

  const isBulk = !!plugin && !parent && place.query.for === "selection";
  const targets = isBulk ? selection.pluginTargets : [];
  const targetText = counted(targets.map((target) => target.path));

  /** Foreign keys in the address, such as `?route=ID` or `?route=NAME`. */
  const preset: Row = Object.fromEntries(
    SCOPE.filter((name) => !id && place.query[name])
      .map((name) => [name, place.query[name]])
      .map(([name, key]) => [name, UUID.test(key) ? { id: key } : { name: key }]),
  );
  const scope = kinds.find((other) => preset[other.schema.replace(/s$/, "")]);
  const scopeId = scope ? place.query[scope.schema.replace(/s$/, "")] : "";
  const origin = UUID.test(place.query.plugin ?? "") ? place.query.plugin : "";
  const back = previousPage();

  function previousPage(): string {
    if (isBulk) return to(kindOf(targets[0]?.path ?? "")?.section ?? "services");
    if (origin) return to("plugins", origin);
    if (parent && owner) return to(parent.path, owner);
    return scope ? to(scope.path, scopeId) : to(kind?.path ?? "");
  }

  function previousTitle(): string {
    if (origin) return nameBy("plugins", origin, "name") || "Plugin";
    if (scope) return nameBy(scope.path, scopeId, scope.key) || scope.one;
    return kind?.many ?? "Overview";
  }

  const above = parent && owner ? apiPath`/${parent.path}/${owner}` : "";
  const collection = `${above}/${path}`;

  const crumbs: [string, string][] = $derived(
    parent && owner
      ? [
          [parent.many, to(parent.path)],
          [owner, back],
        ]
      : [[previousTitle(), back]],
  );

  let declared = $state.raw<Parent | undefined>(
    parent && { path: parent.path, entry: { [parent.key!]: owner } as Row },
  );
  keepFresh(async () => {
    if (!parent) return;
    const [fields, row] = await Promise.all([schemaOf(parent.schema), get<Entity>(above)]);
    declared = { path: parent.path, id: row.id, entry: entryOf(parent.path, fields, row) };
  });

  /** What a new plugin gets on its own page, such as `degraphql route`. */
  let later: string[] = $state.raw([]);
  keepFresh(async () => {
    const forms = plugin ? formsOfPlugins(await availablePlugins()) : [];
    later = forms.filter((each) => each.plugin === plugin).map((each) => noun(each.schema));
  });

  function done(row: Entity, response: Response) {
    // users of the Admin API and the like have no page
    const hasPage = kind && !isBulk && (later.length || (!parent && !scope));
    go(hasPage ? pageOf(path, row) : back);
    const added = isBulk ? `Added ${one} to ${targetText}` : `Added ${one}`;
    const text = verb === "New" ? `Created ${one} ${labelOf(row)}` : added;
    selection.clear();
    void saySaved(id ? "Saved" : text, row.id, response);
  }
</script>

<Top title="{verb} {one}" path={crumbs} />
<div class="pad title"><h1>{verb} {one}{targetText && ` to ${targetText}`}</h1></div>
{#if later.length}
  <p class="note gap-x">
    Afterwards, add {joined(later.map((each) => `${each}s`))} on the plugin's page.
  </p>
{/if}
{#if isBulk && !targets.length}
  <div class="void">
    <p class="mid">Nothing is selected any more. Select rows in a list first.</p>
    <p><a class="btn" href={to("services")}>Services & routes</a></p>
  </div>
{:else}
  <Editor
    kind={{ path, schema, one: plugin ? "plugin" : one, isCustom: !!form.plugin }}
    path={id ? collection + apiPath`/${id}` : collection}
    isNew={!id}
    {plugin}
    {preset}
    parent={declared}
    {targets}
    {done}
    cancel={() => go(back)}
  />
{/if}
