<script lang="ts">
  import { get, allowed, request, writes, type Row } from "../../api.svelte";
  import { confirmed, stillAccepted } from "../../confirm.svelte";
  import { effectsOfMarking } from "../../effects";
  import { capitalized, duration, elapsed, isBelowThreshold, percent, rate } from "../../format";
  import { keyOf } from "../../kinds";
  import { clock } from "../../clock.svelte";
  import { rangeName } from "../../range";
  import type { TargetHealth, TargetOnNode, Upstream } from "../../responses";
  import { needs } from "../../roles";
  import { go, to } from "../../router.svelte";
  import { keepFresh, sayError, saySaved } from "../../state.svelte";
  import {
    addressesOf,
    CURRENT,
    loadOf,
    loadTargets,
    mostlyFails,
    type Series,
    recordedTime,
  } from "../../traffic";
  import Delete from "../forms/Delete.svelte";
  import Empty from "../lists/Empty.svelte";
  import HealthEvents from "./HealthEvents.svelte";
  import Icon from "../common/Icon.svelte";
  import Status from "../common/Status.svelte";
  import TargetTraffic from "../charts/TargetTraffic.svelte";
  import Timeline from "../charts/Timeline.svelte";
  import { described } from "../charts/timeline";
  import Waiting from "../forms/Waiting.svelte";
  import { ownerOf } from "../../owners";

  /** The targets of an upstream, their health on all nodes, and their requests. */
  let { upstream }: { upstream: Upstream } = $props();
  const STATES: Record<string, ["ok" | "bad" | "off", string]> = {
    HEALTHY: ["ok", "Healthy"],
    UNHEALTHY: ["bad", "Unhealthy"],
    DNS_ERROR: ["bad", "Name can't be resolved"],
    HEALTHCHECKS_OFF: ["off", "Not checked"],
  };
  let loads: Series[] = $state.raw([]);
  let passed = $state(1);
  let targets: TargetHealth[] = $state.raw([]);
  let hasChecks = $state(false);
  /** Whether too few targets are healthy for any of them to get requests. */
  let isDown = $state(false);
  let missing: string[] = $state.raw([]);
  /** The ID of the target whose nodes are listed. */
  let opened = $state("");
  const path = $derived(`/upstreams/${upstream.id}`);
  const targetsPath = $derived(`${path}/targets`);
  const query = $derived(`?upstreams=${encodeURIComponent(keyOf("upstreams", upstream))}`);
  const total = $derived(targets.reduce((sum, target) => sum + weightOf(target), 0));

  const loading = keepFresh(async () => {
    const { health, details } = await get<Upstream>(`${path}?health=1&details=1`);
    if (!health) return;
    isDown = isBelowThreshold(details);
    targets = health.targets.sort((a, b) =>
      a.target.localeCompare(b.target, "en", { numeric: true }),
    );
    for (const { nodes } of targets) nodes.sort((a, b) => a.name.localeCompare(b.name));
    [hasChecks, missing] = [health.checks, health.missing_nodes ?? []];
  }, 5);
  keepFresh(async () => {
    const traffic = await loadTargets(upstream.id, CURRENT);
    loads = traffic.data;
    passed = recordedTime(traffic);
  }, 5);

  /** The state on all nodes. If they disagree, it is a warning. */
  function stateOf(target: TargetHealth): ["ok" | "warn" | "bad" | "off", string] {
    const { nodes, healthy_on: healthy } = target;
    const states = new Set<string>(nodes.map((each) => each.state));
    const [first = "HEALTHCHECKS_OFF"] = states;
    if (states.size > 1) return ["warn", `Healthy on ${healthy} of ${nodes.length} nodes`];
    const state = STATES[first] ?? ["off", first];
    if (state[0] === "bad") return state;
    // targets stay in use unless checks count their kind of failure
    if (mostlyFails(loadOf(target, loads))) return ["warn", "Most requests have failed"];
    return first === "HEALTHY" && !upstream.details?.checks_connections ? ["off", "In use"] : state;
  }

  /** What a target can be marked as. Both, if the nodes disagree. */
  function marksOf({ nodes, healthy_on: healthy }: TargetHealth): string[] {
    if (!healthy) return ["healthy"];
    return healthy < nodes.length ? ["healthy", "unhealthy"] : ["unhealthy"];
  }

  /** Unhealthy targets get no requests. */
  function weightOf(target: TargetHealth): number {
    return isDown || stateOf(target)[0] === "bad" ? 0 : target.weight;
  }

  /** `Connection failed · 2 s ago`, `200 · 3 ms · 2 s ago`. Problems come first. */
  function lastCheck(nodes: TargetOnNode[]): string {
    const rank = (each: TargetOnNode) => Number(each.state === "UNHEALTHY");
    const time = (each: TargetOnNode) => each.checked_at ?? 0;
    const checked = nodes.filter((each) => each.check);
    const last = checked.sort((a, b) => rank(b) - rank(a) || time(b) - time(a))[0];
    if (!last?.check) return "";
    const took = last.check_responded ? ` · ${duration(last.check_ms ?? 0)}` : "";
    return `${capitalized(last.check)}${took} · ${elapsed(clock.now - time(last))} ago`;
  }

  /** `Unhealthy: timeout, 5 min ago` */
  function lastTransition({ state, addresses }: TargetOnNode): string {
    const all = addresses.flatMap((address) => address.transitions ?? []);
    const last = all.sort((a, b) => a.at - b.at).at(-1);
    const isCurrent = last && state === (last.healthy ? "HEALTHY" : "UNHEALTHY");
    if (!isCurrent) return STATES[state]?.[1] ?? state;
    const text = described({ healthy: last.healthy, cause: last.cause });
    return `${capitalized(text)} · ${elapsed(clock.now - last.at)} ago`;
  }

  const isClustered = $derived(targets.some((target) => target.nodes.length > 1));
  const addresses = $derived(targets.flatMap(addressesOf));
  const unhealthy = $derived(targets.filter((target) => stateOf(target)[0] === "bad"));

  /** The weight that a target had before it was drained. 0 if the history doesn't say. */
  async function formerWeight(target: TargetHealth): Promise<number> {
    const { data } = await allowed(get(`/changes?id=${target.id}&size=1`), { data: [] });
    if (writes.divert || !data.length) return 0;
    const { rows } = await get(`/changes/${data[0].id}?size=1000`);
    return rows.find(({ id }) => id === target.id)?.before?.weight ?? 0;
  }

  /** Drains a target, or restores its weight. If that is unknown, asks for one. */
  async function toggle(target: TargetHealth) {
    if (target.weight) return run(target, "PATCH", "", { weight: 0 });
    const weight = await formerWeight(target).catch(() => 0);
    if (weight) await run(target, "PATCH", "", { weight });
    else go(to("edit", "targets", target.id) + query);
  }

  async function run(target: TargetHealth, method: string, action: string, body?: Row) {
    try {
      const address = `${targetsPath}/${target.id}${action}`;
      const question = `${body?.weight ? "Stop draining" : "Drain"} ${target.target}`;
      if (body && !(await confirmed(question, [method, address, body]))) return;
      if (action === "/unhealthy") {
        const preview = () => effectsOfMarking(upstream.id, target.id);
        if (!(await stillAccepted("Mark unhealthy", preview))) return;
      }
      const [, response] = await request(method, address, body);
      if (body) await saySaved(`Saved ${target.target}`, target.id, response);
    } catch (error) {
      sayError(error);
    }
  }
