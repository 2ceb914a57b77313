// What is wrong now: alerts, nodes that don't respond, and plugins that can't be used.

import { allowed, base, connection, ofAllRows, poll, sessionHeader } from "./api.svelte";
import { isFromGateway, renewIfDue } from "./api.svelte";
import { clock, gatewayTime, secondsSince, setClock } from "./clock.svelte";
import { seconds } from "./format";
import { kindOf, pageOf } from "./kinds";
import type {
  Alert,
  AlertChange,
  AlertList,
  ClusterMember,
  RequestCounts,
  UnusablePlugin,
} from "./responses";
import { to, withQuery } from "./router.svelte";
import { mayHavePeers, node } from "./state.svelte";

/** An alert of the Admin API, or something else that the overview shows like one. */
export interface Problem {
  id: string;
  is: "bad" | "warn";
  rule: string;
  /** The collection of the entity, such as `routes`. */
  kind: string;
  entity: string;
  name: string;
  /** The Kubernetes object that the entity comes from. */
  owner?: string;
  /** The page that helps, and its section in the navigation. */
  address: string;
  section: string;
  message: string;
  detail: string;
  /** In seconds since the Unix epoch, 0 if unknown. */
  since: number;
  /** The change that came just before. */
  change: AlertChange | null;
  /** Those before it, newest first. */
  otherChanges?: AlertChange[];
  /** Whether the user's role doesn't include the last change before it. */
  isChangeHidden?: boolean;
  /** Whether the entity no longer exists. */
  isDeleted?: boolean;
  /** The route that gets the requests of a deleted one. */
  successor?: string | null;
  /** Whether the latest requests are fine again. */
  hasEnded?: boolean;
  /** Whether no request has finished lately, so that nobody knows whether it goes on. */
  isIdle?: boolean;
  /** The route's requests since it began. */
  counts?: RequestCounts;
  /** The ID of the problem that explains this one. */
  causedBy?: string;
}

class Health {
  problems: Problem[] = $state.raw([]);
  /** The nodes of a cluster. */
  nodes: ClusterMember[] = $state.raw([]);
  /** Whether there may be other nodes, which this one can't ask: those that share its database. */
  hasUnseenPeers = $state(false);
  /** The nodes that are alive, but haven't reported their alerts in time. */
  late = $state("");
  /** Whether `POST /config` has replaced the configuration from the node's file. */
  differsFromFile = $state(false);
  /** What this node can't reach, if it may lack the changes of other nodes for that reason. */
  cutOffFrom = $state("");
  /** When this was so, in seconds since the Unix epoch. */
  at = $state(0);
  /** When the problems were requested. They can be that old. */
  askedAt = $state(0);
  /** Figures next to the alerts load again when this changes, so that they agree. */
  problemCount = $derived(this.problems.length);
  /** One cause makes one alert: a problem that explains others is shown as a part of them. */
  alerts = $derived.by(() => {
    const causes = new Set(this.problems.map(({ causedBy }) => causedBy));
    return this.problems.filter(({ id }) => !causes.has(id));
  });
}
export const health = new Health();

/** Older problems, in seconds, aren't shown as current. */
const MAX_AGE = 20;

/** Seconds since the gateway last responded. Measured with the browser's clock. */
export function pageAge(): number {
  return secondsSince(connection.respondedAt);
}

/** Derived once, so that its callers don't run again every second. */
const isRecent = $derived(clock.now - health.at < MAX_AGE);

/** Whether it is known what is wrong now. */
export function isCurrent(): boolean {
  return !connection.lostAt && isRecent;
}

async function loadAlerts(): Promise<Partial<AlertList>> {
  const alerts = await allowed<Partial<AlertList>>(poll("/alerts"), {});
  if (alerts.now) setClock(seconds(alerts.now));
  return alerts;
}

