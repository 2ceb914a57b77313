<script lang="ts">
  import { tick } from "svelte";
  import {
    apiPath,
    connection,
    get,
    allowed,
    post,
    request,
    writes,
    type ApiError,
  } from "../../api.svelte";
  import { CHANGED, gistOf } from "../../confirm.svelte";
  import { download } from "../../document";
  import { effectsOfRevert } from "../../effects";
  import { capitalized, number, timeOfDay } from "../../format";
  import { idOf } from "../../json";
  import { noun } from "../../kinds";
  import { nameOfChanged } from "../../references";
  import type {
    Change,
    ChangeOrigin,
    ChangedRow,
    DryRun,
    ErrorBody,
    Reverted,
  } from "../../responses";
  import { blocked, needsWholeConfig, restriction } from "../../roles";
  import { to } from "../../router.svelte";
  import { saySaved } from "../../state.svelte";
  import { author, isSync, summary as summaryOf } from "./changes";
  import VersionDiff, { loadFormat } from "./VersionDiff.svelte";
  import Icon from "../common/Icon.svelte";

  /** A button that shows what a revert restores, and does it with a second click. */
  interface Props {
    id: string;
    /** The group that the change belongs to, such as a sync. */
    group?: string | null;
    /** An entity of the change that can be reverted without the others. */
    part?: { id: string; name?: string | null };
    startsWithPart?: boolean;
    /** What the change was, for a small button next to it. */
    summary?: string;
    /** The entity that has a problem. What concerns it is shown first. */
    about?: { kind: string; entity: string };
    /** Gets the ID of the revert. */
    done?: (id: string) => void;
  }
  let { id, group, part, startsWithPart = false, summary, about, done }: Props = $props();

  /** What is reverted. */
  const SUBJECTS = { group: "these changes", change: "this change", part: "a part of this change" };
  type Extent = keyof typeof SUBJECTS;

  /** How many entities and later changes are shown. */
  const SHOWN = 3;
  /** How many more entities a click shows. */
  const MORE = 50;
  /** How many later changes the gateway names at most. */
  const MAX_LATER = 20;
  const ONE_BY_ONE = "To revert your own entities, use Revert next to each of them in Changes.";
  const FROM_FILE =
    "This node is configured from a file (database = off), so changes can't be reverted. " +
    "Edit the entity, or load the earlier configuration again.";

  let dialog: HTMLDialogElement;
  let confirm: HTMLButtonElement;
  let cancel: HTMLButtonElement;
  /** The change that the dialog is about, even if the page continues with another one. */
  let target: Pick<Props, "id" | "group" | "part"> = $state.raw({ id: "" });
  /** How many changes its group has. 0 until that is known. */
  let groupSize = $state(0);
  /** How to undo its group, if that is too large to revert. */
  let groupHint = $state("");
  /** The time just before a change that is too large to revert. */
  let restoreAt = $state("");
  let extent = $state<Extent>("change");
  /** Whether the change has more to restore than its `part`. */
  let offersPart = $state(false);
  let subject: Props["about"];
  let restored: ChangedRow[] = $state.raw([]);
  let total = $state(0);
  let shown = $state(SHOWN);
  let effects: string[] = $state.raw([]);
  /** The later changes of the same entities. `null` if nothing is overwritten. */
  let later: (Change | ChangeOrigin)[] | null = $state.raw(null);
  let problem: { message: string; hint?: string } | null = $state(null);
  let isReady = $state(false);
  let hasChanged = $state(false);
  let turn = 0;

  function address(...query: string[]): string {
    if (extent === "part") query.push(`only=${target.part!.id}`);
    // an entity can need what another call of the group has deleted
    const path = `/changes/${groupSize > 1 && extent !== "change" ? target.group : target.id}/revert`;
    return query.length ? `${path}?${query.join("&")}` : path;
  }

  function isConflict(failure: unknown): boolean {
    const { status, body } = failure as ApiError;
    return status === 409 && !!body.changes;
  }

  function showError(failure: unknown) {
    const { message, status, body } = failure as ApiError;
    // a refusal starts with the user's name
    problem = { message: status === 403 ? message : capitalized(message), hint: body?.hint };
    restoreAt = body?.restore_at ?? restoreAt;
  }

  /** The changes that a conflict names, with their summaries. */
  async function described({ changes = [], entities = [] }: ErrorBody): Promise<ChangeOrigin[]> {
    const pages = entities
      .slice(0, SHOWN)
      .map(({ id }) => allowed(get(`/changes?size=20&id=${id}`), { data: [] }));
    const known = (await Promise.all(pages)).flatMap((page) => page.data);
    return changes.map((change) => known.find(({ id }) => id === change.id) ?? change);
  }

  /** The rows, starting with the entity, its service and what refers to them. */
  async function closestFirst(rows: ChangedRow[]): Promise<ChangedRow[]> {
    if (!subject || rows.length <= SHOWN) return rows;
    const { kind, entity } = subject;
    const route = kind === "routes" ? await get(`/routes/${entity}`).catch(() => null) : null;
    const ids = [entity, route?.service?.id].filter(Boolean);
    const distance = (row: ChangedRow) => {
      if (ids.includes(row.id)) return 0;
      const fields = Object.values(row.before ?? row.after ?? {});
      return row.entity !== kind && fields.some((value) => ids.includes(idOf(value))) ? 1 : 2;
    };
    return rows.toSorted((a, b) => distance(a) - distance(b));
  }

  /** Empty if there is no group, or it is too large to be reverted. */
  async function loadGroup(): Promise<{ changes: Change[]; rows: ChangedRow[] }> {
    const isPart = target.group && target.group !== target.id;
    const unlessTooLarge = (failure: ApiError) => {
      if (failure.status !== 413) throw failure;
      [groupHint, restoreAt] = [failure.body.hint ?? "", failure.body.restore_at ?? ""];
      return {};
    };
    const found = isPart
      ? await get(`/changes/${target.group}?size=1000`).catch(unlessTooLarge)
      : {};
    return { changes: [], rows: [], ...found };
  }

  /** Returns whether the open dialog now shows its result. */
  async function preview(): Promise<boolean> {
    const own = ++turn;
    // a second click on the same place can't confirm what nobody has seen
    [problem, isReady, hasChanged] = [null, false, false];
    try {
      if (!groupSize) {
        const found = await loadGroup();
        if (own !== turn) return false;
        groupSize = found.changes.length;
        if (extent === "change" && groupSize > 1 && isSync(found)) extent = "group";
      }
      let newer: ChangeOrigin[] | null = null;
      const tried = await post<DryRun>(address("dry_run=1"), {}).catch(
        async (failure: ApiError) => {
          if (!isConflict(failure)) throw failure;
          newer = await described(failure.body);
          return post<DryRun>(address("dry_run=1", "force=1"), {});
        },
      );
      const [texts, rows] = await Promise.all([
        effectsOfRevert(tried),
        closestFirst(tried.rows),
        loadFormat(),
      ]);
      if (own !== turn) return false;
      [restored, total, effects, later, isReady] = [rows, tried.total, texts, newer, true];
      offersPart ||= total > 1;
      return !!dialog?.open;
    } catch (failure) {
      if (own !== turn) return false;
      // A team only sees its own part of a change, and may only revert that.
      const isForeign = (failure as ApiError).status === 403 && !connection.includesAllRows;
      if (isForeign && target.part && extent !== "part") return show("part");

      showError(failure);
      if (isForeign && !target.part) problem!.hint ??= ONE_BY_ONE;
      // the obstacle may be another entity
      offersPart ||= [400, 403, 409, 413].includes((failure as ApiError).status);
      return false;
    }
  }

  async function focus() {
    await tick();
    (isReady && !isEmpty && !isRisky && !hasChanged ? confirm : cancel)?.focus();
  }

  const gist = () => gistOf(effects, [total, ...restored, ...(later ?? []).map(({ id }) => id)]);

  const isEmpty = $derived(isReady && !problem && !total);
  const isRisky = $derived(effects.length > 0 || !!later);

  async function downloadEarlier() {
    const file = await get<{ text: string }>(apiPath`/config?at=${restoreAt}`).catch(showError);
    if (file) download("earlier.yml", file.text);
  }

  const choices = $derived.by(() => {
    const all: [Extent, string][] =
      groupSize > 1
        ? [
            ["group", "All of them"],
            ["change", "Only this call"],
          ]
        : [["change", "All entities"]];
    if (target.part && offersPart) all.push(["part", `Only ${target.part.name ?? "this entity"}`]);
    return all;
  });

  function open() {
    [target, subject, groupSize] = [{ id, group, part }, about, 0];
    [groupHint, restoreAt] = ["", ""];
    offersPart = startsWithPart;
    dialog.showModal();
    void show(startsWithPart ? "part" : "change").then(focus);
  }

  function show(chosen: Extent): Promise<boolean> {
    [extent, restored, total, shown, effects, later] = [chosen, [], 0, SHOWN, [], null];
    return preview();
  }

  async function revert(): Promise<void> {
    const seen = gist();
    if (!(await preview())) {
      // after an error, the next click checks again
      if (problem) isReady = true;
      return focus();
    }
    hasChanged = gist() !== seen;
    if (hasChanged || isEmpty) return focus();
    isReady = false;
    try {
      const [made, response] = await request<Reverted>(
        "POST",
        later ? address("force=1") : address(),
        {},
      );
      dialog?.close();
      done?.(made.id);
      await saySaved("Reverted", made.rows[0]?.id ?? "", response);
    } catch (failure) {
      if (isConflict(failure)) {
        hasChanged = await preview();
        return focus();
      }
      showError(failure);
      isReady = true;
    }
  }