</script>

<section class="region">
  <div class="head">
    <h2>Targets</h2>
    {#if targets.length}<span class="dim small wide">Requests: last {elapsed(passed)}</span>{/if}
    {#if missing.length}<span class="warn small">Without {missing.join(", ")}</span>{/if}
    {#if !ownerOf(upstream)}<a
        class="btn end"
        href={to("create", "targets") + query}
        {@attach needs("create", targetsPath)}
      >
        <Icon name="plus" />Add target
      </a>{/if}
  </div>
  {#if isDown}
    <p class="note bad">
      Requests fail with 503 until more than {upstream.healthchecks.threshold}% of the weight is
      healthy, which is the threshold of this upstream.
    </p>
  {/if}
  {#each upstream.details?.warnings ?? [] as { message }}<p class="note warn wrapped">
      {message}
    </p>{/each}
  {#if targets.length}
    <table class="inset">
      <caption class="hidden">Targets</caption>
      <thead>
        <tr>
          <th scope="col">Target</th>
          {#if isClustered}<th scope="col" class="above-900">Nodes</th>{/if}
          <th scope="col" class="flex above-900">
            {hasChecks && rangeName() ? `Last ${rangeName()}` : "Health"}
          </th>
          <th scope="col" class="above-1320">Last check</th>
          <th scope="col" class="num above-900">Requests/s</th><th
            scope="col"
            class="num above-900"
          >
            Failed
          </th>
          <th scope="col" class="num above-900">Weight</th><th scope="col" class="num above-1320">
            Share
          </th>
          <th scope="col" class="num"><span class="hidden">Actions</span></th>
        </tr>
      </thead>
      <tbody>
        {#each targets as target (target.id)}
          {const [state, label] = $derived(stateOf(target))}
          {const load = $derived(loadOf(target, loads))}
          <tr>
            <td>
              <button
                type="button"
                class="row disclosure"
                aria-expanded={opened === target.id}
                onclick={() => (opened = opened === target.id ? "" : target.id)}
              >
                <Status is={state} {label} />
                <code class={["cut", { bad: state === "bad" }]}>{target.target}</code>
                <Waiting id={target.id} />
              </button>
            </td>
            {#if isClustered}
              <td class="above-900">
                <span class="cells" role="img" aria-label={label}>
                  {#each target.nodes as each}
                    <i
                      class={STATES[each.state]?.[0]}
                      title="{each.name}: {STATES[each.state]?.[1]}"
                    ></i>
                  {/each}
                </span>
              </td>
            {/if}
            <td class="flex above-900">
              {#if hasChecks && target.nodes.some((each) => each.addresses.length)}
                <Timeline {target} nodes={target.nodes} />
              {:else}<span class={state === "bad" ? "bad" : "dim"}>{label}</span>{/if}
            </td>
            <td class={["above-1320 check", state === "bad" || state === "warn" ? state : "dim"]}>
              {lastCheck(target.nodes) || "–"}
            </td>
            <td class="num above-900">{rate(load.requests / passed)}</td>
            <td class="num above-900 dim">{percent(load.failed, load.requests)}%</td>
            <td class="num above-900">{target.weight}</td>
            <td class="num above-1320 dim">
              {total ? Math.round((100 * weightOf(target)) / total) : 0}%
            </td>
            <td class="num">
              {#if !ownerOf(upstream)}<span class="row actions">
                  <button
                    type="button"
                    class="link small"
                    onclick={() => toggle(target)}
                    {@attach needs("update", targetsPath)}
                  >
                    {target.weight ? "Drain" : "Use again"}
                  </button>
                  <a
                    class="link small"
                    href={to("edit", "targets", target.id) + query}
                    {@attach needs("update", targetsPath)}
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
                </span>{/if}
            </td>
          </tr>
          {#if opened === target.id}
            <tr class="opened">
              <td colspan={isClustered ? 9 : 8}>
                <ul aria-label="{target.target} on each node">
                  {#each target.nodes as each (each.id)}
                    <li>
                      <b class="m cut">{each.name}</b>
                      <Timeline {target} nodes={[each]} />
                      <span class={{ bad: STATES[each.state]?.[0] === "bad" }}>
                        {lastTransition(each)}
                      </span>
                      <span class="dim">
                        {each.check ? `Last check: ${lastCheck([each])}` : "No active check yet"}
                      </span>
                    </li>
                  {/each}
                </ul>
                {#if hasChecks}
                  <div class="row">
                    {#each marksOf(target) as action}
                      <button
                        type="button"
                        class="btn"
                        onclick={() => run(target, "PUT", `/${action}`)}
                        {@attach needs("update", targetsPath)}
                      >
                        Mark {action}
                      </button>{/each}
                  </div>
                {/if}
              </td>
            </tr>
          {/if}
        {/each}
      </tbody>
    </table>
  {:else}
    <Empty {loading}>
      <p class="dim">No targets. Services that use this upstream respond with 503.</p>
    </Empty>
  {/if}
</section>
<div class="beside">
  {#if addresses.length}
    <TargetTraffic upstream={upstream.id} {addresses} unhealthy={unhealthy.flatMap(addressesOf)} />
  {/if}
  {#if hasChecks && targets.length}<HealthEvents {targets} />{/if}
</div>
