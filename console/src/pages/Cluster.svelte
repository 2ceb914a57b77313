<script lang="ts">
  import { allowed, connection, get, request, type ApiError, type Row } from "../api.svelte";
  import { accepted } from "../confirm.svelte";
  import { capitalized, count, duration, grouped, number } from "../format";
  import { health, outage, ownMember, ownName, ownVersion, statusOfNode } from "../live.svelte";
  import AddNode from "../parts/cluster/AddNode.svelte";
  import Conflicts from "../parts/cluster/Conflicts.svelte";
  import Followers from "../parts/cluster/Followers.svelte";
  import NodeProblems from "../parts/cluster/NodeProblems.svelte";
  import Propagation from "../parts/cluster/Propagation.svelte";
  import Range from "../parts/charts/Range.svelte";
  import RoundTrips from "../parts/cluster/RoundTrips.svelte";
  import SharedLimits from "../parts/cluster/SharedLimits.svelte";
  import Status from "../parts/common/Status.svelte";
  import Top from "../parts/common/Top.svelte";
  import { timeRange } from "../range";
  import type {
    ClusterConflict,
    ClusterMember,
    ClusterStatus,
    FollowerList,
    NodeLoad,
    NodeStatus,
    PropagationTimes,
    Reference,
  } from "../responses";
  import { needs, needsAllRows, restriction, seesPart } from "../roles";
  import { isDbless, keepFresh, node, say, sayError, usesFollowers } from "../state.svelte";
  import { type Traffic, loadByNode, rateOfNode, periodOf } from "../traffic";

  const SECONDS = 5;
  const MAX_NAMED = 5;
  const LOG_LEVELS = ["debug", "info", "notice", "warn", "error", "crit"];
  /** How long another log level applies, in minutes. */
  const LOG_MINUTES = 10;
  const STORES: Record<string, string> = {
    embedded: "Embedded database",
    postgres: "PostgreSQL",
    off: "Declarative file",
  };
  const isClustered = $derived(node.info?.configuration.cluster === true);
  let cluster = $state.raw<ClusterStatus | null>(null);
  let followers = $state.raw<FollowerList | null>();
  let status = $state.raw<NodeStatus | null>(null);
  let readiness = $state("");
  let isReady = $state(false);
  let error = $state("");

  keepFresh(async () => {
    try {
      status = await get("/status?scale=0");
      if (isClustered) {
        cluster = await get("/cluster/status");
        followers = cluster.followers;
      } else if (usesFollowers()) {
        followers = (await allowed(get("/cluster/status"), null))?.followers;
      }
      error = "";
    } catch (failure) {
      // the page already says that the gateway doesn't respond
      error = connection.lostAt ? "" : (failure as ApiError).message;
      return;
    }
    [isReady, readiness] = await get("/status/ready").then(
      (ready) => [true, ready.message],
      (failure) => [false, failure.message],
    );
  }, SECONDS);

  /** The status only counts those that this node has seen, while alerts come from all nodes. */
  const knownConflicts = $derived(
    Math.max(
      cluster?.conflicts ?? 0,
      health.problems.filter(({ rule }) => rule === "conflict").length,
    ),
  );
  let loadedConflicts = $state.raw<ClusterConflict[] | null>();
  const loadingConflicts = keepFresh(async () => {
    loadedConflicts = knownConflicts
      ? (await allowed(get("/cluster/conflicts"), { data: null })).data
      : undefined;
  }, SECONDS);
  /** Undefined until they are known. Without the alerts, nobody knows that there are none. */
  const conflicts = $derived(knownConflicts ? loadedConflicts : health.at ? [] : undefined);

  let logLevel = $state("");
  keepFresh(async () => {
    if (isClustered) return;
    const found = await allowed(get("/debug/node/log-level?details=1"), null);
    logLevel = found?.level ?? "";
  }, 30);

  let loads = $state.raw<Traffic | null>(null);
  keepFresh(async () => (loads = await loadByNode(health.nodes)), SECONDS);

  /** What the nodes say about themselves. Those that don't respond are missing. */
  let reports: NodeLoad[] = $state.raw([]);
  let propagation = $state.raw<PropagationTimes | null>(null);
  let missing: string[] = $state.raw([]);
  keepFresh(async () => {
    if (!isClustered) return;
    const period = new URLSearchParams(periodOf(timeRange())).toString();
    const found = await get(`/cluster/nodes?${period}`).catch(() => null);
    [reports, propagation] = [found?.data.sort(byName) ?? [], found?.propagation ?? null];
    missing = found?.missing_nodes ?? [];
  }, SECONDS);

  function byName(a: Reference, b: Reference): number {
    return (a.name ?? a.id).localeCompare(b.name ?? b.id, "en", { numeric: true });
  }

  /** `health` learns sooner than this page that a node is lost. */
  function latestOf(member: ClusterMember): ClusterMember {
    return health.nodes.find(({ id, alive }) => id === member.id && !alive) ?? member;
  }

  const nodes: ClusterMember[] = $derived(cluster?.nodes.map(latestOf).sort(byName) ?? []);
  const ownId = $derived(ownMember()?.id ?? node.info?.node_id);
  /** Behind a load balancer, `readiness` is that of any node. */
  const ownState = $derived(reports.find(({ id }) => id === ownId)?.state ?? readiness);
  const lost = $derived(Math.max(node.lost.length, nodes.filter((each) => !each.alive).length));
  /** How long nodes usually take to agree after a change, in milliseconds. */
  const USUAL_LAG = 3_000;
  const behind = $derived(nodes.filter(({ lag }) => (lag ?? 0) > USUAL_LAG).length);
  const isSyncing = $derived(nodes.some(({ lag }) => (lag ?? 0) > 0));
  const answer = $derived.by(() => {
    if (!isClustered) return ownName() + (!readiness ? "" : isReady ? " is ready" : " isn't ready");
    if (!cluster) return error ? "Cluster" : "Asking the nodes…";
    if (connection.lostAt) return `${ownName()} ${outage()}`;

    const { current = 0, behind: lagging = 0, gone = 0 } = followers ?? {};
    const total = count(nodes.length + current + lagging + gone, "node");
    const down = lost + gone;
    if (down) return `${down} of ${total} ${down === 1 ? "doesn't" : "don't"} respond`;
    if (behind + lagging) return `${count(behind + lagging, "node")} out of sync`;
    const draining = reports.filter((report) => report.draining).length;
    const state = isSyncing ? "up, syncing a change" : "in sync";
    return `All ${total} ${state}${draining ? `, ${draining} draining` : ""}`;
  });

  async function change(method: string, path: string, body: Row, done: string) {
    // a load balancer may choose another node than the one that is shown
    const condition = isClustered ? "" : `?node_id=${node.info?.node_id}`;
    try {
      await request(method, path + condition, body);
      say({ text: done });
      return true;
    } catch (failure) {
      sayError(failure);
      return false;
    }
  }

  /** `path` is that of a node's readiness. */
  async function drain(path: string, name: string, isDraining: boolean) {
    if (isDraining) return change("POST", path, { status: "ready" }, `Stopped draining ${name}`);
    const effect = "Load balancers stop sending requests to this node.";
    const isLast = reports.filter(({ ready }) => ready).length <= 1;
    const warning = isClustered
      ? "No other node is ready for requests."
      : "This node can't tell whether another one is ready for requests.";
    const effects = isLast ? [effect, warning] : [effect];
    if (!(await accepted(`Drain ${name}`, effects))) return;
    return change("POST", path, { status: "draining" }, `Draining ${name}`);
  }

  function setLogLevel(path: string, level: string) {
    const done = `Log level ${level} for ${LOG_MINUTES} minutes`;
    return change("PUT", `${path}/log-level/${level}`, { timeout: LOG_MINUTES * 60 }, done);
  }

  async function forget(member: ClusterMember) {
    const effects = [
      "The node is no longer a member of the cluster, and its certificate is revoked.",
      node.info?.configuration.cluster_secret?.length
        ? "If it is still running, restart it to let it join again."
        : "It needs a new certificate to join again.",
    ];
    if (!(await accepted(`Remove ${member.name ?? member.id}`, effects))) return;
    try {
      await request("DELETE", `/cluster/nodes/${member.id}`);
      say({ text: `Removed ${member.name ?? member.id}` });
    } catch (failure) {
      sayError(failure);
    }
  }
