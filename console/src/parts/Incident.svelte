<script lang="ts">
  import { allowed, connection, get, type ApiError, type Row } from "../api.svelte";
  import type { Drawing } from "../chart";
  import { capitalized, elapsed, labelOf, mostFrequent, seconds, timeOfDay, utc } from "../format";
  import { clock, gatewayTime } from "../clock.svelte";
  import { health, type Problem } from "../live.svelte";
  import { needsAllRows } from "../roles";
  import { to } from "../router.svelte";
  import { schemaOf, type Field } from "../schema";
  import { keepFresh, mayHavePeers, node } from "../state.svelte";
  import {
    ends,
    lastRevertOf,
    latest,
    loadSeries,
    rates,
    revertLabel,
    revertOf,
    split,
    withCause,
    type Mark,
    measureName,
  } from "../traffic";
  import { author, edits, summary } from "./changes";
  import Chart from "./Chart.svelte";
  import Icon from "./Icon.svelte";
  import Marks from "./Marks.svelte";
  import Revert from "./Revert.svelte";
  import Sentence from "./Sentence.svelte";
  import Status from "./Status.svelte";

  /** A problem with its chart, and the change that came just before. */
  let { problem, marks }: { problem: Problem; marks: Mark[] } = $props();

  /** How long before the problem the chart begins, in seconds. */
  const LEAD = 600;
  const MAX_EDITS = 4;
  const CHART_HEIGHT = 84;
  /** After how many seconds without failures a revert seems to have helped. */
  const QUIET = 5;
  /** How long a revert can take to be in effect on this node, in seconds. */
  const REVERT_TIME = 3;
  /** For each rule, what its requests are called in `/series`, in `/requests` and in a sentence. */
  const MEASURES: Record<string, { name: string; outcome?: string; done?: string }> = {
    failures: { name: "failed", outcome: "failed", done: "failed" },
    unanswered: { name: "unanswered", outcome: "canceled", done: "been canceled" },
    rejections: { name: "rejected", outcome: "rejected", done: "been rejected" },
    client_errors: { name: "client_errors" },
  };

  const change = $derived(problem.change);
  const measure = $derived(problem.kind === "routes" ? MEASURES[problem.rule] : undefined);
  const reverted = $derived(revertOf(marks, change));
  /** Alerts from before the revert took effect can't tell. */
  const isBack = $derived(
    !reverted && (lastRevertOf(marks, change)?.at ?? Infinity) + REVERT_TIME < health.askedAt,
  );

  /** Why most of the recent requests have failed, or were canceled or rejected. */
  let reason = $state("");
  /** For how many seconds there has been no such request. */
  let quiet = $state(0);
  keepFresh(async () => {
    if (!measure?.outcome) return;
    const address = `/requests?route=${problem.entity}&outcome=${measure.outcome}&size=20`;
    const found = await allowed(get(address), { data: [] });
    reason = mostFrequent(found.data, "reason")[0]?.reason ?? "";
    const [last] = found.data;
    quiet = last ? clock.now - seconds(last.at) - last.latency.total / 1000 : 0;
  }, 5);

  const earlier = $derived(change ? problem.since - seconds(change.at) : 0);
  let drawing = $state.raw<Drawing | null>(null);
  /** The only entity that the change has edited. */
  let edited = $state.raw<{ row: Row; fields: Field[] } | null>(null);
  const values = $derived(edited ? edits(edited.fields, edited.row.before, edited.row.after) : []);

  const charting = keepFresh(async () => {
    const [wanted, { since, entity }] = [measure?.name, problem];
    if (!wanted) return;
    const range = { id: "", from: since - LEAD, until: gatewayTime() + 1, isLive: false };
    const traffic = await loadSeries("route", { id: entity, measure: wanted }, range);
    const points = rates(traffic, traffic.data[0]?.points[wanted]);
    const times = ends(traffic, points.length);
    const [before, after] = split(times, points, since);
    const label = measureName(wanted);
    drawing = {
      times,
      lines: [
        { label, values: before, color: "--c-2xx-line", fill: "--c-2xx-soft" },
        { label, values: after, color: "--c-5xx", fill: "--c-5xx-soft" },
      ],
      unit: "/s",
      height: CHART_HEIGHT,
      parts: 1,
      hasTimes: true,
    };
  }, 5);

  /** The IDs of changes that only other nodes have, as after a lost conflict. */
  let elsewhere: string[] = $state.raw([]);
  const isElsewhere = $derived(elsewhere.includes(change?.id));
  const linkTo = ({ id }: Row) => (elsewhere.includes(id) ? to("cluster") : to("changes", id));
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
    if (!id || !connection.includesAllRows) return;
    void get(`/changes/${id}?size=1`).then(
      async ({ rows: [row], total }: Row) => {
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

  const marked = $derived(withCause(marks, change));
  const now = $derived(drawing ? latest(drawing.lines[1].values) : null);
  const rateNow = $derived(typeof now === "number" ? `: ${now.toFixed(1)}/s now` : "");
</script>

<div class={["alert first", !problem.hasEnded && problem.is]} data-row>
  <Status is={problem.is} label={problem.is === "bad" ? "failing" : "warning"} />
  <p><Sentence {problem} /></p>
  <span class="since">
    {#if problem.since}
      <time title={utc(problem.since)}>
        {problem.hasEnded ? "Began at" : "Since"}
        {timeOfDay(problem.since)}
      </time>
      {#if !problem.hasEnded}· {elapsed(clock.now - problem.since)}{/if}
    {/if}
  </span>
  <span class="row acts">
    {#if problem.kind === "routes" && !problem.isDeleted}
      <a class="btn" href="{to('explain')}?route={problem.entity}" {@attach needsAllRows}>
        <Icon name="explain" />Explain
      </a>
    {:else if !problem.isDeleted}<a class="btn" href={problem.address}>View</a>{/if}
    {#if change && !isElsewhere && (!reverted || reverted.revertsOnly)}
      <Revert id={change.id} group={change.group} part={change.entity} about={problem} />
    {/if}
  </span>
  <div class="about">
    <div class="stack">
      {#if reason}<p class="m">{capitalized(reason)}</p>{/if}
      {#if problem.detail}<p class="mid">{problem.detail}</p>{/if}
      {#if node.lost.length && (problem.hasEnded || reverted)}
        <p class="note warn">
          This may go on at {node.lost.join(", ")}, which can't be reached{reverted
            ? " and may not have the revert"
            : ""}.
        </p>
      {/if}
      {#if change}
        <p>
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
            <span class="chip edge {problem.is}">
              Changed {earlier < 1 ? "just before" : `${elapsed(earlier)} earlier`}
            </span>
            {#if change.in_effect === false}<span class="chip">Not in effect now</span>{/if}
          {/if}
          <a class="dim" href={linkTo(change)}>
            {#if reverted}The change:{/if}
            {author(change)} · <time title={utc(change.at)}>{timeOfDay(change.at)}</time>
          </a>
        </p>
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
        {#if reverted}
          <p class="dim">
            {#if measure?.done && quiet >= QUIET}
              No request has {measure.done} for
              {elapsed(quiet)}. This goes away if it stays that way.
            {:else}This goes away once requests have succeeded for a while.{/if}
          </p>
        {/if}
      {:else if problem.isChangeHidden}
        <p>A change came just before. Your role can't see it in the history, but an admin can.</p>
      {/if}
    </div>
    {#if drawing}
      <div class="marked" style:min-height="{CHART_HEIGHT}px">
        <Chart label="{drawing.lines[0].label} requests of {problem.name}{rateNow}" {drawing} />
        <Marks {...marked} from={drawing.times[0]} until={drawing.times.at(-1) ?? 0} />
      </div>
    {:else if measure && !charting.error}
      <!-- keeps the buttons below from moving when the chart appears -->
      <div class="marked" style:min-height="{CHART_HEIGHT}px"></div>
    {/if}
  </div>
  {#if change && problem.otherChanges?.length}
    <div class="stack other-changes">
      {#each problem.otherChanges as other (other.id)}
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
          {:else if !other.is_creation}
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
