<script lang="ts">
  import type { Snippet } from "svelte";
  import { count, duration, nameOf, number } from "../../format";
  import { perWindow } from "../../limits";
  import type { ConsumerAccess, McpOverview, McpTool } from "../../responses";
  import { needs } from "../../roles";
  import Approve from "./Approve.svelte";

  /** The tools of a route, or those in one consumer's list. The children are in the heading. */
  interface Props {
    mcp: McpOverview;
    /** Whether the consumer gets through the route, if that is known. */
    admission?: ConsumerAccess;
    children: Snippet;
  }
  let { mcp, admission, children }: Props = $props();

  const PAGE = 100;
  let size = $state(PAGE);
  let approve: ReturnType<typeof Approve>;

  const isUnapproved = ({ pin, digest }: McpTool) => !!digest && !!pin && pin.state !== "approved";
  const isDenied = $derived(admission?.result === "denied");
  const tools = $derived(
    mcp.tools
      .filter(({ allowed }) => allowed !== false && !isDenied)
      .sort((a, b) => Number(isUnapproved(b)) - Number(isUnapproved(a))),
  );
  const unapproved = $derived(tools.slice(0, size).filter(isUnapproved));

  /** `staff or admins`, for each list that a caller must pass after the route's plugins. */
  function rightsOf({ acls }: McpTool): string[] {
    if (acls.some(({ allow }) => allow?.length === 0)) return ["Nobody"];

    const lists = acls.flatMap(({ allow, deny }) => [
      ...(allow?.length ? [allow.join(" or ")] : []),
      ...(deny?.length ? [`not ${deny.join(", ")}`] : []),
    ]);
    const entrance = mcp.endpoint
      ? "Those with access to the route"
      : "Those with access to a listener";
    return lists.length ? lists : [entrance];
  }

  /** `20/min per consumer in admins` */
  function limitsOf({ limits }: McpTool): string[] {
    return limits.map(({ limit, window_size, identifier, consumer_group: group, tool }) => {
      const whose = identifier ? ` per ${identifier === "ip" ? "IP address" : identifier}` : "";
      const members = group ? ` in ${group}` : "";
      return perWindow(limit, window_size) + whose + members + (tool ? "" : " for all tools");
    });
  }
</script>

<section class="region">
  <div class="head wrap" style:row-gap="var(--s2)">
    <h2>Tools</h2>
    <span class="dim small">Calls since each node last started</span>
    {#if unapproved.length > 1}
      <button
        type="button"
        class="btn"
        onclick={() => approve.open(unapproved)}
        {@attach needs("update", "plugins")}
      >
        Review {count(unapproved.length, "tool")}
      </button>
    {/if}
    <div class="row end">{@render children()}</div>
  </div>
  {#if mcp.consumer}
    {const isSure = $derived(
      admission?.result === "allowed" && tools.every(({ allowed }) => allowed),
    )}
    <p class="note" role="status">
      {nameOf(mcp.consumer)}
      {#if isDenied}can't call this route: {admission?.reason ?? "no access"}.
      {:else}
        sees {isSure ? "" : "at most "}{number(tools.length)} of
        {count(mcp.tools.length, "tool")}{isSure ? "" : ", depending on the request"}.
      {/if}
    </p>
  {/if}
  {#if tools.length}
    <table class="inset described">
      <caption class="hidden">Tools</caption>
      <thead>
        <tr>
          <th scope="col">Tool</th>
          <th scope="col" class="above-900">Who can call it</th>
          <th scope="col" class="above-900">Limits</th>
          <th scope="col" class="num">Calls</th><th scope="col" class="num">Errors</th>
          <th scope="col" class="num above-900">Rejected</th>
          <th scope="col" class="num above-1320">Mean latency</th>
        </tr>
      </thead>
      <tbody>
        {#each tools.slice(0, size) as tool}
          <tr>
            <td class="flex">
              <span class="row wrap">
                <b class="b cut">{tool.name}</b>
                {#if isUnapproved(tool)}
                  <span class="chip warn">{tool.pin?.state === "new" ? "New" : "Changed"}</span>
                  <button type="button" class="link small" onclick={() => approve.open([tool])}>
                    Review<span class="hidden"> {tool.name}</span>
                  </button>
                {/if}
              </span>
              <p class="dim cut" title={tool.description}>{tool.description}</p>
              <p class="dim cut below-900">Callers: {rightsOf(tool).join(" and ")}</p>
            </td>
            <td class="above-900">
              {#each rightsOf(tool) as text, at}<p class="cut" title={text}>
                  {at ? "and " : ""}{text}
                </p>{/each}
            </td>
            <td class="above-900">
              {#each limitsOf(tool) as text}<p class="cut" title={text}>{text}</p>
              {:else}<span class="dim">None</span>{/each}
            </td>
            <td class="num">{number(tool.calls)}</td>
            <td class={["num", { dim: !tool.errors }]}>{number(tool.errors)}</td>
            <td class={["num above-900", { dim: !tool.rejected }]}>{number(tool.rejected)}</td>
            <td class="num above-1320">
              {tool.latency_ms === null ? "–" : duration(tool.latency_ms)}
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
    {#if tools.length > size}
      <p><button type="button" class="link" onclick={() => (size += PAGE)}>Show more</button></p>
    {/if}
  {:else if !mcp.tools.length}<p class="dim">Tools appear once a client has listed them.</p>{/if}
  {#if mcp.missing_nodes.length}
    <p class="small warn">Without the calls through {mcp.missing_nodes.join(", ")}</p>
  {/if}
  <Approve bind:this={approve} />
</section>