</script>

{#snippet levels(path: string, current: string, label: string)}
  <select
    class="btn"
    aria-label={label}
    value={current}
    onchange={async ({ currentTarget: menu }) => {
      if (!(await setLogLevel(path, menu.value))) menu.value = current;
    }}
    disabled={!!restriction("update", `${path}/log-level`)}
    title={restriction("update", `${path}/log-level`)}
  >
    {#each new Set([...LOG_LEVELS, current]) as level}<option>{level}</option>{/each}
  </select>
{/snippet}

<Top title={isClustered ? "Cluster" : "Node"}>
  {#if isClustered}<Range />{/if}
</Top>
<NodeProblems rules={["redis", "logs", "store", "lag", "reload"]} />
{#if cluster?.quarantined.length}
  <p class="note warn gap-x">
    After crashes, {nodes.find(({ self }) => self)?.name} has quarantined
    {cluster.quarantined
      .slice(0, MAX_NAMED)
      .map(({ kind, id }) => `${kind}/${id}`)
      .join(", ")}{cluster.quarantined.length > MAX_NAMED ? " and more" : ""}. To try again now, run
    <code>troop cluster release</code> on that node.
  </p>
{/if}
{#if error}<p class="note bad gap-x" role="alert">{error}</p>{/if}
<div class="pad">
  <div class="row between">
    <div role="status"><h2 class="big">{answer}</h2></div>
    {#if cluster || (followers && node.info?.configuration.role !== "control_plane")}<AddNode
        {nodes}
      />{/if}
  </div>
  <dl class="figures">
    {#if cluster}
      <div class="figure">
        <dt title="Entities, and what the cluster stores about itself">Records per node</dt>
        <dd>{number(cluster.records)}</dd>
      </div>
      {#if propagation?.changes}
        <div
          class="figure"
          title="The median time until a change is in effect on all nodes that respond"
        >
          <dt>
            Propagation time
            {#if propagation.p99 !== null}· p99 {duration(propagation.p99)}{/if}
          </dt>
          <dd>{propagation.p50 === null ? "–" : number(propagation.p50)}<small>ms</small></dd>
        </div>
      {/if}
      <div class="figure">
        <dt>Unresolved conflicts</dt>
        {const unresolved = $derived(conflicts?.length ?? knownConflicts)}
        <dd class={{ warn: unresolved }}>{unresolved || conflicts ? number(unresolved) : "–"}</dd>
      </div>
      <div class="figure">
        <dt title="Only on the node that has responded">Quarantined entities</dt>
        <dd class={{ warn: cluster.quarantined.length }}>{cluster.quarantined.length}</dd>
      </div>
    {/if}
    {#if status && !isClustered}
      <div class="figure">
        <dt>Requests since the start</dt>
        <dd>{number(status.server.total_requests)}</dd>
      </div>
      <div class="figure">
        <dt>Open connections</dt>
        <dd>{number(status.server.connections_active)}</dd>
      </div>
      <div class="figure">
        <dt>Memory</dt>
        <dd>{status.memory.workers_lua_vms[0].http_allocated_gc}</dd>
      </div>
    {/if}
  </dl>
</div>
{#if cluster}
  <table class="members">
    <caption class="hidden">Nodes</caption>
    <thead>
      <tr>
        <th scope="col">Node</th><th scope="col" class="flex above-900">Address</th>
        <th scope="col" class="above-1320">Version</th><th scope="col" class="above-1320">
          Configuration
        </th>
        <th scope="col" class="num above-900">Lag</th><th scope="col" class="num above-900">
          Requests/s
        </th>
        <th scope="col" class="num">CPU</th><th scope="col" class="num above-1320">Memory</th>
        <th scope="col" class="num above-1320">Clock offset</th><th scope="col">Log level</th>
        <th scope="col"><span class="hidden">Actions</span></th>
      </tr>
    </thead>
    <tbody>
      {#each nodes as each (each.id)}
        {const report = $derived(reports.find(({ id }) => each.alive && id === each.id))}
        {const isUsed = $derived(report ? report.ready : each.ready)}
        {const path = $derived(`/cluster/nodes/${each.id}`)}
        <tr>
          <td class="name">
            <span class="row">
              <Status {...statusOfNode({ ...each, ready: isUsed })} />
              <b class="m cut">{each.name ?? each.id}</b>
              {#if each.id === ownId}<span class="chip wide">Connected</span>{/if}
              {#if report?.draining}<span class="chip warn wide">Draining</span>{/if}
            </span>
          </td>
          <td class="flex above-900">
            <span class="dim">{each.address ?? ""}</span>
            {#if each.last_error && each.alive}<p class="bad small" style:white-space="normal">
                {each.last_error}
              </p>
            {:else if each.last_error}<details class="small" style:white-space="normal">
                <summary class="bad">Unreachable</summary>{each.last_error}
              </details>{/if}
          </td>
          <td class="above-1320">
            {each.version ?? "–"}
            {#if each.commit}<p class="dim small"><code>{each.commit}</code></p>{/if}
          </td>
          <td class="above-1320"><code class="dim">{each.digest?.slice(0, 8) ?? "–"}</code></td>
          <td class="num above-900">{each.lag === null ? "–" : duration(each.lag)}</td>
          <td class="num above-900">{rateOfNode(each, loads)}</td>
          <td class="num" title={report ? `Of ${count(report.cores, "core")}` : undefined}>
            {report && report.cpu_percent !== null ? `${number(report.cpu_percent)}%` : "–"}
          </td>
          <td class="num above-1320">{report ? `${number(report.memory / 2 ** 20)} MiB` : "–"}</td>
          <td class="num above-1320 dim">
            {each.alive && each.clock_offset_ms !== null
              ? `${grouped(each.clock_offset_ms)} ms`
              : "–"}
          </td>
          <td>
            {#if report}{@render levels(path, report.log_level, `Log level of ${each.name}`)}{/if}
          </td>
          <td class="num">
            {#if !each.alive}
              <button
                type="button"
                class="link small"
                onclick={() => forget(each)}
                {@attach needs("delete", path)}
              >
                Remove
              </button>
            {:else if report?.ready || report?.draining}
              <button
                type="button"
                class="link small"
                onclick={() => drain(`${path}/ready`, report.name, report.draining)}
                {@attach needs("create", `${path}/ready`)}
              >
                {report.draining ? "Stop draining" : "Drain"}
              </button>
            {/if}
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
{/if}
{#if followers}<Followers {followers} />{/if}
{#if cluster}
  <div class="beside joined">
    <Conflicts {conflicts} loading={loadingConflicts} />
    {#if reports.length > 1}<RoundTrips nodes={reports} />{/if}
  </div>
  {#if propagation}
    <div class="beside">
      <Propagation {propagation} />
      <SharedLimits nodes={reports} {missing} />
    </div>
  {/if}
{/if}
<div class={["rule fill", { cols: !isClustered }]}>
  <section class="region">
    <div class="head">
      <h2>This node</h2>
      {#if !isClustered && (isReady || status?.draining)}
        <button
          type="button"
          class="btn end"
          onclick={() => drain("/status/ready", ownName(), !isReady)}
          {@attach seesPart() ? needsAllRows : needs("create", "/status/ready")}
        >
          {isReady ? "Drain" : "Stop draining"}
        </button>
      {/if}
    </div>
    {#if ownId !== node.info?.node_id}
      <p class="mid">Another node responds now. Reload the page to see its settings.</p>
    {:else if node.info}
      <dl class="facts">
        <dt>State</dt>
        <dd>{capitalized(ownState)}</dd>
        <dt>Version</dt>
        <dd>{ownVersion()}, Kong {node.info.version} API</dd>
        <dt>Proxy</dt>
        <dd><code>{node.info.configuration.proxy_listen.join(", ") || "off"}</code></dd>
        {const streams = $derived(node.info.configuration.stream_listeners ?? [])}
        {#if streams.length}
          <dt>Streams</dt>
          <dd>
            <code>
              {streams
                .map(({ ip, port, ssl, udp }) => `${ip}:${port}${ssl ? " ssl" : udp ? " udp" : ""}`)
                .join(", ")}
            </code>
          </dd>
        {/if}
        <dt>Admin API</dt>
        <dd><code>{node.info.configuration.admin_listen.join(", ") || "off"}</code></dd>
        <dt>Storage</dt>
        <dd>
          {STORES[node.info.configuration.troop_store] ?? node.info.configuration.troop_store}
        </dd>
        {#if logLevel}
          <dt>Log level</dt>
          <dd>
            {#if isDbless()}{logLevel}
            {:else}{@render levels("/debug/node", logLevel, "Log level")}{/if}
          </dd>
        {/if}
        <dt>ID</dt>
        <dd><code class="dim">{node.info.node_id}</code></dd>
      </dl>
    {/if}
  </section>
  {#if !isClustered}
    <section class="region">
      <div class="head"><h2>Cluster</h2></div>
      <p class="mid">
        {#if node.info?.configuration.troop_store === "postgres"}
          Nodes with the same database share their configuration. Traffic, alerts and health are
          only those of this node{followers ? " and its followers" : ""}.
        {:else if followers}Followers share the configuration and the rate limits of their member.
        {:else}This node is standalone. Nodes with <code>cluster = on</code> and the same secret share
          their configuration and rate limits.{/if}
      </p>
    </section>
  {/if}
</div>
