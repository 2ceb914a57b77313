<script lang="ts">
  import { capitalized, duration, timeOfDay, utc } from "../../format";
  import type { RecentRequest } from "../../responses";
  import { to } from "../../router.svelte";
  import { isStream } from "../../routes";
  import { labelBy } from "../../state.svelte";
  import { isUpstreamError, reasonOf, resultOf } from "../../traffic";

  /** Recent requests with their reasons. Each row leads to its request. */
  interface Props {
    requests: RecentRequest[];
    caption: string;
    /** A whole page shows the path and the route, and a narrow section neither target nor client. */
    layout: "page" | "section" | "narrow";
  }
  let { requests, caption, layout }: Props = $props();

  const COLORS = { failed: "bad", rejected: "warn", canceled: "warn", ok: "" };
  /** Connections and sessions have neither a status nor a consumer. */
  const areStreams = $derived(requests.every(({ scheme }) => isStream([scheme])));
</script>

<table class={layout === "page" ? "requests-list" : "inset"}>
  <caption class="hidden">{caption}</caption>
  <thead>
    <tr>
      <th scope="col">Time</th>
      <th scope="col">{areStreams ? "Result" : "Status"}</th>
      {#if layout === "page"}
        <th scope="col" class="above-900">Request</th>
        <th scope="col" class="above-900">Route</th>
      {/if}
      <th scope="col" class="flex">Reason</th>
      {#if layout !== "narrow"}
        <th scope="col" class="above-1560">Target</th>
        <th scope="col" class="above-900">{areStreams ? "Client" : "Consumer"}</th>
      {/if}
      <th scope="col" class="num above-900">Duration</th>
    </tr>
  </thead>
  <tbody>
    {#each requests as request (request.id)}
      {const line = $derived([request.method, request.path].filter(Boolean).join(" "))}
      <tr data-row>
        <td>
          <a href={to("requests", request.id)}>
            <time title={utc(request.at)}>{timeOfDay(request.at)}</time>
          </a>
        </td>
        <td>
          <b class={isUpstreamError(request) ? "warn" : COLORS[request.outcome]}>
            {resultOf(request)}
          </b>
        </td>
        {#if layout === "page"}
          <td class="above-900 capped" title={line}><code>{line || "–"}</code></td>
          <td class="above-900 capped">
            {#if request.route}{labelBy("routes", request.route)}
            {:else}<span class="dim">No route</span>{/if}
          </td>
        {/if}
        <td class="flex wrapped">
          {#if layout === "page"}<p class="cut below-900"><code>{line}</code></p>{/if}
          {capitalized(reasonOf(request))}
        </td>
        {#if layout !== "narrow"}
          <td class="above-1560"><code>{request.attempts.at(-1)?.target ?? "–"}</code></td>
          <td class="above-900">
            {(areStreams ? request.client_ip : request.consumer?.name) ?? "–"}
          </td>
        {/if}
        <td class="num above-900">{duration(request.latency.total)}</td>
      </tr>
    {/each}
  </tbody>
</table>
