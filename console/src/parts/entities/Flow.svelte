<script lang="ts">
  import { allowed, apiPath, get } from "../../api.svelte";
  import {
    capitalized,
    count,
    duration,
    moment,
    mostFrequent,
    number,
    percent,
    rate,
    seconds,
    targetHealth,
    timeOfDay,
  } from "../../format";
  import { idOf } from "../../json";
  import { summaryOf } from "../../limits";
  import { rangeCaption, timeRange } from "../../range";
  import type {
    EffectivePlugin,
    Entity,
    RecentRequest,
    RequestCounts,
    Service,
    Upstream,
  } from "../../responses";
  import { to } from "../../router.svelte";
  import { keepFresh, node } from "../../state.svelte";
  import { average, loadRequests, type Traffic, reasonOf } from "../../traffic";
  import { wordsFor } from "../../routes";

  /** The way of requests through the plugins to the upstream, to scale. Those that are rejected or
   * fail leave where that happens. */
  interface Props {
    /** `route` or `service`. */
    scope: string;
    row: Entity;
    service: Service | null;
    traffic: Traffic;
    /** During an incident: when it began, and what its alert has counted. */
    since?: number;
    counts?: RequestCounts;
  }
  let { scope, row, service, traffic, since, counts }: Props = $props();

  interface Step {
    name: string;
    text: string;
    address?: string;
    losses: Loss[];
  }
  interface Loss {
    share: number;
    status: number;
    reason: string;
    isFailure: boolean;
  }

  const MAX_PLUGINS = 4;
  /** In pixels: the height of all requests, the least that is visible, and the space for the
   * branches. */
  const [HEIGHT, THIN, SPACE] = [34, 2, 58];
  const COLUMN = 100;

  const words = $derived(wordsFor(row));

  let plugins: EffectivePlugin[] = $state.raw([]);
  let latest: RecentRequest[] = $state.raw([]);
  const sample = $derived(latest.filter(({ at }) => seconds(at) >= traffic.from));
  /** The ID of each plugin in the sample, by name. */
  const ids: Record<string, string> = $state({});
  let upstream = $state.raw<Upstream | null>(null);

  async function pluginsOf(route: string): Promise<EffectivePlugin[]> {
    const found = await allowed(get(`/routes/${route}/effective`), { plugins: [] });
    return found.plugins.filter((plugin) => plugin.id);
  }

  keepFresh(async () => {
    if (scope === "route") plugins = await pluginsOf(row.id);
  }, 30);
  const end = $derived(timeRange().isLive ? 0 : traffic.until);
  keepFresh(async () => {
    // an offset is a time in milliseconds and an ID
    const offset = end ? `&offset=${end * 1000}.0` : "";
    const query = `${scope}=${row.id}${offset}&size=1000&outcome=`;
    const [rejected, failed] = await Promise.all(
      ["rejected", "failed"].map((outcome) => loadRequests(query + outcome)),
    );
    latest = [...(rejected ?? []), ...(failed ?? [])];
    if (scope === "route") return;
    // requests only name their plugin, so it is looked up on the route of the latest one
    for (const [name, [{ route }]] of Map.groupBy(latest, ({ plugin }) => plugin)) {
      if (name && route) ids[name] = idOf((await pluginsOf(route.id)).find((p) => p.name === name));
    }
  }, 10);
  keepFresh(async () => {
    const host = service?.host;
    // an upstream's name can't be an IP address
    const isName = host && !/^\d+(\.\d+){3}$|:/.test(host);
    upstream = isName
      ? await get<Upstream>(apiPath`/upstreams/${host}?details=1`).catch(() => null)
      : null;
  }, 15);

  /** `0.02 ms`: most plugins take microseconds. */
  function latency(milliseconds: number): string {
    if (milliseconds < 0.005) return "<0.01 ms";
    return `${milliseconds < 1 ? milliseconds.toFixed(2) : number(milliseconds)} ms`;
  }

  const total = $derived({ ...traffic.data[0].total, ...counts });

  /** How many requests have failed or were rejected, and those whose reasons are known. */
  function ofOutcome(isFailure: boolean): {
    all: number;
    alike: RecentRequest[];
    isEstimate: boolean;
  } {
    const alike = sample.filter((request) => (request.outcome === "failed") === isFailure);
    const all = isFailure ? total.failed - total.unanswered : total.rejected;
    // the two are loaded at different times
    return { all, alike, isEstimate: alike.length > 0 && alike.length < 0.9 * all };
  }

  /** Nodes keep few requests per second, so each stands for others in the same interval. */
  function scaleOf(
    alike: RecentRequest[],
    isFailure: boolean,
  ): (requests: RecentRequest[]) => number {
    const stepOf = ({ at }: RecentRequest) =>
      Math.floor((seconds(at) - traffic.from) / traffic.step);
    const steps = Map.groupBy(alike, stepOf);
    const points = traffic.data[0].points[isFailure ? "failed" : "rejected"];
    const weight = (step: number) => Math.max(1, (points?.[step] ?? 0) / steps.get(step)!.length);
    return (requests) => requests.reduce((sum, request) => sum + weight(stepOf(request)), 0);
  }

  /** The user may not see single requests, or none are kept any longer. */
  function unexplained(size: number, isFailure: boolean): Loss {
    const reason = isFailure ? "failed" : "rejected";
    return { share: size / total.requests, status: 0, reason, isFailure };
  }

  /** The requests that left at a plugin, or at the upstream. What is known of the latest stands for
   * all. */
  function lossesAt(plugin: string | null): Loss[] {
    if (!total?.requests) return [];
    const losses: Loss[] = [false, true].flatMap((isFailure) => {
      const { all, alike } = ofOutcome(isFailure);
      const own = alike.filter((request) => request.plugin === plugin);
      if (all && !alike.length && isFailure && !plugin) return [unexplained(all, true)];
      if (!own.length || !all) return [];
      const weigh =
        alike.length < all ? scaleOf(alike, isFailure) : (some: RecentRequest[]) => some.length;
      const share = (requests: RecentRequest[]) =>
        (weigh(requests) / weigh(alike)) * (all / total.requests);
      const usual = mostFrequent(own, "status");
      const [status, reason] = [usual[0].status, reasonOf(mostFrequent(usual, "reason")[0])];
      const rest = own.filter((request) => request.status !== status);
      const statuses = [...new Set(rest.map((request) => request.status))].join(", ");
      return [
        {
          share: share(usual),
          status: words.hasStatus ? status : 0,
          reason: reason.replace(`${plugin}: `, ""),
          isFailure,
        },
        {
          share: share(rest),
          status: 0,
          reason: words.hasStatus ? statuses : "other reasons",
          isFailure,
        },
      ].filter((loss) => loss.share);
    });
    if (plugin || !total.unanswered) return losses;
    return [...losses, { ...unexplained(total.unanswered, true), reason: "unanswered" }];
  }

  const steps: Step[] = $derived.by(() => {
    const known: Step[] = plugins.map((plugin) => ({
      name: plugin.name,
      text: plugin.latency == null ? summaryOf(plugin) : latency(plugin.latency),
      address: to("plugins", idOf(plugin)),
      losses: lossesAt(plugin.name),
    }));
    const others = new Set(sample.flatMap((request) => request.plugin ?? []));
    for (const name of others) {
      if (!known.some((step) => step.name === name)) {
        const address = ids[name] && to("plugins", ids[name]);
        known.push({
          name,
          text: scope === "route" ? `In earlier ${words.one}s` : "",
          address,
          losses: lossesAt(name),
        });
      }
    }
    const priorities = node.info?.plugins.available_on_server ?? {};
    known.sort((a, b) => (priorities[b.name]?.priority ?? 0) - (priorities[a.name]?.priority ?? 0));
    // those that let requests pass are only shown if there is room
    const room = MAX_PLUGINS - known.filter((step) => step.losses.length).length;
    let othersShown = 0;
    const shown = known.filter((step) => step.losses.length || othersShown++ < room);
    const successful = total.requests - total.client_errors - total.failed;
    return [
      {
        name: capitalized(`${words.one}s`),
        text: `${rate(average(traffic, traffic.data[0]))}/s`,
        losses:
          total.rejected && sample.every(({ outcome }) => outcome === "failed")
            ? [unexplained(total.rejected, false)]
            : [],
      },
      ...shown,
      ...(service
        ? [
            {
              name: service.host,
              text: upstream ? targetHealth(upstream.details) : `Port ${service.port}`,
              address: upstream ? to("upstreams", service.host) : undefined,
              losses: lossesAt(null),
            },
          ]
        : []),
      {
        name: words.isStream ? "Forwarded" : "Responses",
        text: total.p50 === null ? "" : `p50 ${duration(total.p50)}`,
        losses: [
          { share: successful / total.requests, status: 0, reason: "successful", isFailure: false },
        ],
      },
    ];
  });

  /** The remaining requests as a band that gets thinner, and the others as branches. */
  const shapes = $derived.by(() => {
    let bottom = HEIGHT;
    const edge: string[] = [];
    const branches: { path: string; isFailure: boolean }[] = [];
    steps.slice(0, -1).forEach((step, at) => {
      for (const { share, isFailure } of step.losses) {
        const [x, thickness] = [at * COLUMN, Math.max(THIN, share * HEIGHT)];
        const [above, below] = [Math.max(1, bottom - thickness), bottom];
        const [near, far] = [x + 20, x + 20 + Math.max(1.5, thickness / 2)];
        const outer = `M${x} ${above}H${x + 8}C${x + 17} ${above} ${far} ${below} ${far} ${SPACE}`;
        const inner = `H${near}C${near} ${below + 7} ${x + 15} ${below} ${x + 8} ${below}H${x}Z`;
        branches.push({ path: outer + inner, isFailure });
        edge.unshift(`V${above}H${x}V${below}`);
        bottom = above;
      }
    });
    return { band: `M0 0H${steps.length * COLUMN}V${bottom}${edge.join("")}H0Z`, branches };
  });
