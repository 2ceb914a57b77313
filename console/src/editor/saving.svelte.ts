// Saves a draft, merges it with the changes of others, and puts errors at their fields.

import { tick } from "svelte";
import { all, ApiError, apiPath, get, request, UNCONFIRMED, writes, type Row } from "../api.svelte";
import { rejection } from "../bulk";
import { idOf } from "../json";
import { kindOf, SCOPE } from "../kinds";
import { merge, type Clash } from "../merge";
import { focus } from "../parts/forms/focus";
import { pending } from "../pending.svelte";
import type { BatchResult, Entity, LocatedError } from "../responses";
import { release } from "../router.svelte";
import { changes, complete, overlap, patched, valueAt } from "../schema";
import { say, sayError, saySaved } from "../state.svelte";
import { located, UNIQUE_VIOLATION } from "../storeErrors";
import { errorsOf, placeOf, treeOf } from "../validation";
import { isConfirmed } from "./confirmation";
import type { Draft } from "./draft.svelte";

export class Saving {
  readonly draft: Draft;

  constructor(draft: Draft) {
    this.draft = draft;
  }

  isSaving = $state(false);
  errors: LocatedError[] = $state.raw([]);
  /** The document that the errors are about. */
  rejected: Row = $state.raw({});
  /** The fields that somebody else has changed since the form was opened. */
  clashes: Clash[] = $state.raw([]);
  /** The entity that already has a unique value. */
  holder = $state.raw<Entity | null>(null);
  /** Says if the entity is no longer as the form shows it. */
  outdated = $state("");
  /** The editor's element, in which errors get the focus. */
  root: HTMLElement | undefined = $state();
  /** The edits of a save that got no response. */
  unconfirmed: Row | null = null;
  /** Whether the user has left the form, for example while it was saving. */
  isGone = false;
  /** The errors, without those whose fields were edited since. */
  unsolved = $derived.by(() => {
    const isEdited = (path: string) =>
      JSON.stringify(valueAt(this.rejected, path)) !==
      JSON.stringify(valueAt(this.draft.doc, path));
    return this.errors.filter(({ fields }) => !fields.some(isEdited));
  });
  tree = $derived.by(() => treeOf(this.draft.fields, this.unsolved));
  invalid = $derived(this.unsolved.length);

  /** Shows the changes of others, or says that there are some if they would replace an edit. */
  async follow() {
    const { draft } = this;
    if (draft.isNew || !draft.isReady || this.isSaving) return;
    const [row, response] = await request("GET", draft.path).catch((error: ApiError) => {
      if (error.status === 404) this.outdated = `This ${draft.kind.one} was deleted.`;
      throw error;
    });
    const theirs = complete(draft.fields, row);
    [this.outdated, draft.loaded] = ["", row];
    this.recognizeSave(theirs);
    if (this.isSaving || !Object.keys(changes(draft.fields, draft.before, theirs)).length) return;
    if (draft.isEdited) {
      this.outdated = `This ${draft.kind.one} has changed since you began. Saving merges both changes.`;
      return;
    }
    draft.version = response.headers.get("ETag") ?? "";
    draft.rebase(theirs);
    draft.doc = structuredClone(theirs);
    draft.show(draft.format);
  }

  /** If a save without a response was applied, further edits are based on it. */
  recognizeSave(stored: Row) {
    const { draft } = this;
    if (!this.unconfirmed || overlap(draft.fields, this.unconfirmed, stored).length) return;
    draft.rebase(patched(draft.fields, draft.before, this.unconfirmed));
    [this.unconfirmed, draft.problem] = [null, null];
    say({ text: "Your last save was applied, but its response was lost" });
  }

  /** Saves the edits of an existing entity. */
  async update(): Promise<[Entity, Response]> {
    const { draft } = this;
    const edits = $state.snapshot(draft.body);
    const { fields, before } = draft;
    pending.edits.set(edits, { fields, before, after: $state.snapshot(draft.doc) });

    const headers: Record<string, string> = draft.version ? { "If-Match": draft.version } : {};
    return request("PATCH", draft.path, edits, headers).catch((error: ApiError) => {
      if (error.status === 0 || error.status >= 500) this.unconfirmed = edits;
      throw error;
    });
  }

  /** Goes to the first input whose text can't be saved, and returns whether there is one. */
  focusUnreadable(): boolean {
    return focus(this.root, "[data-unreadable]");
  }

  /** Changes that wait in the browser have no `If-Match`, so this does its work. */
  async requireUnchanged() {
    const { draft } = this;
    if (draft.isNew || !writes.divert || pending.creates(draft.id!)) return;
    // the remaining time changes by itself
    const { ttl, ...theirs } = changes(
      draft.fields,
      draft.before,
      complete(draft.fields, await get<Entity>(draft.path)),
    );
    if (!Object.keys(theirs).length) return;
    throw new ApiError(412, { message: `Somebody else has changed this ${draft.kind.one}` });
  }

