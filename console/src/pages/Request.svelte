<script lang="ts">
  import { untrack } from "svelte";
  import { apiPath, get, type ApiError } from "../api.svelte";
  import { capitalized, dayOf, duration, joined, timeOfDay, utc } from "../format";
  import { pageOf } from "../kinds";
  import { health } from "../live.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Status from "../parts/common/Status.svelte";
  import Top from "../parts/common/Top.svelte";
  import type { RecentRequest } from "../responses";
  import { place, to } from "../router.svelte";
  import { trafficWords } from "../routes";
  import { keepFresh, labelBy } from "../state.svelte";
  import { isUpstreamError, reasonOf, resultOf } from "../traffic";

  /** A recent request: what happened to it, and why. */
  const [, id] = place.segments;
  const KINDS: ["route" | "service" | "consumer", string][] = [
    ["route", "routes"],
    ["service", "services"],
    ["consumer", "consumers"],
  ];
  let request = $state.raw<RecentRequest | null>(null);
  let error = $state("");
  let isGone = $state(false);
  /** The nodes that may know the request, but didn't respond. */
  let missing: string[] = $state.raw([]);

  keepFresh(async () => {
    // A load that depended on its own result would start the next one at once.
    if (untrack(() => request || (isGone && !missing.length))) return;
    await get<RecentRequest>(apiPath`/requests/${id}`).then(
      (found) => ([request, error] = [found, ""]),
      ({ message, status, body }: ApiError) =>
        ([error, isGone, missing] = [message, status === 404, body.missing_nodes ?? []]),
    );
  }, 5);

  /** The scheme of the request's URL, which is `grpc` or `grpcs` for a call. */
  const scheme = $derived(
    (request?.grpc_status ? request.scheme?.replace("http", "grpc") : request?.scheme) ?? "http",
  );
  const words = $derived(trafficWords([scheme]));
  const title = $derived(
    request?.method
      ? `${request.method} ${words.isStream ? words.one : (request.path ?? "")}`
      : "Request",
  );
  const explained = $derived(
    request
      ? `${to("explain")}?${new URLSearchParams({
          url: `${scheme}://${request.host}${request.path}`,
          method: request.method ?? "GET",
          request: request.id,
          ...(request.client_ip && { client_ip: request.client_ip }),
          ...(request.consumer?.name && { consumer: request.consumer.id }),
        })}`
      : "",
  );

  /** A gRPC server responds with 200 even if the call fails, so that status says nothing. */
  function resultOfAttempt(status: number | null): string | number | null {
    if (words.isStream) return "connected";
    return request?.grpc_status && status === 200 ? "responded" : status;
  }
</script>

<Top {title} path={[["Requests", to("requests")]]} />
{#if error && !isGone}<p class="note bad gap-x" role="alert">{error}</p>
{:else if error && missing.length}
  <div class="void">
    <h1>{joined(missing)} didn't respond</h1>
    <p class="mid">The request may have gone there. No other node knows it.</p>
  </div>
{:else if error}
  <div class="void">
    <h1>This request isn't known any more</h1>
    <p class="mid">
      The gateway remembers the latest requests that failed or that it rejected, and a sample of the
      others.
    </p>
    {#if health.hasUnseenPeers}<p class="mid">
        Another node with the same database may know it.
      </p>{/if}
  </div>
{:else if request}
  {const outcome = $derived(isUpstreamError(request) ? "rejected" : request.outcome)}
  <div class="pad title">
    <div class="row grow">
      <Status
        is={outcome === "failed" ? "bad" : outcome === "ok" ? "ok" : "warn"}
        label={outcome}
      />
      <h1 class="cut">{title}</h1>
      <span class={["chip", { bad: request.outcome === "failed" }]}>{resultOf(request)}</span>
    </div>
    {#if !words.isStream}<a class="btn" href={explained}><Icon name="explain" />Explain</a>{/if}
  </div>
  <div class="cols wide-left rule fill">
    <div>
      <section class="region stack">
        <h2>{capitalized(reasonOf(request) || "Successful")}</h2>
        {#if request.plugin}<p class="mid">
            The plugin {request.plugin}
            {words.isStream ? "has closed it" : "has responded"}.
          </p>{/if}
      </section>
      {#if request.attempts.length}
        <section class="region">
          <div class="head"><h2>Attempts</h2></div>
          <table class="inset">
            <caption class="hidden">Attempts</caption>
            <thead>
              <tr>
                <th scope="col">Target</th><th scope="col" class="flex">Result</th>
                <th scope="col" class="num">Duration</th>
              </tr>
            </thead>
            <tbody>
              {#each request.attempts as attempt}
                <tr>
                  <td><code>{attempt.target}</code></td>
                  <td class={["flex", { bad: attempt.error }]}>
                    <code>{attempt.error ?? resultOfAttempt(attempt.status)}</code>
                  </td>
                  <td class="num">{duration(attempt.latency)}</td>
                </tr>
              {/each}
            </tbody>
          </table>
        </section>
      {/if}
    </div>
    <section class="region">
      <div class="head"><h2>{capitalized(words.one)}</h2></div>
      <dl class="facts">
        <dt>Time</dt>
        <dd title={utc(request.at)}>{dayOf(request.at)}, {timeOfDay(request.at)}</dd>
        <dt>Host</dt>
        <dd>{request.host ?? "–"}</dd>
        {#each KINDS as [field, path]}
          {#if request[field]}
            <dt>{capitalized(field)}</dt>
            <dd>
              <a class="m" href={pageOf(path, { id: request[field].id })}>
                {labelBy(path, request[field])}
              </a>
            </dd>
          {/if}
        {/each}
        <dt>Client</dt>
        <dd>{request.client_ip}</dd>
        <dt>Node</dt>
        <dd>{request.node.name ?? request.node.id}</dd>
        <dt>Duration</dt>
        <dd>{duration(request.latency.total)}, {duration(request.latency.gateway)} in Troop</dd>
        <dt>ID</dt>
        <dd><code class="dim">{request.id}</code></dd>
      </dl>
    </section>
  </div>
{/if}
