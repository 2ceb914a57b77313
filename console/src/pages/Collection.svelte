<script lang="ts">
  import { MediaQuery } from "svelte/reactivity";
  import { all, allowed, get } from "../api.svelte";
  import type { Page } from "../endpoints";
  import {
    count,
    date,
    hoursAgo,
    isBelowThreshold,
    labelOf,
    nameOf,
    percent,
    rate,
    EXPIRY_WARNING_DAYS,
    targetHealth,
    utc,
    utcHour,
  } from "../format";
  import { kinds, pageOf, type Kind } from "../kinds";
  import { perWindow } from "../limits";
  import ConsumerPanel from "../parts/entities/ConsumerPanel.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import { EXPORTED, exportSelected } from "../parts/lists/deckExport";
  import { downloadTable, usageHeading } from "../parts/lists/export";
  import Filter from "../parts/lists/Filter.svelte";
  import NodeProblems from "../parts/cluster/NodeProblems.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Incomplete from "../parts/lists/Incomplete.svelte";
  import List, { search, type Column } from "../parts/lists/List.svelte";
  import NodeHealth from "../parts/cluster/NodeHealth.svelte";
  import Range from "../parts/charts/Range.svelte";
  import SavedViews from "../parts/lists/SavedViews.svelte";
  import Status from "../parts/common/Status.svelte";
  import Tabs from "../parts/common/Tabs.svelte";
  import Time from "../parts/common/Time.svelte";
  import { unhealthyByNode } from "../parts/charts/timeline";
  import Top from "../parts/common/Top.svelte";
  import { ownerOf, ownTags } from "../owners";
  import Suspended from "../parts/entities/Suspended.svelte";
  import Owner from "../parts/common/Owner.svelte";
  import type { Certificate, Entity, NearLimit, Upstream } from "../responses";
  import { hides, mayFindKeys, needs, none, seesPart } from "../roles";
  import { place, to, withQuery } from "../router.svelte";
  import { matcher, searchedTexts } from "../search";
  import { keepFresh, sayError } from "../state.svelte";
  import { average, isCutOff, loadOverview, type Series, type Traffic } from "../traffic";
  import { validityOf } from "../validity";

  interface ExportedColumn extends Column {
    /** What the cell says, for CSV files. */
    text: (row: Entity) => unknown;
  }

  /** The list of a kind of entity. Related kinds are tabs. */
  let { kind }: { kind: Kind } = $props();

  const related = $derived(
    kinds.filter((other) => other.section === kind.section && kind.section !== "services"),
  );
  let total = $state(-1);
  const isConsumers = $derived(kind.path === "consumers");
  const isCertificates = $derived(kind.path.endsWith("certificates"));
  const query = $derived(
    { upstreams: "&details=1&health=1", consumers: "&details=1&usage=1" }[kind.path] ??
      "&details=1",
  );

  const YEAR = 365;
  /** The entries of `/near-limit`, by consumer. */
  let near: Map<string, NearLimit> = $state.raw(new Map());
  /** Views of consumers: their name, and the filter with which the gateway finds them. */
  const VIEWS: Record<string, [name: string, filter?: string]> = {
    near: ["Near limit"],
    inactive: ["Inactive for 90 days", "&inactive_since=90d"],
    expiring: ["Expiring credentials", `&expires_before=${EXPIRY_WARNING_DAYS}d`],
    locked: ["No credentials", "&without_credentials=1"],
  };
  /** Whether the user may read what a view is about. */
  function isKnown(key: string): boolean {
    return key === "near" ? !seesPart() : key === "inactive" || !seesPart("credentials");
  }
  const view = $derived(
    isConsumers && isKnown(place.query.view) ? VIEWS[place.query.view] : undefined,
  );
  const views = $derived(
    Object.entries(kind.section === "consumers" ? VIEWS : {}).filter(([key]) => isKnown(key)),
  );
  const isNear = $derived(view === VIEWS.near);
  const filter = $derived(view?.[1] ?? "");

  /** Whether a consumer opens next to the list, instead of on its page. */
  const wide = new MediaQuery("min-width: 1200px");
  const hasPanel = $derived(isConsumers && wide.current);
  const opened = $derived(hasPanel ? place.query.open : undefined);

  /** Whether the page sorts and filters all rows, by something that isn't one of their fields. */
  const isFilteredHere = $derived(isCertificates || kind.path === "upstreams" || isNear);
  const firstSort = $derived(
    isCertificates ? "expires" : kind.path === "upstreams" ? "health" : (kind.key ?? ""),
  );
  let loaded: Entity[] | null = $state.raw(null);
  /** When the gateway began to record uses. */
  let since = $state(0);
  /** How many entities each related kind and each view has. */
  const totals: Record<string, number | undefined> = $state({});
  async function loadTotal(key: string, path: string, filter = "") {
    totals[key] = (await allowed(get<Page>(`/${path}?total=only${filter}`), null))?.total;
  }
  async function loadNear() {
    const { data } = await get("/near-limit");
    near = new Map(data.map((entry) => [entry.consumer.id, entry]));
    totals.near = near.size;
  }
  keepFresh(() =>
    Promise.all([
      ...related.map(({ path }) => loadTotal(path, path)),
      ...views.map(([key, [, own]]) => (own ? loadTotal(key, "consumers", own) : loadNear())),
    ]),
  );
  const loading = keepFresh(async () => {
    if (view === VIEWS.inactive) since = (await get("/consumers?size=1&usage=1")).usage_since ?? 0;
    if (!isFilteredHere) return void (loaded = null);
    // only the gateway knows the groups of consumers
    const search = isNear && place.query.q ? `&q=${encodeURIComponent(place.query.q)}` : "";
    if (isNear) await loadNear();
    loaded = await all(`/${kind.path}?${query.slice(1)}${search}`);
  });
  const SORTS: Record<string, (row: Entity) => string | number> = {
    name: labelOf,
    expires: (row) => row.details?.not_after ?? Infinity,
    health: ({ details }) =>
      !details?.targets
        ? 1
        : details.healthy
          ? (details.available_targets ?? 0) / details.targets
          : 0,
  };
  const own = $derived.by(() => {
    if (!isFilteredHere) return undefined;
    const hasWords = matcher(place.query.q ?? "");
    const sort = place.query.sort ?? firstSort;
    const field = sort.replace("-", "");
    const by =
      SORTS[field] ??
      ((row: Entity) => (typeof row[field] === "number" ? row[field] : String(row[field] ?? "")));
    const found = loaded?.filter((row) => {
      if (isNear) return near.has(row.id);
      const { names, issuer, subject, fingerprint } = row.details ?? {};
      return hasWords(searchedTexts(row, { names, issuer, subject, fingerprint }));
    });
    const sorted = found?.sort((a, b) =>
      by(a) < by(b) ? -1 : by(a) > by(b) ? 1 : nameOf(a) < nameOf(b) ? -1 : 1,
    );
    return (sort.startsWith("-") ? sorted?.reverse() : sorted) ?? null;
  });

  let traffic = $state.raw<Traffic | null>(null);
  const loads: Map<string, Series> = $derived(
    new Map(traffic?.data.map((each) => [each.id, each])),
  );
  keepFresh(async () => {
    if (isConsumers) traffic = await allowed(loadOverview("consumer"), null);
  }, 30);

  /** `95% of 600/min` */
  function usedBy(row: Entity): string {
    const peak = near.get(row.id);
    if (!peak) return "";
    const counted = peak.unit ? ` (${peak.unit})` : "";
    return `${peak.percent}% of ${perWindow(peak.limit, peak.window)}${counted}`;
  }

  /** `2 key-auth, jwt` */
  function credentialsOf(row: Entity): string {
    const counts = Object.entries<number>(row.details?.credentials ?? {});
    const texts = counts.map(([name, size]) => (size > 1 ? `${size} ${name}` : name));
    if (hides("credentials")) texts.push(texts.length ? "others hidden" : "Hidden");
    return texts.join(", ");
  }

  function groupsOf(row: Entity): string[] {
    return hides("consumer_groups") ? ["Hidden"] : (row.details?.groups ?? []);
  }

  /** Requests per second. */
  function averageOf(row: Entity): number | undefined {
    const load = loads.get(row.id);
    return load && average(traffic!, load);
  }

  function rejectedOf(row: Entity): string | undefined {
    const total = loads.get(row.id)?.total;
    return total && `${percent(total.rejected, total.requests)}%`;
  }

  function healthOf(row: Entity): string {
    const { details, health } = row as Upstream;
    const drained = health?.targets?.filter(({ weight }) => !weight).length;
    const rest = drained ? `, ${drained} drained` : "";
    if (!details?.targets || !details.checks || isBelowThreshold(details)) {
      return targetHealth(details) + rest;
    }
    const state = details.checks_connections ? "healthy" : "in use";
    return `${details.available_targets} of ${details.targets} ${state}${rest}`;
  }

  function nodesOf(row: Entity): string {
    const nodes = unhealthyByNode(row.health?.targets ?? []);
    return nodes.map(({ name, unhealthy }) => `${name}: ${unhealthy} unhealthy`).join(", ");
  }

  function remainingOf(row: Entity): string {
    const { is, days } = validityOf(row as Certificate);
    return is === "off" ? "" : is === "bad" ? "Expired" : days ? count(days, "day") : "< 1 day";
  }

  /** What stands in for the SNIs of a certificate that has none. */
  function withoutSni(row: Entity): string {
    if (kind.path !== "certificates" || row.snis?.length) return "";
    return row.details?.client_certificate ? "Client certificate" : "No SNI";
  }

  async function exportCsv() {
    try {
      const rows = own ?? (await all(`/${kind.path}?${search(firstSort)}${query}${filter}`));
      const lines = rows.map((row) => [...columns.map(({ text }) => text(row)), row.id]);
      const headings = columns.map(({ title, cell }) =>
        cell === seen || cell === requests ? usageHeading(title) : title,
      );
      downloadTable(kind.path, [...headings, "ID"], lines);
    } catch (failure) {
      sayError(failure);
    }
  }

  const columns: ExportedColumn[] = $derived.by(() => {
    const named: ExportedColumn = { title: "Name", field: kind.key, cell: name, text: nameOf };
    const tagged: ExportedColumn = {
      title: "Tags",
      class: "w5 above-900",
      cell: tags,
      text: (row) => row.tags,
    };
    const changed: ExportedColumn = {
      title: "Changed",
      class: "w3 above-900",
      field: "updated_at",
      cell: time,
      text: (row) => row.updated_at && utc(row.updated_at),
    };
    switch (kind.path) {
      case "consumers":
        if (isNear) {
          return [named, { title: "Peak in the last hour", cell: used, text: usedBy }, tagged];
        }
        return [
          { ...named, title: "Consumer", besideClass: "" },
          {
            title: "Custom ID",
            field: "custom_id",
            class: "w4 above-900",
            cell: customId,
            text: (row) => row.custom_id,
          },
          {
            title: "Groups",
            class: "w4 above-900",
            besideClass: "w3 above-1320",
            cell: groups,
            text: groupsOf,
          },
          {
            title: "Credentials",
            class: "w3 above-900",
            besideClass: "w3",
            cell: credentials,
            text: credentialsOf,
          },
          view === VIEWS.expiring
            ? {
                title: "Expires",
                class: "w4",
                cell: firstExpiry,
                text: (row) => row.details?.expires_at && utc(row.details.expires_at),
              }
            : { ...tagged, class: "w4 above-1320" },
          {
            title: "Last seen",
            class: "w3",
            besideClass: "w2",
            cell: seen,
            text: (row) => utcHour(row.last_seen),
          },
          {
            title: "Requests/s",
            class: "num w2 above-900",
            besideClass: "num w2",
            cell: requests,
            text: (row) => averageOf(row)?.toFixed(2),
          },
          {
            title: "Rejected",
            class: "num w3 above-1320",
            besideClass: "num w2 above-1320",
            cell: rejected,
            text: rejectedOf,
          },
        ];
      case "upstreams":
        return [
          { ...named, title: "Upstream" },
          { title: "Targets", field: "health", class: "w5", cell: health, text: healthOf },
          { title: "Nodes", class: "w5 above-900", cell: nodes, text: nodesOf },
          {
            title: "Algorithm",
            class: "w5 above-900",
            field: "algorithm",
            cell: algorithm,
            text: (row) => row.algorithm,
          },
          tagged,
        ];
      case "certificates":
      case "ca_certificates":
        return [
          {
            title: kind.path === "certificates" ? "SNI" : "Certificate",
            field: "name",
            cell: certificate,
            text: (row) => withoutSni(row) || (row.snis ?? nameOf(row)),
          },
          {
            title: "Issuer",
            class: "w5 above-900",
            cell: issuer,
            text: (row) => row.details?.issuer,
          },
          { title: "Key", class: "w4 above-1320", cell: key, text: (row) => row.details?.key },
          {
            title: "Expires in",
            field: "expires",
            class: "w5",
            cell: remaining,
            text: remainingOf,
          },
          {
            title: "Expires on",
            class: "w4 above-900",
            cell: expires,
            text: (row) => row.details?.not_after && utc(row.details.not_after),
          },
          ...(kind.path === "certificates"
            ? [
                {
                  title: "Routes",
                  class: "num w2 above-1320",
                  cell: routes,
                  text: (row: Entity) => row.details?.routes,
                },
              ]
            : []),
        ];
      default:
        return [named, tagged, changed];
    }
  });
  const shown = $derived(
    opened && !isNear
      ? columns
          .filter(({ besideClass }) => besideClass !== undefined)
          .map((column) => ({ ...column, class: column.besideClass }))
      : columns,
  );

  /** The address without a panel. Computing one for each row would make scrolling slow. */
  const closed = $derived(withQuery({ open: "" }, to(kind.path)));
