<script lang="ts">
  import { all, allowed, get } from "../../api.svelte";
  import type { Drawing, Line } from "../../chart";
  import { gatewayTime } from "../../clock.svelte";
  import { capitalized, number, rate } from "../../format";
  import { incidentOf, withAlertCounts } from "../../incidents";
  import { health } from "../../live.svelte";
  import { WEEK } from "../../range";
  import type { Entity, Service } from "../../responses";
  import { keepFresh } from "../../state.svelte";
  import {
    average,
    ends,
    loadMarks,
    loadTraffic,
    rates,
    type Mark,
    type Points,
    type Traffic,
  } from "../../traffic";
  import Chart from "./Chart.svelte";
  import Empty from "../lists/Empty.svelte";
  import Flow from "../entities/Flow.svelte";
  import Marks from "./Marks.svelte";
  import Stale from "../common/Stale.svelte";
  import { wordsFor } from "../../routes";

  /** The requests of a route, service or consumer. */
  let { scope, row }: { scope: string; row: Entity } = $props();

  const MEASURE = "requests,client_errors,rejected,failed,p50,p95,p99";
  const HEIGHT = 150;

  const words = $derived(wordsFor(row));
  const title = $derived(capitalized(`${words.one}s`));

  let traffic = $state.raw<Traffic | null>(null);
  let marks: Mark[] = $state.raw([]);
  let service = $state.raw<Service | null>(null);

  const loading = keepFresh(async () => {
    traffic = await loadTraffic(scope, { id: row.id, measure: MEASURE });
  }, 5);
  keepFresh(async () => {
    const id = row.service?.id;
    marks = await loadMarks(row);
    if (scope === "service") service = row as Service;
    else if (id) service = await allowed(get(`/services/${id}`), null);
  }, 15);

  /** The routes whose incidents this page shows. */
  let routes: string[] = $state.raw([]);
  keepFresh(async () => {
    if (scope === "route") routes = [row.id];
    else if (scope === "service" && health.problemCount) {
      routes = (await all(`/services/${row.id}/routes`)).map(({ id }) => id);
    }
  });
  /** When the first of them began, or 0. */
  const since = $derived(
    routes.flatMap((id) => incidentOf(id)?.since ?? []).sort((a, b) => a - b)[0] ?? 0,
  );
  /** The requests since then, and those of the routes whose incident began at that time. */
  let ofIncident = $state.raw<{ since: number; traffic: Traffic; first: Traffic } | null>(null);
  const firstRoutes = $derived(routes.filter((id) => incidentOf(id)?.since === since).join());
  keepFresh(async () => {
    if (!since) return;
    const [start, now] = [since, gatewayTime()];
    const range = { id: "", from: Math.max(start, now - WEEK), until: now + 1, isLive: false };
    const ids = firstRoutes.split(",").map((id) => ["id", id]);
    const own = loadTraffic(scope, { id: row.id, measure: MEASURE }, range);
    const [traffic, first] = await Promise.all([
      own,
      routes.length > 1 ? loadTraffic("route", ids, range) : null,
    ]);
    const data = traffic.data.map((series) => ({ ...series, id: routes[0] }));
    ofIncident = { since: start, traffic, first: first ?? { ...traffic, data } };
  }, 5);
  /** During an incident, the average of the time range isn't even shown while this loads. */
  const flow = $derived.by(() => {
    if (!since) return traffic && { traffic };
    if (ofIncident?.since !== since || !ofIncident.traffic.data.length) return null;
    const counts = withAlertCounts(ofIncident.traffic.data[0].total, ofIncident.first.data);
    return { traffic: ofIncident.traffic, since, counts };
  });

  const points = $derived(traffic?.data[0]?.points ?? {});
  const total = $derived(traffic?.data[0]?.total);
  const times = $derived(traffic ? ends(traffic, points.requests?.length ?? 0) : []);

  function sum(a: Points, b: Points): Points {
    return a.map((value, at) => (value === null ? null : value + (b[at] ?? 0)));
  }

  /** From the bottom: failures, client errors, and successful requests. */
  const requests: Line[] = $derived.by(() => {
    if (!traffic) return [];
    const [whole, errors, failed] = ["requests", "client_errors", "failed"].map((name) =>
      rates(traffic!, points[name]),
    );
    const both = sum(errors, failed);
    const others = whole.map((value, at) => (value === null ? null : value - (both[at] ?? 0)));
    return [
      { label: "Successful", values: whole, shown: others, color: "--c-2xx", fill: "--c-2xx" },
      { label: words.clientErrors, values: both, shown: errors, color: "--c-4xx", fill: "--c-4xx" },
      { label: "Failed", values: failed, color: "--c-5xx", fill: "--c-5xx" },
    ];
  });
  const latencies: Line[] = $derived(
    ["p50", "p95", "p99"].map((name) => ({
      label: name,
      values: points[name] ?? [],
      color: `--c-${name}`,
    })),
  );

  function drawing(lines: Line[], unit: Drawing["unit"]): Drawing {
    return { times, lines, unit, height: HEIGHT, parts: 3, hasTimes: true };
  }
</script>

{#snippet panel(title: string, lines: Line[], unit: Drawing["unit"], label: string)}
  <section class="region">
    <div class="head">
      <h2>{title}</h2>
      <ul class="keys end">
        {#each lines as { label, color }}
          <li><i style:background="var({color})"></i>{label}</li>
        {/each}
      </ul>
    </div>
    <div class="marked">
      <Chart {label} drawing={drawing(lines, unit)} />
      <Marks {marks} entity={row.id} from={times[0]} until={times.at(-1)!} />
    </div>
    {#if unit === "/s"}<Stale traffic={traffic!} />{/if}
  </section>
{/snippet}

{#if traffic && total && times.length}
  {#if flow && scope !== "consumer"}<Flow {scope} {row} {service} {...flow} />{/if}
  <div class="cols rule">
    {@render panel(
      title,
      requests,
      "/s",
      `${title}: ${rate(average(traffic, traffic.data[0]))}/s on average, ${number(total.failed)} failed`,
    )}
    {@render panel(
      words.isStream ? "Time to connect" : "Latency",
      latencies,
      "ms",
      `Latency: p95 ${number(total.p95 ?? 0)} ms`,
    )}
  </div>
{:else if traffic}
  <section class="region">
    <p class="dim">No {words.one}s in this time</p>
    <Stale {traffic} />
  </section>
{:else}<Empty {loading} {title} />{/if}
