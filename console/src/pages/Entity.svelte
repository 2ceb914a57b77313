<script lang="ts">
  import { apiPath, get, request, type ApiError, type Row } from "../api.svelte";
  import { confirmed } from "../confirm.svelte";
  import type { Page } from "../endpoints";
  import { labelOf, targetHealth, moment } from "../format";
  import { idOf } from "../json";
  import { formsOfPlugins, keyOf, kindOf, pageOf, SHARED } from "../kinds";
  import type { FormKind, Kind } from "../kinds";
  import { health, isFailing, problemOf } from "../live.svelte";
  import Access from "../parts/entities/Access.svelte";
  import Activity from "../parts/charts/Activity.svelte";
  import Balancing from "../parts/entities/Balancing.svelte";
  import Callers from "../parts/charts/Callers.svelte";
  import Budgets from "../parts/entities/Budgets.svelte";
  import Quotas from "../parts/entities/Quotas.svelte";
  import Credentials from "../parts/entities/Credentials.svelte";
  import Declared from "../parts/entities/Declared.svelte";
  import Delete from "../parts/forms/Delete.svelte";
  import Editor from "../editor/Editor.svelte";
  import EntityTabs from "../parts/entities/EntityTabs.svelte";
  import Facts from "../parts/entities/Facts.svelte";
  import Failures from "../parts/charts/Failures.svelte";
  import History from "../parts/history/History.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Incomplete from "../parts/lists/Incomplete.svelte";
  import Keys from "../parts/entities/Keys.svelte";
  import Members from "../parts/entities/Members.svelte";
  import ModelUsage from "../parts/charts/ModelUsage.svelte";
  import PluginEntities from "../parts/lists/PluginEntities.svelte";
  import PluginTable from "../parts/lists/PluginTable.svelte";
  import Range from "../parts/charts/Range.svelte";
  import Replace from "../parts/forms/Replace.svelte";
  import ServiceRoutes from "../parts/entities/ServiceRoutes.svelte";
  import Status from "../parts/common/Status.svelte";
  import Suspend from "../parts/entities/Suspend.svelte";
  import Suspended from "../parts/entities/Suspended.svelte";
  import Targets from "../parts/entities/Targets.svelte";
  import Top from "../parts/common/Top.svelte";
  import Unserved from "../parts/entities/Unserved.svelte";
  import Waiting from "../parts/forms/Waiting.svelte";
  import Mcp from "../parts/mcp/Mcp.svelte";
  import LastUses from "../parts/usage/LastUses.svelte";
  import { pending } from "../pending.svelte";
  import type { Certificate, Entity, Upstream } from "../responses";
  import { needs, restriction } from "../roles";
  import { go, place, replace, to, withQuery } from "../router.svelte";
  import { availablePlugins } from "../schema";
  import { keepFresh, nameBy, sayError, saySaved } from "../state.svelte";
  import { ownerOf, ownership } from "../owners";
  import { wordsFor } from "../routes";
  import { isSuspended, suspensionMessage } from "../suspension";
  import Owner from "../parts/common/Owner.svelte";

  /** An entity with everything that belongs to it, or its form. */
  let { kind }: { kind: Kind } = $props();

  const SCOPES: Record<string, string> = {
    services: "service",
    routes: "route",
    consumers: "consumer",
    consumer_groups: "consumer_group",
  };
  /** Whose requests are counted. */
  const COUNTED = ["routes", "services", "consumers"];
  const [, key] = place.segments;
  const action = $derived(place.segments[2]);
  const hasTabs = $derived(["routes", "services"].includes(kind.path));
  const isConsumer = $derived(kind.path === "consumers");
  const isPlugin = $derived(kind.path === "plugins");
  const path = $derived(apiPath`/${kind.path}/${key}`);

  let row = $state.raw<Entity | null>(null);
  let error = $state("");

  /** An entity that comes from a Kubernetes object can only be read. */
  const isOwned = $derived(!!ownerOf(row));
  const isEdited = $derived(!isOwned && (isPlugin || action === "edit"));
  const offersEdits = $derived(!isOwned && !isEdited);
  /** Whether the form is a page of its own, below that of the entity. */
  const isBelow = $derived(isEdited && !isPlugin && !hasTabs);

  /** Entities with about the name that wasn't found. */
  let similar: Entity[] = $state.raw([]);

  async function findSimilar(): Promise<Entity[]> {
    const search = (words: string) => get<Page>(apiPath`/${kind.path}?size=3&q=${words}`);
    const found = await search(key);
    return found.similar ? (await search(found.similar)).data : found.data;
  }

  /** Once the entity is known, it is found by its ID, as its name may change. */
  let id = "";
  keepFresh(async () => {
    try {
      row = await get<Entity>(`${id ? `/${kind.path}/${id}` : path}?details=1`);
      [id, error] = [row.id, ""];
    } catch (failure) {
      const { status, message } = failure as ApiError;
      // a form keeps its edits
      if (status === 404 && !isEdited) row = null;
      if (!row) error = message;
      if (!row && status === 404) similar = await findSimilar().catch(() => []);
    }
  });
  $effect(() => {
    if (!row || isEdited || [row.id, keyOf(kind.path, row)].includes(key)) return;
    replace(withQuery({}, [pageOf(kind.path, row), action].filter(Boolean).join("/")));
  });

  let pluginForms: FormKind[] = $state.raw([]);
  keepFresh(async () => {
    if (isPlugin) pluginForms = formsOfPlugins(await availablePlugins());
  });

  const scopes = $derived(Object.entries(SCOPES).filter(([, field]) => isPlugin && row?.[field]));
  const name = $derived(row ? labelOf(row) : key);
  const above = $derived(kind.path === "routes" ? kindOf("services")! : kind);
  /** What the entity belongs to: the collection, and the field with its ID. */
  const owner = $derived(
    kind.path === "routes" && row?.service
      ? (["services", "service"] as [string, string])
      : scopes.at(0),
  );
  const back = $derived(owner ? to(owner[0], idOf(row?.[owner[1]])) : to(above.path));
  const crumbs: [string, string][] = $derived([
    [above.many, to(above.path)],
    ...(owner
      ? [[nameBy(owner[0], idOf(row?.[owner[1]]), kindOf(owner[0])?.key), back] as [string, string]]
      : []),
    ...(isBelow ? [[name, to(kind.path, key)] as [string, string]] : []),
  ]);

  const hasTraffic = $derived(COUNTED.includes(kind.path) && !action && !pending.creates(row?.id));
  const problem = $derived(row ? problemOf(row.id) : undefined);

  const upstream = $derived(kind.path === "upstreams" ? (row as Upstream | null) : null);

  function saved(changed: Entity, response: Response) {
    go(isPlugin ? back : pageOf(kind.path, changed));
    void saySaved("Saved", changed.id, response);
  }

  async function enable(enabled: boolean) {
    try {
      const change: [string, string, Row] = ["PATCH", `/${kind.path}/${id}`, { enabled }];
      if (!(await confirmed(`${enabled ? "Enable" : "Disable"} ${name}`, change))) return;
      const [, response] = await request(...change);
      await saySaved(enabled ? "Enabled" : "Disabled", row!.id, response);
    } catch (failure) {
      sayError(failure);
    }
  }
