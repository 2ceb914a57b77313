<script lang="ts">
  import { onMount } from "svelte";
  import { SvelteSet } from "svelte/reactivity";
  import { apiPath, request, send, type ApiError, type Row } from "../api.svelte";
  import { rejection } from "../bulk";
  import { confirmed } from "../confirm.svelte";
  import { capitalized, count } from "../format";
  import { idOf } from "../json";
  import { pageOf } from "../kinds";
  import Top from "../parts/common/Top.svelte";
  import SamePath from "../parts/forms/SamePath.svelte";
  import TextInput from "../parts/forms/TextInput.svelte";
  import Operations from "../parts/mcp/Operations.svelte";
  import type { BatchResults, OpenApiConversion, Route } from "../responses";
  import { needs, ownFields } from "../roles";
  import { go, protect, release, to } from "../router.svelte";
  import { saySaved } from "../state.svelte";
  import { afterPause } from "../typing";

  let pasted = $state("");
  /** A chosen file stays out of the text area, which megabytes would slow down. */
  let file = $state.raw<{ name: string; text: string } | null>(null);
  let picker: HTMLInputElement;
  const spec = $derived(file?.text ?? pasted);

  let conversion = $state.raw<OpenApiConversion | null>(null);
  let readingError = $state("");
  const chosen = new SvelteSet<string>();

  let url = $state("");
  let ownName = $state("");
  let ownPath = $state("");
  let needsKey = $state(true);
  const name = $derived(ownName || (conversion?.service.name ?? ""));
  const path = $derived(ownPath.replace(/^(?=[^/])/, "/") || `/${name}-mcp`);

  let isSaving = $state(false);
  let savingError = $state("");

  onMount(() => protect(() => !!spec));

  /** Converting stores nothing, so it doesn't wait among the changes of a node without a database. */
  async function convert(options: Row = {}): Promise<OpenApiConversion> {
    const body = { spec, ...options };
    return (await send<OpenApiConversion>("POST", "/ai-mcp-proxy/openapi", body))[0];
  }

  $effect(() => {
    [conversion, readingError, savingError] = [null, "", ""];
    if (!spec.trim()) return;

    return afterPause(async (isCurrent) => {
      try {
        const converted = await convert();
        if (!isCurrent()) return;
        // A description that is only corrected keeps the tools that were picked from it.
        const tools = converted.operations.filter(({ skipped }) => !skipped);
        for (const picked of [...chosen]) {
          if (!tools.some((tool) => tool.name === picked)) chosen.delete(picked);
        }
        conversion = converted;
      } catch (error) {
        if (isCurrent()) readingError = (error as ApiError).message;
      }
    });
  });

  async function readFile() {
    const [picked] = picker.files ?? [];
    if (picked) file = { name: picked.name, text: await picked.text() };
    picker.value = "";
  }

  /** The requests that create the service. All or none of them take effect. */
  function batchFor({ routes, ...service }: OpenApiConversion["service"]): Row {
    const { plugins, ...route } = routes[0];
    const keyAuth = needsKey ? [{ name: "key-auth", config: { hide_credentials: true } }] : [];
    const entities: [string, Row][] = [
      ["/services", service],
      [apiPath`/services/${service.name}/routes`, route],
      ...[...keyAuth, ...plugins].map((plugin): [string, Row] => [
        apiPath`/routes/${route.name}/plugins`,
        plugin,
      ]),
    ];
    return {
      requests: entities.map(([path, body]) => ({
        method: "POST",
        path,
        body: { ...body, ...ownFields() },
      })),
    };
  }

  async function create(event: Event) {
    event.preventDefault();
    if (isSaving || !chosen.size) return;
    [isSaving, savingError] = [true, ""];

    try {
      const operations = [...chosen];
      const { service } = await convert({ name, path, url: url || null, operations });
      const change: [string, string, Row] = ["POST", "/batch", batchFor(service)];
      if (!(await confirmed("Create tools", change))) return;

      const [{ results }, response] = await request<BatchResults>(...change);
      const route = results[1].body as Route;
      release();
      go(`${pageOf("routes", route)}/mcp`);
      await saySaved(`Created ${service.name}`, idOf(route.service), response);
    } catch (error) {
      savingError = rejection(error).message;
    } finally {
      isSaving = false;
    }
  }
</script>

<Top title="Tools from OpenAPI" path={[["Services & routes", to("services")]]} />
<form class="region roomy" onsubmit={create}>
  <h1>Offer a REST API as MCP tools</h1>
  <fieldset class="ask">
    <legend><span class="dim">1</span>OpenAPI description</legend>
    {#if !file}
      <textarea
        class="input code"
        rows="6"
        aria-label="OpenAPI description"
        placeholder="Paste OpenAPI 3 as JSON or YAML"
        spellcheck="false"
        bind:value={pasted}></textarea>
    {/if}
    <p class="row spaced">
      <button type="button" class="btn" onclick={() => picker.click()}>Choose a file</button>
      {#if file}
        <span class="m cut">{file.name}</span>
        <button type="button" class="link" onclick={() => (file = null)}>Remove</button>
      {/if}
    </p>
    <input
      bind:this={picker}
      hidden
      type="file"
      accept=".json,.yaml,.yml"
      aria-label="OpenAPI file"
      onchange={readFile}
    />
    {#if readingError}<p class="note bad" role="alert">{capitalized(readingError)}</p>
    {:else if spec.trim() && !conversion}<p class="hint" role="status">Reading…</p>{/if}
  </fieldset>

  {#if conversion}
    <fieldset class="ask">
      <legend><span class="dim">2</span>Tools</legend>
      <Operations operations={conversion.operations} {chosen} />
    </fieldset>

    <fieldset class="ask">
      <legend><span class="dim">3</span>Service</legend>
      <div class="labeled">
        <label for="api-url">URL of the API</label>
        <TextInput
          id="api-url"
          class="input code"
          placeholder={conversion.service.url ?? "http://shop.internal:8080/v1"}
          required={!conversion.service.url}
          spellcheck="false"
          bind:value={url}
        />
        <label for="api-name">Name</label>
        <TextInput id="api-name" class="input" placeholder={name} bind:value={ownName} />
        <label for="api-path">Path for clients</label>
        <TextInput id="api-path" class="input code" placeholder={path} bind:value={ownPath} />
      </div>
      <SamePath route={{ paths: [path] }} />
      <label class="row spaced">
        <input type="checkbox" bind:checked={needsKey} />Clients need the API key of a consumer
      </label>
      <p class="hint">
        If the API needs its own credential, add it to the route with request-transformer.
      </p>
    </fieldset>

    {#if savingError}<p class="note bad" role="alert">{capitalized(savingError)}</p>{/if}
    <p class="spaced">
      <button
        class="btn solid large"
        disabled={isSaving || !chosen.size}
        {@attach needs("create", "services")}
      >
        Create {count(chosen.size, "tool")}
      </button>
    </p>
  {/if}
</form>
