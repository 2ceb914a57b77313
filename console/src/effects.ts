// Turns a dry run into warnings about what the change means for requests.

import { all, allowed, apiPath, connection, get, type Row } from "./api.svelte";
import { gatewayTime } from "./clock.svelte";
import type { Page } from "./endpoints";
import { count, labelOf, nameOf, rate, timeOfDay } from "./format";
import { idOf } from "./json";
import { noun } from "./kinds";
import { health } from "./live.svelte";
import type {
  AddressHealth,
  CertificateSummary,
  ChangedRow,
  DryRun,
  Entities,
  Entity,
  Target,
  TargetHealth,
  TargetOnNode,
  UserRoles,
} from "./responses";
import { CURRENT, loadOf, loadTargets, loadTraffic, RECENT, recordedTime } from "./traffic";
import { uncovered } from "./validity";

/** A target that is marked unhealthy is like a deleted one, but its weight still counts. */
type Affected = ChangedRow & { isMarked?: boolean };

/** What decides whether a target gets requests. */
type TargetState = Pick<TargetHealth, "id" | "target" | "weight" | "nodes"> & {
  isMarked?: boolean;
};

/** A changed row of a known kind. */
type Versions<Kind> = Omit<Affected, "before" | "after"> & Record<"before" | "after", Kind | null>;

function rowsOf<Name extends keyof Entities>(rows: ChangedRow[], name: Name) {
  return rows.filter(({ entity }) => entity === name) as Versions<Entities[Name]>[];
}

/** The unit of a request rate in a warning. */
const RATE = "/s in the last 5 minutes";

/** A warning without its request rate, which changes while people read it. */
export function withoutRate(effect: string): string {
  return effect.replace(new RegExp(`[^(]*${RATE}`), "");
}

/** How many entities are named. */
const NAMED = 5;

/** The first few names as a text. Each appears once, as plugins and credentials share names. */
export function nameList(repeated: string[]): string {
  const names = [...new Set(repeated)];
  return names.slice(0, NAMED).join(", ") + (names.length > NAMED ? ", …" : "");
}

/** Says which routes no longer need a credential after a dry run. Empty if there are none. */
function madePublic({ made_public: names = [] }: DryRun): string {
  if (!names.length) return "";
  return `This makes ${count(names.length, "route")} public: ${nameList(names)}`;
}

/** Says which protected routes lose requests to a less protected one. Empty if there are none. */
function bypassed({ bypassed: pairs }: DryRun): string {
  if (!pairs) return "";
  const [from, to] = (["route", "through"] as const).map((at) =>
    nameList(pairs.map((pair) => pair[at])),
  );
  return `Requests of ${from} will go to ${to}, without the same protection.`;
}

/** Says on which routes `acl` rejects everybody after a dry run. Empty if there are none. */
function madeClosed({ made_closed: names = [] }: DryRun): string {
  if (!names.length) return "";
  const routes = `${count(names.length, "route")}: ${nameList(names)}`;
  return `Without a plugin that identifies consumers, acl rejects all requests to ${routes}`;
}

/** Says on which routes the credentials of today's clients are no longer enough. */
function moreCredentials({ more_credentials: names = [] }: DryRun): string {
  if (!names.length) return "";
  const routes = `${count(names.length, "route")}: ${nameList(names)}`;
  return `Requests must pass every authentication plugin, not just one of them, on ${routes}`;
}

/** Whether the row of a dry run is deleted or disabled. */
function isStopped({ before, after }: ChangedRow): boolean {
  const isActive = (version: Entity | null) => !!version && version.enabled !== false;
  return isActive(before) && !isActive(after);
}