  async save(isMerged = false): Promise<void> {
    const { draft } = this;
    if (this.isSaving || !draft.isReady || this.focusUnreadable()) return;
    this.isSaving = true;
    [this.errors, draft.problem, this.clashes, this.holder] = [[], null, [], null];
    try {
      if (draft.splitUrl(draft.doc.host)) {
        return say({
          text: "Not saved yet: the URL was split into its fields. Check them and save again.",
        });
      }
      await draft.resolve();
      if (draft.lacksServerNames()) await draft.suggestServerNames();
      if (draft.doc.hash_secret && !draft.doc.client_secret) {
        const message = "Enter a secret: only its hash is stored, so a generated one would be lost";
        throw new ApiError(400, { message, fields: { client_secret: message } });
      }
      if (this.unconfirmed)
        this.recognizeSave(complete(draft.fields, await get<Entity>(draft.path)));
      if (!draft.isNew && !draft.changed) return this.discard();
      if (!(await isConfirmed(draft))) return;
      if (!isMerged) await this.requireUnchanged();
      const [row, response] = draft.isNew
        ? await request("POST", draft.creation.path, draft.creation.body)
        : await this.update();
      const saved = draft.targets.length
        ? { id: idOf((row.results as BatchResult[])[0]?.body) }
        : row;
      if (this.isGone) return void saySaved("Saved", saved.id, response);
      release();
      draft.props.done(saved, response);
    } catch (error) {
      const { message } = error as Error;
      if (this.isGone)
        sayError(message === UNCONFIRMED ? message : `Your edits weren't saved: ${message}`);
      else if (error instanceof ApiError && error.status === 412)
        await this.merge().catch((failure) => this.showError(failure));
      else await this.showError(rejection(error));
    } finally {
      this.isSaving = false;
    }
  }

  /** Changes to different fields and items are merged. Others are for people to decide. */
  async merge() {
    const { draft } = this;
    const [row, response] = await request("GET", draft.path);
    const theirs = complete(draft.fields, row);
    const { doc, clashes } = merge(draft.fields, draft.before, theirs, $state.snapshot(draft.doc));
    draft.version = response.headers.get("ETag") ?? "";
    draft.rebase(theirs);
    [draft.doc, this.clashes] = [doc, clashes];

    if (!this.clashes.length) {
      draft.show(draft.format);
      this.isSaving = false;
      return this.save(true);
    }
    // a text wouldn't follow what people choose
    draft.show("form");
    await tick();
    document.querySelector<HTMLElement>(".clashes")?.focus();
  }

  async showError(error: ApiError) {
    const { draft } = this;
    if (!draft.isNew && error.status === 404) {
      const message = `Your edits weren't saved, as this ${draft.kind.one} was deleted meanwhile.`;
      error = new ApiError(404, { message });
    }
    const isForbidden = error.status === 403 && draft.canShare;
    const suggestion = "To suggest this change, copy it as a link for somebody who may make it.";
    const hint = error.body?.hint ?? (isForbidden ? suggestion : undefined);
    const wrong = error.body?.fields;
    const isUnique = error.body?.code === UNIQUE_VIOLATION && wrong;
    if (isUnique && draft.plugin && !wrong.instance_name && (await this.findTwin())) {
      await tick();
      return void focus(this.root, ".note.twin");
    }
    this.rejected = $state.snapshot(draft.doc);
    const errors = error.body ? await errorsOf(error, draft.kind.schema, draft.entity) : [];
    this.errors = errors.filter(({ fields }) => fields.some((path) => placeOf(draft.fields, path)));
    const general = errors.filter((each) => !this.errors.includes(each));
    const message = errors.length ? general.map(located).join(". ") : error.message;
    draft.problem = message || hint ? { message, hint } : null;
    if (isUnique) void this.findHolder(wrong);
    await tick();
    if (!focus(this.root, "[aria-invalid=true], [data-invalid]")) focus(this.root, ".note.bad");
  }

  /** Finds the plugin with the same name and scope, and returns whether there is one. */
  async findTwin(): Promise<boolean> {
    const { draft } = this;
    const found = await all(apiPath`/plugins?q=${draft.plugin!}`).catch(() => []);
    const scopes: Row[] = draft.targets.length
      ? draft.targets.map(({ path, row }) => ({ [path.slice(0, -1)]: row }))
      : [draft.whole];
    const isTwin = (row: Row) =>
      scopes.some((scope) => SCOPE.every((name) => idOf(row[name]) === idOf(scope[name])));
    this.holder = found.find((row) => row.name === draft.plugin && isTwin(row)) ?? null;
    return !!this.holder;
  }

  async findHolder(values: Row) {
    const { draft } = this;
    const name = values[kindOf(draft.kind.path)?.key ?? ""];
    if (typeof name === "string")
      this.holder = await get<Entity>(apiPath`/${draft.kind.path}/${name}`).catch(() => null);
  }

  discard() {
    release();
    this.draft.props.cancel();
  }
}
