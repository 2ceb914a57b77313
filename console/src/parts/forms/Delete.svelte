<script lang="ts">
  import { all, allowed, request, writes } from "../../api.svelte";
  import { rejection, type BatchedRequest } from "../../bulk";
  import { CHANGED, gistOf } from "../../confirm.svelte";
  import { deletions, effectsOf, nameList, reachOf } from "../../effects";
  import { count, joined, labelOf } from "../../format";
  import { noun } from "../../kinds";
  import type { DryRun, Entity } from "../../responses";
  import { mayRevert, needs, seesPart } from "../../roles";
  import { release } from "../../router.svelte";
  import { saySaved } from "../../state.svelte";
  import { ownerOf } from "../../owners";

  /** A button that deletes an entity, after saying what else is deleted. */
  interface Props {
    /** Where the entity is in the Admin API. */
    path: string;
    one: string;
    row: Entity;
    done: () => void;
    isSmall?: boolean;
    /** Whether another entity has one of its unique values, after a conflict in a cluster. */
    isDuplicate?: boolean;
  }
  let { path, one, row, done, isSmall = false, isDuplicate = !!row._conflict }: Props = $props();

  let dialog: HTMLDialogElement;
  let requests: BatchedRequest[] = [];
  /** The dry run. */
  let outcome: DryRun = $state.raw({ rows: [], total: 0 });
  /** What the deletion means for requests. */
  let effects: string[] = $state.raw([]);
  let error = $state("");
  let isReady = $state(false);
  let hasChanged = $state(false);
  let turn = 0;

  const others = $derived.by(() => {
    const rows = outcome.rows.filter(({ id }) => id !== row.id);
    return deletions({ ...outcome, rows }).map(([size]) => size);
  });

  function open() {
    [outcome, effects] = [{ rows: [], total: 0 }, []];
    dialog.showModal();
    void preview();
  }

  /** Returns whether the open dialog now shows its result. */
  async function preview(): Promise<boolean> {
    const own = ++turn;
    [error, isReady, hasChanged] = ["", false, false];
    try {
      // routes aren't deleted together with their service
      const routes = path.startsWith("/services/") ? await allowed(all(`${path}/routes`), []) : [];
      const found = [...routes.map((route) => `/routes/${route.id}`), path].map((each) => ({
        method: "DELETE",
        path: each,
      }));
      const [tried] = await request<DryRun>("POST", "/batch?dry_run=1", { requests: found });
      const reach = one === "plugin" ? await reachOf(row) : "";
      const texts = [reach, ...(await effectsOf(tried))].filter(Boolean);
      if (own !== turn) return false;
      [requests, outcome, effects, isReady] = [found, tried, texts, true];
      return !!dialog?.open;
    } catch (failure) {
      const users = await usersOf(failure).catch(() => "");
      if (own === turn) error = users || (failure as Error).message;
      return false;
    }
  }

  /** Names what uses a client certificate, as the gateway only says which kind of entity does. */
  async function usersOf(failure: unknown): Promise<string> {
    const kind = rejection(failure).body?.fields?.["@referenced_by"];
    if (typeof kind !== "string" || !path.startsWith("/certificates/")) return "";
    const users = (await all(`/${kind}`)).filter((each) => each.client_certificate?.id === row.id);
    if (!users.length) return "";
    const names = `${count(users.length, noun(kind))} (${nameList(users.map(labelOf))})`;
    return `This is the client certificate of ${names}. Remove it there first.`;
  }

  const gist = () =>
    gistOf(effects, [outcome.total, ...requests, ...outcome.rows.map(({ id }) => id)]);

  async function run() {
    const seen = gist();
    if (!(await preview())) return;
    hasChanged = gist() !== seen;
    if (hasChanged) return;
    isReady = false;
    // the props change when `done` opens another page
    const [text, id] = [`Deleted ${one} ${labelOf(row)}`, row.id];
    try {
      const [, response] = await request("POST", "/batch", { requests });
      dialog?.close();
      release();
      done();
      await saySaved(text, id, response);
    } catch (failure) {
      error = (failure as Error).message;
    }
  }
</script>

{#if !ownerOf(row)}<button
    type="button"
    class={isSmall ? "link small" : "btn risk"}
    onclick={open}
    {@attach needs("delete", path)}
  >
    Delete{#if isSmall}<span class="hidden"> {labelOf(row)}</span>{/if}
  </button>{/if}
<dialog bind:this={dialog} aria-label="Delete {one}">
  <h2>Delete {one} {labelOf(row)}?</h2>
  {#if hasChanged}<p class="note warn" role="alert">{CHANGED}</p>{/if}
  {#if error}<p class="note bad" role="alert">{error}</p>
  {:else if others.length}<p class="mid">This also deletes {joined(others)}.</p>
  {:else if isReady}
    <p class="mid">Nothing else {seesPart() ? "that your role includes " : ""}is deleted.</p>
  {/if}
  {#if !isReady && !error}<p class="dim" role="status">Checking what this affects…</p>{/if}
  {#each effects as effect}<p class="note warn">{effect}</p>{/each}
  {#if isDuplicate}
    <p class="note warn">
      A revert only works while no other {one} has the same name. To keep both, rename one.
    </p>
  {:else if !writes.divert}
    <p class="mid">
      {mayRevert() ? "You can revert this in Changes." : "Only an admin can revert this."}
    </p>
  {/if}
  <div class="row">
    <button type="button" class="btn risk" disabled={!isReady} onclick={run}>
      Delete {outcome.total > 1 ? count(outcome.total, "entity", "entities") : one}
    </button>
    <button type="button" class="btn plain" onclick={() => dialog.close()}>Cancel</button>
  </div>
</dialog>
