<script lang="ts">
  import { tick, untrack } from "svelte";
  import { connection, apiPath, get, post, type ApiError, type Row } from "../api.svelte";
  import { diff, type DiffLine } from "../document";
  import { capitalized, count, date, duration, labelOf, nameOf } from "../format";
  import { handedOver, isCurl, maybeSecret, plainQuery, shareable } from "../credentials";
  import { idOf } from "../json";
  import { pageOf } from "../kinds";
  import { limitsOf, summaryOf } from "../limits";
  import { problemOf } from "../live.svelte";
  import Diff from "../parts/history/Diff.svelte";
  import Failures from "../parts/charts/Failures.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import { scopeOf } from "../parts/forms/scopes";
  import Status from "../parts/common/Status.svelte";
  import TextInput from "../parts/forms/TextInput.svelte";
  import Top from "../parts/common/Top.svelte";
  import Unserved from "../parts/entities/Unserved.svelte";
  import { pending } from "../pending.svelte";
  import type {
    ConsideredRoute,
    EffectivePlugin,
    EntityWarning,
    ExplainedService,
    Explanation,
    Listener,
    RecentRequest,
    Route,
  } from "../responses";
  import { go, place, replace, to, withQuery } from "../router.svelte";
  import { isStream, listenersOf } from "../routes";
  import { keepFresh, node } from "../state.svelte";
  import { METHODS } from "../schema";
  import { reasonOf, resultOf } from "../traffic";
  import { messagesOf, validate } from "../validation";
  import { validityOf } from "../validity";
  import Owner from "../parts/common/Owner.svelte";

  const isHandedOver = place.query.url === shareable(handedOver.request);
  const asked = isHandedOver ? handedOver.request : (place.query.url ?? "");
  const isBlank = !asked && !place.query.route;
  let url = $state(asked);
  let method = $state(place.query.method ?? "GET");
  let headers: { name: string; value: string }[] = $state([]);
  let client = $state(place.query.client_ip ?? "");
  let consumer = $state(place.query.consumer ?? "");
  let found = $state.raw<Explanation | null>(null);
  let error = $state("");

  let turn = 0;
  /** The request that is shown. It is explained again after each change. */
  let lastBody: Row;
  /** The route that an example was made for, if it doesn't get it. */
  let missed = $state.raw<Route | null>(null);

  /** The real request that this one stands for. Its credentials weren't recorded. */
  let recorded = $state.raw<RecentRequest>();
  if (place.query.request) {
    get<RecentRequest>(apiPath`/requests/${place.query.request}`).then(
      (request) => (recorded = request),
      () => {},
    );
  }

  if (place.query.route) void fill(place.query.route);
  else if (asked) void explain();

  /** A request that the route may match. */
  async function fill(id: string) {
    const { visits } = place;
    const route = await get<Route>(apiPath`/routes/${id}`).catch(() => null);
    if (!route || visits !== place.visits) return;
    if (isStream(route.protocols)) url = connectionTo(route);
    else fillRequest(route);
    await aimAtListener(route);
    await explain();
    if (found && found.route?.id !== route.id) missed = route;
  }

  /** A route with listeners only matches on their ports, and for their hosts. */
  async function aimAtListener(route: Route) {
    const [first] = listenersOf(route);
    if (!first) return;

    const listener = await get<Row>(apiPath`/listeners/${first}`).catch(() => null);
    const [, host, rest] = url.match(/^\w+:\/\/(\[.*?\]|[^:/]*)[^/]*(.*)/) ?? [];
    if (!listener || !host) return;

    const scheme = String(listener.protocol).replace("_passthrough", "");
    const isAnyHost = ["localhost", "127.0.0.1"].includes(host);
    const name =
      isAnyHost && listener.hostname ? String(listener.hostname).replace("*", "www") : host;
    url = `${scheme}://${name}:${listener.port}${rest}`;
  }

  function connectionTo({ protocols, snis, sources, destinations }: Route): string {
    const scheme = snis?.length ? "tls" : protocols[0].slice(0, 3);
    const listener = node.info?.configuration.stream_listeners?.find(
      ({ ssl, udp }) => scheme === (ssl ? "tls" : udp ? "udp" : "tcp"),
    );
    const [to, from] = [destinations, sources].map((list) => list?.[0]?.ip?.split("/")[0]);
    const host = snis?.[0]?.replace("*", "www") ?? (to?.includes(":") ? `[${to}]` : to);
    client ||= from ?? "";
    return `${scheme}://${host ?? "127.0.0.1"}:${destinations?.[0]?.port ?? listener?.port ?? "PORT"}`;
  }

  function fillRequest(route: Route) {
    /** The first text that an expression compares a field with. */
    const compared = (field: string): string | undefined =>
      route.expression?.match(`http\\.${field}\\s*[=^]=\\s*(?:r#)?"([^"]+)"`)?.[1];
    const paths: string[] = route.paths ?? [compared("path") ?? "/"];
    const path = paths.find((each) => !each.startsWith("~")) ?? example(paths[0] ?? "/");
    const isGrpc = route.protocols.some((name: string) => name.startsWith("grpc"));
    const scheme = route.protocols.includes(isGrpc ? "grpc" : "http") ? "http" : "https";
    const host = route.hosts?.[0] ?? route.snis?.[0] ?? compared("host") ?? "localhost";
    url = `${scheme}://${host.replace("*", "www")}${path}`;
    method = route.methods?.[0] ?? compared("method") ?? (isGrpc ? "POST" : "GET");
    if (isGrpc) headers.push({ name: "Content-Type", value: "application/grpc" });
    for (const [name, values] of Object.entries(route.headers ?? {})) {
      const isPattern = values.length === 1 && values[0].startsWith("~*");
      headers.push({ name, value: isPattern ? example(`~${values[0].slice(2)}`) : values[0] });
    }
  }

  /** A path that the usual kinds of patterns match. */
  function example(pattern: string): string {
    return pattern
      .replace(/^~\^?|\$$|\.\*/g, "")
      .replace(/(\\[dwS]|\[[^\]]+\]|\.(?=\+))(?:[+*]|\{(\d{1,2})[^}]*\})?/g, (_, set, times) =>
        (/^\[(?!\^|.*(9|\\[dw]))/.test(set) ? set[1] : "1").repeat(times ?? 1),
      )
      .replace(/\((\?P?<\w+>|\?:)?|\|[^)]*|[)?\\]/g, "");
  }

  async function addHeader() {
    headers.push({ name: "", value: "" });
    await tick();
    document.getElementById(`header-${headers.length - 1}`)?.focus();
  }

  async function explain(event?: Event) {
    event?.preventDefault();
    [error, missed] = ["", null];
    const [, requestId] = url.trim().match(/^(?:X-Kong-Request-Id: *)?([\da-f]{32})$/i) ?? [];
    if (requestId) return go(to("requests", requestId));
    // as in an access log
    const [, verb, target] = url.match(/^\s*"?([A-Z]+) +(\S+?)( +HTTP\/[\d.]+)?"?\s*$/) ?? [];
    if (METHODS.includes(verb)) [method, url] = [verb, target];
    const named = headers.filter((header) => header.name);
    if (new Set(named.map(({ name }) => name)).size < named.length) {
      [found, error] = [null, "To send a header more than once, paste a curl command"];
      return;
    }
    const body: Row = isCurl(url) ? { curl: url } : { url: url.trim(), method };
    if (named.length) body.headers = Object.fromEntries(named.map((h) => [h.name, h.value]));
    if (client) body.client_ip = client;
    if (consumer) body.consumer = consumer;
    // headers may be secret, so they aren't in the address
    replace(
      withQuery({
        url: shareable(url.trim()) + plainQuery(url.trim()),
        method: isCurl(url) ? "" : method,
        client_ip: client,
        consumer: maybeSecret(consumer) ? "" : consumer,
        route: "",
        ...(event && { request: "" }),
      }),
    );
    await ask(body);
  }

  keepFresh(async () => untrack(() => found && !connection.lostAt && ask(lastBody)));

  async function ask(body: Row) {
    lastBody = body;
    const own = ++turn;
    try {
      const explained = await post("/explain", body);
      if (own === turn) found = explained;
    } catch (failure) {
      if (own !== turn) return;
      const { message, body } = failure as ApiError;
      const reasons = body.fields ? messagesOf(body.fields) : [message];
      [found, error] = [null, capitalized([...reasons, body.hint].filter(Boolean).join(". "))];
    }
  }

  const KINDS = { kept: "c", removed: "d", added: "a" } as const;

  /** How the request changes on its way: where it goes, what it asks for, and its headers. */
  function changes({ request, headers }: Explanation, service: ExplainedService): DiffLine[] {
    const [before, after] = [request, service].map(({ method, url }) => {
      const [, origin, target] = url.match(/^(\w+:\/\/[^/]*)(.*)/) ?? [];
      return `${origin}\n${method} ${target || "/"}`;
    });
    const own = (headers?.list ?? []).map(({ name, value, change }) => ({
      kind: KINDS[change],
      text: `${name}: ${value}`,
    }));
    const lines = before === after ? before.split("\n").map(kept) : diff(before, after);
    return [...lines, ...own];
  }

  function kept(text: string): DiffLine {
    return { kind: "c", text };
  }

  /** `Sets X-Shop, removes Cookie` */
  function effect({ name, headers, ...plugin }: EffectivePlugin): string {
    const summary = summaryOf(plugin);
    const changes = Object.entries<string[]>(headers ?? {}).filter(([, names]) => names.length);
    const text = changes.map(([verb, names]) => `${verb} ${names.join(", ")}`).join("; ");
    const isUnknown = found!.headers?.unknown.includes(name);
    return capitalized(text) || [summary, isUnknown && "not tried"].filter(Boolean).join(" · ");
  }

  /** The paths that keep routes from matching because they only look like patterns. */
  async function literalPaths(others: ConsideredRoute[]): Promise<EntityWarning[]> {
    const missing = others.filter(({ mismatches }) => mismatches.includes("path"));
    const routes = await Promise.all(
      missing.map(({ id }) => get(`/routes/${id}`).catch(() => null)),
    );
    const paths = routes.flatMap((route) => route?.paths ?? []);
    return paths.length ? (await validate("routes", { paths })).warnings : [];
  }

  const isConnection = (address: string) => /^\s*(tcp|tls|udp):/i.test(address);

  /** Whether the request has a port of this node's Admin API, which people mix up with the proxy's. */
  const hasAdminPort = $derived.by(() => {
    const { admin_listeners: admin = [], proxy_listeners: proxy = [] } =
      node.info?.configuration ?? {};
    const [, port] = found?.request.url.match(/^\w+:\/\/[^/]*:(\d+)(\/|$)/) ?? [];
    const isAt = (listener: Listener) => listener.port === Number(port);
    return admin.some(isAt) && !proxy.some(isAt);
  });

  /** Connections and sessions have no status. */
  const isSession = $derived(!!found && isConnection(found.request.url));
  /** The number of the step that selects the route. */
  const first = $derived(found?.tls ? 2 : 1);
  const running = $derived(found?.plugins.filter((plugin) => plugin.id) ?? []);
  /** The plugin that responds instead of the service. */
  const responder = $derived(found?.response?.plugin);
  /** The status of a function isn't known. */
  const status = $derived(found?.response?.grpc_status ?? found?.response?.status);
  const fails = $derived(
    !!found && (!!status || !!found.service?.problem || running.some((p) => p.problem)),
  );
  const validity = $derived(
    validityOf({ ...found?.tls?.certificate, snis: [found?.tls?.server_name ?? "*"] }),
  );
  /** Why a request may fail although the configuration lets it through. */
  const doubt = $derived.by(() => {
    if (validity.is === "bad" || validity.flaw)
      return `Clients may reject the certificate: ${validity.label}`;
    const problem = found?.route && problemOf(found.route.id);
    return problem?.is === "bad" ? `Failing now: ${problem.message}` : "";
  });
