// Changes of a node that has its configuration from a file (`database = off`). They wait here until
// they are applied, or the updated file is downloaded. Meanwhile, pages, forms and previews get the
// entities as they will be, so that each change builds on the earlier ones.

import { ApiError, connection, send, UNCONFIRMED, writes, type Row } from "./api.svelte";
import { rejection, type BatchedRequest } from "./bulk";
import { download } from "./document";
import { newId } from "./credentials";
import { asRecord, isRecord } from "./json";
import { merge } from "./merge";
import type { BatchResults, ChangedRow, DryRun } from "./responses";
import { changes, complete, type Field } from "./schema";

/** Requests that are sent at once: they don't change entities, or replace all of them. */
const NEVER_QUEUED = /^\/(changes|cluster|config|debug|status)\b|\/(un)?healthy$/;
/** What only the running node knows. */
const LIVE = [
  /^\/($|(access|alerts|endpoints|model-usage|near-limit|requests|schemas|search|series|usage)\b)/,
  /^\/(routes\/[^/]+\/(effective|mcp)|consumers\/[^/]+\/(access|budgets))($|\?)/,
];
/** Memberships have no ID in requests. */
const MEMBERSHIPS = /^\/\w+\/[^/]+\/(consumers|consumer_groups)$/;
/** Fields for which the gateway makes up a random value. */
const GENERATED = ["key", "secret", "client_id", "client_secret", "provision_key"];
const DRY_RUN = "?dry_run=1";

type Answer = [unknown, Response];
type TriedBatch = DryRun & { response?: BatchResults };
interface Read {
  path: string;
  respond: (answer: Answer | Promise<Answer>) => void;
}

/** What a form has made of an entity. */
interface Edit {
  fields: Field[];
  before: Row;
  after: Row;
}

class Pending {
  /** The edits that the bodies of requests come from, to merge them with the changes of others. */
  readonly edits = new WeakMap<Row, Edit>();
  private requests: BatchedRequest[] = $state.raw([]);
  /** Changes are added and applied one after another. */
  private queue: Promise<unknown> = Promise.resolve();
  private reads: Read[] = [];
  /** Whether `outcome` includes changes by others that the user hasn't reviewed. */
  private needsReview = false;
  /** Whether an attempt to apply the changes got no response. */
  isUnconfirmed = false;
  /** The dry run of all changes. Its `rows` are only the first of `total`. */
  outcome: DryRun = $state.raw({ rows: [], total: 0 });
  /**
   * The first change that the node now rejects, or that contradicts somebody else's. In that case,
   * `overwrite` decides for this one.
   */
  misfit: { request: BatchedRequest; reason: string; overwrite?: () => void } | null =
    $state.raw(null);
  private rows = $derived(new Map(this.outcome.rows.map((row) => [row.id, row])));
  private named = $derived(
    new Set(this.requests.map(({ path, body }) => body?.id ?? path.split("/").at(-1))),
  );

  get size(): number {
    return this.requests.length;
  }

  /** What happens to an entity, with its versions `before` and `after`. */
  of(id: string): ChangedRow | undefined {
    return this.rows.get(id);
  }

  /** Whether the node doesn't know an entity yet, so that it has no requests. */
  creates(id = ""): boolean {
    return this.of(id)?.action === "created";
  }

  /** Whether an entity, or one of its fields, differs from what is in effect. */
  affects(id: string, field?: string): boolean {
    const row = this.of(id);
    if (!row) return !field && this.outcome.total > this.rows.size && this.named.has(id);
    return !field || JSON.stringify(row.before?.[field]) !== JSON.stringify(row.after?.[field]);
  }

  /** From now on, changes wait here. */
  start(): void {
    writes.divert = (method, path, body, reads) => {
      if (NEVER_QUEUED.test(path)) return null;
      const each = { method, path, body: body as Row | undefined };
      if (!reads) return this.inTurn(() => this.add(each));
      if (!this.size) return null;
      if (path.endsWith(DRY_RUN)) return this.preview(each);
      return method === "GET" && !LIVE.some((live) => live.test(path)) ? this.read(path) : null;
    };
  }

  private inTurn<T>(work: () => Promise<T>): Promise<T> {
    const done = this.queue.then(work);
    this.queue = done.catch(() => {});
    return done;
  }