export async function loadHealth(): Promise<void> {
  const isClustered = node.info?.configuration.cluster === true;
  const askedAt = gatewayTime();
  const [alerts, status, cluster] = await Promise.all([
    loadAlerts(),
    allowed(poll("/status"), null),
    isClustered ? ofAllRows(() => poll("/cluster/status"), null) : null,
  ]);
  health.differsFromFile = !!status?.differs_from_file;
  health.hasUnseenPeers = !isClustered && mayHavePeers();
  const nodes = cluster?.nodes ?? [];
  health.nodes = nodes.sort((a, b) => String(a.name ?? a.id).localeCompare(b.name ?? b.id));
  const lost = health.nodes.filter((member) => !member.alive);
  node.lost = lost.map((member) => member.name ?? member.id);
  const missing: string[] = alerts.missing_nodes ?? [];
  health.late = missing.filter((name) => !node.lost.includes(name)).join(", ");
  for (const { id, name } of nodes) node.names[id] = name ?? id;
  const lacksDatabase = health.hasUnseenPeers && status?.database?.reachable === false;
  health.cutOffFrom = lacksDatabase ? "PostgreSQL" : node.lost.join(", ");
  // the alert for a lost node begins and ends later than the cluster knows it
  const others = (alerts.data ?? []).filter(({ rule, entity, extent }) => {
    const member = rule === "lag" && nodes.find(({ id }) => id === entity.id);
    return !member || (member.alive && extent?.reachable !== false);
  });
  const plugins: Problem[] = (status?.unusable_plugins ?? []).map(ofPlugin);
  // alerts stay in the gateway's order, and other problems follow those that are failing now
  const found = others.map(ofAlert);
  found.splice(
    found.findLastIndex(({ is, hasEnded }) => is === "bad" && !hasEnded) + 1,
    0,
    ...plugins.filter(({ is }) => is === "bad"),
    ...lost.map((member) => ofNode(member, alerts.data ?? [])),
    ...plugins.filter(({ is }) => is === "warn"),
  );
  // a new list draws all charts again
  if (JSON.stringify(found) !== JSON.stringify(health.problems)) health.problems = found;
  // without the alerts, nobody knows that all is well
  if (!alerts.data) return;
  health.at = clock.now = gatewayTime();
  health.askedAt = askedAt;
}

function ofAlert(alert: Alert): Problem {
  const { kind, id, name, address } = alert.entity;
  const isOfCluster = kind === "nodes" || alert.rule === "conflict";
  const page = isOfCluster ? undefined : kindOf(kind);
  const clusterSection = alert.rule === "certificate" ? "certificates" : "cluster";
  const section = isOfCluster ? clusterSection : (page?.section ?? "consumers");
  const isUnconfirmed = alert.extent?.ongoing === false && node.lost.length > 0;
  const isDeleted = !!alert.extent?.deleted;
  const tab = kind === "routes" && alert.rule.startsWith("mcp_") ? "/mcp" : "";
  // a credential has the name of its consumer
  const filter = alert.rule === "credential" && name ? `?q=${encodeURIComponent(name)}` : "";
  return {
    id: alert.id,
    is: alert.severity === "failing" ? "bad" : "warn",
    rule: alert.rule,
    kind,
    entity: id,
    name: name ?? address ?? id.slice(0, 8),
    address: page && !isDeleted ? pageOf(kind, { id }) + tab : to(section) + filter,
    owner: alert.entity.owner,
    isDeleted,
    successor: isDeleted ? alert.extent.route : null,
    hasEnded: alert.extent?.ongoing === false,
    counts: alert.extent?.counts,
    causedBy: alert.caused_by,
    isIdle: !!alert.extent?.idle,
    section,
    message: alert.message + (isUnconfirmed ? ", and may still be on unreachable nodes" : ""),
    detail: alert.detail ?? "",
    // what expires says when, which is what matters
    since: alert.extent?.expires ? 0 : seconds(alert.since),
    change: alert.change,
    otherChanges: alert.other_changes,
    isChangeHidden: alert.change_hidden,
  };
}

function ofNode(member: ClusterMember, alerts: Alert[]): Problem {
  const name = member.name ?? member.id;
  // it follows a few seconds later, and says when the node last responded
  const alert = alerts.find(({ rule, entity }) => rule === "lag" && entity.id === member.id);
  return {
    id: `node:${member.id}`,
    is: "bad",
    rule: "node",
    kind: "nodes",
    entity: member.id,
    name,
    address: to("cluster"),
    section: "cluster",
    message: `${name} doesn't respond`,
    detail: "Changes sync when it returns",
    since: alert ? seconds(alert.since) : 0,
    change: null,
  };
}