/** Says which requests stop, because their service, route or consumer is deleted or disabled. */
async function lostRequests(rows: ChangedRow[]): Promise<string[]> {
  // a service whose routes have all moved to another one has no requests to lose
  const isVacated = ({ id, after }: ChangedRow) => {
    const routes = rows.filter((row) => row.entity === "routes" && row.before?.service?.id === id);
    return !after && routes.length > 0 && routes.every((route) => route.after);
  };
  const gone = rows.filter((row) => isStopped(row) && !isVacated(row));
  const ids = new Set(gone.map(({ id }) => id));
  const texts = ["service", "route", "consumer"].map(async (one) => {
    // the requests of a service include those of its routes
    const own = gone.filter(
      (row) => row.entity === `${one}s` && !ids.has(idOf(row.before?.service)),
    );
    if (!own.length) return "";
    const named = (some: ChangedRow[]) => {
      const kind = some.length > 1 ? `${count(some.length, one)}:` : one;
      return `${one === "consumer" ? "of" : "to"} ${kind} ${nameList(some.map(labelOf))}`;
    };
    const query = [["size", String(own.length)], ...own.map(({ id }) => ["id", id])];
    const traffic = await loadTraffic(one, query, RECENT).catch(() => null);
    if (!traffic) return `This stops all requests ${named(own)}. It is unknown if there are any.`;
    const busy = traffic.data.filter(({ total }) => total.requests);
    if (!busy.length) {
      const unasked = health.hasUnseenPeers ? "other nodes" : traffic.missing.join(", ");
      const stops = `This stops all requests ${named(own)}.`;
      if (unasked) return `${stops} It is unknown if there are any on ${unasked}.`;
      const start = traffic.completeSince;
      const isOlder = own.some(({ before }) => (before?.created_at ?? 0) < start - 1);
      const isForgotten = isOlder && start > traffic.from;
      return isForgotten ? `${stops} Requests before ${timeOfDay(start)} are unknown.` : "";
    }
    const requests = busy.reduce((sum, { total }) => sum + total.requests, 0);
    const load = rate(requests / recordedTime(traffic));
    const whose = named(own.filter((row) => busy.some(({ id }) => id === row.id)));
    const unless = one === "consumer" ? "" : ", unless another route matches them";
    return `This stops the requests ${whose} (${load}${RATE})${unless}.`;
  });
  return Promise.all(texts);
}

/** Says which restrictions are deleted, disabled or narrowed while what they protect stays. */
function liftedRestrictions({ lifted_restrictions: names = [] }: DryRun): string {
  if (!names.length) return "";
  return `This can let in requests that are now rejected by ${nameList(names)}.`;
}

/** Says which entities take effect, as their parent is back or what they duplicate is gone. */
function activated({ activated: names = [] }: DryRun): string {
  if (!names.length) return "";
  const what = count(names.length, "entity", "entities");
  const advice = "To prevent this, first resolve the conflict on the Cluster page.";
  return `This activates ${what} that lost a conflict: ${nameList(names)}. ${advice}`;
}

/** Says which plugins refer to something that is deleted or renamed. */
function brokenReferences({ broken_references: found = [] }: DryRun): string[] {
  const kinds = Map.groupBy(found, ({ entity }) => noun(entity));
  return [...kinds].map(([kind, own]) => {
    const fields = nameList(own.map(({ label, field }) => `${field} of ${label}`));
    const names = nameList(own.map(({ value }) => value));
    return `Plugins still use the ${kind} ${names}: ${fields}. Requests that need it will fail.`;
  });
}

/** The entities of a list as they are after a dry run. */
async function afterwards<Name extends "services" | "upstreams">(
  rows: ChangedRow[],
  name: Name,
): Promise<Entities[Name][]> {
  const own = rowsOf(rows, name);
  const current = await allowed(all<Entities[Name]>(`/${name}`), []);
  return [
    ...current.filter(({ id }) => !own.some((row) => row.id === id)),
    ...own.flatMap(({ after }) => (after ? [after] : [])),
  ];
}

/** Says which entities still use a name that disappears. */
function dangling({ names_in_use: found = [] }: DryRun): string[] {
  return found.map(({ entity, field, used_by: rows, effect }) => {
    const names = nameList(rows.map(({ value }) => value));
    const users = nameList(rows.map((row) => `${noun(row.entity)} ${nameOf(row)}`));
    const missing = `No ${noun(entity)} will have the ${field} ${names}`;
    return `${missing}, which is used by ${users}. ${effect}`;
  });
}

/** Says which services leave their upstream for a host that isn't one, as with a typo. */
async function unbalanced(rows: ChangedRow[]): Promise<string> {
  const moved = rowsOf(rows, "services").flatMap(({ before, after }) =>
    before && after && before.host !== after.host ? { before, after } : [],
  );
  if (!moved.length) return "";
  const names = new Set((await afterwards(rows, "upstreams")).map(({ name }) => name));
  const left = moved.filter((row) => names.has(row.before.host) && !names.has(row.after.host));
  if (!left.length) return "";
  const [old, hosts] = (["before", "after"] as const).map((at) =>
    nameList(left.map((row) => row[at].host)),
  );
  return `No upstream is called ${hosts}. Requests will go to this host, no longer to ${old}.`;
}

