<script lang="ts">
  import { ago, capitalized, count, duration, grouped } from "../../format";
  import type { Follower, FollowerList } from "../../responses";
  import Status from "../common/Status.svelte";

  /** The followers of all members. The gateway lists those that need attention first. */
  let { followers }: { followers: FollowerList } = $props();

  const FIRST_ROWS = 10;
  const SHAPES: Record<Follower["state"], "bad" | "warn" | "ok" | "off"> = {
    behind: "warn",
    gone: "bad",
    current: "ok",
    stopped: "off",
  };
  const STATES = ["current", "behind", "gone", "stopped"] as const;

  let isExpanded = $state(false);
  const total = $derived(STATES.reduce((sum, state) => sum + followers[state], 0));
  const rows = $derived(isExpanded ? followers.data : followers.data.slice(0, FIRST_ROWS));
  const summary = $derived(
    STATES.filter((state) => followers[state])
      .map((state) => `${grouped(followers[state])} ${state}`)
      .join(", "),
  );
</script>

<section class="region rule followers">
  <div class="head">
    <h2>Followers</h2>
    <span class={["small", followers.behind || followers.gone ? "warn" : "dim"]}>
      {summary || "None has connected"}
    </span>
  </div>
</section>
{#if rows.length}
  <table class="members">
    <caption class="hidden">Followers</caption>
    <thead>
      <tr>
        <th scope="col">Follower</th>
        <th scope="col">State</th>
        <th scope="col" class="flex above-900">Address</th>
        <th scope="col" class="above-900">Member</th>
        <th scope="col" class="above-1320">Version</th>
        <th scope="col" class="num above-900">Lag</th>
        <th scope="col" class="num">Last seen</th>
      </tr>
    </thead>
    <tbody>
      {#each rows as each}
        <tr>
          <td class="name">
            <span class="row">
              <Status is={SHAPES[each.state]} label={each.state} />
              <b class="m cut">{each.name}</b>
              {#if each.read_only}<span class="chip wide">Read-only</span>{/if}
            </span>
          </td>
          <td>{capitalized(each.state)}</td>
          <td class="flex above-900">
            <span class="dim">{each.address}</span>
            {#if each.last_error}
              <p class="bad small" style:white-space="normal">{each.last_error}</p>
            {/if}
          </td>
          <td class="above-900">{each.member.name}</td>
          <td class="above-1320">{each.version}</td>
          <td class="num above-900">{each.lag === null ? "–" : duration(each.lag)}</td>
          <td class="num dim">{ago(each.last_seen)}</td>
        </tr>
      {/each}
    </tbody>
  </table>
{/if}
{#if total > rows.length}
  <p class="pad small dim">
    {count(total - rows.length, "other follower")}.
    {#if followers.data.length > rows.length}
      <button type="button" class="link small" onclick={() => (isExpanded = true)}>
        Show more
      </button>
    {:else}<code>troop cluster status --json</code> lists all.{/if}
  </p>
{/if}
