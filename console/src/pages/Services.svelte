<script lang="ts">
  import { untrack } from "svelte";
  import { SvelteSet } from "svelte/reactivity";
  import { innerWidth } from "svelte/reactivity/window";
  import { all, allowed, connection, get, post } from "../api.svelte";
  import { disabledRoutes } from "../bulk";
  import { gatewayTime } from "../clock.svelte";
  import { isUrl } from "../credentials";
  import {
    capitalized,
    count,
    date,
    duration,
    hoursAgo,
    labelOf,
    nameOf,
    percent,
    rate,
    targetHealth,
    utc,
    utcHour,
    minuteOf,
  } from "../format";
  import { failedShare } from "../incidents";
  import { idOf } from "../json";
  import { pageOf } from "../kinds";
  import { limitsOf } from "../limits";
  import { health, problemOf } from "../live.svelte";
  import Bulk from "../parts/lists/Bulk.svelte";
  import { exportEntities, exportSelected } from "../parts/lists/deckExport";
  import { downloadTable, usageHeading } from "../parts/lists/export";
  import FailedCell from "../parts/lists/FailedCell.svelte";
  import Filter from "../parts/lists/Filter.svelte";
  import Gap from "../parts/lists/Gap.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Incomplete from "../parts/lists/Incomplete.svelte";
  import Pick from "../parts/lists/Pick.svelte";
  import PickAll from "../parts/lists/PickAll.svelte";
  import Range from "../parts/charts/Range.svelte";
  import RouteName from "../parts/common/RouteName.svelte";
  import SavedViews from "../parts/lists/SavedViews.svelte";
  import Similar from "../parts/lists/Similar.svelte";
  import SortHeading from "../parts/lists/SortHeading.svelte";
  import Spark from "../parts/charts/Spark.svelte";
  import Shortened from "../parts/common/Shortened.svelte";
  import Status from "../parts/common/Status.svelte";
  import Tabs from "../parts/common/Tabs.svelte";
  import Time from "../parts/common/Time.svelte";
  import Top from "../parts/common/Top.svelte";
  import Waiting from "../parts/forms/Waiting.svelte";
  import { RowWindow } from "../parts/lists/window.svelte";
  import { pending } from "../pending.svelte";
  import { rangeCaption, rangeName, WEEK } from "../range";
  import type { Route, Service, Upstream } from "../responses";
  import { needs, none } from "../roles";
  import { place, to, withQuery } from "../router.svelte";
  import { otherConditions, matchOf, addressesOf } from "../routes";
  import { matcher, searchedTexts } from "../search";
  import { selection, type Selected } from "../selection.svelte";
  import { keepFresh } from "../state.svelte";
  import { average, isWholeList, loadOverview, rates, type Series, type Traffic } from "../traffic";
  import { ownerOf } from "../owners";
  import Owner from "../parts/common/Owner.svelte";

  /** Longer summaries of access and rate limits are cut off. */
  const MAX_SUMMARY_LENGTH = 28;
  const UNUSED_DAYS = 30;
  const VIEWS = $derived<[string, string, (route: Route) => boolean][]>([
    ["", "All", () => true],
    ["failing", "Failing", (route) => problemOf(route.id)?.is === "bad"],
    ["public", "Public", (route) => !!route.details?.access.public],
    ["unlimited", "No rate limit", (route) => !!route.details && !route.details.rate_limit],
    [
      "idle",
      `No traffic ${rangeName() ? `for ${rangeName()}` : "in this range"}`,
      (route) => !!route.details && isIdle(route),
    ],
    ["unused", `No traffic for ${UNUSED_DAYS} days`, isUnused],
    ["changed", "Changed this week", (route) => route.updated_at > gatewayTime() - WEEK],
    ["disabled", "Disabled", isDisabled],
  ]);
  /** These need details, which roles that only include some entities don't get. */
  const DETAILED = ["public", "unlimited", "idle"];
  /** By which routes can be sorted, besides their names. */
  const FIGURES = new Map<string, (load: Series) => number>([
    ["requests", (load) => average(traffic!, load)],
    ["failed", failedShare],
    ["p95", ({ total }) => total.p95 ?? -1],
  ]);

  const width = $derived(innerWidth.current ?? 0);
  /** The heading of a service spans the columns that the `above-` classes don't hide. */
  const columns = $derived(width > 1560 ? 8 : width > 1320 ? 7 : width > 900 ? 6 : 3);

  let services: Service[] = $state.raw([]);
  let routes: Route[] = $state.raw([]);
  let upstreams: Map<string, Upstream["details"]> = $state.raw(new Map());
  let disabled = $state.raw(new Set<string>());
  let isLoaded = $state(false);
  let error = $state("");
  /** The routes for the URL in the search field, with any method. Null until they are known. */
  let matched = $state.raw<string[] | null>(null);
  let urlError = $state("");
  const view = new RowWindow();
  selection.open("/services");

  keepFresh(async () => {
    try {
      const [ofServices, ofRoutes, ofUpstreams, ids] = await Promise.all([
        all("/services"),
        all("/routes?details=1"),
        allowed(all("/upstreams?details=1"), []),
        disabledRoutes(),
      ]);
      services = ofServices.sort((a, b) => nameOf(a).localeCompare(nameOf(b)));
      routes = ofRoutes.sort((a, b) => labelOf(a).localeCompare(labelOf(b)));
      upstreams = new Map(ofUpstreams.map((upstream) => [upstream.name, upstream.details]));
      [disabled, isLoaded, error] = [ids, true, ""];
    } catch (failure) {
      error = (failure as Error).message;
    }
  }, 30);

  let traffic = $state.raw<Traffic | null>(null);
  let loads: Map<string, Series> = $state.raw(new Map());
  keepFresh(async () => {
    const found = await loadOverview("route");
    loads = new Map(found.data.map((series) => [series.id, series]));
    traffic = found;
  }, 10);

  /** Whether a route has had no requests in the time range, as far as this is certain. */
  function isIdle(route: Route): boolean {
    if (!traffic || !isWholeList(traffic) || loads.has(route.id)) return false;
    // a restarted node has forgotten its requests, but not in which hour the last one was
    const hour = usage.last.get(route.id) ?? 0;
    return (
      traffic.completeSince <= traffic.from || (!!usage.last.size && hour + 3_600 <= traffic.from)
    );
  }

  /** When routes last had a request, since when that is known, and which nodes can't say it. */
  let usage = $state.raw({
    last: new Map<string, Route["last_used"]>(),
    since: Infinity,
    missing: [] as string[],
  });
  keepFresh(async () => {
    const [{ usage_since: since = Infinity, missing_nodes: missing = [] }, rows] =
      await Promise.all([get("/routes?usage=1&size=1"), all("/routes?usage=1")]);
    usage = { last: new Map(rows.map((row) => [row.id, row.last_used])), since, missing };
  }, 300);

  function isUnused(route: Route): boolean {
    if (!usage.last.has(route.id) || loads.has(route.id)) return false;
    // the end of the hour
    const last = (usage.last.get(route.id) ?? Math.max(route.created_at, usage.since)) + 3_600;
    return last < gatewayTime() - UNUSED_DAYS * 86_400;
  }

  const byId = $derived(new Map(services.map((service) => [service.id, service])));
  const byService = $derived(Map.groupBy(routes, (route) => idOf(route.service)));
  const hasDetails = $derived(routes.every((route) => "details" in route));
  const views = $derived(VIEWS.filter(([name]) => hasDetails || !DETAILED.includes(name)));
  /** In place of details. Routes that aren't served have none. */
  const unknown = $derived(hasDetails ? "–" : "Hidden");

  function isDisabled(route: Route): boolean {
    return disabled.has(route.id) || byId.get(idOf(route.service))?.enabled === false;
  }

  const q = $derived((place.query.q ?? "").trim());
  const isLimited = $derived(!connection.includesAllRows);
  const isFlat = $derived(place.query.flat === "1");

  $effect(() => {
    const url = q;
    [matched, urlError] = [null, ""];
    if (!isUrl(q)) return;
    post("/explain", { url }).then(
      ({ route, other_routes: others }) => {
        const ofOtherMethods = others.filter(({ mismatches }) => String(mismatches) === "method");
        if (url === q) matched = [route, ...ofOtherMethods].flatMap((each) => each?.id ?? []);
      },
      (failure) => {
        if (url === q) urlError = capitalized(failure.message);
      },
    );
  });

  /** Everything that the search looks at, by route. */
  const searched = $derived(new Map(routes.map((route) => [route.id, textsOf(route)])));
  // computed in advance, so that the first letter of a search doesn't wait for it
  $effect(() => void searched);

  function textsOf(route: Partial<Route>) {
    const { id, name, host, port, path, tags } = byId.get(idOf(route.service)) ?? {};
    const address = host && `${host}:${port}`;
    const plugin = route.details?.plugins;
    return searchedTexts(route, { id, name, host, address, path, tags, plugin });
  }

  const hasWords = $derived(matcher(q));
  function matches(route: Partial<Route>): boolean {
    const { id = "" } = route;
    if (isUrl(q)) return !!matched?.includes(id);
    return hasWords(searched.get(id) ?? textsOf(route));
  }

  const found = $derived.by(() => {
    const rows = q ? routes.filter(matches) : routes;
    // the path of a request is longer than that of its route
    const isPrefix = (path: string) => path !== "/" && q.startsWith(path);
    return rows.length || /\s/.test(q) ? rows : routes.filter(({ paths }) => paths?.some(isPrefix));
  });
  const chosen = $derived(views.find(([name]) => name === (place.query.view ?? "")) ?? views[0]);
  const sorted = $derived(place.query.sort ?? "name");
  const figure = $derived(FIGURES.get(sorted.replace(/^-/, "")));
  const shownRoutes = $derived.by(() => {
    const rows = found.filter(chosen[2]);
    if (!figure) return sorted === "-name" ? rows.reverse() : rows;
    const sign = sorted.startsWith("-") ? -1 : 1;
    const valueOf = ({ id }: Route) => (loads.has(id) ? figure(loads.get(id)!) : -1);
    return rows.sort((a, b) => sign * (valueOf(a) - valueOf(b)));
  });
  /** Sorted by a figure, services are in the order of their first routes. */
  const sortedServices = $derived.by(() => {
    if (!figure) return sorted === "-name" ? services.toReversed() : services;
    const ids = new Set([...shownRoutes.map((route) => idOf(route.service)), ...byId.keys()]);
    return [...ids].flatMap((id) => byId.get(id) ?? []);
  });
  /** A node doesn't respond, or more routes have requests than are loaded. */
  function isUnknown(view: string): boolean {
    return view === "idle" && !!traffic && !isWholeList(traffic);
  }
  /** A view without any route has no tab. */
  const offered = $derived(
    views.filter(
      ([name, , admits]) =>
        !name ||
        name === chosen[0] ||
        isUnknown(name) ||
        routes.some(admits) ||
        (name === "disabled" && services.some(({ enabled }) => !enabled)),
    ),
  );
  const showsUse = $derived(["idle", "unused"].includes(chosen[0]));
  /** On laptops, paths need the room of one of these columns. */
  const [timeClass, latencyClass] = $derived(
    showsUse || chosen[0] === "changed"
      ? ["above-1320", "above-1560"]
      : ["above-1560", "above-1320"],
  );

  /** A column is only as wide as its longest text, so that names and paths get the room. */
  function widthFor(heading: string, textOf: (route: Route) => string | null | undefined): string {
    const length = routes.reduce(
      (most, route) => Math.max(most, textOf(route)?.length ?? 0),
      heading.length,
    );
    return `calc(${Math.min(length, MAX_SUMMARY_LENGTH)}ch + var(--s5))`;
  }
  const accessWidth = $derived(widthFor("Access", ({ details }) => details?.access.summary));
  const limitWidth = $derived(widthFor("Rate limit", ({ details }) => limitsOf(details)));
  const isWhole = $derived(!q && !chosen[0]);

  /** Whether a service is shown even without routes. */
  function isFound(service: Service): boolean {
    const isInView = !chosen[0] || (chosen[0] === "disabled" && !service.enabled);
    return isWhole || (isInView && matches({ service }));
  }

  /** The services whose routes are hidden. Another search or view shows them again. */
  const folded = new SvelteSet<string | undefined>();
  $effect(() => {
    void [q, chosen];
    untrack(() => folded.clear());
  });

  /**
   * Services as headings, followed by their routes. A service shares a line with its only route,
   * except in searches and views, where people select what has matched.
   */
  type Line = { service?: Service | null; route?: Route; count?: number };
  const lines: Line[] = $derived.by(() => {
    if (isFlat) return shownRoutes.map((route) => ({ route }));
    const groups = new Map<string, Route[]>();
    for (const route of shownRoutes) {
      // a role can include a route without its service
      const id = byId.get(idOf(route.service))?.id ?? "";
      groups.set(id, [...(groups.get(id) ?? []), route]);
    }
    const headings = sortedServices
      .filter((service) => groups.has(service.id) || isFound(service))
      .map((service) => [service, groups.get(service.id) ?? []] as [Service | null, Route[]]);
    if (groups.has("")) headings.push([null, groups.get("")!]);
    return headings.flatMap(([service, own]): Line[] => {
      if (service && isWhole && own.length === 1) return [{ service, route: own[0] }];
      const shown = folded.has(service?.id) ? [] : own;
      return [{ service, count: own.length }, ...shown.map((route) => ({ route }))];
    });
  });
  const visible = $derived(lines.slice(view.first, view.last));

  /** The services that are shown, and those of the routes. */
  const shownServices = $derived.by(() => {
    const ids = new Set(shownRoutes.map((route) => idOf(route.service)));
    return services.filter((service) => ids.has(service.id) || isFound(service));
  });

  function asRows(path: string, rows: Selected["row"][]): Selected[] {
    return rows.map((row) => ({ path, row }));
  }

  /** With the services only if all of their routes are shown. */
  function listed(): Selected[] {
    const own = isWhole && !isFlat ? services : [];
    return [...asRows("services", own), ...asRows("routes", shownRoutes)];
  }

  /** The selection outlasts searches and views, so it can have rows that they hide. */
  const hiddenRows = $derived.by(() => {
    const shown = [...(isFlat ? [] : shownServices), ...shownRoutes];
    return isLoaded ? selection.size - shown.filter(({ id }) => selection.has(id)).length : 0;
  });
  const unlisted = $derived(
    selection.size - listed().filter(({ row }) => selection.has(row.id)).length,
  );

  /** The services that aren't selected, although all of their routes are. */
  const owners = $derived.by(() => {
    const isCovered = (id: string) => byService.get(id)?.every((route) => selection.has(route.id));
    return services.filter(({ id }) => !selection.has(id) && isCovered(id));
  });

  function staysDisabled({ row: { service } }: Selected): boolean {
    return byId.get(idOf(service))?.enabled === false && !selection.has(idOf(service));
  }

  function exportYaml() {
    void exportEntities([...asRows("services", shownServices), ...asRows("routes", shownRoutes)]);
  }

  function exportCsv() {
    const headings = ["Route", "Service", "Methods", "Hosts", "Paths", "Access", "Rate limit"];
    const places = new Map(sortedServices.map(({ id }, at) => [id, at]));
    const placeOf = (route: Route) =>
      isFlat ? 0 : (places.get(idOf(route.service)) ?? places.size);
    const ordered = shownRoutes.toSorted((a, b) => placeOf(a) - placeOf(b));
    const hidden = hasDetails ? "" : unknown;
    const rows = ordered.map((route) => [
      nameOf(route),
      route.service && nameOf(byId.get(route.service.id) ?? { name: "Hidden" }),
      route.methods,
      route.hosts,
      route.expression ?? route.paths ?? addressesOf(route.destinations),
      route.details?.access.summary ?? (isDisabled(route) ? "disabled" : hidden),
      route.details ? (limitsOf(route.details) ?? "none") : hidden,
      route.details?.plugins ?? hidden,
      route.tags,
      route.updated_at && utc(route.updated_at),
      utcHour(usage.last.get(route.id)),
      ...figures(loads.get(route.id)),
      otherConditions(route).join(", "),
      route.id,
    ]);
    const others = [
      "Plugins",
      "Tags",
      "Changed",
      ...["Last used", "Requests/s", "Failed", "p95 (ms)"].map(usageHeading),
    ];
    downloadTable("routes", [...headings, ...others, "Other conditions", "ID"], rows);
  }

  function figures(load?: Series): unknown[] {
    if (!load) return ["", "", ""];
    const { failed, requests, p95 } = load.total;
    const mean = average(traffic!, load);
    // a route with few requests must not look unused
    const perSecond = mean < 0.1 ? mean.toPrecision(2) : mean.toFixed(2);
    return [perSecond, `${percent(failed, requests)}%`, p95];
  }
