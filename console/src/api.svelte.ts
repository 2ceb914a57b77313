// Requests to the Admin API, which has the same address as the console.

import { untrack } from "svelte";
import type { ItemOf, Page, PostResponseOf, ResponseOf } from "./endpoints";
import { asRecord, idOf } from "./json";
import type { Entity, ErrorBody } from "./responses";
import { messageOf } from "./storeErrors";

/** The path of the console, with a slash at the end. */
export const base = new URL(document.baseURI).pathname;

const SESSION = "troop-session";
/** Where the person who is signed in can sign out of the identity provider. */
const LOGOUT_URL = "troop-logout-url";
/** The pause before the next attempt to renew a session, in milliseconds. */
const RENEWAL_PAUSE = 5_000;
/** How long a request may need to reach the gateway while its session is valid, in milliseconds. */
const TRANSIT = 500;
const SESSION_ENDED = "This wasn't done, as you had to sign in first. Try again.";
const PROXY_LIMIT = "A proxy rejected the request as too large (413). Raise its body size limit.";
export const UNCONFIRMED = "The gateway didn't respond. Check whether your change was saved.";
/** How long a request may take, in milliseconds. */
const TIMEOUT = 30_000;
/** A report of usage may wait for others, and then read many months. */
const REPORT_TIMEOUT = 180_000;
/**
 * The timeout for polling, which is short so that the page soon shows that the gateway is gone. A
 * node that is joining its cluster waits for 5 seconds before it says so.
 */
const POLL_TIMEOUT = 7_000;
/**
 * A frozen node keeps its connections open. After `QUIET_TICKS` without any response, it gets a
 * ping, which it must answer within `PATIENT_TICKS`.
 */
const [TICK, QUIET_TICKS, PATIENT_TICKS] = [450, 4, 5];
/** How soon the page is loaded again after a server error, in milliseconds. */
const RELOAD_PAUSE = 10_000;
/** How long figures may be mixed after nodes have responded in turn, in milliseconds. */
const MIXED_FOR = 60_000;
/** What a node responds to even if its Admin API is closed. */
const ALWAYS_OPEN = /\/(session|api\/(status|status\/ready|cluster\/status))$/;
/** The largest page of a list. */
const PAGE_SIZE = 1_000;
/** POST requests that change nothing. */
const READING = ["/explain", "/plugins/dry-run", "/reachability", "/search"];

/** A document whose fields only a schema knows, such as that of a form. */
export type Row = Record<string, unknown>;

/** By action, endpoints such as `/routes`. A single `*` stands for all. */
export type Endpoints = Record<string, string[]>;

export const connection = $state({
  /** When the gateway stopped responding, or closed its Admin API. */
  lostAt: 0,
  /** Why it has closed it, for example because it is joining its cluster. */
  closedFor: "",
  /** Whether a proxy has responded instead, in a way that suggests that it wants a sign-in. */
  isIntercepted: false,
  respondedAt: 0,
  /** Until when it is shown that several nodes respond in turn. */
  mixedUntil: 0,
  /** Whether the sign-in page is needed. */
  needsToken: false,
  /** The console's address for signing in with the identity provider. Null without one. */
  signInUrl: null as string | null,
  /** Why signing in with the provider, or renewing its session, has failed. */
  signInProblem: null as { message: string; hint?: string } | null,
  /** Whether other machines can use the Admin API without a token. */
  isUnprotected: false,
  /** Whether the page is being loaded again for another user, so that edits aren't protected. */
  isResetting: false,
  user: null as string | null,
  roles: [] as string[],
  /** Where this user may write, and where the built-in roles may. Null without users. */
  writable: null as { own: Endpoints; roles: [name: string, Endpoints][] } | null,
  /** The entities that this user can't see at all, and `credentials` if these are among them. */
  hidden: [] as string[],
  /** False for the role `viewer`, which gets asterisks instead of keys and passwords. */
  seesSecrets: true,
  /** False for roles that only include some entities. */
  includesAllRows: true,
  /** The tag that such a role needs on new entities. */
  tag: null as string | null,
  /** Goes up whenever pages should load their data again, such as after a change. */
  changes: 0,
});