/** Says which services get an upstream without targets, by its new name or their new host. */
async function withoutTargets(rows: ChangedRow[]): Promise<string[]> {
  const names = rows.flatMap(({ entity, before, after }) => {
    const field = entity === "upstreams" ? "name" : entity === "services" && before && "host";
    return field && after && before?.[field] !== after[field] ? after[field] : [];
  });
  if (!names.length) return [];
  const upstreams = (await afterwards(rows, "upstreams")).filter(({ name }) =>
    names.includes(name),
  );
  const services = upstreams.length ? await afterwards(rows, "services") : [];
  const texts = upstreams.map(async ({ id, name }) => {
    const users = services.filter(({ host, enabled }) => enabled && host === name).map(nameOf);
    if (!users.length || rows.some(({ after }) => after?.upstream?.id === id)) return "";
    const isNew = rows.some((row) => row.id === id && !row.before);
    const targets = isNew ? [] : await allowed(all(`/upstreams/${id}/targets`), null);
    if (!targets || targets.some(({ weight }) => weight)) return "";
    return (
      `Requests to ${nameList(users)} will fail with 503 until the upstream ${name} has a target. ` +
      "To avoid this, add targets to an upstream with an unused name, then make it the host."
    );
  });
  return Promise.all(texts);
}

/** The certificates that a changed entity gets, each followed by its chain. */
function newChains({ before, after }: ChangedRow): CertificateSummary[][] {
  return (["cert", "cert_alt"] as const)
    .filter((field) => before?.[field] !== after?.[field])
    .map((field) => after?.[`${field}_details`] ?? []);
}

/** Names the new certificates that have expired or are not valid yet, also in chains. */
function invalidCertificates(rows: ChangedRow[]): string {
  const names = rows
    .flatMap(newChains)
    .flat()
    .filter(({ not_before, not_after }) => not_after < gatewayTime() || not_before > gatewayTime())
    .map(({ subject }) => subject);
  return names.length ? `This installs a certificate that isn't valid now: ${nameList(names)}` : "";
}

/** Names the server names that get a certificate which isn't for them. */
async function mismatchedCertificates(rows: ChangedRow[]): Promise<string> {
  const moved = rowsOf(rows, "snis").filter(
    ({ before, after }) =>
      before?.name !== after?.name || before?.certificate.id !== after?.certificate.id,
  );
  const added = moved.flatMap(({ after }) => after ?? []);
  const snisOf = Map.groupBy(added, ({ certificate }) => certificate.id);
  const changed = rows.filter(({ entity }) => entity === "certificates");
  const found = [...new Set([...changed.map(({ id }) => id), ...snisOf.keys()])].map(async (id) => {
    const row = changed.find((each) => each.id === id);
    const fresh = row ? newChains(row).flatMap((chain) => chain.slice(0, 1)) : [];
    if (!fresh.length && !snisOf.has(id)) return [];
    const isStored = !row || row.before;
    const stored = isStored ? await allowed(get(`/certificates/${id}?details=1`), null) : null;
    const names = (snisOf.get(id) ?? []).map(({ name }) => name);
    if (fresh.length) {
      const stays = (name: string) => !moved.some(({ before }) => before?.name === name);
      names.push(...(stored?.snis ?? []).filter(stays));
    }
    const leaves = fresh.length ? fresh : (stored?.details?.pair ?? [stored?.details]);
    // a certificate in a vault has no details
    return leaves.flatMap((leaf) => (leaf?.names ? uncovered(leaf, names) : []));
  });
  const names = nameList((await Promise.all(found)).flat());
  return names && `The certificate isn't valid for ${names}, so clients may reject it.`;
}

/** Says which server names lose their certificate. */
function uncertified(rows: ChangedRow[]): string {
  const snis = rowsOf(rows, "snis");
  const kept = new Set(snis.map(({ after }) => after?.name));
  const names = snis.flatMap(({ before }) => before?.name ?? []).filter((name) => !kept.has(name));
  if (!names.length) return "";
  return `Clients of ${nameList(names)} will get another certificate, which they may reject.`;
}

/** Says if the user takes away their own access. */
async function lockedOut(rows: ChangedRow[]): Promise<string> {
  const changed = rows.filter(({ entity, before }) => entity.startsWith("rbac_") && before);
  if (!changed.length || !connection.user) return "";
  const own = changed.find(
    ({ entity, before }) => entity === "rbac_users" && before?.name === connection.user,
  );
  if (own && isStopped(own)) {
    return `This ${own.after ? "disables" : "deletes"} your own user. You will be locked out.`;
  }
  if (own && ["user_token", "expires_at"].some((at) => own.before?.[at] !== own.after?.[at])) {
    return "This changes your own token or its expiry. You may be locked out.";
  }
  const held = await allowed(get<UserRoles>(apiPath`/rbac/users/${connection.user}/roles`), null);
  if (!held) return "";
  const ids = new Set([held.user, ...held.roles].map(({ id }) => id));
  const loses = changed.some(
    ({ id, before, after }) =>
      (!after && ids.has(id)) || ids.has(idOf(before?.user ?? before?.role)),
  );
  return loses ? "This changes your own roles or their permissions. You may be locked out." : "";
}

