<script lang="ts">
  import type { Snippet } from "svelte";
  import { request } from "../../api.svelte";
  import {
    deleted,
    refreshed,
    rejection,
    retagged,
    switched,
    type BatchedRequest,
  } from "../../bulk";
  import { CHANGED, gistOf } from "../../confirm.svelte";
  import { effectsOf } from "../../effects";
  import { capitalized, count, labelOf } from "../../format";
  import { noun } from "../../kinds";
  import type { ChangedRow, DryRun } from "../../responses";
  import { blocked, needs, restriction } from "../../roles";
  import { to } from "../../router.svelte";
  import { counted, selection, type Selected } from "../../selection.svelte";
  import { saySaved } from "../../state.svelte";
  import { afterPause } from "../../typing";
  import { plain } from "../../yaml";
  import Diff from "../history/Diff.svelte";
  import Icon from "../common/Icon.svelte";
  import { ownership } from "../../owners";

  /** What can be done with the selected rows. Everything shows first what it would change. */
  interface Props {
    exportRows?: (selected: Selected[]) => void;
    /** How many selected rows the list doesn't show. */
    hidden?: number;
    /** Whether a row is a route whose service is disabled and isn't selected. */
    staysDisabled?: (row: Selected) => boolean;
    /** Follows the actions. */
    children?: Snippet;
  }
  let { exportRows, hidden = 0, staysDisabled = () => false, children }: Props = $props();

  type Action = "tag" | "untag" | "enable" | "disable" | "delete";
  const VERBS: Record<Action, [verb: string, done: string]> = {
    tag: ["Tag", "Tagged"],
    untag: ["Remove tags from", "Removed tags from"],
    enable: ["Enable", "Enabled"],
    disable: ["Disable", "Disabled"],
    delete: ["Delete", "Deleted"],
  };
  const SCOPES = ["services", "routes", "consumers", "consumer_groups"];

  let dialog: HTMLDialogElement;
  let action = $state<Action>("tag");
  let tags = $state("");
  let requests: BatchedRequest[] = $state.raw([]);
  let affected: ChangedRow[] = $state.raw([]);
  let total = $state(0);
  let effects: string[] = $state.raw([]);
  let problem: { message: string; hint?: string } | null = $state.raw(null);
  let isReady = $state(false);
  let hasChanged = $state(false);
  /** The selected rows as they were when they were last read. */
  let current: Promise<Selected[]> = Promise.resolve([]);
  let turn = 0;
  let cancelPreview = () => {};

  const selected = $derived(selection.all);
  const text = $derived(counted(selected.map(({ path }) => path)));
  const isTagging = $derived(action === "tag" || action === "untag");
  const canSwitch = $derived(
    selected.some(({ path, row }) => path === "routes" || typeof row.enabled === "boolean"),
  );
  const canHavePlugins = $derived(selected.every(({ path }) => SCOPES.includes(path)));
  const verb = $derived(VERBS[action][0]);
  /** Without the rows that are already as they should be. */
  const named = $derived(counted(requests.map(({ path }) => path.split("/")[1])));
  /** The title, the button and the message all name what the requests change. */
  const subject = $derived(total && !isTagging ? named : text);
  const summary = $derived.by(() => {
    if (total > affected.length) {
      // a dry run only lists its first rows
      if (action !== "delete") return `${named} updated`;
      const rest = total - requests.length;
      const others = count(rest, "entity that belongs", "entities that belong");
      return `${named} deleted${rest > 0 ? `, and ${others} to them` : ""}`;
    }
    const actions = Map.groupBy(affected, (row) => row.action);
    const texts = [...actions].map(
      ([name, rows]) => `${counted(rows.map((row) => row.entity))} ${name}`,
    );
    return capitalized(texts.join(", "));
  });

  function titleOf(row: ChangedRow): string {
    return `${capitalized(noun(row.entity))} ${labelOf(row)} ${row.place ?? ""}`;
  }

  /** The fields that differ, before and after. */
  function difference({ before, after }: ChangedRow): [string, string] {
    const names = Object.keys({ ...before, ...after }).filter(
      (name) => JSON.stringify(before?.[name]) !== JSON.stringify(after?.[name]),
    );
    const [old, own] = [before, after].map((version) =>
      plain(Object.fromEntries(names.map((name) => [name, version?.[name]]))),
    );
    return [old, own];
  }

  function open(next: Action) {
    [action, tags, affected, total] = [next, "", [], 0];
    dialog.showModal();
    if (next !== "delete") current = refreshed(selected);
    void preview();
  }

  async function planned(): Promise<BatchedRequest[]> {
    if (action === "delete") return deleted(selected);
    const names = tags.split(",").map((tag) => tag.trim());
    const rows = await current;
    return isTagging
      ? retagged(rows, names.filter(Boolean), action === "untag")
      : switched(rows, action === "enable");
  }

  /** Returns whether the open dialog now shows its result. */
  async function preview(): Promise<boolean> {
    const own = ++turn;
    [problem, isReady, hasChanged] = [null, false, false];
    try {
      const found = await planned();
      const tried = found.length
        ? (
            await request<DryRun>("POST", "/batch?dry_run=1", { requests: found, results: false })
          )[0]
        : { rows: [], total: 0 };
      const texts = await effectsOf(tried);
      if (own !== turn) return false;
      [requests, affected, total, isReady] = [found, tried.rows, tried.total, true];
      effects = texts;
      return !!dialog?.open;
    } catch (failure) {
      if (own === turn) showProblem(failure);
      return false;
    }
  }

  /** Each dry run gives the entities that it creates other IDs. */
  function gist(): string {
    const ids = affected.filter(({ before }) => before).map(({ id }) => id);
    return gistOf(effects, [total, ...requests, ...ids]);
  }

  function showProblem(failure: unknown) {
    const { message, body } = rejection(failure);
    problem = { message, hint: body?.hint };
  }

  function edit() {
    isReady = false;
    cancelPreview();
    cancelPreview = afterPause(preview);
  }

  async function run(event: Event) {
    event.preventDefault();
    if (!isReady || !total) return;
    isReady = false;
    try {
      if (action !== "delete") current = refreshed(selected);
      if (isTagging) {
        // a request replaces all tags, also those that others have changed since the preview
        requests = await planned();
        if (!requests.length) return void (await preview());
      } else {
        const seen = gist();
        if (!(await preview())) return;
        hasChanged = gist() !== seen;
        if (hasChanged) return;
        isReady = false;
      }
      const [, response] = await request("POST", "/batch", { requests, results: false });
      const done = `${VERBS[action][1]} ${named}`;
      dialog.close();
      selection.clear();
      await saySaved(done, affected[0].id, response);
    } catch (failure) {
      showProblem(failure);
    }
  }

  /** Blocks an action if the user's role or a Kubernetes object doesn't allow it. */
  function changes(action: "update" | "delete") {
    const owned = ownership(...selected.map(({ row }) => row));
    return blocked(owned || restriction(action, selected[0].path));
  }
