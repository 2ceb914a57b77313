<script lang="ts">
  import { get, type ApiError } from "../../api.svelte";
  import {
    capitalized,
    count,
    elapsed,
    labelOf,
    mostFrequent,
    seconds,
    timeOfDay,
    utc,
  } from "../../format";
  import { clock } from "../../clock.svelte";
  import { health, statusOf, type Problem } from "../../live.svelte";
  import type { AlertChange, ChangedRow } from "../../responses";
  import { to } from "../../router.svelte";
  import { schemaOf, type Field } from "../../schema";
  import { keepFresh, mayHavePeers, node } from "../../state.svelte";
  import {
    lastRevertOf,
    loadRequests,
    revertLabel,
    revertOf,
    type Mark,
    reasonOf,
  } from "../../traffic";
  import { author, edits, summary } from "../history/changes";
  import Icon from "./Icon.svelte";
  import Revert from "../history/Revert.svelte";
  import Sentence from "./Sentence.svelte";
  import Since from "./Since.svelte";
  import Status from "./Status.svelte";
  import { isByController } from "../../owners";

  /** A problem in three lines: what is wrong, why, and the change that came just before. */
  let { problem, alike, marks }: { problem: Problem; alike: Problem[]; marks: Mark[] } = $props();

  const MAX_EDITS = 4;
  /** How long a revert can take to be in effect on this node, in seconds. */
  const REVERT_TIME = 3;
  /** For each rule, what its requests are called in `/requests`. */
  const OUTCOMES: Record<string, string> = {
    failures: "failed",
    unanswered: "canceled",
    rejections: "rejected",
  };

  const change = $derived(problem.change);
  const outcome = $derived(problem.kind === "routes" ? OUTCOMES[problem.rule] : undefined);
  const reverted = $derived(revertOf(marks, change));
  /** Alerts from before the revert took effect can't tell. */
  const isBack = $derived(
    !reverted && (lastRevertOf(marks, change)?.at ?? Infinity) + REVERT_TIME < health.askedAt,
  );

  /** Why most of the recent requests have failed, or were canceled or rejected. */
  let reason = $state("");
  keepFresh(async () => {
    if (!outcome) return;
    const found = await loadRequests(`route=${problem.entity}&outcome=${outcome}&size=20`);
    reason = reasonOf(mostFrequent(found ?? [], "reason")[0]);
  }, 5);

  const earlier = $derived(change ? problem.since - seconds(change.at) : 0);
  /** The only entity that the change has edited. */
  let edited = $state.raw<{ row: ChangedRow; fields: Field[] } | null>(null);
  const values = $derived(
    edited ? edits(edited.fields, edited.row.before ?? {}, edited.row.after ?? {}) : [],
  );

  /** The IDs of changes that only other nodes have, as after a lost conflict. */
  let elsewhere: string[] = $state.raw([]);
  const isElsewhere = $derived(!!change && elsewhere.includes(change.id));
  const linkTo = ({ id }: AlertChange) =>
    elsewhere.includes(id) ? to("cluster") : to("changes", id);
  keepFresh(async () => {
    const missing: string[] = [];
    for (const each of [change, ...(problem.otherChanges ?? [])]) {
      if (each?.in_effect !== false) continue;
      await get(`/changes/${each.id}?size=1`).catch(({ status }: ApiError) => {
        if (status === 404) missing.push(each.id);
      });
    }
    elsewhere = missing;
  }, 5);

  let asked = "";
  $effect(() => {
    const id: string = change?.id ?? "";
    if (id === asked) return;
    [asked, edited] = [id, null];
    if (!id) return;
    void get(`/changes/${id}?size=1`).then(
      async ({ rows: [row], total }) => {
        if (total !== 1 || !row.before || !row.after) return;
        // the summary of a plugin also says where it is
        if (row.entity === "plugins") return;
        const fields = await schemaOf(row.entity).catch(() => []);
        if (id === asked) edited = { row, fields };
      },
      ({ status }: ApiError) => {
        if (id === asked && status !== 403) asked = "";
      },
    );
  });

  const cause = $derived(health.problems.find(({ id }) => id === problem.causedBy));
  const why = $derived([problem.detail, !cause && capitalized(reason)].filter(Boolean).join(" · "));
  /** Reverting the creation of a route can't repair it. */
  const others = $derived(problem.otherChanges?.filter((other) => !other.is_creation) ?? []);
  let showsOthers = $state(false);