/** An error response, or no response (status 0). */
export class ApiError extends Error {
  status: number;
  body: ErrorBody;

  constructor(status: number, body: ErrorBody) {
    // a batch only says which of its requests was rejected
    const reason = messageOf(asRecord(body.results?.at(-1)?.body)) ?? messageOf(body);
    super(reason ?? `The gateway responded with ${status}`);
    this.status = status;
    this.body = body;
  }
}

export function sessionHeader(): Record<string, string> {
  const session = localStorage.getItem(SESSION);
  return session ? { "X-Troop-Session": session } : {};
}

/**
 * A tag for paths of the Admin API that escapes each value, so that it stays one segment or
 * parameter. Needed for all names, and for all that comes from the page's address or from a form.
 */
export function apiPath(texts: TemplateStringsArray, ...values: string[]): string {
  return String.raw(texts, ...values.map(encodeURIComponent));
}

/** Browsers resolve `.` and `..`, even if they are escaped. */
export function isPathSegment(name: string): boolean {
  return !/^(\.|%2e){0,2}$/i.test(name);
}

/** The URL of a path. Throws an error if the request would go to another endpoint. */
function urlOf(path: string): string {
  const [bare] = path.split("?");
  if (bare === "/" || bare.split("/").slice(1).every(isPathSegment)) return `${base}api${path}`;
  throw new ApiError(404, { message: "Not found" });
}

/** Tells `watchConnection` that the gateway has responded. */
let noteResponse = () => {};

/** While the page is visible, notices within 5 seconds that the gateway no longer responds. */
export function watchConnection(): () => void {
  let [timer, isAsking] = [0, false];
  function restart() {
    clearTimeout(timer);
    timer = window.setTimeout(tick, QUIET_TICKS * TICK, QUIET_TICKS);
  }
  /** Counts the ticks since the last response. Unlike the clock, they pause while the page is busy. */
  function tick(silence: number) {
    if (document.visibilityState !== "visible") return restart();
    timer = window.setTimeout(tick, TICK, silence + 1);
    if (silence >= QUIET_TICKS + PATIENT_TICKS) connection.lostAt ||= Date.now();
    if (isAsking || silence % QUIET_TICKS) return;
    isAsking = true;
    void exchange(`${base}session`, {})
      .catch(() => {})
      .then(() => (isAsking = false));
  }
  noteResponse = restart;
  restart();
  return () => {
    noteResponse = () => {};
    clearTimeout(timer);
  };
}

/** False for what a proxy sends instead of the gateway, such as a 502 or a sign-in page. */
export function isFromGateway({ ok, headers }: Response): boolean {
  return headers.has("X-Troop-Console") || (ok && hasJson(headers));
}

function hasJson(headers: Headers): boolean {
  return !!headers.get("content-type")?.startsWith("application/json");
}

/** The nodes that have responded, the last one, and since when it does. */
const nodeIds = new Set<string>();
let [nodeId, switchedAt] = ["", 0];

/** A restart can change the ID too, but only behind a load balancer does an earlier one return. */
function noteNode(id: string, sent: number): void {
  // nodes of a cluster all send the ID 1, and a node that is being replaced may respond late
  if (id === "1" || id === nodeId || sent <= switchedAt) return;
  [nodeId, switchedAt] = [id, Date.now()];
  if (nodeIds.has(id)) connection.mixedUntil = switchedAt + MIXED_FOR;
  nodeIds.add(id);
}

let reload = 0;

function reloadLater(): void {
  reload ||= window.setTimeout(() => {
    reload = 0;
    if (!document.hidden && !connection.lostAt) connection.changes++;
  }, RELOAD_PAUSE);
}