  /** Tries a batch after the changes that wait. */
  private tryAfter(batch: Row): Promise<[TriedBatch, Response]> {
    return send("POST", `/batch${DRY_RUN}`, { ...batch, assume: this.requests });
  }

  private async preview({ method, path, body }: BatchedRequest): Promise<Answer> {
    const own = path.slice(0, -DRY_RUN.length);
    if (own === "/batch") return this.tryAfter(body!);
    return this.tryAfter({ requests: [{ method, path: own, body }] }).catch(rejected);
  }

  /** The node makes all changes again for each batch, so what is read at once shares one. */
  private read(path: string): Promise<Answer> {
    return new Promise((respond) => {
      if (!this.reads.length) setTimeout(() => this.readAll(this.reads.splice(0)));
      this.reads.push({ path, respond });
    });
  }

  private async readAll(reads: Read[]): Promise<void> {
    if (!reads.length) return;
    const requests = reads.map(({ path }) => ({ method: "GET", path }));
    try {
      const [tried, response] = await this.tryAfter({ requests });
      for (const [at, read] of reads.entries()) {
        const found = tried.response?.results[at].body;
        if (isRecord(found)) read.respond([entityIn(found), response]);
        // dry runs leave out large responses
        else if (reads.length > 1) void this.readAll([read]);
        else read.respond(this.readLess(read.path));
      }
    } catch (error) {
      const at: number | undefined = (error as ApiError).body?.rejected;
      const reason = rejection(error);
      // if the changes no longer fit the configuration, applying them says so
      const isLive = reason.body?.assumed || reason.body?.unsupported;
      for (const { path, respond } of at === undefined ? reads : [reads[at]]) {
        respond(isLive ? send("GET", path) : Promise.reject(reason));
      }
      if (at !== undefined) await this.readAll(reads.toSpliced(at, 1));
    }
  }

  private async readLess(path: string): Promise<Answer> {
    const size = Number(path.match(/[?&]size=(\d+)/)?.[1]);
    if (size > 1) return this.read(path.replace(/([?&]size=)\d+/, `$1${Math.ceil(size / 4)}`));
    throw new ApiError(413, { message: "This is too large to show until the changes are applied" });
  }

  private async add(each: BatchedRequest): Promise<Answer> {
    const isBatch = each.path === "/batch";
    const asked: BatchedRequest[] = (
      isBatch ? (each.body!.requests as BatchedRequest[]) : [each]
    ).map(identified);
    const batch = { ...(isBatch && each.body), requests: asked };
    const [tried, response] = await this.tryAfter(batch).catch(rejected);
    const results = tried.response?.results ?? [];
    const own = asked.map((request, at) => settled(request, results[at]?.body));
    const requests = [...this.requests, ...own];
    // the new change must not hide what others have done to the earlier ones
    if (this.size) await this.planAgain();
    const { config, ...outcome } = await planned(requests).catch(rejected);
    this.keep(requests, outcome);
    return [isBatch ? { results } : (results[0]?.body ?? {}), response];
  }

  private keep(requests: BatchedRequest[], outcome: DryRun = { rows: [], total: 0 }): void {
    [this.requests, this.outcome, this.misfit] = [requests, outcome, null];
    if (!requests.length) this.needsReview = this.isUnconfirmed = false;
    connection.changes++;
  }

  /** Updates `outcome`, as others may have changed the configuration. Returns the file, if any. */
  private async planAgain(): Promise<string | null> {
    try {
      const { config, ...outcome } = await planned(this.requests);
      this.needsReview ||= outcome.config_etag !== this.outcome.config_etag;
      [this.outcome, this.misfit] = [outcome, null];
      return config;
    } catch (error) {
      const request = this.requests[(error as ApiError).body?.rejected ?? -1];
      if (!request) throw error;
      this.misfit = { request, reason: rejection(error).message };
      return null;
    }
  }

  /** Like `planAgain`, but what others have changed in the edited entities is kept. */
  private async mergeAndPlan(): Promise<string | null> {
    const [config, unmerged] = [await this.planAgain(), this.requests];
    if (config === null) return null;

    for (const [at, request] of unmerged.entries()) {
      const edit = request.body && this.edits.get(request.body);
      if (edit && !(await this.mergeEdit(at, edit))) return null;
    }
    return unmerged === this.requests ? config : this.planAgain();
  }

