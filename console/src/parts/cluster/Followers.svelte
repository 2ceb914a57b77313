<script lang="ts">
  import { get } from "../../api.svelte";
  import { ago, capitalized, count, duration, grouped, number } from "../../format";
  import type { Follower, FollowerList } from "../../responses";
  import { keepFresh } from "../../state.svelte";
  import { loadByNode, rateOfNode, type Traffic } from "../../traffic";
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

  let traffic = $state.raw<Traffic | null>(null);
  /** By ID. `cpuPercent` is for the time since the previous sample, so the first one has none. */
  type Sample = NonNullable<Follower["usage"]> & { at: number; cpuPercent?: number };
  let samples: Record<string, Sample | undefined> = $state.raw({});

  keepFresh(async () => {
    const listed = (await get("/cluster/status?usage=1")).followers?.data ?? [];
    const at = performance.now() / 1000;
    samples = Object.fromEntries(
      listed.map(({ id, usage }) => [id, usage && nextSample({ ...usage, at }, samples[id])]),
    );
    if (listed.length) traffic = await loadByNode(listed);
  }, 5);

  function nextSample(sample: Sample, previous?: Sample): Sample {
    // A follower that has restarted counts from zero again.
    if (!previous || sample.cpu_seconds < previous.cpu_seconds) return sample;
    const busy = (sample.cpu_seconds - previous.cpu_seconds) / (sample.at - previous.at);
    return { ...sample, cpuPercent: Math.min(100, (100 * busy) / sample.cores) };
  }
</script>

<section class={["region rule followers", { caption: rows.length }]}>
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
        <th scope="col" class="num above-900">Requests/s</th>
        <th scope="col" class="num above-900">CPU</th>
        <th scope="col" class="num above-1320">Memory</th>
        <th scope="col" class="num">Last seen</th>
      </tr>
    </thead>
    <tbody>
      {#each rows as each}
        {const sample = $derived(samples[each.id])}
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
          <td class="num above-900">
            {rateOfNode({ ...each, alive: each.lag !== null }, traffic)}
          </td>
          <td class="num above-900">
            {sample?.cpuPercent === undefined ? "–" : `${number(sample.cpuPercent)}%`}
          </td>
          <td class="num above-1320">{sample ? `${number(sample.memory / 2 ** 20)} MiB` : "–"}</td>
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
