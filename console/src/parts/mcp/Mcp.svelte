<script lang="ts">
  import { allowed, apiPath, get } from "../../api.svelte";
  import { capitalized } from "../../format";
  import { idOf } from "../../json";
  import { health as gateway } from "../../live.svelte";
  import { pending } from "../../pending.svelte";
  import type { ConsumerAccess, McpOverview, RouteAccess } from "../../responses";
  import { to } from "../../router.svelte";
  import { keepFresh, proxyUrl } from "../../state.svelte";
  import Copy from "../common/Copy.svelte";
  import Status from "../common/Status.svelte";
  import Reference from "../forms/Reference.svelte";
  import Empty from "../lists/Empty.svelte";
  import Tools from "./Tools.svelte";

  /** What a route offers to MCP clients: its address, tools and servers. */
  let { route }: { route: string } = $props();

  const HEALTH = { healthy: "ok", failing: "bad", unknown: "off" } as const;
  const ERAS = { legacy: "MCP 2025", modern: "MCP 2026" };
  const PINNING = {
    off: "Off",
    warn: "A changed or new tool raises an alert",
    enforce: "A changed or new tool is blocked until you approve it",
  };

  let viewer = $state<unknown>(null);
  const consumer = $derived(idOf(viewer));
  let mcp = $state.raw<McpOverview | null>(null);
  /** What the route's other plugins require. Some roles can't see this. */
  let access = $state.raw<RouteAccess>();
  let admission = $state.raw<ConsumerAccess>();
  const loading = keepFresh(async () => {
    const query = consumer && apiPath`consumer=${consumer}`;
    const [overview, row, routes] = await Promise.all([
      allowed(get(`/routes/${route}/mcp?${query}`), null),
      get(`/routes/${route}?details=1`),
      consumer ? allowed(get(`/consumers/${consumer}/access`), null) : null,
    ]);
    mcp = overview;

    // Without an endpoint, the plugins of a listener's route decide who can call the tools.
    const isCalled = !!overview?.endpoint;
    access = isCalled ? row.details?.access : undefined;
    admission = routes?.data.find((each) => isCalled && each.route.id === row.id);
  }, 10);

  // A rule that matches nothing has no row in the table of tools.
  const unmatched = $derived.by(() => {
    const routes = [route, ...(mcp?.servers ?? []).map((server) => server.route.id)];
    return gateway.problems.filter(
      ({ rule, entity }) => rule === "mcp_unmatched_rule" && routes.includes(entity),
    );
  });

  const url = $derived.by(() => {
    if (!mcp?.endpoint) return "";
    const { protocol, host, path } = mcp.endpoint;
    return proxyUrl({ ssl: protocol === "https" }, host ?? undefined) + path;
  });
</script>

{#if mcp}
  <section class="region">
    <dl class="facts">
      <dt>URL for clients</dt>
      <dd>
        {#if url}<code class="m">{url}</code> <Copy label="Copy" text={() => url} />
        {:else}None. Clients get these tools through a listener.{/if}
      </dd>
      {#if access}<dt>Access</dt>
        <dd>{capitalized(access.summary)}</dd>{/if}
      <dt>Mode</dt>
      <dd>{mcp.mode} <a class="link small" href={to("plugins", mcp.plugin.id)}>Edit plugin</a></dd>
      <dt>Pinning</dt>
      <dd>{PINNING[mcp.pinning]}</dd>
    </dl>
    {#each unmatched as { message, detail }}
      <p class="note warn" role="status">{message}: {detail}</p>
    {/each}
    {#if loading.error}<Empty {loading} />{/if}
  </section>
  <Tools {mcp} {admission}>
    <label class="mid" for="viewer">View as</label>
    <div>
      <Reference id="viewer" reference="consumers" placeholder="Consumer" bind:value={viewer} />
    </div>
  </Tools>
  {#if mcp.servers.length}
    <section class="region">
      <div class="head"><h2>Servers</h2></div>
      <table class="inset">
        <caption class="hidden">Servers</caption>
        <thead>
          <tr>
            <th scope="col">Server</th><th scope="col">Protocol</th>
            <th scope="col" class="flex">Health</th>
          </tr>
        </thead>
        <tbody>
          {#each mcp.servers as { name, route: own, kind, era, health, error }}
            <tr>
              <td>
                <span class="row">
                  <Status is={HEALTH[health]} label={health} />
                  <a class="m cut" href={to("routes", own.id)}>{name}</a>
                </span>
              </td>
              <td>{kind === "rest" ? "REST" : era ? ERAS[era] : "MCP"}</td>
              <td class={["flex wrapped", error ? "bad" : "dim"]}>
                {capitalized(error ?? health)}
              </td>
            </tr>
          {/each}
        </tbody>
      </table>
    </section>
  {/if}
{:else}
  <section class="region">
    <Empty {loading}>
      <p class="dim">
        No ai-mcp-proxy that you can see runs on this route.
        {#if pending.size}This page doesn't include the changes that aren't applied yet.{/if}
      </p>
    </Empty>
  </section>
{/if}