export async function exchange<Body>(
  url: string,
  options: RequestInit,
  timeout = TIMEOUT,
): Promise<[Body, Response]> {
  const renewing = renewIfDue();
  if (renewing && url.startsWith(`${base}api/`)) await renewing;

  let response: Response;
  let text: string;
  // `AbortSignal.timeout` would wake the page up after each request
  const late = new AbortController();
  const timer = setTimeout(() => late.abort(), timeout);
  const sent = Date.now();
  try {
    response = await fetch(url, { signal: late.signal, redirect: "manual", ...options });
    if (response.status === 413 && !isFromGateway(response))
      throw new ApiError(413, { message: PROXY_LIMIT });
    // a redirect has status 0
    connection.isIntercepted = !isFromGateway(response) && response.status <= 403;
    if (!isFromGateway(response)) throw new Error();
    noteResponse();
    noteNode(response.headers.get("X-Troop-Console") ?? "1", sent);
    text = await response.text();
  } catch (error) {
    if (error instanceof ApiError) throw error;
    connection.lostAt ||= Date.now();
    if (!late.signal.aborted) connection.closedFor = "";
    throw new ApiError(0, { message: "The gateway didn't respond" });
  } finally {
    clearTimeout(timer);
  }
  const isJson = hasJson(response.headers);
  let body: Row & ErrorBody = isJson ? JSON.parse(text) : { text };
  if (response.status === 503 && body.outdated) {
    connection.lostAt ||= Date.now();
    connection.closedFor = body.outdated;
  } else if (!ALWAYS_OPEN.test(url)) {
    [connection.lostAt, connection.closedFor, connection.respondedAt] = [0, "", Date.now()];
    if (response.status >= 500 && options.method === "GET") reloadLater();
  }
  // Kong returns a group together with its members
  if (!body.id && idOf(body.consumer_group)) body = asRecord(body.consumer_group);
  if (!response.ok) {
    if (response.status === 401) {
      connection.needsToken = true;
      // people read this after they have signed in again
      if (connection.user && !url.endsWith("/session")) body = { message: SESSION_ENDED };
    }
    throw new ApiError(response.status, isJson ? body : {});
  }
  return [body as Body, response];
}

/**
 * Takes changes instead of the gateway if it can't be changed, and the requests that read what they
 * affect. Returns null for those that it doesn't take.
 */
type Diversion = (
  method: string,
  path: string,
  body: unknown,
  reads: boolean,
) => Promise<[unknown, Response]> | null;
export const writes: { divert: Diversion | null } = $state({ divert: null });

function onlyReads(method: string, path: string): boolean {
  return method === "GET" || READING.includes(path) || /dry_run=1|^\/schemas\//.test(path);
}

/** Sends a request and returns its JSON body, and the response for its headers. */
export async function request<Body = Entity>(
  method: string,
  path: string,
  body?: unknown,
  headers: Record<string, string> = {},
): Promise<[Body, Response]> {
  const diverted = untrack(() => writes.divert?.(method, path, body, onlyReads(method, path)));
  return (diverted as Promise<[Body, Response]> | null) ?? send<Body>(method, path, body, headers);
}

/** When the request for each response was sent. */
export const sentAt = new WeakMap<Response, number>();

/** Like `request`, but never diverted. */
export async function send<Body>(
  method: string,
  path: string,
  body?: unknown,
  headers: Record<string, string> = {},
): Promise<[Body, Response]> {
  const options: RequestInit = { method, headers: { ...sessionHeader(), ...headers } };
  if (body !== undefined) {
    options.headers = { ...options.headers, "Content-Type": "application/json" };
    options.body = JSON.stringify(body);
  }
  const now = Date.now();
  const timeout = path.startsWith("/usage?") ? REPORT_TIMEOUT : TIMEOUT;
  const answer = await exchange<Body>(urlOf(path), options, timeout).catch((error: ApiError) => {
    const isUnconfirmed = error.status === 0 && !onlyReads(method, path);
    throw isUnconfirmed ? new ApiError(0, { message: UNCONFIRMED }) : error;
  });
  sentAt.set(answer[1], now);
  if (!onlyReads(method, path)) connection.changes++;
  return answer;
}

