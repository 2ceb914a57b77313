<script lang="ts">
  import type { Drawing, Line } from "../chart";
  import { number, percent, rate } from "../format";
  import { health } from "../live.svelte";
  import { RANGES, timeRange } from "../range";
  import { hasJustBegun, recordedTime, ends, latest, rates, split, withCause } from "../traffic";
  import type { Mark, Points, Traffic } from "../traffic";
  import Chart from "./Chart.svelte";
  import Marks from "./Marks.svelte";

  /** Requests, failures, rejections and latency, each with a scale of its own. */
  let { traffic, marks }: { traffic: Traffic; marks: Mark[] } = $props();

  interface Lane {
    value: string;
    unit: string;
    text: string;
    isBad?: boolean;
    drawing: Drawing;
  }

  const HEIGHT = 48;
  /** The last lane has the times below it. */
  const AXIS = 22;

  const range = $derived(timeRange());
  const named = $derived(
    range.isLive ? `in ${RANGES.find(([id]) => id === range.id)![1]}` : "in this time",
  );
  const all = $derived(traffic.data[0] ?? { total: {}, points: {} });
  const requests = $derived(rates(traffic, all.points.requests));
  const failed = $derived(rates(traffic, all.points.failed));
  const rejected = $derived(rates(traffic, all.points.rejected));
  const times = $derived(ends(traffic, requests.length));
  /** While something is wrong, only the change of the first problem is named. */
  const marked = $derived(
    health.problems.length ? withCause(marks, health.problems[0].change) : { marks },
  );

  /** The share of the requests: of a past time, or of the last intervals. */
  function share(measure: string): string {
    const first = hasJustBegun(traffic, requests) ? -2 : -1;
    const count = (name: string): number =>
      range.isLive
        ? (all.points[name] ?? []).slice(first).reduce((sum: number, each) => sum + (each ?? 0), 0)
        : all.total[name];
    return percent(count(measure), count("requests"));
  }

  function latency(measure: string): string {
    const value = range.isLive ? latest(all.points[measure] ?? []) : all.total[measure];
    return value === null || value === undefined ? "–" : number(value);
  }

  function area(label: string, values: Points): Line {
    return { label, values, color: "--c-2xx-line", fill: "--c-2xx-soft" };
  }

  function drawing(lines: Line[], unit: Drawing["unit"], hasTimes = false): Drawing {
    return { times, lines, unit, height: HEIGHT + (hasTimes ? AXIS : 0), parts: 1, hasTimes };
  }

  const lanes: Lane[] = $derived.by(() => {
    const failing = health.problems.filter((problem) => problem.rule === "failures");
    const since = Math.min(...failing.map((problem) => problem.since));
    const [usual, unusual] = split(times, failed, since);
    const perSecond = range.isLive ? latest(requests) : all.total.requests / recordedTime(traffic);
    return [
      {
        value: rate(perSecond || 0),
        unit: "/s",
        text: `Requests · ${number(all.total.requests ?? 0)} ${named}`,
        drawing: drawing([area("Requests", requests)], "/s"),
      },
      {
        value: share("failed"),
        unit: "%",
        text: `Failed · ${percent(all.total.failed, all.total.requests)}% ${named}`,
        isBad: failing.length > 0 && share("failed") !== "0",
        drawing: drawing(
          [
            area("Failed", usual),
            { label: "Failed", values: unusual, color: "--c-5xx", fill: "--c-5xx-soft" },
          ],
          "/s",
        ),
      },
      {
        value: share("rejected"),
        unit: "%",
        text: "Rejected by Troop (4xx)",
        drawing: drawing([area("Rejected", rejected)], "/s"),
      },
      {
        value: latency("p95"),
        unit: "ms",
        text: `p95 latency · ${latency("gateway_p95")} ms in Troop`,
        drawing: drawing(
          [
            { label: "Services", values: all.points.p95 ?? [], color: "--c-p95" },
            { label: "Troop", values: all.points.gateway_p95 ?? [], color: "--c-p50" },
          ],
          "ms",
          true,
        ),
      },
    ];
  });
</script>

<div class="lanes">
  {#each lanes as { value, unit, text, isBad, drawing } (text.split(" ")[0])}
    <div class="lane">
      <p class="number">
        <b class={{ bad: isBad }}>{value}<small>{unit}</small></b>
        <span>{text}</span>
      </p>
      <Chart label="{text}: {value}{unit}" {drawing} />
    </div>
  {/each}
  {#if times.length}<Marks {...marked} from={times[0]} until={times.at(-1)!} />{/if}
</div>
