<script lang="ts">
  import { untrack } from "svelte";
  import { connection, all, allowed, apiPath, get, oneAtATime, type ApiError } from "../api.svelte";
  import { gatewayTime } from "../clock.svelte";
  import { capitalized, count, dayOf, labelOf, number, timeOfDay, utc } from "../format";
  import { kindOf, kinds, noun, pageOf } from "../kinds";
  import { problemAfter, health } from "../live.svelte";
  import {
    author,
    person,
    sizeOf,
    summary,
    summaryOfGroup,
    titleOf,
  } from "../parts/history/changes";
  import Conflicts from "../parts/cluster/Conflicts.svelte";
  import VersionDiff from "../parts/history/VersionDiff.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Filter from "../parts/lists/Filter.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Impact from "../parts/history/Impact.svelte";
  import { downloadTable } from "../parts/lists/export";
  import { needsAllRows } from "../roles";
  import PastConfig from "../parts/history/PastConfig.svelte";
  import Revert from "../parts/history/Revert.svelte";
  import Status from "../parts/common/Status.svelte";
  import Tabs from "../parts/common/Tabs.svelte";
  import Top from "../parts/common/Top.svelte";
  import { nameOfChanged } from "../references";
  import type {
    Change,
    ChangeDetails,
    ChangeList,
    ChangeOrigin,
    ClusterConflict,
  } from "../responses";
  import { go, place, to, withQuery } from "../router.svelte";
  import { keepFresh, node, sayError } from "../state.svelte";
  import { firstOwner } from "../owners";
  import Owner from "../parts/common/Owner.svelte";

  /** How many groups of changes are loaded at once: to be listed, and for views without a filter. */
  const [SIZE, SEARCHED] = [100, 1_000];
  const UNKNOWN =
    "This node can't find this change. It may be too old, gone after a restore, or hidden from your role.";
  const MANUAL = ["admin_api", "console"];
  /** The gateway applies the filter of a view, if it has one. */
  const VIEWS: [view: string, name: string, has: (change: Change) => boolean, filter?: string][] = [
    ["", "All", () => true, ""],
    [
      "manual",
      "Manual",
      (change) => MANUAL.includes(change.source ?? "") && !change.tool,
      `&tool=none&source=${MANUAL}`,
    ],
    ["deck", "decK", (change) => change.tool === "deck", "&tool=deck"],
    [
      "problems",
      "Followed by an alert",
      (change) => !!problemAfter([change.id, change.group ?? change.id]),
    ],
    ["reverts", "Reverts", (change) => !!change.reverts],
  ];
  const view = $derived(VIEWS.find(([name]) => name === place.query.view) ?? VIEWS[0]);
  const isClustered = $derived(node.info?.configuration.cluster === true);
  const showsConflicts = $derived(isClustered && place.query.view === "conflicts");
  /** The newest change is shown until another one is chosen. */
  let newest = $state("");
  const id = $derived(place.segments[1] ?? newest);

  /** Changes that belong together, such as those of a sync. */
  interface Entry {
    id: string;
    at: string;
    day: string;
    text: string;
    by: string;
    /** The Kubernetes object behind the first entity that has one. */
    owner: string;
    /** The address of all changes by the same user or from the same source. */
    same: string;
    size: number;
    hasLost: boolean;
    isRevert: boolean;
    isReverted: boolean;
    isPartlyReverted: boolean;
  }

  let changes: Change[] = $state.raw([]);
  let next = $state("");
  let since = $state("");
  let isLoaded = $state(false);
  let shown = $state.raw<ChangeDetails | null>(null);
  /** The `id` that `shown` was loaded for. */
  let shownFor = $state("");
  let error = $state("");
  /** Why the user may not read the history. */
  let denial = $state("");

  const FILTERS = ["q", "entity", "user", "source"];
  const filter = $derived(FILTERS.filter((name) => place.query[name]));
  /** Whether only some of the changes that are loaded are shown. */
  const isPartial = $derived(view[3] === undefined);
  const isFiltered = $derived(!!view[0] || filter.length > 0);
  const matching = $derived(
    `/changes?${new URLSearchParams(filter.map((name) => [name, place.query[name]]))}`,
  );
  /** The address of the first changes in all views. */
  const whole = $derived(`${matching}&fold=1&size=${isPartial ? SEARCHED : SIZE}`);
  /** A chosen source takes the place of the view's. */
  const viewFilter = $derived(
    (place.query.source ? view[3]?.replace(/&source=.*/, "") : view[3]) ?? "",
  );
  const address = $derived(whole + viewFilter);
  /** The changes in all views, if there are few enough to count them. */
  let counted: Change[] | null = $state.raw(null);
  /** The address that the changes are from. */
  let source = $state("");
  /** The users and sources that have been seen, as `user=anna`, with their names. */
  const authors: Record<string, string> = $state({});
  const chosenAuthor = $derived(
    place.query.user || place.query.source ? authorKey(place.query) : "",
  );

  function authorKey({ user, source }: Partial<ChangeOrigin>): string {
    return user ? `user=${user}` : `source=${source}`;
  }

  function chooseAuthor(key: string) {
    const [, name, value] = key.match(/^(\w+)=(.*)/) ?? [];
    go(withQuery({ user: "", source: "", ...(name && { [name]: value }) }), true);
  }

  $effect(() => {
    for (const change of changes) authors[authorKey(change)] = person(change);
    if (chosenAuthor) authors[chosenAuthor] = person(place.query);
  });

  /** How many pages are shown. A refresh loads all of them, so that people keep their place. */
  let pages = 1;

  const load = oneAtATime(async () => {
    const from = address;
    if (from !== untrack(() => source)) pages = 1;
    const addresses = [...new Set([from, whole])];
    const [page, any = page] = await Promise.all(
      addresses.map((each) => get<ChangeList>(each)),
    ).catch((failure: ApiError) => {
      if (failure.status === 403) denial = failure.message;
      throw failure;
    });
    const loaded = [page];
    while (loaded.length < pages && loaded.at(-1)!.next && from === address) {
      loaded.push(await get<ChangeList>(loaded.at(-1)!.next!));
    }
    if (from !== address) return;
    denial = "";
    changes = loaded.flatMap(({ data }) => data);
    counted = any.next ? null : any.data;
    [next, since, isLoaded] = [loaded.at(-1)!.next ?? "", page.since, true];
    source = from;
  });
  const loading = keepFresh(() => {
    void address;
    return load();
  });

  let conflicts = $state.raw<ClusterConflict[] | null>();
  const loadingConflicts = keepFresh(async () => {
    if (isClustered) conflicts = (await allowed(get("/cluster/conflicts"), { data: null })).data;
  }, 30);
  keepFresh(async () => {
    const wanted = id;
    if (!wanted) return;
    try {
      const found = await get<ChangeDetails>(apiPath`/changes/${wanted}?size=100`);
      if (wanted === id) [shown, shownFor, error] = [found, wanted, ""];
    } catch (failure) {
      const { status, message, body } = failure as ApiError;
      const text = [message, body.hint ?? ""].filter(Boolean).map(capitalized).join(". ");
      if (wanted === id) [shown, error] = [null, status === 404 ? UNKNOWN : text];
    }
  });

  async function more() {
    pages++;
    await load().catch(sayError);
  }

  /** One change for each line of the list, as those of a group share theirs. */
  function listed(some: Change[]): Change[] {
    return [...Map.groupBy(some, ({ group, id }) => group ?? id).values()].map(([last]) => last);
  }

  const found = $derived(changes.filter(view[2]));
  const tabs = $derived([
    ...VIEWS.map(([name, title, has]) => ({
      name: title,
      href: withQuery({ view: name }, to("changes")),
      isCurrent: name === view[0] && !showsConflicts,
      count: name && counted ? listed(counted.filter(has)).length : undefined,
    })),
    ...(isClustered ? ["conflicts"] : []).map((name) => ({
      name: "Conflicts",
      href: withQuery({ view: name }, to("changes")),
      isCurrent: showsConflicts,
      count: conflicts?.length,
    })),
  ]);
  $effect(() => {
    void [source, view];
    newest = untrack(() => entries[0]?.id ?? "");
  });

  // a restore can remove the change that is shown by default
  $effect(() => {
    if (error === UNKNOWN) newest = entries[0]?.id ?? "";
  });

  /** All changes of the groups that continue on the next page. */
  let wholeGroups: Record<string, Change[]> = $state.raw({});
  keepFresh(async () => {
    const { group } = changes.at(-1) ?? {};
    if (!next || !group || filter.length) return void (wholeGroups = {});
    const own = (await get(`/changes/${group}?size=1`)).changes;
    const isCut = own.length > sizeOf(changes.filter((change) => change.group === group));
    wholeGroups = isCut ? { [group]: own } : {};
  });

  /** The latest changes, if a filter may hide the reverts among them. */
  let unfiltered: Change[] = $state.raw([]);
  const hidesReverts = $derived(isLoaded && (filter.length > 0 || (!!view[3] && !counted)));
  keepFresh(async () => {
    unfiltered = hidesReverts ? (await get(`/changes?fold=1&size=${SEARCHED}`)).data : [];
  });

  /** The changes that have lost an unresolved conflict. */
  const lost = $derived(new Set(conflicts?.map(({ change }) => change)));

  /** What has been reverted, unless the revert has lost or been reverted too. */
  const { reverted, partly } = $derived.by(() => {
    const [ids, partly] = [new Set<string>(), new Set<string>()];
    for (const { id, group, reverts, reverts_only } of [...unfiltered, ...(counted ?? changes)]) {
      if (!reverts || lost.has(id) || ids.has(id) || ids.has(group ?? id)) continue;
      (reverts_only || partly.has(id) ? partly : ids).add(reverts);
    }
    return { reverted: ids, partly };
  });

  const entries = $derived.by(() => {
    const groups = Map.groupBy(changes, (change) => change.group ?? change.id);
    const result: Entry[] = [];
    for (const change of listed(found)) {
      const group = change.group ?? change.id;
      const own = wholeGroups[group] ?? groups.get(group)!;
      result.push({
        id: group,
        at: change.at,
        day: dayOf(change.at),
        text: summaryOfGroup(own),
        by: author(change),
        owner: firstOwner(own.flatMap(({ first }) => first ?? [])),
        same: withQuery({
          user: change.user ?? "",
          source: change.user ? "" : (change.source ?? ""),
        }),
        size: sizeOf(own),
        hasLost: own.some(({ id }) => lost.has(id)),
        isRevert: !!change.reverts,
        isReverted:
          reverted.has(group) || own.filter(({ id }) => reverted.has(id)).length === sizeOf(own),
        isPartlyReverted:
          partly.has(group) || own.some(({ id }) => partly.has(id) || reverted.has(id)),
      });
    }
    return result;
  });

  const canExport = $derived(!showsConflicts && (found.length > 0 || !!next));
  async function exportCsv() {
    const [, , has] = view;
    const loaded = await all<Change>(matching + viewFilter).catch(sayError);
    if (!loaded) return;
    const rows = loaded
      .filter(has)
      .map((each) => [utc(each.at), summary(each), author(each), each.id]);
    downloadTable("changes", ["Time", "Change", "By", "ID"], rows);
  }

  let past: ReturnType<typeof PastConfig>;
  const first = $derived(shown?.changes[0]);
