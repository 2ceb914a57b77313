// What several pages need: the node, counts for the navigation, messages.

import { onDestroy } from "svelte";
import { allowed, apiPath, connection, get, sentAt, writes } from "./api.svelte";
import type { ApiError } from "./api.svelte";
import type { Page } from "./endpoints";
import { count, labelOf, nameOf, type Nameable } from "./format";
import type { Change, ChangeList, Entity, ForeignKey, NodeInfo } from "./responses";
import { setSecretNames } from "./secrets";

export const node = $state({
  info: null as NodeInfo | null,
  counts: {} as Record<string, number | undefined>,
  /** `17 today` */
  changesToday: "",
  /** The names of the nodes that don't respond. */
  lost: [] as string[],
  /** The names of the cluster's nodes, by ID. */
  names: {} as Record<string, string>,
});

export async function loadNode(): Promise<void> {
  const info = await get("/?details=1");
  if (info.details) setSecretNames(info.details.secret_names);
  node.info = info;
}

/** Whether other nodes may have the same configuration: in a cluster, or through PostgreSQL. */
export function mayHavePeers(): boolean {
  const { cluster, troop_store: store } = node.info?.configuration ?? {};
  return cluster === true || store === "postgres";
}

/** Whether this node accepts followers, or is one. */
export function usesFollowers(): boolean {
  const settings = node.info?.configuration;
  const secrets = [settings?.cluster_follower_secret, settings?.cluster_read_only_secret];
  return settings?.role === "control_plane" || secrets.some((secret) => secret?.length);
}

/** Whether this node only serves requests, and rejects all calls about the configuration. */
export function isReadOnlyFollower(): boolean {
  const settings = node.info?.configuration;
  const followsReadOnly =
    settings?.cluster_follow?.length && settings.cluster_read_only_secret?.length;
  return settings?.role === "data_plane" || !!followsReadOnly;
}

const COUNTED = ["routes", "upstreams", "consumers", "plugins", "certificates"];

export async function loadCounts(): Promise<void> {
  await Promise.all(
    COUNTED.map(async (path) => {
      const page = await allowed(get<Page>(`/${path}?total=only`), null);
      node.counts[path] = page?.total;
    }),
  );
  const midnight = new Date().setHours(0, 0, 0, 0) / 1000;
  const today = await allowed(get(`/changes?size=100&after=${midnight}`), null);
  node.changesToday = today?.data.length
    ? `${today.data.length}${today.next ? "+" : ""} today`
    : "";
}

export interface Message {
  text: string;
  isError?: boolean;
  /** Whether it is about a change that can be undone. */
  undo?: boolean;
}

export const toast = $state({ message: null as Message | null });

export function say(message: Message): void {
  toast.message = message;
}

export function sayError(error: unknown): void {
  const { message = String(error), body } = error as ApiError;
  say({ text: body?.code && body.hint ? `${message}: ${body.hint}` : message, isError: true });
}

/** The last change that was saved in this tab, and by whom. */
export const lastSaved: { change?: Change; user?: string | null } = {};

/** The change of a row that a request has made. None if it can't be told from another tab's. */
async function ownChange(filter: string, response?: Response): Promise<Change | undefined> {
  const user = connection.user ? apiPath`&user=${connection.user}` : "";
  const path = `/changes?size=2&source=console&${filter}${user}`;
  const [newest, previous] = (await allowed(get<ChangeList>(path), { data: [] })).data;
  const sent = response && sentAt.get(response);
  if (!sent || !previous || previous.id === lastSaved.change?.id) return newest;
  // both may have been made since the request; durations don't need the clocks to agree
  const isAmbiguous = Date.parse(newest.at) - Date.parse(previous.at) <= Date.now() - sent;
  return isAmbiguous ? undefined : newest;
}

/** `Saved on 3 of 3 nodes` in a cluster, and a button that reverts the change. */
export async function saySaved(
  what: string,
  id: string,
  response?: Response,
  by: "id" | "parent" = "id",
): Promise<void> {
  if (writes.divert) return say({ text: `${what}, but not applied yet` });
  const nodes = response?.headers.get("X-Cluster-Applied")?.split("/");
  const missing = nodes ? +nodes[1] - +nodes[0] : 0;
  // a frozen or slow node isn't known to be lost
  const pending = response?.headers.get("X-Cluster-Pending")?.split(", ") ?? [];
  const known = [...new Set([...node.lost, ...pending.flatMap((id) => node.names[id] ?? [])])];
  const others = missing === known.length ? known.join(", ") : count(missing, "node");
  const late = missing ? `. Not yet confirmed by ${others}.` : "";
  const text = nodes ? `${what} on ${nodes[0]} of ${nodes[1]} nodes${late}` : what;
  const change = await ownChange(`${by}=${id}`, response);
  Object.assign(lastSaved, { change, user: connection.user });
  say({ text, undo: !!change });
}