</script>

{#if selection.size}
  <div class="savebar picked" role="group" aria-label="Selected rows">
    <span class="m" role="status">{text} selected</span>
    {#if hidden}<span class="mid">{count(hidden, "is", "are")} not in this view</span>{/if}
    <span class="row wrap">
      <button
        type="button"
        class="btn"
        data-first
        onclick={() => open("tag")}
        {@attach changes("update")}
      >
        Tag
      </button>
      {#if canHavePlugins}
        <a class="btn" href="{to('plugins')}?for=selection" {@attach needs("create", "plugins")}>
          Add plugin
        </a>
      {/if}
      {#if canSwitch}
        {#each ["disable", "enable"] as const as each}
          <button type="button" class="btn" onclick={() => open(each)} {@attach changes("update")}>
            {VERBS[each][0]}
          </button>
        {/each}
      {/if}
      {#if exportRows}
        <button type="button" class="btn" onclick={() => exportRows(selected)}>Export YAML</button>
      {/if}
      <button
        type="button"
        class="btn risk"
        onclick={() => open("delete")}
        {@attach changes("delete")}
      >
        Delete
      </button>
      {@render children?.()}
    </span>
    <button
      type="button"
      class="icon end"
      data-clear
      aria-label="Clear selection"
      onclick={() => selection.clear()}
    >
      <Icon name="cross" />
    </button>
  </div>
{/if}
<dialog class="bulk" bind:this={dialog} aria-label="{verb} {subject}">
  <form class="stack" onsubmit={run}>
    <h2>{verb} {subject}{action === "delete" ? "?" : ""}</h2>
    {#if hasChanged}<p class="note warn" role="alert">{CHANGED}</p>{/if}
    {#if hidden}
      <p class="note warn">The selection has {count(hidden, "row")} that this view hides.</p>
    {/if}
    {#if isTagging}
      <div class="row wrap">
        <!-- svelte-ignore a11y_autofocus -->
        <input
          class="input"
          autofocus
          aria-label="Tags"
          placeholder="Tags, separated by commas"
          autocomplete="off"
          spellcheck="false"
          bind:value={tags}
          oninput={edit}
        />
        <span class="seg" role="group" aria-label="Action">
          {#each ["tag", "untag"] as const as each}
            <button
              type="button"
              aria-pressed={action === each}
              onclick={() => {
                action = each;
                edit();
              }}
            >
              {each === "tag" ? "Add" : "Remove"}
            </button>
          {/each}
        </span>
      </div>
    {/if}
    {#if problem}
      <div class="note bad" role="alert">
        <p class="m">{problem.message}</p>
        {#if problem.hint}<p class="mid">{problem.hint}</p>{/if}
      </div>
    {:else if total}
      <p class="mid" role="status">{summary}</p>
      {#if action === "disable" && requests.some(({ path }) => path.startsWith("/routes/"))}
        <p class="note warn">
          Each route gets a plugin that responds with 503, until you enable the route again.
        </p>
      {/if}
      {#each effects as effect}<p class="note warn">{effect}</p>{/each}
      <div class="preview">
        {#each affected.toSorted((a, b) => titleOf(a).localeCompare(titleOf(b))) as row (row.id)}
          {#if row.action !== "updated"}<p class="cut">{titleOf(row)}</p>
          {:else}
            {const [before, after] = $derived(difference(row))}
            <h3 class="cut">{titleOf(row)}</h3>
            <Diff {before} {after} />
          {/if}
        {/each}
        {#if total > affected.length}<p class="dim">
            and {count(total - affected.length, "other")}
          </p>{/if}
      </div>
    {:else if isReady && (tags || !isTagging)}
      <p class="mid" role="status">Nothing would change</p>
    {/if}
    {#if action === "enable" && selected.some(staysDisabled)}
      <p class="note warn">A route stays disabled until you also select and enable its service.</p>
    {/if}
    <div class="row">
      <button class={["btn", action === "delete" ? "risk" : "solid"]} disabled={!isReady || !total}>
        {action === "delete"
          ? `Delete ${count(total, "entity", "entities")}`
          : `${verb} ${subject}`}
      </button>
      <button type="button" class="btn plain" onclick={() => dialog.close()}>Cancel</button>
    </div>
  </form>
</dialog>