function ofPlugin(plugin: UnusablePlugin): Problem {
  return {
    id: `plugin:${plugin.id}`,
    is: plugin.rejects_requests ? "bad" : "warn",
    rule: "plugin",
    kind: "plugins",
    entity: plugin.id,
    name: plugin.name,
    address: to("plugins", plugin.id),
    section: "plugins",
    message: `${plugin.name} can't be used${plugin.rejects_requests ? " and rejects requests" : ""}`,
    detail: plugin.reason,
    since: 0,
    change: null,
  };
}

/** The node that has served this page, while it responds. Behind a load balancer, `self` varies. */
export function ownMember(): ClusterMember | undefined {
  const first = health.nodes.find(({ id, alive }) => alive && id === node.info?.node_id);
  return first ?? health.nodes.find(({ self }) => self);
}

/** The node that this page is connected to. */
export function ownName(): string {
  return ownMember()?.name ?? node.info?.configuration.node_name ?? node.info?.hostname ?? "";
}

/** The version of that node, with its commit if that is known: `Troop 0.2.0 (0123abcd)`. */
export function ownVersion(): string {
  const version = `Troop ${node.info?.troop_version ?? ""}`;
  return node.info?.troop_commit ? `${version} (${node.info.troop_commit})` : version;
}

/** `doesn't respond`, or `isn't ready` if the node has closed its Admin API. */
export function outage(): string {
  return connection.closedFor ? "isn't ready" : "doesn't respond";
}

/** The console of another node, if consoles listen on all addresses. */
export function otherConsole(): { name: string; address: string } | undefined {
  const listen: string[] = node.info?.configuration.admin_gui_listen ?? [];
  const port = listen[0]?.match(/^(?:0\.0\.0\.0|\[::\]):(\d+)/)?.[1];
  const other = health.nodes.find((each) => each.alive && each !== ownMember() && each.address);
  if (!port || !other?.address) return undefined;
  const scheme = listen[0].includes("ssl") ? "https" : "http";
  const host = other.address.replace(/:\d+$/, "");
  const address = `${scheme}://${host}:${port}${withQuery({})}`;
  return { name: other.name ?? other.id, address };
}

/** Whether the problem is that a route's requests get no proper response. */
export function isFailing({ rule, is }: Problem): boolean {
  if (rule === "rejections") return is === "bad";
  return ["failures", "unanswered", "lost_requests", "client_errors"].includes(rule);
}

/** The icon of a problem. One that has ended is no longer red. */
export function statusOf({ is, hasEnded }: Problem) {
  if (hasEnded) return { is: "off", label: "ended" } as const;
  return { is, label: is === "bad" ? "failing" : "warning" };
}

/** The worst problem of an entity that hasn't ended. */
export function problemOf(id: string): Problem | undefined {
  return health.problems.find((problem) => problem.entity === id && !problem.hasEnded);
}

/** The status of a cluster's node, which agrees with its alerts. */
export function statusOfNode({ id, alive, ready }: ClusterMember) {
  const own = health.problems.filter(({ entity }) => entity === id);
  const warning = (label: string) => ({ is: "warn", label }) as const;
  if (!alive || own.some(({ is }) => is === "bad"))
    return { is: "bad", label: "unhealthy" } as const;
  if (own.some(({ rule }) => rule === "draining")) return warning("draining");
  if (ready === false) return warning("not ready");
  return own.length ? warning("to check") : ({ is: "ok", label: "healthy" } as const);
}

/** How long to wait before the events are followed again, in milliseconds: after the connection was
 * lost, and if the gateway has too many followers. */
const SHORT_PAUSE = 2_000;
const LATER = 60_000;
/** The same if a proxy only blocks the events. */
const BLOCKED_PAUSE = 10_000;
/** The gateway sends something every 15 seconds. A silent stream is broken, or a proxy buffers it. */
const MAX_SILENCE = 20_000;
/** Lists are loaded again at most this often, in milliseconds. */
const PAUSE = 3_000;

/** The event that the gateway sends in place of those that a client has missed. */
const MISSED = "event: missed";

