<script lang="ts">
  import { get, request, type Row } from "../api.svelte";
  import { elapsed, percent, rate } from "../format";
  import { clock } from "../live.svelte";
  import { needs } from "../roles";
  import { to } from "../router.svelte";
  import { keepFresh, sayError, saySaved } from "../state.svelte";
  import { loadTraffic, RECENT, type Series } from "../traffic";
  import Delete from "./Delete.svelte";
  import Empty from "./Empty.svelte";
  import Icon from "./Icon.svelte";
  import Status from "./Status.svelte";
  import TargetTraffic from "./TargetTraffic.svelte";

  /** The targets of an upstream, their health on all nodes, and their requests. */
  let { upstream }: { upstream: Row } = $props();
  const STATES: Record<string, ["ok" | "bad" | "off", string]> = {
    HEALTHY: ["ok", "Healthy"],
    UNHEALTHY: ["bad", "Unhealthy"],
    DNS_ERROR: ["bad", "Name can't be resolved"],
    HEALTHCHECKS_OFF: ["off", "Not checked"],
  };
  let loads: Map<string, Series> = $state.raw(new Map());
  let passed = $state(1);
  let targets: Row[] = $state.raw([]);
  const path = $derived(`/upstreams/${upstream.id}`);
  const query = $derived(`?upstreams=${encodeURIComponent(upstream.name)}&schema=targets`);
  const total = $derived(targets.reduce((sum, target) => sum + weightOf(target), 0));

  const loading = keepFresh(async () => {
    targets = (await get(`${path}?health=1`)).health.targets;
  }, 5);
  keepFresh(async () => {
    const traffic = await loadTraffic("target", { upstream: upstream.id, size: "1000" }, RECENT);
    loads = new Map(traffic.data.map((series) => [series.id, series]));
    passed = traffic.until - traffic.from;
  }, 10);

  /** The state on all nodes. If they disagree, it is a warning. */
  function stateOf({ nodes, healthy_on: healthy }: Row): ["ok" | "warn" | "bad" | "off", string] {
    const states = new Set<string>(nodes.map((each: Row) => each.state));
    const [first = "HEALTHCHECKS_OFF"] = states;
    if (states.size < 2) return STATES[first] ?? ["off", first];
    return ["warn", `Healthy on ${healthy} of ${nodes.length} nodes`];
  }

  /** Unhealthy targets get no requests. */
  function weightOf(target: Row): number {
    return stateOf(target)[0] === "bad" ? 0 : target.weight;
  }

  /** The IP addresses and ports of a target, on all nodes. */
  function addressesOf({ target, nodes }: Row): string[] {
    const found = nodes.flatMap((each: Row) => each.addresses ?? []) as Row[];
    const addresses = found.map(({ ip, port }) => `${ip.includes(":") ? `[${ip}]` : ip}:${port}`);
    return [...new Set([target, ...addresses])].filter((each) =>
      /^(\[.*\]|[\d.]+):\d+$/.test(each),
    );
  }

  /** The requests to all addresses of a target. */
  function loadOf(target: Row): { requests: number; failed: number } {
    const load = { requests: 0, failed: 0 };
    for (const address of addressesOf(target)) {
      load.requests += loads.get(address)?.total.requests ?? 0;
      load.failed += loads.get(address)?.total.failed ?? 0;
    }
    return load;
  }

  /** `connection failed, 2 s ago` */
  function lastCheck({ nodes }: Row): string {
    const checked: Row[] = nodes.filter((each: Row) => each.check);
    const last = checked.sort((a, b) => b.checked_at - a.checked_at)[0];
    return last ? `${last.check}, ${elapsed(clock.now - last.checked_at)} ago` : "–";
  }

  const addresses = $derived(targets.flatMap(addressesOf));
  const unhealthy = $derived(targets.filter((target) => stateOf(target)[0] === "bad"));

  async function run(target: Row, method: string, action: string, body?: Row) {
    try {
      const [, response] = await request(method, `${path}/targets/${target.id}${action}`, body);
      if (body) await saySaved(`Saved ${target.target}`, target.id, response);
    } catch (error) {
      sayError(error);
    }
  }
</script>

<section class="region">
  <div class="head">
    <h2>Targets</h2>
    <a class="btn end" href={to("create", "targets") + query} {@attach needs("create", path)}>
      <Icon name="plus" />Add target
    </a>
  </div>
  {#if targets.length}
    <table class="inset">
      <caption class="hidden">Targets</caption>
      <thead>
        <tr>
          <th scope="col" class="flex">Target</th><th scope="col">Health</th>
          <th scope="col" class="c2">Last check</th>
          <th scope="col" class="num c1">Requests/s</th><th scope="col" class="num c1">Failed</th>
          <th scope="col" class="num c1">Weight</th><th scope="col" class="num c2">Share</th>
          <th scope="col" class="num"><span class="hidden">Actions</span></th>
        </tr>
      </thead>
      <tbody>
        {#each targets as target (target.id)}
          {const [state, label] = $derived(stateOf(target))}
          {const load = $derived(loadOf(target))}
          <tr>
            <td class="flex"><code class={{ bad: state === "bad" }}>{target.target}</code></td>
            <td>
              <span class="row">
                <Status is={state} {label} />{label}
                {#if target.nodes.length > 1}
                  <span class="cells" aria-hidden="true">
                    {#each target.nodes as each}
                      <i
                        class={STATES[each.state]?.[0]}
                        title="{each.name ?? each.id}: {STATES[each.state]?.[1]}"
                      ></i>
                    {/each}
                  </span>
                {/if}
              </span>
            </td>
            <td class="c2 dim">{lastCheck(target)}</td>
            <td class="num c1">{rate(load.requests / passed)}</td>
            <td class="num c1 dim">{percent(load.failed, load.requests)}%</td>
            <td class="num c1">{target.weight}</td>
            <td class="num c2 dim">{total ? Math.round((100 * weightOf(target)) / total) : 0}%</td>
            <td class="num">
              <span class="row actions">
                {#if state === "bad" || state === "warn"}
                  <button
                    type="button"
                    class="link small wide"
                    onclick={() => run(target, "PUT", "/healthy")}
                    {@attach needs("update", path)}
                  >
                    Mark healthy
                  </button>
                {:else if state === "ok"}
                  <button
                    type="button"
                    class="link small wide"
                    onclick={() => run(target, "PUT", "/unhealthy")}
                    {@attach needs("update", path)}
                  >
                    Mark unhealthy
                  </button>
                {/if}
                <button
                  type="button"
                  class="link small"
                  onclick={() => run(target, "PATCH", "", { weight: target.weight ? 0 : 100 })}
                  {@attach needs("update", path)}
                >
                  {target.weight ? "Drain" : "Use again"}
                </button>
                <a
                  class="link small"
                  href={to("edit", "targets", target.id) + query}
                  {@attach needs("update", path)}
                >
                  Edit
                </a>
                <Delete
                  isSmall
                  path="{path}/targets/{target.id}"
                  one="target"
                  row={target}
                  done={() => {}}
                />
              </span>
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  {:else}
    <Empty {loading}>
      <p class="dim">No targets. Services that use this upstream respond with 503.</p>
    </Empty>
  {/if}
</section>
{#if addresses.length}<TargetTraffic
    upstream={upstream.id}
    {addresses}
    unhealthy={unhealthy.flatMap(addressesOf)}
  />{/if}