</script>

<div class={["alert first", !problem.hasEnded && problem.is]} data-row>
  <Status {...statusOf(problem)} />
  <p><Sentence {problem} {alike} /></p>
  <Since {problem} />
  <span class="row acts">
    {#if problem.kind === "routes" && !problem.isDeleted}
      <a class="btn" href="{to('explain')}?route={problem.entity}">
        <Icon name="explain" />Explain
      </a>
    {:else if !problem.isDeleted}<a class="btn" href={problem.address}>View</a>{/if}
    {#if change && !isElsewhere && !isByController(change) && (!reverted || reverted.revertsOnly)}
      <Revert id={change.id} group={change.group} part={change.entity} about={problem} />
    {/if}
  </span>
  <div class="about stack">
    {#if cause}
      <p class="mid">
        {why} · <Sentence problem={cause} alike={[]} />{cause.detail && ` · ${cause.detail}`}
      </p>
    {:else if why}<p class="mid">{why}</p>{/if}
    {#if node.lost.length && (problem.hasEnded || reverted)}
      <p class="note warn">
        This may go on at {node.lost.join(", ")}, which can't be reached{reverted
          ? " and may not have the revert"
          : ""}.
      </p>
    {/if}
    {#if change}
      <div class="suspect">
        {#if reverted}
          <span class="chip ok">
            {`${revertLabel(!!reverted.revertsOnly)} ${elapsed(clock.now - reverted.at)} ago`}
          </span>
        {:else if isBack}
          <span class="chip edge {problem.is}">Back in effect after a revert</span>
        {:else if isElsewhere}
          <span class="chip">
            {mayHavePeers()
              ? "Made on another node, not in effect here"
              : "No longer in effect, nor in the history"}
          </span>
        {:else}
          <span class={["chip edge", !problem.hasEnded && problem.is]}>
            Changed {earlier < 1 ? "just before" : `${elapsed(earlier)} earlier`}
          </span>
          {#if change.in_effect === false}<span class="chip">Not in effect now</span>{/if}
        {/if}
        {#if values.length}
          <ul>
            {#each values.slice(0, MAX_EDITS) as { field, before, after } (field)}
              <li>
                <b class="m">{edited?.row.name ?? labelOf(edited!.row)}</b> <code>{field}</code>
                <code class="dim">{before}</code> → <code class="m">{after}</code>
              </li>
            {/each}
            {#if values.length > MAX_EDITS}
              <li class="dim">and {values.length - MAX_EDITS} more fields</li>
            {/if}
          </ul>
        {:else}<p class="m">{summary(change)}</p>{/if}
        <a class="dim" href={linkTo(change)}>
          {author(change)} · <time title={utc(change.at)}>{timeOfDay(change.at)}</time>
        </a>
        {#if others.length}<button
            type="button"
            class="link"
            aria-expanded={showsOthers}
            onclick={() => (showsOthers = !showsOthers)}
          >
            {count(others.length, "other change")}
          </button>{/if}
      </div>
    {:else if problem.isChangeHidden}
      <p>A change came just before. Your role can't see it in the history, but an admin can.</p>
    {/if}
  </div>
  {#if change && showsOthers}
    <div class="stack other-changes">
      {#each others as other (other.id)}
        {const revert = $derived(revertOf(marks, other))}
        <div>
          <span class="dim">
            {seconds(other.at) > seconds(change.at) ? "After" : "Before"} that, at {timeOfDay(
              other.at,
            )}:
          </span>
          <a href={linkTo(other)}>{summary(other)}</a>
          {#if revert}<span class="chip ok">{revertLabel(!!revert.revertsOnly)}</span>
          {:else if elsewhere.includes(other.id)}<span class="chip">Not in effect here</span>
          {:else if !isByController(other)}
            <Revert
              id={other.id}
              group={other.group}
              part={other.entity}
              about={problem}
              summary={summary(other)}
            />
          {/if}
        </div>
      {/each}
    </div>
  {/if}
</div>