</script>

<Top title={isBelow ? "Edit" : name} path={crumbs}>
  {#if !error && (hasTraffic || (kind.path === "upstreams" && !isEdited))}<Range />{/if}
</Top>
{#if error}
  <div class="void">
    <h1>{error}</h1>
    {#if similar.length}
      <p class="mid">
        Did you mean
        {#each similar as other, at (other.id)}
          {at ? " or " : ""}<a class="link" href={pageOf(kind.path, other)}>{labelOf(other)}</a>
        {/each}?
      </p>
    {/if}
    <p><a class="btn" href={to(kind.path)}>{kind.many}</a></p>
  </div>
{:else if row}
  <div class="pad title">
    <div class="row grow">
      {#if row.enabled === false}<Status is="off" label="disabled" />
      {:else if problem}<Status
          is={problem.is}
          label={problem.is === "bad" ? "failing" : "warning"}
        />
      {/if}
      <h1 class="cut">{name}</h1>
      {#if isPlugin}
        <span class="dim">
          {#each scopes as [path, field], at}
            {at ? "," : "on"}
            {field.replace("consumer_", "")}
            <b class="m mid">{nameBy(path, idOf(row[field]), kindOf(path)?.key)}</b>
          {:else}on all routes{/each}
        </span>
      {/if}
      <Waiting id={row.id} />
      <Owner owner={ownerOf(row)} />
      {#if row.enabled === false}<span class="chip">Disabled</span>{/if}
      {#if isConsumer}<Suspended {row} />{/if}
      {#if problem && isFailing(problem)}
        <a class="chip bad" href="{to()}?alert={encodeURIComponent(problem.id)}">
          Failing since {moment(problem.since)}
        </a>
      {/if}
      {#if upstream?.details && upstream.details.available_targets < upstream.details.targets}
        <span class="chip warn">{targetHealth(upstream.details)}</span>
      {/if}
    </div>
    <div class="row">
      {#if kind.path === "routes" && !isEdited}
        <a class="btn wide" href="{to('explain')}?route={encodeURIComponent(row.id)}">
          <Icon name="explain" />Explain a {wordsFor(row).isStream ? wordsFor(row).one : "request"}
        </a>
      {/if}
      {#if typeof row.enabled === "boolean" && offersEdits}
        <button
          type="button"
          class="btn"
          onclick={() => enable(!row!.enabled)}
          {@attach needs("update", path)}
        >
          {row.enabled ? "Disable" : "Enable"}
        </button>
      {/if}
      {#if isConsumer && offersEdits}<Suspend consumer={row} />{/if}
      {#if kind.path === "certificates" && offersEdits}
        <Replace row={row as Certificate} />
      {/if}
      {#if offersEdits && restriction("update", path) && SHARED.includes(kind.path)}
        <a class="btn" href={to(kind.path, key, "edit")}><Icon name="edit" />Suggest an edit</a>
      {:else if offersEdits}
        <a class="btn" href={to(kind.path, key, "edit")} {@attach needs("update", path)}>
          <Icon name="edit" />Edit
        </a>
      {/if}
      <Delete path="/{kind.path}/{row.id}" one={kind.one} {row} done={() => go(back)} />
    </div>
  </div>
  {#if /^(services|routes|consumers|upstreams)$/.test(kind.path) && !isEdited}<Incomplete />{/if}
  {#if isOwned}<p class="note gap-x">{ownership(row)}</p>{/if}
  {#if isConsumer && isSuspended(row)}
    {const message = $derived(suspensionMessage(row))}
    <p class="note warn gap-x suspension" role="status">
      While it is suspended, this consumer's requests get 403{#if message}: <q>
          {message}
        </q>{:else}.{/if}
    </p>
  {/if}
  {#if problem && ["vault", "canary", "slow"].includes(problem.rule)}
    <p class="note gap-x {problem.is}" role="status">{problem.message}: {problem.detail}</p>
  {/if}
  {#if health.problems.some(({ rule, entity }) => rule === "conflict" && entity === row?.id)}
    <p class="note gap-x warn" role="status">
      This {kind.one} is in a conflict between nodes.
      <a class="link" href={to("cluster")}>Resolve it</a> first, as an edit can discard the other version.
    </p>
  {/if}
  {#if kind.path === "routes"}<Unserved route={row} />{/if}
  {#if hasTabs}<EntityTabs path={kind.path} {row} />{/if}
  {#each pluginForms.filter(({ plugin }) => plugin === row!.name) as form (form.path)}
    <PluginEntities plugin={row} {form} />
  {/each}
  {#if isEdited}
    <Editor
      {kind}
      path="/{kind.path}/{row.id}"
      plugin={(isPlugin && row.name) || undefined}
      done={saved}
      cancel={() => go(isPlugin ? back : to(kind.path, key))}
    />
  {:else if hasTabs && action === "plugins"}
    <PluginTable path="/{kind.path}/{row.id}" id={row.id} scope={SCOPES[kind.path]} />
  {:else if kind.path === "routes" && action === "mcp"}<Mcp route={row.id} />
  {:else if hasTabs && action === "consumers"}
    <Callers scope={SCOPES[kind.path]} id={row.id} />
    {#if !pending.creates(row.id)}<LastUses scope={SCOPES[kind.path]} {row} />{/if}
  {:else if hasTabs && action === "changes"}<History {row} size={100} isAlone />
  {:else if hasTabs && action === "yaml"}
    <Declared path={kind.path} {row} />
  {:else}
    {#if hasTraffic}
      <div class="rule"><Activity scope={SCOPES[kind.path]} {row} /></div>
      <ModelUsage scope={SCOPES[kind.path]} id={row.id} />
    {/if}
    {#if upstream}
      <div class="rule"><Targets {upstream} /></div>
    {/if}
    <div class="cols wide-left rule fill">
      <div>
        {#if kind.path === "services"}<ServiceRoutes service={row} />{/if}
        {#if isConsumer}<Quotas consumer={row.id} /><Budgets consumer={row.id} /><Credentials
            consumer={row}
          /><Access consumer={row} />{/if}
        {#if upstream}<Balancing {upstream} />{/if}
        {#if kind.path === "consumer_groups"}<Members group={row} />{/if}
        {#if kind.path === "key-sets"}<Keys set={row} />{/if}
        {#if SCOPES[kind.path]}
          <PluginTable path="/{kind.path}/{row.id}" id={row.id} scope={SCOPES[kind.path]} />
        {/if}
        {#if hasTraffic}<Failures scope={SCOPES[kind.path]} id={row.id} />{/if}
        <History {row} />
      </div>
      <section class="region">
        <div class="head"><h2>Configuration</h2></div>
        <Facts schema={kind.schema} {row} isEditable={hasTabs && !isOwned} />
      </section>
    </div>
  {/if}
{:else}<div class="region"><p class="sk"></p></div>{/if}
