<script lang="ts">
  import { onMount, tick, untrack } from "svelte";
  import {
    all,
    allowed,
    ApiError,
    apiPath,
    connection,
    get,
    post,
    request,
    writes,
    type Row,
  } from "../api.svelte";
  import { rejection } from "../bulk";
  import { confirmed } from "../confirm.svelte";
  import { curl } from "../curl";
  import { capitalized, duration, grouped } from "../format";
  import { HOST_ERROR, hostError } from "../hints";
  import { newId, newSecret } from "../credentials";
  import { idOf } from "../json";
  import { pageOf } from "../kinds";
  import { ownName as nodeName } from "../live.svelte";
  import Copy from "../parts/common/Copy.svelte";
  import { commandFor } from "../parts/forms/trial";
  import { entryOf } from "../parts/lists/deckExport";
  import { focus } from "../parts/forms/focus";
  import Icon from "../parts/common/Icon.svelte";
  import { isOwnProxy, mistakesOf } from "../parts/forms/mistakes";
  import Status from "../parts/common/Status.svelte";
  import { pathWarnings, rivalOf } from "../parts/forms/takenPath";
  import TextInput from "../parts/forms/TextInput.svelte";
  import Top from "../parts/common/Top.svelte";
  import { pending } from "../pending.svelte";
  import type { BatchResults, Consumer, EntityWarning, Reachability, Route } from "../responses";
  import { needs, ownFields, restriction } from "../roles";
  import { isCovered, place, protect, to } from "../router.svelte";
  import { protocolsFor } from "../routes";
  import { schemaOf } from "../schema";
  import { partsOfUrl } from "../shorthands";
  import { isDbless, labelBy, mayHavePeers, saySaved } from "../state.svelte";
  import { afterPause } from "../typing";
  import { errorsIn, located } from "../storeErrors";
  import { messagesOf, validate } from "../validation";
  import { deckFile } from "../yaml";

  /** What clients need to send, with the plugin that checks it. */
  const ACCESS: Record<string, string | null> = {
    Public: null,
    "API key": "key-auth",
    JWT: "jwt",
    "Basic auth": "basic-auth",
  };
  /** With their lengths in seconds. */
  const PERIODS: Record<string, number> = { second: 1, minute: 60, hour: 3_600, day: 86_400 };
  const MCP_PATH = "/mcp";
  /** Tools can take longer than APIs. In milliseconds. */
  const MCP_TIMEOUT = 300_000;

  type Input = "url" | "name" | "host" | "path" | "consumer" | "group" | "limit";
  /** Why the entities can't be created: an error for each input, or a general message. */
  interface Failure {
    errors?: Partial<Record<Input, string>>;
    message?: string;
    hint?: string;
  }
  /** The input that each field comes from, by kind of entity or name of plugin. */
  const INPUTS: Record<string, Record<string, Input>> = {
    Service: { name: "name", url: "url", protocol: "url", host: "url", port: "url", path: "url" },
    Route: { name: "name", hosts: "host", paths: "path" },
    Consumer: { username: "consumer" },
    Credential: { username: "consumer" },
    Group: { group: "group" },
    acl: { config: "group" },
    "rate-limiting": { config: "limit" },
    "ai-mcp-proxy": { config: "limit" },
  };
  const OTHER_PROTOCOLS = ", or grpc:// or grpcs://. For TCP, TLS and UDP, choose Advanced.";
  const URL_ERRORS: Record<string, string> = {
    protocol: "The URL must start with http:// or https://",
    host: "The URL needs a valid host, such as invoices.internal",
    port: "The port must be a number up to 65535",
    path: "The URL's path has characters that must be encoded, such as %20 for a space",
  };

  let isMcp = $state(place.query.for === "mcp");
  const firstPath = $derived(isMcp ? MCP_PATH : "");

  let url = $state("");
  let ownName = $state("");
  let host = $state("");
  let path = $state(untrack(() => firstPath));
  let keepsPath = $state(false);
  let access = $state("API key");
  let group = $state("");
  let limitText = $state("");
  let period = $state("minute");
  let ownClient = $state("");
  /** Warnings about other routes that get the same requests. This is null until it is known. */
  let competition: string[] | null = $state.raw(null);
  /** The route that still gets them after the new one was created. */
  let rival = $state.raw<Route>();
  /** Why the gateway would respond to the test request itself; null if that isn't known. */
  let refusal: string | null = $state(null);
  let problem: Failure | null = $state(null);
  let isSaving = $state(false);
  let created = $state.raw<Route | null>(null);
  let secret = $state(newSecret());
  /** Encrypts the IDs of MCP sessions. */
  const sessionSecret = newSecret() + newSecret();

  const fullUrl = $derived(/^\s*(\w+:\/|$)/.test(url) ? url.trim() : `http://${url.trim()}`);
  const parsed = $derived(URL.canParse(fullUrl) ? new URL(fullUrl) : null);
  const hasUrl = $derived(!!parsed);
  /** Such a URL can't be parsed, so the gateway isn't asked about it. */
  const hasLargePort = $derived(!parsed && Number(fullUrl.match(/:(\d+)(\/|$)/)?.[1]) > 65_535);
  const isGrpc = $derived(!isMcp && /^grpcs?:\/\//i.test(fullUrl));
  /** Streams have neither paths nor credentials, so this form isn't for them. */
  const isUnsupported = $derived(!!parsed && !isGrpc && !/^https?:\/\//i.test(fullUrl));
  const suggested = $derived(
    path
      .split("/")
      .filter((part) => (path.startsWith("~") ? /^[\w-]+$/.test(part) : part))
      .at(-1)
      ?.replace(/[^\w.~-]/g, "") ||
      parsed?.hostname.replace(/^\[|\]$/g, "").split(".")[0] ||
      "",
  );
  const name = $derived(ownName || (/^\d+$/.test(suggested) ? `service-${suggested}` : suggested));
  const ownPath = $derived(/^[/~]/.test(path) ? path : `/${path}`);
  const isPattern = $derived(path.startsWith("~"));
  const hasQuery = $derived(!isPattern && /[?#]/.test(path));
  const hosts = $derived(host.split(/[\s,]+/).filter(Boolean));
  const groups = $derived(
    group
      .trim()
      .split(/\s*,\s*/)
      .filter(Boolean),
  );
  const limit = $derived(/^\s*\d+\s*$/.test(limitText) ? Number(limitText) : 0);
  const limitProblem = $derived(
    limitText.trim() && !limit ? "The limit must be a whole number above 0, such as 10000" : "",
  );
  const hostProblem = $derived(hostError(host));
  const testHost = $derived(hostProblem ? "" : (hosts[0]?.replace("*", "example") ?? ""));
  const plugin = $derived(ACCESS[access]);
  const needsKey = $derived(access === "API key" || access === "Basic auth");
  /** Whether the first consumer and its key or password are created too. */
  const hasKey = $derived(
    needsKey &&
      !restriction("create", "/consumers") &&
      !restriction("create", `/consumers/*/${plugin}`),
  );
  const lacksCredential = $derived(!!plugin && !hasKey);
  const client = $derived(ownClient || (name ? `${name}-client` : ""));
  /** The consumer that has the name that was entered, with its ACL groups and entry for decK. */
  let known = $state.raw<{ username: string; groups: string[]; entry: Row | null } | null>(null);
  /** A suggested name never stands for an existing consumer, who may be somebody else. */
  const existing = $derived(known?.username === ownClient ? known : null);
  /** Basic-auth usernames are unique, and an existing consumer may use its name already. */
  const login = $derived(existing ? `${client}-${name}` : client);

  /** One request each; all or none of them take effect. */
  const requests = $derived.by(() => {
    const service = apiPath`/services/${name}`;
    const consumer = apiPath`/consumers/${client}`;
    const route: Row = { name, paths: [ownPath] };
    if (hosts.length) route.hosts = hosts;
    if (keepsPath || isGrpc) route.strip_path = false;
    if (isGrpc) route.protocols = protocolsFor("grpc");
    const timeout = isMcp && { read_timeout: MCP_TIMEOUT };
    const list: { path: string; body: Row; kind: string; text: string }[] = [
      {
        path: "/services",
        body: { name, url: fullUrl, ...timeout },
        kind: "Service",
        text: fullUrl,
      },
      {
        path: `${service}/routes`,
        body: route,
        kind: "Route",
        text: hosts.length > 1 ? `${hosts.join(", ")} ${ownPath}` : `${hosts.join()}${ownPath}`,
      },
    ];
    if (plugin) {
      list.push({
        path: `${service}/plugins`,
        body: { name: plugin, ...(plugin === "jwt" && { config: { claims_to_verify: ["exp"] } }) },
        kind: "Plugin",
        text: access,
      });
    }
    if (plugin && groups.length) {
      const body = { name: "acl", config: { allow: groups } };
      list.push({
        path: `${service}/plugins`,
        body,
        kind: "Plugin",
        text: `Allows the ACL group${groups.length > 1 ? "s" : ""} ${groups.join(", ")}`,
      });
    }
    const allowance = `${grouped(limit)}/${period} per ${plugin ? "consumer" : "IP address"}`;
    if (isMcp) {
      // rate-limiting would also count the handshake, and its 429 ends some clients
      const limits = [
        {
          method: "tools/call",
          limit,
          window_size: PERIODS[period],
          identifier: plugin ? "consumer" : "ip",
        },
      ];
      const config = {
        mode: "passthrough-listener",
        server: { session: { client: { secrets: [sessionSecret] } } },
        ...(limit && { rate_limiting: { limits } }),
      };
      const text = limit ? `Tool calls: ${allowance}` : "Sessions, and metrics for each tool";
      list.push({
        path: `${service}/plugins`,
        body: { name: "ai-mcp-proxy", config },
        kind: "Plugin",
        text,
      });
    } else if (limit) {
      const config: Row = { [period]: limit, limit_by: plugin ? "consumer" : "ip" };
      if (mayHavePeers()) config.policy = "cluster";
      const body = { name: "rate-limiting", config };
      list.push({ path: `${service}/plugins`, body, kind: "Plugin", text: allowance });
    }
    if (hasKey) {
      const credential =
        plugin === "key-auth" ? { key: secret } : { username: login, password: secret };
      if (!existing) {
        const text = "For the test request";
        list.push({ path: "/consumers", body: { username: client }, kind: "Consumer", text });
      }
      list.push({
        path: `${consumer}/${plugin}`,
        body: credential,
        kind: "Credential",
        text: client && `For ${client}`,
      });
      if (groups.length && !groups.some((each) => existing?.groups.includes(each))) {
        const text = `${client} in ${groups[0]}`;
        list.push({ path: `${consumer}/acls`, body: { group: groups[0] }, kind: "Group", text });
      }
    }
    return list.map((each) => ({ ...each, body: { ...each.body, ...ownFields() } as Row }));
  });
  const body = $derived({
    requests: requests.map(({ path, body }) => ({ method: "POST", path, body })),
  });

  const test = $derived(
    commandFor({
      kind: isMcp ? "mcp" : isGrpc ? "grpc" : "http",
      host: testHost,
      path: ownPath,
      plugin,
      credential: hasKey ? { login, secret } : undefined,
    }),
  );

  function chooseKind(mcp: boolean) {
    if (path === firstPath) path = mcp ? MCP_PATH : "";
    isMcp = mcp;
  }

  let pathWarning = $state.raw<EntityWarning>();
  $effect(() => {
    const paths = [ownPath];
    pathWarning = undefined;
    if (path === firstPath) return;
    return afterPause(async (isCurrent) => {
      const { warnings } = await validate("routes", { paths });
      if (isCurrent()) [pathWarning] = warnings;
    });
  });

  let form: HTMLFormElement;
  onMount(() => protect(() => !created && !!(url || host || path !== firstPath)));

  /** Whether the gateway can connect to the service. */
  let reached = $state.raw<Reachability | null>(null);
  let urlProblem = $state("");
  const isLoop = $derived(isOwnProxy(partsOfUrl(fullUrl) ?? {}));
  $effect(() => {
    const wanted = parsed && !isUnsupported ? fullUrl : "";
    if (untrack(() => created)) return;
    [reached, urlProblem] = [null, ""];
    if (!wanted) return;
    return afterPause(async (isCurrent) => {
      try {
        const found = await post("/reachability", { url: wanted });
        if (isCurrent()) reached = found;
      } catch (error) {
        // users who may not create services learn it when they create one
        const wrong = (error as ApiError).body?.fields;
        if (!isCurrent() || !wrong) return;
        urlProblem = reason("url", ...Object.entries(wrong)[0]);
      }
    });
  });
  async function findConsumer(): Promise<void> {
    const username = ownClient;
    if (!hasKey || !username) return;
    const path = apiPath`/consumers/${username}`;
    const found = await allowed(get<Consumer>(path), null);
    const acls = found ? await allowed(all(`${path}/acls`), []) : [];
    const entry = found && entryOf("consumers", await schemaOf("consumers"), found);
    if (username !== ownClient || created) return;
    known = found && {
      username: found.username ?? "",
      groups: acls.map(({ group }) => group),
      entry,
    };
  }
  $effect(() => {
    void [ownClient, hasKey];
    // while saving, it could find the consumer that is being created
    return afterPause(async () => isSaving || findConsumer());
  });
  /** What a dry run has found, for example that a name is taken. */
  let obstacle = $state.raw<Failure | null>(null);
  $effect(() => {
    const tried = body;
    obstacle = problem = null;
    if (!parsed || created) return;
    return afterPause(async (isCurrent) => {
      try {
        await request("POST", "/batch?dry_run=1", tried);
      } catch (error) {
        const { status } = error as ApiError;
        if (!isCurrent() || isSaving || ![400, 409].includes(status)) return;
        // a copied command has created the key already
        if (rejection(error).body?.fields?.key) secret = newSecret();
        else obstacle = explained(error);
      }
    });
  });

  const match = $derived({ path: ownPath, hosts, isGrpc });

  $effect(() => {
    const wanted = match;
    competition = null;
    const isPlain = !isPattern && hosts.length < 2 && !hostProblem;
    if (!(hasUrl || path || host) || created || !isPlain) return;
    return afterPause(async (isCurrent) => {
      const found = await pathWarnings(wanted);
      if (isCurrent()) competition = found;
    });
  });
  /** A team doesn't see all routes, and the gateway's router lacks those that are waiting. */
  const knowsAllRoutes = $derived(
    connection.includesAllRows && !pending.outcome.rows.some(({ entity }) => entity === "routes"),
  );

  // the change may be undone, or discarded while it waits
  $effect(() => {
    const route = created;
    void connection.changes;
    if (!route || pending.affects(route.id)) return;
    get(`/routes/${route.id}`).catch(({ status }: ApiError) => {
      if (status === 404 && created === route) created = null;
    });
  });

  /** The last attempt, whose response may have been lost. The route's ID tells it from others'. */
  let attempt = { text: "", id: "" };

  /** Creates the entities, unless the last attempt has done so. Returns the route, if any. */
  async function save(): Promise<[Route?, Response?]> {
    const isRetry = attempt.text === JSON.stringify(body);
    const own = isRetry && (await allowed(get(`/routes/${attempt.id}`), null));
    if (own) return [own];
    await findConsumer();
    const text = JSON.stringify(body);
    const batch = JSON.parse(text);
    if (!writes.divert) {
      if (text !== attempt.text) attempt = { text, id: newId() };
      batch.requests[1].body.id = attempt.id;
    }
    const change: [string, string, Row] = ["POST", "/batch", batch];
    if (!(await confirmed("Create service", change))) return [];
    const [result, response] = await request<BatchResults>(...change);
    return [result.results[1].body as Route, response];
  }

  /** Goes to a mistake that the gateway wouldn't reject, and returns whether there is one. */
  function focusError(): boolean {
    return (isUnsupported || hasQuery || !!limitProblem) && focus(form, "[aria-invalid=true]");
  }

  async function create(event: Event) {
    event.preventDefault();
    if (isSaving || created || focusError()) return;
    [isSaving, problem] = [true, null];
    try {
      const [route, response] = await save();
      if (!route) return;
      const isKnown = !isPattern && !writes.divert;
      rival = isKnown
        ? await rivalOf({ ...match, id: route.id }).catch(() => undefined)
        : undefined;
      refusal = isKnown && !isGrpc ? await tryTest().catch(() => null) : null;
      created = route;
      await tick();
      form.querySelector(".result")?.scrollIntoView({ block: "center" });
      await saySaved(`Created ${name}`, idOf(route.service), response);
    } catch (error) {
      problem = explained(error);
      await tick();
      focus(form, "[aria-invalid=true], .note.bad");
    } finally {
      isSaving = false;
    }
  }

  /** Global plugins may reject the test request. */
  async function tryTest(): Promise<string> {
    const { response } = await post("/explain", { curl: test });
    return response ? `${response.status} ${response.reason ?? ""}`.trim() : "";
  }

  function explained(error: unknown): Failure {
    const failed = requests[(error as ApiError).body?.rejected ?? -1];
    const { message, status, body } = rejection(error);
    const inputs =
      (failed && INPUTS[failed.kind === "Plugin" ? String(failed.body.name) : failed.kind]) ?? {};
    const errors: Failure["errors"] = {};
    const others: string[] = [];
    for (const [field, wrong] of Object.entries(body?.fields ?? {})) {
      const input = inputs[field];
      if (!input)
        others.push(...(status === 409 ? [message] : errorsIn({ [field]: wrong }).map(located)));
      else if (status === 409) {
        errors[input] = `A ${failed.kind.toLowerCase()} has this name. Choose another one.`;
      } else errors[input] ??= reason(input, field, wrong);
    }
    // an invalid URL suggests no name
    if (errors.url && !name) delete errors.name;
    const general = others.join(". ") || (Object.keys(errors).length ? "" : message);
    return { errors, message: general, hint: body?.hint };
  }

  /** What is wrong with an input, given the gateway's error for one of its fields. */
  function reason(input: Input, field: string, wrong: unknown): string {
    if (input === "url" && /^\s*https?(\/|:\/[^/])/.test(url)) return URL_ERRORS.protocol;
    if (input === "url" && !url.trim()) return "Enter a URL such as http://invoices.internal";
    if (input === "url" && URL_ERRORS[field] && !(isGrpc && field === "path"))
      return URL_ERRORS[field];
    if (field === "path") return "The URL of a gRPC service has no path";
    if (input === "name")
      return name ? "The name can only contain letters, digits and . - _ ~" : "Enter a name";
    return input === "host" ? HOST_ERROR : capitalized(messagesOf(wrong).join(". "));
  }

  const failure: Failure | null = $derived.by(() => problem ?? obstacle);
  const errors = $derived({
    ...failure?.errors,
    ...(urlProblem && { url: urlProblem }),
    ...(isUnsupported && { url: URL_ERRORS.protocol + (isMcp ? "" : OTHER_PROTOCOLS) }),
    ...(hasLargePort && { url: URL_ERRORS.port }),
    ...(hostProblem && { host: hostProblem }),
    ...(hasQuery && { path: "A route matches the path alone. Remove the part from ? or # on." }),
    ...(limitProblem && { limit: limitProblem }),
  });

  /** Marks an input as invalid and links it to its error. */
  function validity(input: Input) {
    return errors[input] ? { "aria-invalid": true, "aria-describedby": `error-${input}` } : {};
  }

  function deckText(): string {
    const plugins = requests.filter((each) => each.kind === "Plugin").map((each) => each.body);
    const file: Row = {
      _format_version: "3.0",
      services: [
        { ...requests[0].body, routes: [requests[1].body], ...(plugins.length && { plugins }) },
      ],
    };
    if (hasKey) {
      const list = plugin === "key-auth" ? "keyauth_credentials" : "basicauth_credentials";
      const credential = requests.find((each) => each.kind === "Credential")!.body;
      const acls = requests.filter((each) => each.kind === "Group").map((each) => each.body);
      file.consumers = [
        {
          ...(existing?.entry ?? { username: client, ...ownFields() }),
          [list]: [credential],
          ...(acls.length && { acls }),
        },
      ];
    }
    return deckFile(file);
  }

  function keys(event: KeyboardEvent) {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey) || isCovered()) return;
    event.preventDefault();
    form.requestSubmit();
  }
</script>

{#snippet errorsOf(inputs: Input[])}
  {#each inputs.filter((input) => errors[input]) as input (input)}
    <p class="err" id="error-{input}" role="alert">
      <Status is="bad" label="Error" /><span>{errors[input]}</span>
    </p>
  {/each}
{/snippet}

<svelte:window onkeydown={keys} />
<Top title="New service" path={[["Services & routes", to("services")]]} />
<form class="cols fill" bind:this={form} onsubmit={create}>
  <div class="region roomy">
    <div class="row wrap between">
      <h1>Create a service</h1>
      <div class="seg" role="group" aria-label="Kind of service">
        {#each [false, true] as mcp}<button
            type="button"
            aria-pressed={isMcp === mcp}
            disabled={!!created}
            onclick={() => chooseKind(mcp)}
          >
            {mcp ? "MCP server" : "API"}
          </button>{/each}
      </div>
    </div>
    {#if isMcp}
      <p class="hint">
        A REST API needs no MCP server. Make tools from its
        <a class="link" href={to("new", "openapi")}>OpenAPI description</a>.
      </p>
    {/if}
    <fieldset class="ask" disabled={!!created}>
      <legend><span class="dim">1</span>Service URL</legend>
      <div class="row">
        <input
          class="input code grow"
          aria-label="Service URL"
          placeholder={isMcp ? "http://notes.internal:8000/mcp" : "http://invoices.internal:8080"}
          {@attach (input) => input.focus()}
          required
          spellcheck="false"
          {...validity("url")}
          bind:value={url}
        />
        <TextInput
          class="input short"
          aria-label="Name"
          placeholder={name || "Name"}
          {...validity("name")}
          bind:value={ownName}
        />
      </div>
      {@render errorsOf(["url", "name"])}
      {#each mistakesOf("services", partsOfUrl(fullUrl) ?? {}) as text}
        <p class="note warn" role="status">{text}</p>
      {/each}
      <p class="hint" role="status">
        {#if reached && !reached.problem && !isLoop}
          <span class="ok"><Icon name="check" /> Reachable</span>
          · connected in {duration(reached.milliseconds ?? 0)} from {nodeName()}
        {:else if reached?.problem}
          <span class="warn">
            <Status is="warn" label="Warning" />
            {reached.reachable ? "Partly" : "Not"} reachable
          </span>
          ·
          {reached.problem}
        {/if}
      </p>
    </fieldset>
    <fieldset class="ask" disabled={!!created}>
      <legend><span class="dim">2</span>Host and path</legend>
      <div class="row">
        <input
          class="input code"
          aria-label="Host"
          placeholder="Any host"
          spellcheck="false"
          {...validity("host")}
          bind:value={host}
        />
        <TextInput
          class="input code"
          aria-label="Path"
          placeholder="/invoices"
          spellcheck="false"
          {...validity("path")}
          bind:value={path}
        />
      </div>
      {@render errorsOf(["host", "path"])}
      <p class="hint">
        {#if pathWarning}
          {const { message, fix } = $derived(pathWarning)}
          <span class="warn"><Status is="warn" label="Note" /> {message}</span> ·
          {#if fix}<button type="button" class="link" onclick={() => (path = fix.value)}>
              {fix.label}
            </button> ·{/if}
        {:else if competition?.length === 0 && knowsAllRoutes && !errors.host && !errors.path}
          <span class="ok"><Icon name="check" /> Available</span> ·
        {/if}
        {#each competition ?? [] as text}
          <span class="warn"><Status is="warn" label="Note" /> {text}</span> ·{" "}
        {/each}
        {#if ownPath === "/"}Without a path, the route matches all paths
        {:else if isGrpc}A call's path is <code>/package.Service/Method</code>
        {:else if isPattern}
          A regular expression. What it matches is {keepsPath ? "forwarded" : "removed"} ·
        {:else}
          {const prefix = $derived(ownPath.replace(/\/$/, ""))}
          {const base = $derived(parsed?.pathname.replace(/\/$/, "") ?? "")}
          {const rest = $derived(isMcp ? "" : "/7")}
          <code>{prefix}{rest}</code> is forwarded as
          <code>{base + (keepsPath ? prefix : "") + rest || "/"}</code> ·
        {/if}
        {#if ownPath !== "/" && !isGrpc}
          <button type="button" class="link" onclick={() => (keepsPath = !keepsPath)}>
            {keepsPath ? "Remove the path" : "Keep full path"}
          </button>
        {/if}
      </p>
    </fieldset>
    <fieldset class="ask" disabled={!!created}>
      <legend><span class="dim">3</span>Access</legend>
      <div class="opts">
        {#each Object.keys(ACCESS) as each}
          <label class="opt">
            <input type="radio" name="access" value={each} bind:group={access} />{each}
          </label>
        {/each}
      </div>
      {#if plugin}
        <div class="row wrap spaced">
          {#if hasKey}
            <label class="row mid">
              First consumer
              <TextInput
                class="input short"
                placeholder={client || "Name"}
                {...validity("consumer")}
                bind:value={ownClient}
              />
            </label>
          {:else if needsKey}
            <p class="mid">Your role can't add consumers. Existing ones can call the service.</p>
          {/if}
          <!-- ACL groups apply to all services -->
          {#if connection.includesAllRows}
            <label class="row mid">
              Restrict to ACL group
              <input
                class="input short"
                placeholder="Everyone"
                {...validity("group")}
                bind:value={group}
              />
            </label>
          {/if}
        </div>
      {/if}
      {@render errorsOf(["consumer", "group"])}
      {#if hasKey && existing}
        <p class="hint" role="status">
          {client} already exists, and gets {access === "API key"
            ? "a new key"
            : `a new password with the username ${login}`}.
        </p>
      {/if}
    </fieldset>
    <fieldset class="ask" disabled={!!created}>
      <legend><span class="dim">4</span>Rate limit</legend>
      <div class="row">
        <input
          class="input tiny"
          inputmode="numeric"
          aria-label="Requests"
          placeholder="None"
          {...validity("limit")}
          bind:value={limitText}
        />
        <span class="mid">{isMcp ? "tool calls" : "requests"} per</span>
        <select class="input tiny" aria-label="Period" bind:value={period}>
          {#each Object.keys(PERIODS) as each}<option>{each}</option>{/each}
        </select>
        <span class="mid">per {plugin ? "consumer" : "IP address"}</span>
      </div>
      {@render errorsOf(["limit"])}
    </fieldset>
  </div>
  <div class="region roomy sunk">
    <div class="head">
      <h2>Summary</h2>
      <span class="dim small wide">Creates {requests.length} entities, all or nothing</span>
      <div class="end">
        {#if !isDbless()}
          <Copy label="Copy as curl" text={() => curl("POST", "/batch", body)} {focusError} />
        {/if}
        <Copy label="Copy for decK" text={deckText} {focusError} />
      </div>
    </div>
    <div class="panel">
      {#each requests as { kind, body, text }}
        <div class="line">
          <span class="dim">{kind}</span>
          <span class="cut">
            <b class="m">
              {body.name || body.username || (body.key ? "API key" : body.group) || "…"}
            </b>
            {text && `· ${text}`}
          </span>
        </div>
      {/each}
    </div>
    <div class="head spaced">
      <h2>Test request</h2>
      <div class="end"><Copy label="Copy" text={() => test} /></div>
    </div>
    <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
    <pre class="diff" tabindex="0" aria-label="Test request">{test}</pre>
    {#if lacksCredential}
      <p class="hint">
        This page creates no credential, and the test request gets 401 without one.
        {#if plugin === "jwt"}
          Add a JWT credential to a <a class="link" href={to("consumers")}>consumer</a>. Then set
          <code>$JWT</code> to a token signed with its secret, with its key as the
          <code>iss</code> claim, and an <code>exp</code> claim.
        {:else}Put the credential of a consumer in the test request.{/if}
        {#if groups.length}The consumer must be in the ACL group {groups.join(" or ")}.{/if}
      </p>
    {/if}
    {#if created}
      {const obstruction = $derived(reached?.problem)}
      {const isRefused = $derived(!!refusal && !lacksCredential)}
      {const isPending = $derived(pending.affects(created.id))}
      {const hasWarning = $derived(obstruction || rival || isRefused || isLoop)}
      {const works = $derived(reached && !hasWarning && !lacksCredential)}
      <div class={["note result", hasWarning ? "warn" : "ok"]} role="status">
        <p class="m">{name} is {isPending ? "not applied yet" : works ? "ready" : "created"}</p>
        <p class="mid">
          {#if isPending}Apply the changes before you send the test request.
          {:else if isLoop}Its URL is Troop's own proxy. Open the service to change it.
          {:else if rival}
            <a class="link" href={pageOf("routes", rival)}>{labelBy("routes", rival)}</a>
            {connection.includesAllRows ? "still gets" : "may still get"} these requests. Change the path
            or host of one of the routes.
          {:else if isRefused}
            A global plugin rejects the test request: {refusal}. Open the route to see its plugins.
          {:else if obstruction}
            {#if reached?.reachable}Some requests may fail: {obstruction}
            {:else}Requests fail until the service is reachable: {obstruction}{/if}
          {:else if !lacksCredential}
            {#if isPattern}Put a path that matches in the test request.
            {:else if reached && refusal === ""}Its server accepts connections. Send the test
              request.
            {:else}Send the test request to see whether it works.{/if}
            {#if hasKey}The {access === "API key" ? "key" : "password"} isn't shown again here.{/if}
          {/if}
        </p>
        <p class="row spaced">
          <a class="btn" href={pageOf("routes", created) + (isMcp ? "/mcp" : "")}>Open route</a>
          <a class="btn plain" href={to("new")}>Create another</a>
        </p>
      </div>
    {:else}
      {#if failure?.message || failure?.hint}
        <div class={["note", problem ? "bad" : "warn"]} role="alert" tabindex="-1">
          {#if failure.message}<p class="m">{failure.message}</p>{/if}
          {#if failure.hint}<p class="mid">{failure.hint}</p>{/if}
        </div>
      {/if}
      <div class="row spaced">
        <button class="btn solid large" disabled={isSaving} {@attach needs("create", "services")}>
          Create service<kbd>Ctrl ↵</kbd>
        </button>
        <a class="btn plain" href={to("create", "services")}>Advanced</a>
      </div>
    {/if}
  </div>
</form>