/** Whether each of these targets has failed at least half of its latest requests. */
async function areFailing(upstream: string, targets: TargetState[]): Promise<boolean> {
  // missing traffic data must not block the change
  const periods = await Promise.all(
    [CURRENT, RECENT].map((range) => loadTargets(upstream, range).catch(() => ({ data: [] }))),
  );
  return targets.every((target) => {
    const load = periods.map(({ data }) => loadOf(target, data)).find(({ requests }) => requests);
    return load && 2 * load.failed >= load.requests;
  });
}

/** The total weight of targets. Each address has that of its target. */
function weightOf(targets: TargetState[]): number {
  return targets.reduce(
    (sum, { weight, nodes }) => sum + weight * (nodes[0]?.addresses.length ?? 1),
    0,
  );
}

function isUsable({ weight, nodes, isMarked }: TargetState): boolean {
  const isUp = ({ state }: TargetOnNode) => !["UNHEALTHY", "DNS_ERROR"].includes(state);
  return weight > 0 && !isMarked && (!nodes.length || nodes.some(isUp));
}

function isAvailable(targets: TargetState[], threshold: number): boolean {
  return 100 * weightOf(targets.filter(isUsable)) > threshold * weightOf(targets);
}

/** A drained target has no health on a node, but gets its last one back with its weight. */
function undrained(node: TargetOnNode): TargetOnNode {
  const wasDown = ({ transitions }: AddressHealth) => transitions?.at(-1)?.healthy === false;
  return node.addresses.length && node.addresses.every(wasDown)
    ? { ...node, state: "UNHEALTHY" }
    : node;
}

/** An upstream's targets after a change. Those with a new address count as healthy. */
function targetsAfter(targets: TargetState[], rows: Versions<Target>[]): TargetState[] {
  const changed = rows.flatMap(({ id, after, isMarked }): TargetState | [] => {
    const known = targets.find((each) => each.id === id);
    if (isMarked) return known ? { ...known, isMarked } : [];
    if (!after) return [];
    if (!known || known.target !== after.target) return { ...after, nodes: [] };
    return { ...after, nodes: known.weight ? known.nodes : known.nodes.map(undrained) };
  });
  return [...targets.filter(({ id }) => !rows.some((row) => row.id === id)), ...changed];
}

/** Says which upstreams are left with too few targets that get requests, or that answer them. */
async function lostTargets(rows: ChangedRow[]): Promise<string[]> {
  const targets = rowsOf(rows, "targets");
  const upstreams = Map.groupBy(targets, ({ before, after }) => idOf((after ?? before)?.upstream));
  for (const { id, before, after } of rowsOf(rows, "upstreams")) {
    if (!before || !after) upstreams.delete(id);
    else if (after.healthchecks.threshold && !upstreams.has(id)) upstreams.set(id, []);
  }
  const texts = [...upstreams].map(async ([id, own]) => {
    const upstream = await allowed(get(`/upstreams/${id}?health=1`), null);
    const now = upstream?.health?.targets ?? [];
    if (!upstream || !now.some(isUsable)) return "";
    const next = targetsAfter(now, own);
    const left = next.filter(isUsable);
    if (left.length) {
      const { threshold } = (
        rowsOf(rows, "upstreams").find((row) => row.id === id)?.after ?? upstream
      ).healthchecks;
      if (isAvailable(now, upstream.healthchecks.threshold) && !isAvailable(next, threshold)) {
        const need = `${upstream.name} needs more than ${threshold}% of its weight to be healthy`;
        return `${need}. After this, all its requests can fail with 503.`;
      }
      if (left.length >= now.filter(isUsable).length || !(await areFailing(id, left))) return "";
      const names = nameList(left.map(({ target }) => target));
      return `This leaves ${upstream.name} only with targets that have been failing: ${names}`;
    }
    const services = await allowed(all("/services"), []);
    const users = services
      .filter(({ host, enabled }) => enabled !== false && host === upstream.name)
      .map(nameOf);
    const whose = users.length ? `${count(users.length, "service")} (${nameList(users)})` : "it";
    const result = `Requests to ${whose} will fail with 503.`;
    return `This leaves ${upstream.name} without a healthy target. ${result}`;
  });
  return Promise.all(texts);
}