/** The path decides the type of the response. If it is only known at run time, state the type. */
export function get<Path extends string>(path: Path): Promise<ResponseOf<Path>>;
export function get<Body extends object>(path: string): Promise<Body>;
export async function get(path: string): Promise<unknown> {
  return (await request("GET", path))[0];
}

/** Like `get`, for what is asked regularly. */
export async function poll<Path extends string>(path: Path): Promise<ResponseOf<Path>> {
  const [body] = await exchange(urlOf(path), { headers: sessionHeader() }, POLL_TIMEOUT);
  return body as ResponseOf<Path>;
}

export function post<Path extends string>(path: Path, body: unknown): Promise<PostResponseOf<Path>>;
export function post<Body extends object>(path: string, body: unknown): Promise<Body>;
export async function post(path: string, body: unknown): Promise<unknown> {
  return (await request("POST", path, body))[0];
}

/** All rows of a list. */
export function all<Path extends string>(path: Path): Promise<ItemOf<Path>[]>;
export function all<Item extends object>(path: string): Promise<Item[]>;
export async function all(path: string): Promise<unknown[]> {
  const rows: unknown[] = [];
  let next: string | null = `${path}${path.includes("?") ? "&" : "?"}size=${PAGE_SIZE}`;
  while (next) {
    const page: Page = await get<Page>(next);
    rows.push(...page.data);
    next = page.next;
  }
  return rows;
}

/**
 * Runs one call at a time. Of those that come meanwhile, only the newest follows, so that a slow
 * gateway isn't asked for what nobody waits for.
 */
export function oneAtATime(work: () => Promise<void>): () => Promise<void> {
  let [isRunning, isWanted] = [false, false];
  return async () => {
    isWanted = true;
    if (isRunning) return;
    isRunning = true;
    try {
      while (isWanted) {
        isWanted = false;
        await work();
      }
    } finally {
      isRunning = false;
    }
  };
}

/** A list that the user may not read is empty. */
export async function allowed<T, U = T>(reading: Promise<T>, otherwise: U): Promise<T | U> {
  try {
    return await reading;
  } catch (error) {
    if (error instanceof ApiError && [403, 404].includes(error.status)) return otherwise;
    throw error;
  }
}

/** Like `allowed`, for data about all entities. Roles that only include some would be rejected. */
export async function ofAllRows<T, U = T>(read: () => Promise<T>, otherwise: U): Promise<T | U> {
  return connection.includesAllRows ? allowed(read(), otherwise) : otherwise;
}

/** The console's own endpoint, which isn't a part of the Admin API. */
interface Session {
  user: string | null;
  needs_token: boolean;
  unprotected?: boolean;
  roles?: string[];
  writable?: typeof connection.writable;
  hidden?: string[];
  includes_all_rows?: boolean;
  tag?: string | null;
  sees_secrets?: boolean;
  sign_in_url?: string;
  /** For a session of the identity provider: milliseconds until it should be renewed. */
  renew_in?: number;
  /** Milliseconds for which such a session permits requests without that. */
  valid_for?: number;
}

/** When a session of the identity provider should be renewed, and until when it is valid. */
let [renewAt, validUntil] = [Infinity, Infinity];
let renewal: Promise<void> | null = null;

/**
 * Starts renewing the session if that is due. Returns what a request has to wait for, which is
 * nothing while the session is still valid.
 */
export function renewIfDue(): Promise<void> | null {
  if (Date.now() >= renewAt) {
    renewAt = Date.now() + RENEWAL_PAUSE;
    renewal ??= renew()
      // If the gateway doesn't respond, other requests say so.
      .catch(() => {})
      .finally(() => (renewal = null));
  }
  return Date.now() + TRANSIT >= validUntil ? renewal : null;
}