</script>

{#snippet step(at: number, title: string, more: string, isBad: boolean)}
  <span class={["no", { fail: isBad }]}><i>{at}</i></span>
  <h2>
    {title}{#if more}<span class="dim small">{more}</span>{/if}
  </h2>
{/snippet}

<Top title="Explain a request" />
<form class="pad" onsubmit={explain}>
  <div class="row url">
    <select
      class="input short"
      aria-label="Method"
      disabled={isCurl(url)}
      hidden={isConnection(url)}
      bind:value={method}
    >
      {#each new Set([...METHODS, method]) as each}<option>{each}</option>{/each}
    </select>
    <input
      class="input code grow"
      aria-label="URL or curl command"
      placeholder="https://shop.example.com/checkout, a curl command, or a request ID"
      spellcheck="false"
      required
      {@attach (input) => void (isBlank && input.focus())}
      bind:value={url}
    />
    <button class="btn solid">Explain</button>
  </div>
  <div class="row wrap options">
    {#each headers as header, at}
      <span class="pair">
        <TextInput
          class="input short"
          id="header-{at}"
          aria-label="Header {at + 1}"
          placeholder="Header"
          bind:value={header.name}
        />
        <input
          class="input short"
          aria-label="Value {at + 1}"
          placeholder="Value"
          bind:value={header.value}
        />
        <button
          type="button"
          class="icon"
          aria-label="Remove header {at + 1}"
          onclick={() => headers.splice(at, 1)}
        >
          <Icon name="cross" />
        </button>
      </span>
    {/each}
    <button type="button" class="link small" onclick={addHeader}> + Add header </button>
    <label class="row small mid">
      Client IP <TextInput class="input short" placeholder="127.0.0.1" bind:value={client} />
    </label>
    <label class="row small mid">
      Consumer <TextInput class="input short" placeholder="Nobody" bind:value={consumer} />
    </label>
    <span class="dim small">No request is sent.</span>
  </div>
  {#if error}<p class="err" role="alert">{error}</p>{/if}
</form>
{#if recorded && place.query.request && reasonOf(recorded)}
  <p class="note warn gap-x">
    <b>The real request got {resultOf(recorded)}: {reasonOf(recorded)}.</b>
    Its credentials and headers weren't recorded, so the result below can differ.
  </p>
{/if}
{#if found && pending.size}
  <p class="note warn gap-x">This doesn't include the changes that aren't applied yet.</p>
{/if}
{#if missed && found?.route?.id !== missed.id}
  <Unserved route={missed}>
    <p class="note warn gap-x">
      This example doesn't reach the route {labelOf(missed)}. Change it to a request that your
      clients send.
    </p>
  </Unserved>
{/if}
{#if found}
  <div class="cols wide-left rule fill">
    <section class="region">
      <p class="lead" role="status">
        {#if doubt && !fails}<Status
            is="warn"
            label="may fail"
          />{:else if found.unchecked.length && !fails}<Status is="off" label="unknown" />
        {:else}<Status is={fails ? "bad" : "ok"} label={fails ? "fails" : "works"} />{/if}<span>
          {found.summary}
        </span>
      </p>
      {#if doubt}<p class="warn wrapped">{doubt}</p>{/if}
      <p class="mid wrapped">
        {#if isSession}Connection: <code>{found.request.url}</code>
        {:else}Request: <code>{found.request.method} {found.request.url}</code>{/if}
      </p>
      <ol class="steps spaced">
        {#if found.tls}
          {const { server_name: name, certificate, ...tls } = $derived(found.tls)}
          <li>
            {@render step(1, "TLS", "", validity.is === "bad")}
            <p class="mid">
              {#if certificate}
                Certificate
                <a class="m" href={to("certificates", certificate.id)}>{certificate.sni}</a>,
                selected by SNI.
                {#if certificate.details}
                  <span class={{ [validity.is]: validity.is !== "ok" }}>
                    {validity.is === "bad" ? "Expired" : "Expires"}
                    {date(certificate.details.not_after)}.
                  </span>
                {/if}
              {:else if !tls.is_default}A certificate for <b class="m">{name}</b>, selected by SNI.
              {:else if name}The default certificate, as no SNI matches <b class="m">{name}</b>.
              {:else}The default certificate, as clients send no SNI for IP addresses.{/if}
              {#if tls.asks_for_certificate}The client is asked for its certificate.{/if}
            </p>
          </li>
        {/if}
        <li>
          {const considered = $derived(`${count(found.route_count, "route")} considered`)}
          {@render step(first, "Route", considered, !found.route)}
          <table class="inset">
            <caption class="hidden">Routes considered</caption>
            <thead>
              <tr>
                <th scope="col">Route</th><th scope="col" class="flex above-900">Match</th><th
                  scope="col"
                >
                  Result
                </th>
              </tr>
            </thead>
            <tbody>
              {#if found.route}
                <tr>
                  <td>
                    <a class="m" href={pageOf("routes", found.route)}>{nameOf(found.route)}</a>
                    <Owner owner={found.route.owner} />
                  </td>
                  <td class="wrapped above-900"><code>{found.route.matches}</code></td>
                  <td class="ok m">Matched</td>
                </tr>
              {/if}
              {#each found.other_routes.slice(0, 5) as route (route.id)}
                <tr>
                  <td><a href={pageOf("routes", route)}>{nameOf(route)}</a></td>
                  <td class="wrapped above-900"><code>{route.matches}</code></td>
                  <td class="wrapped dim">{capitalized(route.reason)}</td>
                </tr>
              {/each}
            </tbody>
          </table>
          {#if hasAdminPort}
            <p class="note warn">This port is that of the Admin API. Send requests to the proxy.</p>
          {/if}
          {#await literalPaths(found.other_routes.slice(0, 5)) then warnings}
            {#each warnings as { value, message }}<p class="hint wrapped">
                <code>{value}</code>: {message}
              </p>{/each}
          {/await}
        </li>
        <li>
          {@render step(
            first + 1,
            "Plugins",
            found.route ? found.access.summary : "",
            !!responder || running.some((plugin) => plugin.problem),
          )}
          {#if running.length}
            <table class="inset">
              <caption class="hidden">Plugins, in execution order</caption>
              <thead>
                <tr>
                  <th scope="col">Plugin</th><th scope="col" class="above-900">Scope</th><th
                    scope="col"
                    class="flex"
                  >
                    Effect on this {isSession ? "connection" : "request"}
                  </th>
                </tr>
              </thead>
              <tbody>
                {#each running as plugin (plugin.id)}
                  <tr>
                    <td><a class="m" href={to("plugins", idOf(plugin))}>{plugin.name}</a></td>
                    <td class="above-900 dim">{scopeOf(plugin, found.route?.id)}</td>
                    <td
                      class={[
                        "flex wrapped",
                        { bad: plugin.problem || (status && plugin.name === responder) },
                      ]}
                    >
                      {#if !plugin.problem && plugin.name === responder}
                        <b>{isSession ? "Closes it" : (status ?? "Responds")}</b>
                        {found.response?.reason ?? ""}
                        {#if found.response?.unless}
                          (unless {found.response.unless} authenticates the client)
                        {/if}
                      {:else}{plugin.problem ?? effect(plugin)}{/if}
                    </td>
                  </tr>
                {/each}
              </tbody>
            </table>
          {:else}<p class="mid">No plugin runs</p>{/if}
        </li>
        <li>
          {@render step(
            first + 2,
            found.service ? "Service" : isSession ? "Result" : "Response",
            found.service && found.response ? "Not reached" : "",
            !!found.service?.problem || (!!found.response && !responder),
          )}
          {#if status && !(responder && found.service)}
            <p class="mid">
              <b class="bad">{isSession ? "Closed" : status}</b>
              {found.response?.reason}
            </p>
          {:else if !found.service}<p class="mid">From {responder}</p>
          {/if}
          {#if found.service}
            {const service = $derived(found.service)}
            <p class="mid">
              <a class="m" href={pageOf("services", service)}>{nameOf(service)}</a>
              {#if service.upstream}
                → <a class="m" href={pageOf("upstreams", service.upstream)}>
                  {nameOf(service.upstream)}
                </a>,
                {service.upstream.available} of {service.upstream.total} targets in use
              {/if}
              {#if service.problem}<span class="bad">{service.problem}</span>
              {:else}· next address <code>{service.addresses[0]}</code>{/if}
            </p>
          {/if}
        </li>
      </ol>
    </section>
    <div>
      {#if found.service}
        <section class="region">
          <div class="head"><h2>{isSession ? "Upstream" : "Upstream request"}</h2></div>
          {#if isSession}<p><code>{found.service.url}</code></p>
          {:else}<Diff lines={changes(found, found.service)} />{/if}
          {#if found.headers?.unknown.length}
            <p class="dim small spaced">
              Changes by these plugins are unknown: {found.headers.unknown.join(", ")}
            </p>
          {/if}
          <dl class="facts spaced">
            <dt>Connect timeout</dt>
            <dd>{duration(found.service.timeouts.connect)}</dd>
            <dt>Read timeout</dt>
            <dd>{duration(found.service.timeouts.read)}</dd>
            <dt>Retries</dt>
            <dd>{found.service.retries}</dd>
            <dt>Rate limit</dt>
            <dd>{limitsOf(found) ?? "None"}</dd>
          </dl>
        </section>
      {/if}
      {#if found.assumptions.length}
        <section class="region">
          <div class="head"><h2>Assumptions</h2></div>
          <ul class="stack">
            {#each found.assumptions as text}<li>{text}</li>{/each}
          </ul>
        </section>
      {/if}
      {#if found.route}
        {#key found.route.id}<Failures scope="route" id={found.route.id} isNarrow />{/key}
      {/if}
    </div>
  </div>
{/if}