</script>

<button
  type="button"
  class={summary ? "link" : ["btn", { solid: !writes.divert }]}
  aria-label={summary && `Revert ${summary}`}
  onclick={open}
  {@attach blocked(writes.divert ? FROM_FILE : restriction("create", "/changes/*/revert"))}
>
  {#if summary}Revert{:else}<Icon name="revert" />Revert change{/if}
</button>
<dialog class="roomy" bind:this={dialog} aria-label="Revert change">
  <h2 class="big">Revert {SUBJECTS[extent]}?</h2>
  {#if choices.length > 1}
    <div class="row between" style:flex-wrap="wrap">
      <span class="mid">
        {#if extent === "part" && total > 1}
          These {number(total)} entities can only be reverted together.
        {:else if groupSize > 1}{number(groupSize)} changes were made together.
        {:else}You can leave the other entities as they are.{/if}
      </span>
      <div
        class="seg"
        style:flex-wrap="wrap"
        style:max-width="100%"
        role="group"
        aria-label="What to revert"
      >
        {#each choices as [choice, label]}
          <button type="button" aria-pressed={extent === choice} onclick={() => show(choice)}>
            {label}
          </button>
        {/each}
      </div>
    </div>
  {/if}
  {#if groupHint}<p class="note warn">
      This is part of a change that is too large to revert. {capitalized(groupHint)}
    </p>{/if}
  {#if isEmpty}
    <p class="note" role="alert">Nothing is left to restore, as this is no longer in effect.</p>
  {:else if hasChanged}<p class="note warn" role="alert">{CHANGED}</p>{/if}
  {#if !isReady && !problem}
    <p class="mid" role="status">{total ? "Reverting…" : "Checking what this changes…"}</p>
  {/if}
  {#each effects as effect}<p class="note warn">{effect}</p>{/each}
  {#each restored.slice(0, shown) as row (row.id)}
    <p>{capitalized(noun(row.entity))} <b class="m">{nameOfChanged(row)}</b> {row.place}</p>
    <VersionDiff before={row.before} after={row.after} rows={restored} />
  {/each}
  {#if total > Math.min(shown, restored.length)}
    <p class="row">
      <span class="dim">and {number(total - Math.min(shown, restored.length))} more</span>
      {#if restored.length > shown}
        <button type="button" class="link" onclick={() => (shown += MORE)}>Show more</button>
      {/if}
    </p>
  {/if}
  {#if later}
    <div class="note warn" role="alert">
      <p class="m">This overwrites later changes of the same entities</p>
      {#each later.slice(0, SHOWN) as change (change.id)}
        <p>
          <a class="link" href={to("changes", change.id)} onclick={() => dialog.close()}>
            {"entities" in change ? summaryOf(change) : "Change"}
          </a>
          <span class="mid">at {timeOfDay(change.at)} by {author(change)}</span>
        </p>
      {/each}
      {#if later.length > SHOWN}
        <p class="mid">
          and {later.length < MAX_LATER ? "" : "at least "}{later.length - SHOWN} more
        </p>
      {/if}
    </div>
  {/if}
  {#if problem}
    <div class="note warn" role="alert">
      <p class="m">{problem.message}</p>
      {#if problem.hint}<p class="mid">{capitalized(problem.hint)}</p>{/if}
      {#if !isReady && !restoreAt}
        <p>
          <button type="button" class="link" onclick={() => preview().then(focus)}>
            Check again
          </button>
        </p>
      {/if}
    </div>
  {/if}
  <p class="row buttons">
    <button
      type="button"
      class={["btn", isRisky ? "risk" : "solid"]}
      bind:this={confirm}
      disabled={!isReady || isEmpty}
      onclick={revert}
    >
      {later ? "Revert anyway" : "Revert"}
    </button>
    {#if restoreAt}
      <button type="button" class="btn" onclick={downloadEarlier} {@attach needsWholeConfig}>
        Download earlier.yml
      </button>
    {/if}
    <button type="button" class="btn plain" bind:this={cancel} onclick={() => dialog.close()}>
      Cancel
    </button>
  </p>
</dialog>
