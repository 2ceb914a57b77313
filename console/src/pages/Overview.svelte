<script lang="ts">
  import { connection, ofAllRows } from "../api.svelte";
  import { count } from "../format";
  import { noun } from "../kinds";
  import { health, isCurrent, outage, ownName } from "../live.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import History from "../parts/history/History.svelte";
  import AccessSummary from "../parts/entities/AccessSummary.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Lanes from "../parts/charts/Lanes.svelte";
  import Nodes from "../parts/cluster/Nodes.svelte";
  import Problems from "../parts/common/Problems.svelte";
  import Range from "../parts/charts/Range.svelte";
  import Stale from "../parts/common/Stale.svelte";
  import Top from "../parts/common/Top.svelte";
  import TopRoutes from "../parts/charts/TopRoutes.svelte";
  import Welcome from "../parts/common/Welcome.svelte";
  import { needs, seesPart } from "../roles";
  import { to } from "../router.svelte";
  import { keepFresh, node } from "../state.svelte";
  import { loadMarks, loadTraffic, type Mark, type Traffic } from "../traffic";

  let traffic = $state.raw<Traffic | null>(null);
  /** Not all users may see this, and gateways need not count requests. */
  let isCounted = $state(true);
  let marks: Mark[] = $state.raw([]);

  const loading = keepFresh(async () => {
    void health.problemCount;
    const measure = "requests,failed,rejected,canceled,client_errors,p95,gateway_p95";
    traffic = await ofAllRows(() => loadTraffic("all", { measure }), null);
    isCounted = traffic !== null;
  }, 5);
  keepFresh(async () => (marks = await loadMarks()), 15);

  /** A gateway that has just lost its routes keeps its charts. */
  const isNew = $derived.by(() => {
    const { requests = 0, client_errors = 0 } = traffic?.data[0]?.total ?? {};
    const hasServed =
      requests > client_errors || health.problems.some(({ kind }) => kind === "routes");
    return node.counts.routes === 0 && connection.includesAllRows && !hasServed;
  });

  type Outcome = "failed" | "rejected" | "canceled" | "client_errors";

  /** Whether more than this share of the latest requests had this outcome. */
  function exceeds(measure: Outcome, share: number): boolean {
    const { requests = [], [measure]: counts = [] } = traffic?.data[0]?.points ?? {};
    return [-1, -2].some((at) => (counts.at(at) ?? 0) > share * (requests.at(at) ?? 0));
  }

  /** `1 route failing, 3 warnings` */
  const answer = $derived.by(() => {
    if (connection.lostAt) return `${ownName()} ${outage()}`;
    if (!isCurrent()) return "Overview";
    const failing = new Map<string, Set<string>>();
    const open = health.alerts.filter((problem) => !problem.hasEnded);
    for (const { is, kind, entity } of open) {
      if (is === "bad") failing.set(kind, (failing.get(kind) ?? new Set<string>()).add(entity));
    }
    // a sync renames a route by replacing it, and then both have an alert
    for (const { successor } of open) if (successor) failing.get("routes")?.delete(successor);
    const warnings = open.filter((problem) => problem.is === "warn").length;
    const parts = [...failing].map(
      ([kind, { size }]) =>
        `${count(size, noun(kind))} ${kind === "nodes" ? "unhealthy" : "failing"}`,
    );
    if (warnings) parts.push(count(warnings, "warning"));
    const ended = health.alerts.length - open.length;
    const where = node.lost.length ? " on the reachable nodes" : "";
    if (ended) parts.push(`${count(ended, "problem")} ended${where}`);
    if (parts.length) return parts.join(", ");
    if (isNew) return "Welcome to Troop";
    if (exceeds("rejected", 0.5)) return "No alerts, but most requests are rejected";
    if (exceeds("canceled", 0.5)) return "No alerts, but clients cancel most requests";
    if (exceeds("client_errors", 0.5)) return "No alerts, but most requests get 4xx";
    const isUnsure = health.cutOffFrom || health.late || exceeds("failed", 0.01);
    return isUnsure ? "No alerts" : "All healthy";
  });
</script>

<Top title="Overview" path={[]}>
  <Range />
  <a class="btn" href={to("new")} {@attach needs("create", "services")}>
    <Icon name="plus" />New<span class="wide">service</span>
  </a>
</Top>
<div class="pad answer" role="status">
  <h2 class="big">{answer}</h2>
  {#if health.hasUnseenPeers}
    <p class="dim">
      This page shows only {ownName()}. Other nodes with the same database have their own alerts and
      traffic. A load balancer without sticky sessions mixes them.
    </p>
  {:else if health.late}
    <p class="dim">Alerts of {health.late} may be missing, as there was no report in time.</p>
  {/if}
</div>
{#if health.problems.length}
  <div class={{ old: !isCurrent() }}><Problems /></div>
{/if}
{#if isNew}<Welcome />
{:else if isCounted}
  <section class="region rule" aria-label="Traffic">
    {#if traffic}
      <Lanes {traffic} {marks} />
      <Stale {traffic} />
    {:else if loading.error}<Empty {loading} />
    {:else}<div class="lanes"></div>{/if}
  </section>
{:else if seesPart()}
  <p class="region dim">Your role doesn't include all traffic. Each route has its own charts.</p>
{/if}
{#if isNew}
  <div class="fill"><History size={6} /></div>
{:else}
  <div class="rule fill cols wide-left">
    <TopRoutes />
    <div class="both">
      <History size={6} />
      {#if connection.includesAllRows}<AccessSummary />{/if}
    </div>
  </div>
{/if}
{#if health.nodes.length}<Nodes />{/if}