</script>

{#snippet name(row: Entity)}
  {#if isConsumers}<Suspended {row} />{/if}
  {#if hasPanel}<a
      class="m"
      data-stay
      href="{closed}{closed.includes('?') ? '&' : '?'}open={row.id}"
    >
      {nameOf(row)}
    </a>
  {:else}<a class="m" href={pageOf(kind.path, row)}>{labelOf(row)}</a>{/if}
  <Owner owner={ownerOf(row)} />
  {#if row.description}<span class="dim">{row.description}</span>{/if}
{/snippet}
{#snippet tags(row: Entity)}
  {#each ownTags(row) as tag}<span class="chip">{tag}</span>
  {:else}<span class="dim">–</span>{/each}
{/snippet}
{#snippet time(row: Entity)}<span class="dim"><Time at={row.updated_at ?? 0} /></span>{/snippet}
{#snippet seen(row: Entity)}<span class="dim">{hoursAgo(row.last_seen ?? null)}</span>{/snippet}
{#snippet used(row: Entity)}
  {const peak = $derived(near.get(row.id))}
  {#if peak}<a class={{ warn: peak.percent >= 100 }} href={to("plugins", peak.plugin.id)}>
      {usedBy(row)}
    </a>{/if}
{/snippet}
{#snippet groups(row: Entity)}
  {#each groupsOf(row) as group}
    {#if hides("consumer_groups")}<span class="dim">{group}</span>
    {:else}
      <a class="chip" href={withQuery({ q: `group:${group.replaceAll(" ", "+")}` })}>{group}</a>
    {/if}
  {:else}<span class="dim">–</span>{/each}
{/snippet}
{#snippet credentials(row: Entity)}
  {#if hides("credentials")}
    <span class="dim" title="Your role doesn't include all credentials">{credentialsOf(row)}</span>
  {:else if credentialsOf(row)}{credentialsOf(row)}{:else}<span class="dim">None</span>{/if}
{/snippet}
{#snippet firstExpiry(row: Entity)}
  {const end = $derived(row.details?.expires_at)}
  {#if end}<span title={utc(end)}>{date(end)}</span>{/if}
{/snippet}
{#snippet requests(row: Entity)}
  {const load = $derived(averageOf(row))}
  {#if load !== undefined}{rate(load)}{:else}<span class="dim">–</span>{/if}
{/snippet}
{#snippet rejected(row: Entity)}
  {const total = $derived(loads.get(row.id)?.total)}
  <span class={total && total.rejected > total.requests / 20 ? "warn m" : "dim"}>
    {rejectedOf(row) ?? "–"}
  </span>
{/snippet}
{#snippet routes(row: Entity)}{row.details?.routes ?? "–"}{/snippet}
{#snippet customId(row: Entity)}<span class="dim">{row.custom_id ?? "–"}</span>{/snippet}
{#snippet algorithm(row: Entity)}<span class="dim">{row.algorithm}</span>{/snippet}
{#snippet health(row: Entity)}
  {const own = $derived((row as Upstream).details)}
  {#if !own?.targets}<span class="dim">{healthOf(row)}</span>
  {:else if own.available_targets < own.targets || !own.healthy}
    <span class="row warn">
      <Status is={own.healthy && own.available_targets ? "warn" : "bad"} label="unhealthy" />
      {healthOf(row)}
    </span>
  {:else}{healthOf(row)}{/if}
{/snippet}
{#snippet nodes(row: Entity)}<NodeHealth targets={row.health?.targets ?? []} />{/snippet}
{#snippet certificate(row: Entity)}
  {const validity = $derived(validityOf(row as Certificate))}
  <span class="row">
    <Status is={validity.is} label={validity.label} />
    <a class="m cut" href={pageOf(kind.path, row)}>
      {withoutSni(row) || nameOf(row)}
      {#if withoutSni(row)}<span class="dim">({nameOf(row)})</span>{/if}
    </a>
    {#if row.snis && row.snis.length > 1}<span class="dim">
        and {row.snis.length - 1} more
      </span>{/if}
    <Owner owner={ownerOf(row)} />
    {#if validity.flaw}<span class="warn small cut wide">{validity.flaw}</span>{/if}
  </span>
{/snippet}
{#snippet issuer(row: Entity)}<span class="dim">{row.details?.issuer ?? "–"}</span>{/snippet}
{#snippet key(row: Entity)}<span class="dim">{row.details?.key ?? "–"}</span>{/snippet}
{#snippet remaining(row: Entity)}
  {const validity = $derived(validityOf(row as Certificate))}
  {#if validity.is === "off"}<span class="dim">–</span>
  {:else if validity.is === "bad"}<span class="bad m">{remainingOf(row)}</span>
  {:else}
    <span class={["row", { warn: validity.days < EXPIRY_WARNING_DAYS }]}>
      <span class="meter wide">
        <i style:width="{Math.min(100, (100 * validity.days) / YEAR)}%"></i>
      </span>
      {remainingOf(row)}
    </span>
  {/if}
{/snippet}
{#snippet expires(row: Entity)}
  <span class="dim">{row.details?.not_after ? date(row.details.not_after) : "–"}</span>
{/snippet}
{#snippet empty()}
  {#if view}
    <h2>No such consumers</h2>
    {#if view === VIEWS.inactive && since}
      <p class="mid">Uses are recorded since {date(since)}.</p>
    {:else if isNear}
      <p class="mid">Nobody has used 80% of a rate limit in the last hour.</p>
    {/if}
  {:else}
    {const many = $derived(kind.many.toLowerCase().replace("ca ", "CA "))}
    <h2>{none(`No ${many} yet`, many, kind.schema)}</h2>
    <p><a class="btn solid" href={to("create", kind.path)}>Create {kind.one}</a></p>
  {/if}
{/snippet}

<Top title={kind.many}>
  {#if isConsumers}<Range />{/if}
  <a class="btn solid" href={to("create", kind.path)} {@attach needs("create", kind.path)}>
    <Icon name="plus" />New<span class="wide">{kind.one}</span>
  </a>
</Top>
{#if isCertificates}<NodeProblems rules={["certificate"]} />{/if}
<Tabs
  label="Kinds"
  tabs={[
    ...related.map((other) => ({
      name: other.many,
      href: to(other.path),
      isCurrent: other === kind && !view,
      count: totals[other.path],
    })),
    ...views.map(([key, own]) => ({
      name: own[0],
      href: `${to("consumers")}?view=${key}`,
      isCurrent: own === view,
      count: totals[key],
    })),
  ].map((tab) => ({ ...tab, count: tab.isCurrent && total >= 0 ? total : tab.count }))}
>
  <SavedViews />
</Tabs>
<div class="with-panel fill">
  <div class="master">
    <div class="bar">
      <Filter
        label={isConsumers
          ? `Search by name, ID, tag or group:NAME${mayFindKeys() ? ", or paste a key" : ""}`
          : isCertificates
            ? "Search by SNI, issuer, fingerprint or tag"
            : "Search by name or tag"}
        expects={isConsumers ? "key" : isCertificates ? "fingerprint" : undefined}
      />
      <button type="button" class="btn plain end" disabled={total < 0} onclick={exportCsv}>
        <Icon name="download" />Export CSV
      </button>
    </div>
    {#if isConsumers && place.query.view in VIEWS && !view}
      <p class="note gap-x">These are all consumers: your role doesn't include that view.</p>
    {/if}
    {#if isConsumers || kind.path === "upstreams"}<Incomplete />{/if}
    {#if isConsumers && traffic && isCutOff(traffic)}
      <p class="note gap-x">
        Only the {loads.size} busiest consumers have traffic metrics. For others, open their pages.
      </p>
    {/if}
    {#if own === null}<Empty {loading} title={kind.many} />{/if}
    {#key view}
      <List
        path="/{kind.path}"
        {query}
        {filter}
        {opened}
        {own}
        exportRows={EXPORTED.includes(kind.path) ? exportSelected : undefined}
        columns={shown}
        one={kind.one}
        sort={firstSort}
        {empty}
        bind:total
      />
    {/key}
  </div>
  {#if opened}{#key opened}<ConsumerPanel id={opened} />{/key}{/if}
</div>
