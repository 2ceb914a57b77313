<script lang="ts">
  import { untrack } from "svelte";
  import { apiPath, get, type Row } from "../api.svelte";
  import { labelOf } from "../format";
  import { UUID } from "../credentials";
  import { kindOf, kinds, noun, pageOf, SCOPE, type FormSubject } from "../kinds";
  import Editor from "../parts/Editor.svelte";
  import { entryOf } from "../parts/export";
  import Top from "../parts/Top.svelte";
  import { go, place, to } from "../router.svelte";
  import { schemaOf } from "../schema";
  import { counted, selection } from "../selection.svelte";
  import { keepFresh, nameBy, saySaved } from "../state.svelte";
  import type { Parent } from "../yaml";

  /**
   * Creates an entity: `/create/routes?service=ID`, `/create/plugins/cors`, or below a parent,
   * `/create/key-auth?consumers=anna`. Edits those without a page of their own:
   * `/edit/key-auth/ID?consumers=anna`. Adds a plugin to all selected rows:
   * `/create/plugins/cors?for=selection`.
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
  const back = isBulk
    ? to(kindOf(targets[0]?.path ?? "")?.section ?? "services")
    : parent && owner
      ? to(parent.path, owner)
      : scope
        ? to(scope.path, scopeId)
        : to(kind?.path ?? "");
  const above = parent && owner ? apiPath`/${parent.path}/${owner}` : "";
  const collection = `${above}/${path}`;

  const crumbs: [string, string][] = $derived(
    parent && owner
      ? [
          [parent.many, to(parent.path)],
          [owner, back],
        ]
      : [
          [
            scope
              ? nameBy(scope.path, scopeId, scope.key) || scope.one
              : (kind?.many ?? "Overview"),
            back,
          ],
        ],
  );

  let declared = $state.raw<Parent | undefined>(
    parent && { path: parent.path, entry: { [parent.key!]: owner } as Row },
  );
  keepFresh(async () => {
    if (!parent) return;
    const [fields, row] = await Promise.all([schemaOf(parent.schema), get(above)]);
    declared = { path: parent.path, id: row.id, entry: entryOf(parent.path, fields, row) };
  });

  function done(row: Row, response: Response) {
    // users of the Admin API and the like have no page
    const hasPage = kind && !parent && !scope && !isBulk;
    go(hasPage ? pageOf(path, row) : back);
    const added = isBulk ? `Added ${one} to ${targetText}` : `Added ${one}`;
    const text = verb === "New" ? `Created ${one} ${labelOf(row)}` : added;
    selection.clear();
    void saySaved(id ? "Saved" : text, row.id, response);
  }
</script>

<Top title="{verb} {one}" path={crumbs} />
<div class="pad title"><h1>{verb} {one}{targetText && ` to ${targetText}`}</h1></div>
{#if isBulk && !targets.length}
  <div class="void">
    <p class="mid">Nothing is selected any more. Select rows in a list first.</p>
    <p><a class="btn" href={to("services")}>Services & routes</a></p>
  </div>
{:else}
  <Editor
    kind={{ path, schema, one: plugin ? "plugin" : one }}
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
