<script lang="ts">
  import { count } from "../../format";
  import { problemAfter } from "../../live.svelte";
  import type { Change, Entity } from "../../responses";
  import { to } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { author, loadChanges, loadGroups, summary } from "./changes";
  import Empty from "../lists/Empty.svelte";
  import Status from "../common/Status.svelte";
  import Time from "../common/Time.svelte";
  import { firstOwner } from "../../owners";
  import Owner from "../common/Owner.svelte";

  /** The latest changes, of an entity or of all. */
  interface Props {
    row?: Entity;
    size?: number;
    /** Whether the page has nothing else, so that it says if there are none. */
    isAlone?: boolean;
  }
  let { row, size = 5, isAlone = false }: Props = $props();
  /** Why there are no changes. */
  let none = $state("");
  let changes: Change[] = $state.raw([]);

  const loading = keepFresh(async () => {
    let found = await (row ? loadChanges(size, row) : loadGroups(size));
    // an entity's changes are listed one by one, unless a group displaces others
    const groups = new Set(found?.map(({ id, group }) => group ?? id));
    if (!isAlone && found?.length === size && groups.size < size) {
      found = await loadGroups(size, row);
    }
    changes = found ?? [];
    none = found ? "No recent changes" : "Your role doesn't include the history";
  }, 15);
</script>

{#if changes.length}
  <section class="region">
    <div class="head">
      <h2>Recent changes</h2>
      <a class="link small end" href={to("changes")}>All changes</a>
    </div>
    {#each changes as change (change.id)}
      {const id = $derived((change.folded && change.group) || change.id)}
      {const cause = $derived(problemAfter([id, change.id])?.change)}
      <!-- the summary of a group can begin with a harmless change -->
      {const text = $derived(
        cause && change.folded
          ? `${summary(cause)}; ${count(change.folded, "more change")}`
          : summary(change, !!row),
      )}
      <div class="line">
        <span class="dim small"><Time at={change.at} /></span>
        <a class="cut" href={to("changes", id)} title={text}>
          {#if cause}<Status is="bad" label="followed by a problem" />{/if}
          {#if change.reverts}<span class="chip">Revert</span>{/if}
          {text}
          {#if !row}<Owner owner={firstOwner(change.first)} />{/if}
        </a>
        <span class="dim small">{author(change)}</span>
      </div>
    {/each}
  </section>
{:else if isAlone && none}
  <section class="region"><p class="dim">{none}</p></section>
{:else}<Empty {loading} title="Recent changes" />{/if}