</script>

<Top title="Services & routes">
  <Range />
  <a class="btn solid" href={to("new")} {@attach needs("create", "services")}>
    <Icon name="plus" />New<span class="wide">service</span>
  </a>
</Top>
{#if error}<p class="note bad gap-x" role="alert">{error}</p>{/if}
{#if isLoaded && !services.length && !routes.length}
  <div class="void">
    <h2>{none("No services yet", "services")}</h2>
    <p class="mid">Create a service to start routing traffic.</p>
    <p><a class="btn solid" href={to("new")}>Create service</a></p>
  </div>
{:else}
  <Tabs
    label="Views"
    tabs={offered.map(([view, name, admits]) => ({
      name,
      href: withQuery({ view }),
      isCurrent: chosen[0] === view,
      count: isLoaded && !isUnknown(view) ? found.filter(admits).length : undefined,
    }))}
  >
    <SavedViews />
  </Tabs>
  <div class="bar">
    <Filter label="Search by name, host, path, tag, {isLimited ? '' : 'plugin, '}or request URL" />
    <span class="grow"></span>
    <span class="dim small wide">Traffic: {rangeCaption().toLowerCase()}</span>
    <span class="seg" role="group" aria-label="Order">
      <a href={withQuery({ flat: "" })} aria-current={!isFlat}>By service</a>
      <a href={withQuery({ flat: "1" })} aria-current={isFlat}>Flat</a>
    </span>
    {#each Object.entries({ CSV: exportCsv, YAML: exportYaml }) as [format, onclick]}
      <button
        type="button"
        class="btn plain"
        aria-label="Export {format}"
        disabled={!isLoaded}
        {onclick}
      >
        <Icon name="download" /><span><span class="wide">Export</span> {format}</span>
      </button>
    {/each}
  </div>
  {#if chosen[0] === "unused" && usage.missing.length}
    <p class="note warn gap-x">Requests to {usage.missing.join(", ")} may be missing.</p>
  {:else if traffic?.missing.length}
    <p class="note warn gap-x">Requests to {traffic.missing.join(", ")} are missing.</p>
  {:else if health.hasUnseenPeers}<Incomplete />
  {:else if traffic && !isWholeList(traffic)}
    <p class="note gap-x">
      This list only has the traffic of {count(loads.size, "route")}. For others, open their pages.
    </p>
  {/if}
  {#if showsUse}
    <p class="note gap-x">Open WebSockets and event streams only count when they end.</p>
  {/if}
  <table class="fixed">
    <caption class="hidden">Services and their routes</caption>
    <thead>
      <tr>
        <PickAll total={listed().length} rows={listed} hidden={unlisted} />
        <SortHeading title="Route" field="name" {sorted} class="route" />
        <th scope="col" class="above-900">Match</th>
        <th scope="col" class="access" style:--width={accessWidth}>Access</th>
        <th scope="col" class="limit above-900" style:--width={limitWidth}>Rate limit</th>
        <SortHeading
          title="Requests/s"
          field="requests"
          {sorted}
          class="num load above-900"
          startsHigh
        />
        <SortHeading title="Failed" field="failed" {sorted} class="num share" startsHigh />
        <SortHeading title="p95" field="p95" {sorted} class="num share {latencyClass}" startsHigh />
        <th scope="col" class="w3 {timeClass}">{showsUse ? "Last used" : "Changed"}</th>
      </tr>
    </thead>
    <tbody {@attach view.watch}>
      <Gap rows={Math.min(view.first, lines.length)} />
      {#each visible as { service, route, count: size } (route?.id ?? service?.id ?? "none")}
        {const health = $derived(service && upstreams.get(service.host))}
        {#if route}
          {const details = $derived(route.details)}
          {const isOpen = $derived(details?.access.public && !details.rate_limit)}
          {const problem = $derived(problemOf(route.id))}
          {const load = $derived(loads.get(route.id))}
          {const rest = $derived([route.hosts ?? [], otherConditions(route)].flat().join(", "))}
          {const target = $derived(service && `${service.host}${health ? "" : `:${service.port}`}`)}
          <tr class={{ group: service, picked: selection.has(route.id) }} data-row>
            <Pick path="routes" row={route} />
            <td class={{ indent: !isFlat && !service }}>
              <RouteName {route} {load} namesOwner={false} isDisabled={isDisabled(route)}>
                {#if service && !pending.affects(route.id)}<Waiting id={service.id} />{/if}
                {#if health && health.available_targets < health.targets}<span
                    title={targetHealth(health)}
                  >
                    <Status is="warn" label={targetHealth(health)} />
                  </span>{/if}
              </RouteName>
            </td>
            <td class="above-900" title="{matchOf(route)} {rest}{target ? ` → ${target}` : ''}">
              <Owner owner={ownerOf(route)} />
              <code><Shortened text={matchOf(route)} /></code> <span class="dim small">{rest}</span>
              {#if service}
                {const isNamed = $derived(service.name !== route.name)}
                <span class="dim">
                  → <a href={pageOf("services", service)}>
                    {isNamed ? nameOf(service) : target}
                  </a>{isNamed ? ` · ${target}` : ""}
                </span>
              {/if}
            </td>
            <td class={{ warn: isOpen }} title={details?.access.summary}>
              {#if !details}<span class="dim">{unknown}</span>
              {:else}{capitalized(details.access.summary)}{/if}
            </td>
            <td class={["above-900", { warn: isOpen }]} title={limitsOf(details)}>
              {#if !details}<span class="dim">{unknown}</span>
              {:else if limitsOf(details)}{limitsOf(details)}
              {:else}<span class={{ dim: !isOpen }}>None</span>{/if}
            </td>
            <td class="num above-900">
              {#if load && traffic}
                <span class="row end">
                  <Spark
                    values={rates(traffic, load.points[problem ? "failed" : "requests"])}
                    isBad={problem?.is === "bad"}
                  />
                  <span class="rate">
                    {rate(average(traffic, load))}
                  </span>
                </span>
              {:else}<span class="dim">–</span>{/if}
            </td>
            <FailedCell {load} />
            <td class="num {latencyClass}">
              {load && load.total.p95 !== null ? duration(load.total.p95) : "–"}
            </td>
            <td class="dim {timeClass}">
              {#if showsUse}{hoursAgo(usage.last.get(route.id) ?? null)}
              {:else}<Time at={route.updated_at} />{/if}
            </td>
          </tr>
        {:else}
          <tr class={["group", { picked: service && selection.has(service.id) }]} data-row>
            {#if service}
              {const parts = $derived(asRows("routes", byService.get(service.id) ?? []))}
              <Pick path="services" row={service} {parts} />
            {:else}<td class="pick"></td>{/if}
            <td colspan={columns}>
              <span class="row">
                <button
                  type="button"
                  class="icon"
                  aria-label="Routes of {service ? nameOf(service) : 'no service'}"
                  aria-expanded={!folded.has(service?.id)}
                  onclick={() => folded.delete(service?.id) || folded.add(service?.id)}
                >
                  <Icon name={folded.has(service?.id) ? "right" : "down"} />
                </button>
                {#if service}
                  <a class="b cut" href={pageOf("services", service)}>{nameOf(service)}</a>
                  <Waiting id={service.id} />
                  <Owner owner={ownerOf(service)} />
                  {#if !service.enabled}<span class="chip">Disabled</span>{/if}
                  <span class="dim cut">
                    → {service.host}{health ? "" : `:${service.port}`} · {service.protocol}
                  </span>
                  {#if health && health.available_targets < health.targets}
                    <Status is="warn" label="warning" />
                    <span class="small warn wide">{targetHealth(health)}</span>
                  {:else if health}
                    <span class="small dim wide">{targetHealth(health)}</span>
                  {/if}
                {:else}<span class="b">{none("Without a service", "services")}</span>{/if}
                <span class="dim small end wide">{count(size ?? 0, "route")}</span>
              </span>
            </td>
          </tr>
        {/if}
      {/each}
      <Gap rows={lines.length - view.last} />
    </tbody>
  </table>
  {#if !isLoaded && !error}<div class="region"><p class="sk"></p></div>
  {:else if isLoaded && !lines.length}
    <div class="void">
      <h2>
        {#if isUnknown(chosen[0])}This is unknown, as some requests are missing
        {:else if !isUrl(q)}No routes match {q ? `“${q}”` : "this view"}
        {:else if !matched}{urlError || "Searching…"}
        {:else if found.length}No routes match this view
        {:else}No route gets this request{/if}
      </h2>
      {#if isLimited && q && !isUrl(q)}<p class="mid">Your role can't search by plugin.</p>{/if}
      {#if !found.length && !isUrl(q)}<Similar path="/routes" />
      {:else if found.length && !isUnknown(chosen[0])}
        <p class="mid">
          The view <b class="m">{chosen[1]}</b> hides {count(found.length, "route")}.
        </p>
      {/if}
      <p><a class="btn" href={to("services")}>Show all routes</a></p>
    </div>
  {/if}
  <p class="bar dim small" role="status">
    {#if isLoaded}
      {count(shownServices.length, "service")}, {count(shownRoutes.length, "route")}
    {/if}
    {#if place.query.view && !chosen[0]}
      · <span class="warn">The view “{place.query.view}” isn't available</span>
    {/if}
    {#if place.query.view === "idle" && traffic && traffic.completeSince > traffic.from}
      · Requests before the start at {minuteOf(traffic.completeSince)} may be missing
    {/if}
    {#if showsUse && usage.last.size}· Uses are recorded since {date(usage.since)}, {minuteOf(
        usage.since,
      )}{/if}
    <span class="grow"></span>
    <span class="wide">
      <kbd>J</kbd> <kbd>K</kbd> Navigate &nbsp; <kbd>X</kbd> Select &nbsp; <kbd>↵</kbd> Open
    </span>
  </p>
  <Bulk exportRows={exportSelected} hidden={hiddenRows} {staysDisabled}>
    {#if owners.length}
      <button
        type="button"
        class="link"
        onclick={() => selection.set(asRows("services", owners), true)}
      >
        Also select {owners.length > 1
          ? count(owners.length, "service")
          : `the service ${nameOf(owners[0])}`}
      </button>
    {/if}
  </Bulk>
{/if}