</script>

{#if total?.requests}
  <section class="region">
    <div class="head wrap">
      <h2>{capitalized(words.one)} flow</h2>
      <span class="dim small">
        {since ? `Since ${moment(since)}` : rangeCaption()} · {count(
          total.requests,
          words.one,
        )}{scope === "route" ? "" : ` · plugins appear if they reject ${words.one}s`}
      </span>
    </div>
    <ol class="flow" style:--n={steps.length}>
      {#each steps as { name, text, address, losses }, at}
        <li style:--i={at + 1}>
          <p class="step">
            {#if address}<a class="m cut" href={address}>{name}</a>{:else}<b class="m cut">
                {name}
              </b>{/if}
            <span class="cut">{text}</span>
          </p>
          <p class="loss">
            {#each losses as { share, status, reason, isFailure }}
              <span title={reason}>
                <b class={["m", { bad: isFailure }]}>{percent(share, 1)}%</b>
                {status ? `${status} ·` : ""}
                {reason}
              </span>
            {/each}
          </p>
        </li>
      {/each}
      <li class="pipe" aria-hidden="true">
        <svg viewBox="0 0 {steps.length * COLUMN} {SPACE}" preserveAspectRatio="none">
          <path class="band" d={shapes.band} />
          {#each shapes.branches as { path, isFailure }}
            <path class={isFailure ? "failed" : "rejected"} d={path} />
          {/each}
        </svg>
      </li>
    </ol>
    {#each ["rejected", "failed"] as outcome}
      {const { all, alike, isEstimate } = $derived(ofOutcome(outcome === "failed"))}
      {#if isEstimate}
        <p class="mid small">
          Estimated from {number(alike.length)} of {count(all, `${outcome} ${words.one}`)}, the
          first at {timeOfDay(alike.at(-1)!.at)}. The others may have had different reasons.
        </p>
      {/if}
    {/each}
  </section>
{/if}