/** What the window that has the stream tells the others. */
interface RelayedEvents {
  /** When it connected. */
  since: number;
  /** Missing when it has just connected, and when it leaves. */
  events?: string[];
  isLeaving?: boolean;
}

/**
 * While the page is visible, shows news as soon as the gateway has them. Browsers have only six
 * connections to a server, so the window that connected last relays its stream to the others.
 * (Web Locks would need HTTPS.)
 */
export function followEvents(): () => void {
  let connected: AbortController | null = null;
  let retry = 0;
  let reload = 0;
  const windows = new BroadcastChannel(`${base}events`);
  /** When this window connected. 0 if it leaves that to another. */
  let since = 0;

  windows.onmessage = ({ data }: MessageEvent<RelayedEvents>) => {
    if (document.visibilityState !== "visible" || data.since < since) return;
    connected?.abort();
    since = 0;
    reconnectIn(data.isLeaving ? SHORT_PAUSE : MAX_SILENCE);
    if (data.events) data.events.forEach(receive);
    else reloadSoon();
  };

  function reloadSoon() {
    reload ||= window.setTimeout(() => {
      reload = 0;
      if (!connection.lostAt) connection.changes++;
    }, PAUSE);
  }

  function reconnectIn(pause: number) {
    clearTimeout(retry);
    retry = window.setTimeout(() => {
      connected?.abort();
      // events may have been missed
      reloadSoon();
      void connect(performance.now());
    }, pause);
  }

  function receive(text: string) {
    if (/^event: ?(alert|health|node)/m.test(text)) void loadHealth().catch(() => {});
    if (/^event: ?(alert|change|health|missed)/m.test(text)) reloadSoon();
  }

  function share(events: string[]) {
    events.forEach(receive);
    windows.postMessage({ since, events });
  }

  async function follow(signal: AbortSignal, loadedAt: number): Promise<number> {
    if (!connection.includesAllRows) return LATER;
    // the fraction decides between windows that connect at the same time
    since = Date.now() + Math.random();
    windows.postMessage({ since });
    await renewIfDue();
    const headers = { ...sessionHeader(), Accept: "text/event-stream" };
    const response = await fetch(`${base}api/events`, { headers, signal, redirect: "manual" });
    if (!response.ok && connection.lostAt) return SHORT_PAUSE;
    if (!isFromGateway(response)) return BLOCKED_PAUSE;
    if (!response.ok || !response.body) return LATER;

    // The page loads its data while the stream connects, so a change in between is in neither.
    const lastEventAge = Number(response.headers.get("X-Troop-Last-Event-Age"));
    if (lastEventAge <= performance.now() - loadedAt) share([MISSED]);

    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return SHORT_PAUSE;
      reconnectIn(MAX_SILENCE);
      const events = (rest + value).split("\n\n");
      rest = events.pop() ?? "";
      share(events);
    }
  }

  /** The page's data is no older than `loadedAt`, which is a time of `performance.now()`. */
  async function connect(loadedAt: number) {
    const own = new AbortController();
    connected = own;
    reconnectIn(MAX_SILENCE);
    const pause = await follow(own.signal, loadedAt).catch(() => SHORT_PAUSE);
    if (own.signal.aborted) return;
    // says at once that the gateway doesn't respond any more
    if (pause === SHORT_PAUSE) void loadHealth().catch(() => {});
    reconnectIn(pause);
  }

  function stop() {
    if (since) windows.postMessage({ since, isLeaving: true });
    since = 0;
    connected?.abort();
    clearTimeout(retry);
    clearTimeout(reload);
    reload = 0;
  }

  /** Pages load their data at the start, and again with each event that makes them visible. */
  function watch(event?: Event) {
    stop();
    if (document.visibilityState === "visible") void connect(event?.timeStamp ?? 0);
  }

  watch();
  addEventListener("visibilitychange", watch);
  return () => {
    stop();
    windows.close();
    removeEventListener("visibilitychange", watch);
  };
}

/** The problem that began just after a change, if it has one of these IDs. */
export function problemAfter(ids: string[]): Problem | undefined {
  return health.problems.find(
    ({ change }) => change && [change.id, change.group].some((id) => id && ids.includes(id)),
  );
}
