<script lang="ts">
  import { get, ofAllRows, type Row } from "../api.svelte";
  import { causedBy } from "../live.svelte";
  import { to } from "../router.svelte";
  import { keepFresh } from "../state.svelte";
  import { author, summary } from "./changes";
  import Empty from "./Empty.svelte";
  import Status from "./Status.svelte";
  import Time from "./Time.svelte";

  /** The latest changes, of some entities or of all. */
  interface Props {
    ids?: string[];
    /** The changes of what belongs to these are listed too: of all kinds, or only of this one. */
    owned?: string;
    size?: number;
    /** Whether the page has nothing else, so that it says if there are none. */
    isAlone?: boolean;
  }
  let { ids = [], owned, size = 5, isAlone = false }: Props = $props();
  /** Why there are no changes. */
  let none = $state("");
  let changes: Row[] = $state.raw([]);

  const loading = keepFresh(async () => {
    const filters = ids.length ? ids.map((id) => `&id=${id}`) : [""];
    for (const id of ids) filters.unshift(`&parent=${id}${owned ? `&entity=${owned}` : ""}`);
    const pages = await Promise.all(
      filters.map((filter) => ofAllRows(() => get(`/changes?size=${size}${filter}`), null)),
    );
    const own = pages.flatMap((page) => (page?.data ?? []) as Row[]);
    const found = new Map(own.map((each) => [each.id, each]));
    changes = [...found.values()]
      .sort((a, b) => Date.parse(b.at) - Date.parse(a.at))
      .slice(0, size);
    none = pages.at(-1) === null ? "Your role doesn't include the history" : "No recent changes";
  }, 15);
</script>

{#if changes.length}
  <section class="region">
    <div class="head">
      <h2>Recent changes</h2>
      <a class="link small end" href={to("changes")}>All changes</a>
    </div>
    {#each changes as change (change.id)}
      <div class="line">
        <span class="dim small"><Time at={change.at} /></span>
        <a class="cut" href={to("changes", change.id)}>
          {#if causedBy([change.id])}<Status is="bad" label="followed by a problem" />{/if}
          {summary(change, ids.length > 0)}
        </a>
        <span class="dim small">{author(change)}</span>
      </div>
    {/each}
  </section>
{:else if isAlone && none}
  <section class="region"><p class="dim">{none}</p></section>
{:else}<Empty {loading} title="Recent changes" />{/if}