</script>

<Top title="Changes">
  <button
    type="button"
    class="btn"
    onclick={() => past.open(Math.max((gatewayTime() - 3_600) * 1000, Date.parse(since) || 0))}
    {@attach needsAllRows}
  >
    <Icon name="changes" />View past config
  </button>
  <button
    type="button"
    class="btn plain"
    aria-label="Export CSV"
    disabled={!canExport}
    onclick={exportCsv}
  >
    <Icon name="download" /><span class="wide">Export CSV</span>
  </button>
</Top>
<PastConfig bind:this={past} />
<Tabs {tabs} label="Views" />
{#if showsConflicts}
  <Conflicts {conflicts} loading={loadingConflicts} />
{/if}
<div class={["cols wide-left fill", { selected: place.segments[1] }]} hidden={showsConflicts}>
  <div class="master">
    <div class="bar">
      <Filter label="Search by name, field or person" />
      <select
        class="btn"
        aria-label="Kind of entity"
        value={place.query.entity ?? ""}
        onchange={(event) => go(withQuery({ entity: event.currentTarget.value }), true)}
      >
        <option value="">All entities</option>
        {#each kinds as { path, schema, one }}
          <option value={schema}>
            {path === "services" ? "Services" : capitalized(`${one}s`)}
          </option>
        {/each}
      </select>
      <select
        class="btn"
        aria-label="Person"
        value={chosenAuthor}
        onchange={(event) => chooseAuthor(event.currentTarget.value)}
      >
        <option value="">Everybody</option>
        {#each Object.entries(authors).sort() as [key, name] (key)}<option value={key}>
            {name}
          </option>{/each}
      </select>
    </div>
    <table class="fixed">
      <caption class="hidden">Changes, newest first</caption>
      <thead>
        <tr>
          <th scope="col" class="w3">Time</th><th scope="col">Change</th>
          <th scope="col" class="w5 above-900">By</th>
        </tr>
      </thead>
      <tbody>
        {#each entries as entry, at (entry.id + entry.at)}
          {#if entry.day !== entries[at - 1]?.day}
            <tr class="group">
              <td colspan="2"><span class="m">{entry.day}</span></td><td class="above-900"></td>
            </tr>
          {/if}
          <tr class={{ picked: entry.id === id }} data-row>
            <td class="dim"><time title={utc(entry.at)}>{timeOfDay(entry.at)}</time></td>
            <td>
              <div class="row">
                {#if problemAfter([entry.id])}<Status is="bad" label="followed by a problem" />{/if}
                <a
                  class="m cut"
                  data-stay
                  title={entry.text}
                  href={withQuery({}, to("changes", entry.id))}
                >
                  {entry.text}
                </a>
                <Owner owner={entry.owner} />
                {#if entry.hasLost}<span class="chip warn" style:flex="none">Lost a conflict</span>
                {:else if entry.isReverted}<span class="chip" style:flex="none">Reverted</span>
                {:else if entry.isPartlyReverted}
                  <span class="chip" style:flex="none">Partly reverted</span>
                {:else if entry.isRevert}<span class="chip" style:flex="none">Revert</span>
                {/if}
                {#if entry.size > 1}
                  <span class="dim">
                    {count(entry.size, filter.length ? "matching change" : "change")}
                  </span>
                {/if}
              </div>
            </td>
            <td class="above-900 dim"><a data-stay href={entry.same}>{entry.by}</a></td>
          </tr>
        {/each}
      </tbody>
    </table>
    {#if denial}
      <div class="void">
        <h2>Your role doesn't include the history</h2>
        <p class="mid">{denial}</p>
      </div>
    {:else if !isLoaded || (loading.error && !entries.length)}
      <div class="region"><Empty {loading} /></div>
    {:else if !entries.length}
      <div class="void">
        <h2>
          {!isFiltered ? "No changes yet" : next ? "No such recent changes" : "No such changes"}
        </h2>
        {#if isFiltered}
          <p><a class="btn" href={to("changes")}>Show all changes</a></p>
        {/if}
      </div>
    {/if}
    <p class="bar dim small">
      {#if next}<button type="button" class="btn" onclick={more}>Earlier changes</button>
        {#if isPartial}Searched the latest {count(sizeOf(changes), "change")}{/if}
      {:else if since && !health.cutOffFrom}This node's history is complete since {utc(since)}{/if}
    </p>
  </div>
  {const isLoading = $derived(!!shown && shownFor !== id)}
  <div class={["detail", { old: isLoading }]} inert={isLoading}>
    {#if id && error}<p class="note bad" role="alert">{error}</p>{/if}
    {#if id && shown && first}
      <section class="region stack">
        <div class="row between">
          <h2 class="big cut">{titleOf(shown)}</h2>
          {#if !firstOwner(shown.rows)}<Revert
              id={shown.id}
              group={first.group}
              part={shown.total === 1 && !connection.includesAllRows
                ? { id: shown.rows[0].id, name: nameOfChanged(shown.rows[0]) }
                : undefined}
              about={shown.rows[0] && { kind: shown.rows[0].entity, entity: shown.rows[0].id }}
              done={(made) => go(to("changes", made))}
            />{/if}
        </div>
        <p class="dim">
          <time title={utc(first.at)}>{dayOf(first.at)}, {timeOfDay(first.at)}</time> by {author(
            first,
          )}
          {#if first.client}· {first.client}{/if}
        </p>
        {#if shown.incomplete}<p class="note warn">{capitalized(shown.incomplete)}</p>{/if}
        <p>
          <button
            type="button"
            class="link small"
            onclick={() => past.open(Date.parse(first.at) - 1)}
            {@attach needsAllRows}
          >
            View the configuration before this
          </button>
        </p>
      </section>
      {#each shown.rows as row (row.id)}
        <section class="region">
          <div class="head">
            <h3>{capitalized(noun(row.entity))}</h3>
            {#if kindOf(row.entity) && row.action !== "deleted"}
              <a class="m cut" href={pageOf(row.entity, { id: row.id })}>{nameOfChanged(row)}</a>
            {:else}<b class="m cut">{labelOf(row)}</b>{/if}
            {#if row.place}<span class="mid cut" title={row.place}>{row.place}</span>{/if}
            <span class="dim small end">{row.action}</span>
            {#if row.owner}<Owner owner={row.owner} />
            {:else if shown.total > 1}
              <Revert
                id={shown.id}
                part={{ id: row.id, name: nameOfChanged(row) }}
                startsWithPart
                summary="only {noun(row.entity)} {nameOfChanged(row)}"
                done={(made) => go(to("changes", made))}
              />
            {/if}
          </div>
          <VersionDiff
            before={row.before}
            after={row.after}
            rows={shown.rows}
            same={shown.changes.length > 1
              ? "No differences in the end. It may have been changed and changed back."
              : undefined}
          />
        </section>
      {/each}
      {#key shown.id}<Impact
          id={shown.id}
          change={first}
          rows={shown.rows}
          total={shown.total}
        />{/key}
      {#if shown.total > shown.rows.length}
        <p class="bar dim small">The first {shown.rows.length} of {number(shown.total)}</p>
      {/if}
    {/if}
  </div>
</div>
