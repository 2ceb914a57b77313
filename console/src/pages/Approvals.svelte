<script lang="ts">
  import Time from "../parts/common/Time.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Paging from "../parts/lists/Paging.svelte";
  import CallerTabs from "../parts/mcp/CallerTabs.svelte";
  import { loadNewest } from "../parts/mcp/newest.svelte";
  import ReviewCall from "../parts/mcp/ReviewCall.svelte";
  import { visible } from "../parts/mcp/visible";
  import type { McpApproval } from "../responses";
  import { none } from "../roles";

  // The calls of MCP tools that wait for a decision.

  const calls = loadNewest<McpApproval>("/mcp-approvals", () => "status=pending");
  /** The list moves when calls arrive, so a decision is about this copy. */
  let reviewed = $state.raw<McpApproval | null>(null);
</script>

<CallerTabs />
{#if calls.rows.length}
  <table class="callers-list">
    <caption class="hidden">Calls that wait for an approval</caption>
    <thead>
      <tr>
        <th scope="col">Tool</th>
        <th scope="col" class="flex">Caller</th>
        <th scope="col" class="above-900">Approvers</th>
        <th scope="col" class="above-900">Requested</th>
        <th scope="col" class="num"><span class="hidden">Actions</span></th>
      </tr>
    </thead>
    <tbody>
      {#each calls.rows as call (call.id)}
        <tr>
          <td class="m capped"><bdi>{visible(call.tool)}</bdi></td>
          <td class="flex wrapped"><bdi>{visible(call.caller)}</bdi></td>
          <td class="dim capped above-900">{call.approvers.join(", ")}</td>
          <td class="dim above-900"><Time at={call.created_at} /></td>
          <td class="num">
            <button type="button" class="btn" onclick={() => (reviewed = call)}>Review call</button>
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
{:else}
  <div class="void">
    <Empty loading={calls.loading}>
      <h2>{none("No call waits for an approval", "waiting calls", "mcp_approvals")}</h2>
      <p class="mid">
        To have a person check the calls of an MCP tool, give it a rule with
        <code>action: approve</code> in <code>ai-mcp-proxy</code>.
      </p>
    </Empty>
  </div>
{/if}
<Paging next={calls.next} />
{#if reviewed}<ReviewCall call={reviewed} onclose={() => (reviewed = null)} />{/if}
