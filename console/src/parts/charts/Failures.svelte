<script lang="ts">
  import { capitalized, duration, timeOfDay, utc } from "../../format";
  import { interleave } from "../../interleave";
  import type { RecentRequest } from "../../responses";
  import { seesPart } from "../../roles";
  import { to } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { loadRequests, reasonOf, resultOf } from "../../traffic";
  import Empty from "../lists/Empty.svelte";
  import { isStream } from "../../routes";

  /** The latest errors of a route, service or consumer. Outcomes and reasons share the rows. */
  let { scope, id, isNarrow = false }: { scope: string; id: string; isNarrow?: boolean } = $props();
  const SIZE = 10;
  /** How many requests of each outcome are searched for different reasons. */
  const SEARCHED = 100;
  let requests: RecentRequest[] = $state.raw([]);
  let isHidden = $state(false);
  /** Connections and sessions have neither a status nor a consumer. */
  const areStreams = $derived(requests.every(({ scheme }) => isStream([scheme])));

  const loading = keepFresh(async () => {
    const query = `${scope}=${id}&size=${SEARCHED}&outcome=`;
    const pages = await Promise.all(
      ["failed", "canceled", "rejected"].map((outcome) => loadRequests(query + outcome)),
    );
    isHidden = !pages[0];
    const found = pages.flatMap((page) => page ?? []);
    // reasons contain durations and addresses
    const kindOf = (each: RecentRequest) => `${resultOf(each)} ${each.reason?.replace(/\d/g, "")}`;
    const varied = interleave(found, kindOf);
    requests = interleave(varied, (each) => each.outcome)
      .slice(0, isNarrow ? SIZE / 2 : SIZE)
      .sort((a, b) => Date.parse(b.at) - Date.parse(a.at));
  }, 5);
</script>

{#if requests.length}
  <section class="region">
    <div class="head"><h2>Recent errors</h2></div>
    <table class="inset">
      <caption class="hidden">Recent errors</caption>
      <thead>
        <tr>
          <th scope="col">Time</th><th scope="col">{areStreams ? "Result" : "Status"}</th>
          <th scope="col" class="flex">Reason</th>{#if !isNarrow}<th scope="col" class="above-1560">
              Target
            </th>
            <th scope="col" class="above-900">{areStreams ? "Client" : "Consumer"}</th>{/if}<th
            scope="col"
            class="num above-900"
          >
            Duration
          </th>
        </tr>
      </thead>
      <tbody>
        {#each requests as request (request.id)}
          <tr data-row>
            <td>
              <a href={to("requests", request.id)}>
                <time title={utc(request.at)}>{timeOfDay(request.at)}</time>
              </a>
            </td>
            <td>
              <b class={request.outcome === "failed" ? "bad" : "warn"}>{resultOf(request)}</b>
            </td>
            <td class="flex wrapped">{capitalized(reasonOf(request))}</td>
            {#if !isNarrow}<td class="above-1560">
                <code>{request.attempts.at(-1)?.target ?? "–"}</code>
              </td>
              <td class="above-900">
                {(areStreams ? request.client_ip : request.consumer?.name) ?? "–"}
              </td>{/if}
            <td class="num above-900">{duration(request.latency.total)}</td>
          </tr>
        {/each}
      </tbody>
    </table>
  </section>
{:else if isHidden && seesPart()}
  <section class="region">
    <div class="head"><h2>Recent errors</h2></div>
    <p class="dim">Your role only includes the requests of its routes and services</p>
  </section>
{:else}<Empty {loading} title="Recent errors" />{/if}
