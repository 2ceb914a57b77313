<script lang="ts">
  import { all } from "../api.svelte";
  import { idOf } from "../json";
  import { kindOf, SCOPE } from "../kinds";
  import { summaryOf } from "../limits";
  import Empty from "../parts/lists/Empty.svelte";
  import Filter from "../parts/lists/Filter.svelte";
  import List, { type Column } from "../parts/lists/List.svelte";
  import SavedViews from "../parts/lists/SavedViews.svelte";
  import { unsupportedScope } from "../parts/forms/scopes";
  import Status from "../parts/common/Status.svelte";
  import Tabs from "../parts/common/Tabs.svelte";
  import Time from "../parts/common/Time.svelte";
  import { ownerOf } from "../owners";
  import Owner from "../parts/common/Owner.svelte";
  import Top from "../parts/common/Top.svelte";
  import type { AvailablePlugin, Entity } from "../responses";
  import { none } from "../roles";
  import { go, place, to, withQuery } from "../router.svelte";
  import { availablePlugins, matchingPlugins } from "../schema";
  import { counted, selection } from "../selection.svelte";
  import { keepFresh, nameBy } from "../state.svelte";

  /** What a new plugin applies to, if the page was opened from there. */
  const given = $derived(SCOPE.filter((name) => place.query[name]));
  const scope = $derived(given.at(0));
  const target = $derived(kindOf(`${scope}s`));
  const isList = $derived(place.query.view === "used");
  /** For the selected rows of another list. */
  const isBulk = $derived(place.query.for === "selection");
  const query = $derived(
    isBulk
      ? "?for=selection"
      : scope
        ? `?${new URLSearchParams(given.map((name) => [name, place.query[name]]))}`
        : "",
  );

  let used: Entity[] = $state.raw([]);
  let available: AvailablePlugin[] = $state.raw([]);
  const loading = keepFresh(async () => {
    available = await availablePlugins();
    used = await all("/plugins");
  });
  const uses = $derived(Map.groupBy(used, (plugin) => plugin.name));

  const found = $derived(matchingPlugins(available, place.query.q ?? ""));
  const needed = $derived(
    isBulk ? selection.pluginTargets.map(({ path }) => path.slice(0, -1)) : given,
  );
  /** The plugins by the needed scope that they don't support, if any. */
  const byUnsupported = $derived(
    Map.groupBy(found, (plugin) => needed.find((name) => !plugin.scopes[name])),
  );
  const shelves = $derived(
    [...Map.groupBy(byUnsupported.get(undefined) ?? [], (plugin) => plugin.group)].map(
      ([group, plugins]) => ({
        group,
        plugins: plugins.sort((a, b) => a.name.localeCompare(b.name)),
      }),
    ),
  );

  /** Opens the shortest name that starts with what was typed, or else the first match. */
  function pick() {
    const names = shelves.flatMap(({ plugins }) => plugins.map(({ name }) => name));
    const typed = place.query.q.trim().toLowerCase().replaceAll(" ", "-");
    const closest = names
      .filter((name) => name.startsWith(typed))
      .sort((a, b) => a.length - b.length);
    const picked = closest[0] ?? names[0];
    if (picked) go(to("create", "plugins", picked) + query);
  }

  const columns: Column[] = [
    { title: "Plugin", field: "name", cell: name },
    { title: "Applies to", cell: applies },
    { title: "Configuration", class: "above-900", cell: settings },
    { title: "Changed", field: "updated_at", class: "w3 above-900", cell: time },
  ];
</script>

{#snippet name(row: Entity)}
  <span class="row">
    <Status is={row.enabled ? "ok" : "off"} label={row.enabled ? "enabled" : "disabled"} />
    <a class="m" href={to("plugins", row.id)}>{row.name}</a>
    <Owner owner={ownerOf(row)} />
    {#if row.instance_name}<span class="dim cut">{row.instance_name}</span>{/if}
  </span>
{/snippet}
{#snippet applies(row: Entity)}
  {const own = $derived(SCOPE.filter((each) => row[each]))}
  {#each own as each}
    {const kind = $derived(kindOf(`${each}s`)!)}
    <span class="dim">{each.replace("consumer_", "")}</span>
    <a href={to(kind.path, idOf(row[each]))}>
      {nameBy(kind.path, idOf(row[each]), kind.key) || "…"}
    </a>{" "}
  {:else}<span class="dim">All routes</span>{/each}
{/snippet}
{#snippet settings(row: Entity)}<span class="dim">{summaryOf(row.details)}</span>{/snippet}
{#snippet time(row: Entity)}<span class="dim"><Time at={row.updated_at ?? 0} /></span>{/snippet}
{#snippet empty()}
  <h2>{none("No plugins in use yet", "plugins")}</h2>
  <p><a class="btn solid" href={to("plugins")}>Available plugins</a></p>
{/snippet}

{#if isBulk}
  <Top title="Add plugin to {counted(selection.pluginTargets.map(({ path }) => path))}" />
{:else if scope && target}
  <Top
    title="Add plugin"
    path={[
      [
        nameBy(target.path, place.query[scope], target.key) || target.one,
        to(target.path, place.query[scope]),
      ],
    ]}
  />
  <h1 class="hidden">Add plugin</h1>
{:else}
  <Top title="Plugins" />
{/if}
{#if !scope && !isBulk}
  <Tabs
    label="Views"
    tabs={[
      {
        name: "Available",
        href: withQuery({ view: "", sort: "" }),
        isCurrent: !isList,
        count: available.length || undefined,
      },
      {
        name: "In use",
        href: withQuery({ view: "used" }),
        isCurrent: isList,
        count: loading.isDone ? used.length : undefined,
      },
    ]}
  >
    <SavedViews />
  </Tabs>
{/if}
<div class="bar">
  <Filter
    label={isList
      ? "Search by name or tag"
      : "Search by name or purpose, such as “token” or “header”"}
    isFocused={!!scope || isBulk}
    submit={isList ? undefined : pick}
  />
</div>
{#if isList}
  <List path="/plugins" query="&details=1" {columns} one="plugin" sort="name" {empty} />
{:else if available.length}
  {#each shelves as { group, plugins }}
    <section class="shelf">
      <h2>{group}</h2>
      <div class="plugs">
        {#each plugins as { name, title }}
          {const number = $derived(uses.get(name)?.length)}
          <a class="plug" data-row href={to("create", "plugins", name) + query}>
            <b class="m">{name}</b>
            {#if number}<span class="n">{number} in use</span>{/if}
            <span class="w">{title}</span>
          </a>
        {/each}
      </div>
    </section>
  {/each}
  {#each byUnsupported as [unsupported, plugins]}
    {#if unsupported}
      {const reason = $derived(
        unsupportedScope(plugins.map(({ name }) => name).sort(), unsupported),
      )}
      <div class="region"><p class="note" role="status">{reason.message} {reason.hint}</p></div>
    {/if}
  {:else}
    <div class="void">
      <h2>No plugins match “{place.query.q}”</h2>
      <p><a class="btn" href={withQuery({ q: "" })}>Clear search</a></p>
    </div>
  {/each}
{:else}<div class="region"><Empty {loading} /></div>{/if}