  /** Bases a change on its entity as it is now. Returns false if the user has to decide. */
  private async mergeEdit(at: number, { fields, before, after }: Edit): Promise<boolean> {
    const request = this.requests[at];
    const [tried] = await send<TriedBatch>("POST", `/batch${DRY_RUN}`, {
      requests: [{ method: "GET", path: request.path }],
      assume: this.requests.slice(0, at),
    });
    const found = tried.response?.results[0].body;
    // dry runs leave out large responses
    if (!isRecord(found)) return true;

    // the remaining time changes by itself
    const stored = complete(fields, { ...entityIn(found), ttl: before.ttl });
    if (!Object.keys(changes(fields, before, stored)).length) return true;

    const { doc, clashes } = merge(fields, before, stored, after);
    const overwrite = () => {
      const body = changes(fields, stored, doc);
      this.edits.set(body, { fields, before: stored, after: doc });
      this.requests = this.requests.map((each) => (each === request ? { ...each, body } : each));
      connection.changes++;
    };
    const paths = clashes.map(({ path }) => path).join(", ");
    if (paths)
      this.misfit = { request, reason: `Somebody else has changed ${paths} too.`, overwrite };
    else overwrite();
    return !paths;
  }

  /** Discards only the change that no longer fits. */
  dropMisfit(): Promise<void> {
    return this.inTurn(async () => {
      const rest = this.requests.filter((each) => each !== this.misfit?.request);
      this.keep(rest, rest.length ? this.outcome : undefined);
    });
  }

  /** Call this before `outcome` is shown. Returns whether others have changed it. */
  review(): Promise<boolean> {
    return this.inTurn(async () => {
      await this.mergeAndPlan();
      const hasChanged = this.needsReview;
      this.needsReview = false;
      return hasChanged;
    });
  }

  /** Passes the updated file to `use`. Returns false instead if the changes need a review. */
  private withFile(use: (config: string) => unknown): Promise<boolean> {
    return this.inTurn(async () => {
      const config = await this.mergeAndPlan();
      if (config === null || this.needsReview) return false;
      await use(config);
      return true;
    });
  }

  save(): Promise<boolean> {
    return this.withFile((config) => download("kong.yml", config));
  }

  apply(): Promise<boolean> {
    return this.withFile(async (config) => {
      await send("POST", "/config", { config }, { "If-Match": this.outcome.config_etag ?? "" });
      this.keep([]);
    }).catch((error: ApiError) => {
      // somebody else was faster; the review shows the new outcome
      if (error.status === 412) return false;
      this.isUnconfirmed ||= error.message === UNCONFIRMED;
      throw error;
    });
  }

  discard(): Promise<void> {
    return this.inTurn(async () => this.keep([]));
  }
}
export const pending = new Pending();

/** A group comes together with its members. */
function entityIn(body: Row): Row {
  return body.id ? body : asRecord(body.consumer_group ?? body);
}

function rejected(error: unknown): never {
  throw rejection(error);
}

/** Later changes can refer to a new entity, as it always gets the same ID. */
function identified(each: BatchedRequest): BatchedRequest {
  if (each.method !== "POST" || MEMBERSHIPS.test(each.path)) return each;
  return { ...each, body: { id: newId(), ...each.body } };
}

/** With the random values of a new entity, so that the key on the page is the one applied. */
function settled(each: BatchedRequest, made: unknown): BatchedRequest {
  if (each.method !== "POST" || !isRecord(made)) return each;
  const filled = (given: Row = {}, all: Row) => {
    const names = GENERATED.filter((name) => !given[name] && typeof all[name] === "string");
    return { ...given, ...Object.fromEntries(names.map((name) => [name, all[name]])) };
  };
  const body = filled(each.body, made);
  if (made.config) body.config = filled(asRecord(body.config), asRecord(made.config));
  return { ...each, body };
}

/** The dry run of these changes, with the whole configuration. */
async function planned(requests: BatchedRequest[]): Promise<DryRun & { config: string }> {
  const batch = { requests, results: false };
  const [{ config, ...tried }] = await send<DryRun>("POST", `/batch${DRY_RUN}`, batch);
  if (config !== undefined) return { ...tried, config };
  throw new ApiError(403, { message: "You may not replace the configuration of this node" });
}