async function renew(): Promise<void> {
  // A refresh token may only work once. So the response must also be stored if the page is closed,
  // and tabs take turns. Browsers only have these locks on HTTPS and localhost.
  const ask = () =>
    fetch(`${base}session`, {
      method: "PUT",
      headers: sessionHeader(),
      redirect: "manual",
      keepalive: true,
      signal: AbortSignal.timeout(TIMEOUT),
    });
  const response = await (navigator.locks ? navigator.locks.request(SESSION, ask) : ask());
  if (!isFromGateway(response)) return;

  if (response.ok) {
    const before = JSON.stringify([connection.needsToken, connection.roles]);
    await readSession();
    if (JSON.stringify([connection.needsToken, connection.roles]) !== before) connection.changes++;
    return;
  }

  const { message, hint } = (await response.json()) as ErrorBody;
  connection.signInProblem = response.status === 401 ? null : { message: String(message), hint };
  // Otherwise the provider can't be reached, and the session goes on when it is back.
  if (response.status < 500) [renewAt, connection.needsToken] = [Infinity, true];
}

/** Finds out who is signed in. */
export async function checkSession(): Promise<void> {
  await readSession();
  await renewIfDue();
}

async function readSession(): Promise<void> {
  const [state] = await exchange<Session>(`${base}session`, { headers: sessionHeader() });
  renewAt = Date.now() + (state.renew_in ?? Infinity);
  validUntil = Date.now() + (state.valid_for ?? Infinity);
  connection.signInUrl = state.sign_in_url ?? null;
  if (state.user) connection.signInProblem = null;

  connection.user = state.user;
  connection.isUnprotected = !!state.unprotected;
  connection.needsToken = state.needs_token && !state.user;
  keepRoles(state);
}

/** Notices that somebody has changed the user's roles. Other requests notice a session's end. */
export async function checkRoles(): Promise<void> {
  const [state] = await exchange<Session>(`${base}session`, { headers: sessionHeader() });
  if (state.user !== connection.user || String(state.roles ?? []) === String(connection.roles))
    return;
  keepRoles(state);
  connection.changes++;
}

function keepRoles(state: Session): void {
  [connection.roles, connection.writable] = [state.roles ?? [], state.writable ?? null];
  connection.hidden = state.hidden ?? [];
  connection.seesSecrets = state.sees_secrets ?? true;
  connection.includesAllRows = state.includes_all_rows ?? true;
  connection.tag = state.tag ?? null;
}

/** Drops everything that the previous user has loaded, selected or edited. */
function reset(): void {
  connection.isResetting = true;
  location.reload();
}

// signing in or out in one tab does so in all
addEventListener("storage", async ({ key, newValue }) => {
  if (key !== SESSION) return;
  if (newValue === null) return reset();
  const { user } = connection;
  await checkSession().catch(() => {});
  if (user && user !== connection.user) reset();
  else connection.changes++;
});

/** Keeps the page's part of a new session, for all tabs. */
export function keepSession(session: string, logoutUrl: string | null): void {
  if (logoutUrl) localStorage.setItem(LOGOUT_URL, logoutUrl);
  else localStorage.removeItem(LOGOUT_URL);
  localStorage.setItem(SESSION, session);
}

export async function signIn(token: string): Promise<void> {
  // the browser can't send these in a header
  if (/[^ -~]/.test(token)) {
    throw new Error("The token has a character such as a curly quote or an invisible space");
  }
  const headers = { Authorization: `Bearer ${token}` };
  const [state] = await exchange<{ user: string; session: string }>(`${base}session`, {
    method: "POST",
    headers,
  });
  keepSession(state.session, null);
  if (connection.user && connection.user !== state.user) return reset();
  await checkSession();
  connection.changes++;
}

export async function signOut(): Promise<void> {
  await exchange(`${base}session`, { method: "DELETE", headers: sessionHeader() });
  const logoutUrl = localStorage.getItem(LOGOUT_URL);
  localStorage.removeItem(LOGOUT_URL);
  localStorage.removeItem(SESSION);
  if (!logoutUrl) return reset();

  // Otherwise, the provider would sign the next person at this browser in as this one.
  connection.isResetting = true;
  location.assign(logoutUrl);
}