/** What it means for requests if a target is marked unhealthy. */
export async function effectsOfMarking(upstream: string, id: string): Promise<string[]> {
  const before = { id, upstream: { id: upstream } };
  const row: Affected = {
    entity: "targets",
    id,
    name: null,
    action: "updated",
    before,
    after: null,
    isMarked: true,
  };
  return (await lostTargets([row])).filter(Boolean);
}

/** Says which of the updated or deleted entities a large dry run doesn't list. */
function unchecked({ omitted = [] }: DryRun): string {
  const kinds = omitted
    .filter(({ action }) => action !== "created")
    .map((each) => count(each.count, `${each.action} ${noun(each.entity)}`));
  return kinds.length ? `This is too large to check in full. Not checked: ${nameList(kinds)}` : "";
}

/** What a dry run deletes, by kind: how many (`3 routes`), and those of them that it lists. */
export function deletions({ rows = [], omitted = [] }: DryRun): [string, ChangedRow[]][] {
  const isDeleted = ({ action }: { action: string }) => action === "deleted";
  return [...Map.groupBy(rows.filter(isDeleted), ({ entity }) => entity)].map(([entity, own]) => {
    const others = omitted.find((each) => isDeleted(each) && each.entity === entity)?.count ?? 0;
    return [count(own.length + others, noun(entity)), own];
  });
}

/** What the change of a dry run means for requests. */
export async function effectsOf(tried: DryRun): Promise<string[]> {
  const { rows = [] } = tried;
  const moved = new Set(tried.bypassed?.map(({ route }) => route));
  const isMoved = (row: ChangedRow) => moved.has(labelOf(row)) || moved.has(row.id);
  const texts = await Promise.all([
    lockedOut(rows),
    activated(tried),
    liftedRestrictions(tried),
    moreCredentials(tried),
    lostRequests(rows.filter((row) => row.entity !== "routes" || !isMoved(row))),
    lostTargets(rows),
    brokenReferences(tried),
    dangling(tried),
    (tried.invalid_tags ?? []).map((mistake) => `The ${mistake}.`),
    unbalanced(rows),
    withoutTargets(rows),
    uncertified(rows),
    invalidCertificates(rows),
    mismatchedCertificates(rows),
  ]);
  const rest = rows.some(isStopped) ? unchecked(tried) : "";
  return [madePublic(tried), bypassed(tried), madeClosed(tried), ...texts.flat(), rest].filter(
    Boolean,
  );
}

/** Says which deleted credentials come back. They may have been revoked because they leaked. */
function revived(own?: string[]): string {
  if (!own) return "";
  const names = nameList(own);
  const [what, it] =
    own.length > 1
      ? [`${count(own.length, "deleted credential")} (${names})`, "one"]
      : [`The deleted ${names}`, "it"];
  return (
    `${what} will work again, for anyone who has ${it}. ` +
    `If ${it} was leaked or stolen, create a new one instead.`
  );
}

/** Says which routes come back unprotected. Their plugins may have been deleted before them. */
function restoredPublic({ created_public: names = [] }: DryRun): string {
  if (!names.length) return "";
  return `This restores ${count(names.length, "route")} without authentication: ${nameList(names)}`;
}

/** Warnings before a revert. They include deletions, which people may not expect of it. */
export async function effectsOfRevert(tried: DryRun): Promise<string[]> {
  const texts = deletions(tried).map(([size, own]) => `${size} (${nameList(own.map(labelOf))})`);
  const { deleted, secrets, extended, memberships } = tried.revived ?? {};
  return [
    restoredPublic(tried),
    tried.restored_unrestricted &&
      `This may give more access than before: ${nameList(tried.restored_unrestricted)}`,
    revived(deleted),
    secrets && `This restores earlier secrets, which may have leaked: ${nameList(secrets)}`,
    extended && `These credentials will work again, or for longer: ${nameList(extended)}`,
    memberships && `This restores memberships or permissions: ${nameList(memberships)}`,
    texts.length ? `This deletes ${texts.join(", ")}.` : "",
    ...(await effectsOf(tried)),
    !tried.rows?.some(isStopped) && unchecked(tried),
  ].flatMap((text) => text || []);
}

/** Says how many routes a plugin applies to. Empty unless there are several. */
export async function reachOf({ route, service, consumer, consumer_group }: Row): Promise<string> {
  if (route) return "";
  const path = `${service ? `/services/${idOf(service)}` : ""}/routes?total=only`;
  const { total = 0 } = await allowed(get<Page>(path), { total: 0 });
  const routes = `all ${count(total, "route")}${service ? " of its service" : ""}`;
  const whom = consumer ? ", for one consumer" : consumer_group ? ", for one group" : "";
  return total > 1 ? `This plugin applies to ${routes}${whom}.` : "";
}
