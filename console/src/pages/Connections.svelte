<script lang="ts">
  import { apiPath, send } from "../api.svelte";
  import { accepted } from "../confirm.svelte";
  import Time from "../parts/common/Time.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Filter from "../parts/lists/Filter.svelte";
  import Paging from "../parts/lists/Paging.svelte";
  import CallerTabs from "../parts/mcp/CallerTabs.svelte";
  import { loadNewest } from "../parts/mcp/newest.svelte";
  import { visible } from "../parts/mcp/visible";
  import type { UserConnection } from "../responses";
  import { needs, none } from "../roles";
  import { place, to } from "../router.svelte";
  import { nameBy, say, sayError } from "../state.svelte";

  // The accounts that users have connected at MCP servers with `user-login`.

  const search = $derived(place.query.q ?? "");
  const connections = loadNewest<UserConnection>(
    "/user-connections",
    () => search && `user~${search}`,
  );

  /** The field `user` has the URL of the user's issuer, a space, and their ID there. */
  function userOf({ user }: UserConnection): { issuer: string; name: string } {
    const space = user.indexOf(" ");
    return { issuer: user.slice(0, Math.max(space, 0)), name: visible(user.slice(space + 1)) };
  }

  async function disconnect(row: UserConnection) {
    const [{ name }, server] = [userOf(row), nameBy("routes", row.route.id)];
    const effect = `The clients of ${name} can't use ${server} until this user connects again.`;
    if (!(await accepted("Disconnect account", [effect]))) return;

    await send("DELETE", apiPath`/user-connections/${row.id}`).then(
      () => say({ text: `Disconnected ${name} from ${server}` }),
      sayError,
    );
  }
</script>

<CallerTabs />
<div class="bar"><Filter label="Search by user" /></div>
{#if connections.rows.length}
  <table class="callers-list">
    <caption class="hidden">User connections</caption>
    <thead>
      <tr>
        <th scope="col" class="flex">User</th>
        <th scope="col">Server</th>
        <th scope="col" class="above-900">Connected</th>
        <th scope="col" class="num"><span class="hidden">Actions</span></th>
      </tr>
    </thead>
    <tbody>
      {#each connections.rows as row (row.id)}
        {const { issuer, name } = $derived(userOf(row))}
        <tr>
          <td class="flex wrapped"><bdi>{name}</bdi> <span class="dim small">{issuer}</span></td>
          <td class="capped">
            <a class="m" href={to("routes", row.route.id)} title={row.server}>
              {nameBy("routes", row.route.id) || row.server}
            </a>
          </td>
          <td class="dim above-900"><Time at={row.created_at} /></td>
          <td class="num">
            <button
              type="button"
              class="btn"
              onclick={() => disconnect(row)}
              {@attach needs("delete", `/user-connections/${row.id}`)}
            >
              Disconnect
            </button>
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
{:else}
  <div class="void">
    <Empty loading={connections.loading}>
      {#if search}<h2>No connected user matches “{search}”</h2>
      {:else}
        <h2>{none("No user has connected an account", "connections", "user_connections")}</h2>
        <p class="mid">
          To let each user act with their own account at an MCP server, add the plugin
          <code>user-login</code> to its route.
        </p>
      {/if}
    </Empty>
  </div>
{/if}
<Paging next={connections.next} />
