<script lang="ts">
  import type { Row } from "../api.svelte";
  import type { Drawing } from "../chart";
  import { elapsed, number, seconds } from "../format";
  import { causedBy } from "../live.svelte";
  import { keepFresh } from "../state.svelte";
  import { ends, loadTraffic, markOf, rates, type Points } from "../traffic";
  import Chart from "./Chart.svelte";
  import Marks from "./Marks.svelte";
  import Status from "./Status.svelte";

  /** What happened to requests after a change. */
  let { change, rows }: { change: Row; rows: Row[] } = $props();

  const [HOUR, DAY, WEEK] = [3_600, 86_400, 604_800];
  const SCOPES: Record<string, string> = {
    routes: "route",
    services: "service",
    consumers: "consumer",
  };
  /** Smaller differences, in requests per second, are noise. */
  const NOISE = 0.1;
  /** How many steps before and after the change are compared. Timeouts take a while. */
  const [EARLIER, LATER] = [3, 12];

  let drawing = $state.raw<Drawing | null>(null);
  /** Failures per second; `null` if no whole step is known. */
  let before: number | null = $state(null);
  let after: number | null = $state(null);
  /** In the step with the change, which has requests of both sides. */
  let during = $state(0);
  const trend = $derived.by(() => {
    if (before === null || after === null) return "";
    if (after > 2 * before + NOISE) return "rose";
    if (before > 2 * after + NOISE) return "fell";
    return during > 2 * before + NOISE ? "peak" : "same";
  });

  const at = $derived(seconds(change.at));
  const problem = $derived(causedBy([change.id, change.group]));

  /** What was changed: an entity with requests of its own, or everything. */
  const subject: [of: string, id: string] = $derived.by(() => {
    const found = rows.map((row): [string, string] => {
      if (SCOPES[row.entity]) return [SCOPES[row.entity], row.id];
      const version = row.after ?? row.before ?? {};
      const scope = Object.values(SCOPES).find((field) => version[field]?.id);
      return scope ? [scope, version[scope].id] : ["all", ""];
    });
    const isOne = found.every(([, id]) => id === found[0][1]);
    return found.length && isOne ? found[0] : ["all", ""];
  });

  function mean(points: Points): number | null {
    const known = points.filter((value) => value !== null);
    return known.length ? known.reduce((sum, value) => sum + value, 0) / known.length : null;
  }

  keepFresh(async () => {
    const [of, id] = subject;
    const time = at;
    const now = Date.now() / 1000;
    // older requests are only known by the hour
    const around = now - time < HOUR ? HOUR / 4 : now - time < DAY ? 1.5 * HOUR : DAY / 2;
    if (now - time > WEEK - around) {
      drawing = null;
      return;
    }
    const range = {
      id: "",
      from: time - around,
      until: Math.min(now, time + around),
      isLive: false,
    };
    const options: Record<string, string> = { measure: "failed", ...(id && { id }) };
    const traffic = await loadTraffic(of, options, range);
    const points = rates(traffic, traffic.data[0]?.points.failed);
    const times = ends(traffic, points.length);
    const own = times.findIndex((end) => end > time);
    before = own < 0 ? null : (mean(points.slice(0, own).slice(-EARLIER)) ?? 0);
    after = own < 0 ? null : mean(points.slice(own + 1, own + 1 + LATER));
    during = points[own] ?? 0;
    const color = trend === "rose" ? "--c-5xx" : "--c-2xx-line";
    drawing = {
      times,
      lines: [{ label: "Failed", values: points, color }],
      unit: "/s",
      height: 110,
      parts: 1,
      hasTimes: true,
    };
  }, 15);
</script>

{#if drawing && drawing.times.length > 2}
  <section class="region">
    <div class="head"><h2>Impact</h2></div>
    <p>
      {#if problem}
        <Status is={problem.is} label="problem" />
        <a class="m" href={problem.address}>{problem.name}</a>
        {problem.rule === "failures" ? "started failing" : "had a problem"}
        {elapsed(problem.since - at)} later.
      {/if}
      {#if trend === "rose" || trend === "fell"}
        Failures {trend} from {number(before ?? 0)}/s to {number(after ?? 0)}/s.
      {:else if trend === "peak"}More requests failed for a short time around this change.
      {:else if !problem}
        {trend ? "No more requests failed than just before." : "It is too early to tell."}
      {/if}
    </p>
    <div class="marked">
      <Chart label="Failed requests before and after the change" {drawing} />
      <Marks
        marks={[{ ...markOf(change), text: "Changed" }]}
        from={drawing.times[0]}
        until={drawing.times.at(-1)!}
      />
    </div>
  </section>
{/if}
