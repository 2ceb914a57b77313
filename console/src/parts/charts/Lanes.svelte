<script lang="ts">
  import type { Drawing, Line } from "../../chart";
  import { elapsed, number, percent, rate } from "../../format";
  import { health } from "../../live.svelte";
  import { rangeCaption, rangeName, timeRange } from "../../range";
  import { node } from "../../state.svelte";
  import { hasJustBegun, recordedTime, ends, latest, rates, split, withCause } from "../../traffic";
  import type { Mark, Points, Traffic } from "../../traffic";
  import Chart from "./Chart.svelte";
  import Marks from "./Marks.svelte";

  /** Requests, failures, rejections and latency, each with a scale of its own. */
  let { traffic, marks }: { traffic: Traffic; marks: Mark[] } = $props();

  type Counted = "requests" | "failed" | "rejected";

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
  const all = $derived(traffic.data[0] ?? { total: {}, points: {} });
  const requests = $derived(rates(traffic, all.points.requests));
  const failed = $derived(percentages("failed"));
  const rejected = $derived(percentages("rejected"));
  const times = $derived(ends(traffic, requests.length));
  /** While something is wrong, only the change of the first problem is named. */
  const marked = $derived(
    health.problems.length ? withCause(marks, health.problems[0].change) : { marks },
  );

  /** On a node with ports for streams, the total also includes connections and sessions. */
  const title = $derived(
    node.info?.configuration.stream_listeners?.length ? "All traffic" : "Requests",
  );

  function percentages(measure: Counted): Points {
    return rates(traffic, all.points[measure]).map(
      (part, at) => part && (100 * part) / (requests[at] || 1),
    );
  }

  /** Live figures are those of the last intervals. */
  const intervals = $derived(hasJustBegun(traffic, requests) ? 2 : 1);
  const covered = $derived(
    recordedTime(
      range.isLive ? { ...traffic, from: times.at(-1 - intervals) ?? traffic.from } : traffic,
    ),
  );

  function counted(measure: Counted): number {
    if (!range.isLive) return all.total[measure] ?? 0;
    return (all.points[measure] ?? [])
      .slice(-intervals)
      .reduce((sum: number, each) => sum + (each ?? 0), 0);
  }

  const share = (measure: Counted) => percent(counted(measure), counted("requests"));

  function latency(measure: "p95" | "gateway_p95"): string {
    const value = range.isLive
      ? latest(all.points[measure]?.slice(-intervals) ?? [])
      : all.total[measure];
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
    const own = latency("gateway_p95");
    const [usual, unusual] = split(times, failed, since);
    return [
      {
        value: rate(counted("requests") / covered),
        unit: "/s",
        text: `${title} · ${number(all.total.requests ?? 0)} in ${rangeName() || "all"}`,
        drawing: drawing([area(title, requests)], "/s"),
      },
      {
        value: share("failed"),
        unit: "%",
        text: "Failed",
        isBad: failing.some(({ hasEnded }) => !hasEnded) && share("failed") !== "0",
        drawing: drawing(
          [
            area("Failed", usual),
            { label: "Failed", values: unusual, color: "--c-5xx", fill: "--c-5xx-soft" },
          ],
          "%",
        ),
      },
      {
        value: share("rejected"),
        unit: "%",
        text: "Rejected by Troop (4xx)",
        drawing: drawing([area("Rejected", rejected)], "%"),
      },
      {
        value: latency("p95"),
        unit: "ms",
        text: own === "–" ? "p95 latency" : `p95 latency · ${own} ms in Troop`,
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
  <p class="covered dim small">{range.isLive ? `Last ${elapsed(covered)}` : rangeCaption()}</p>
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