const names = $state<Record<string, { key?: string; name: string }>>({});
/** After how many changes each name was last asked for. Any change may rename a row. */
const asked = new Map<string, number>();

/** The name of a row that another one refers to. Empty until it is known. */
export function nameBy(path: string, id: string, field = "name"): string {
  const { changes } = connection;
  if (asked.get(id) !== changes) {
    asked.set(id, changes);
    get<Entity>(apiPath`/${path}/${id}`)
      .catch((): Entity => ({ id }))
      .then((row) => {
        if (names[id] && asked.get(id) !== changes) return;
        const key = row[field]?.toString();
        names[id] = { key, name: key ?? labelOf(row) };
      });
  }
  return names[id]?.name ?? "";
}

/** Like `labelOf`, for a row of which only the ID and the name are known. */
export function labelBy(path: string, row: Nameable & ForeignKey): string {
  return (path === "routes" && !row.name && nameBy(path, row.id)) || nameOf(row);
}

/** Like `nameBy`, but only a name that can be used instead of the ID. */
export function keyBy(path: string, id: string, field: string): string | undefined {
  return nameBy(path, id, field) && names[id].key;
}

/** `host:port` of a listener. `local` is the host if it listens on all addresses, or on 127.0.0.1. */
function addressOf(listener: string, local: string): string {
  return listener.split(" ")[0].replace(/^(0\.0\.0\.0|127\.0\.0\.1|\[::\])?(?=:)/, local);
}

/** The address of the Admin API, for commands. */
export function adminUrl(): string {
  const listen: string[] = node.info?.configuration.admin_listen ?? [];
  const plain = listen.find((entry) => /:\d/.test(entry) && !entry.includes("ssl"));
  return plain ? `http://${addressOf(plain, "localhost")}` : `${document.baseURI}api`;
}

/** The address of the proxy, for commands. Prefers a listener with these flags, and without TLS. */
export function proxyUrl({ ssl = false, http2 = false } = {}, host?: string): string {
  const listen = node.info?.configuration.proxy_listen ?? [];
  const able = listen.filter((entry) => !http2 || entry.includes("http2"));
  const best =
    able.find((entry) => entry.includes("ssl") === ssl) ?? able[0] ?? listen[0] ?? ":8000";
  const address = addressOf(best, location.hostname);
  const own = host?.includes(":") ? host : host && host + address.slice(address.lastIndexOf(":"));
  return `${best.includes("ssl") ? "https" : "http"}://${own ?? address}`;
}

/** Whether something has been loaded, and why the last attempt has failed. */
export interface Loading {
  isDone: boolean;
  error: string;
  /** Whether the user's role is the reason. */
  isDenied: boolean;
}

/** Calls `load` now, after own changes, when the page becomes visible, and regularly. */
export function keepFresh(load: () => Promise<unknown>, everySeconds = 0): Loading {
  const loading = $state({ isDone: false, error: "", isDenied: false });
  let [started, finished, isGone] = [0, 0, false];
  onDestroy(() => (isGone = true));
  async function run() {
    const own = ++started;
    await load().then(
      () => Object.assign(loading, { isDone: true, error: "" }),
      ({ message, status }: ApiError) =>
        Object.assign(loading, { error: message, isDenied: status === 403 }),
    );
    if (own > finished) finished = own;
    // a late response has replaced a newer one
    else if (!isGone) void run();
  }
  $effect(() => {
    void connection.changes;
    void run();
  });
  $effect(() => {
    const refresh = () => {
      if (document.visibilityState === "visible") void run();
    };
    addEventListener("visibilitychange", refresh);
    const timer = everySeconds ? setInterval(refresh, everySeconds * 1000) : 0;
    return () => {
      removeEventListener("visibilitychange", refresh);
      clearInterval(timer);
    };
  });
  return loading;
}

/** Whether the node is configured from a file, and rejects writes to single entities. */
export function isDbless(): boolean {
  return node.info?.configuration.troop_store === "off";
}
