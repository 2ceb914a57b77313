<script lang="ts">
  import { all, allowed } from "../../api.svelte";
  import { capitalized, count, nameOf } from "../../format";
  import { pageOf } from "../../kinds";
  import type { Service, Upstream } from "../../responses";
  import { none } from "../../roles";
  import { keepFresh } from "../../state.svelte";
  import Empty from "../lists/Empty.svelte";

  /** How an upstream chooses and checks its targets, and which services use it. */
  let { upstream }: { upstream: Upstream } = $props();

  let services: Service[] = $state.raw([]);
  const loading = keepFresh(async () => {
    const where = encodeURIComponent(`host=${upstream.name}`);
    services = await allowed(all(`/services?where=${where}&sort=name`), []);
  });

  /** `unhealthy after 3 HTTP failures or 2 timeouts` */
  function thresholds(
    { unhealthy }: Upstream["healthchecks"]["active" | "passive"],
    hasStatus = true,
  ): string {
    const counts: [number, string][] = [
      [hasStatus ? unhealthy.http_failures : 0, "HTTP failure"],
      [unhealthy.tcp_failures, "TCP failure"],
      [unhealthy.timeouts, "timeout"],
    ];
    const texts = counts.filter(([most]) => most).map(([most, one]) => count(most, one));
    return texts.length ? `unhealthy after ${texts.join(" or ")}` : "";
  }

  const active = $derived(upstream.healthchecks.active);
  const interval = $derived(active.healthy.interval || active.unhealthy.interval);
</script>

<section class="region">
  <div class="head"><h2>Load balancing</h2></div>
  <dl class="facts">
    <dt>Algorithm</dt>
    <dd>
      {capitalized(upstream.algorithm)}
      {#if upstream.hash_on !== "none"}by {upstream.hash_on}
      {:else if upstream.algorithm === "sticky-sessions"}with the cookie <code>
          {upstream.sticky_sessions_cookie}
        </code>{/if}
    </dd>
    <dt>Active checks</dt>
    <dd>
      {#if !interval}None
      {:else}
        <code>{active.type.startsWith("http") ? `GET ${active.http_path}` : active.type}</code>
        {[
          `every ${interval} s`,
          active.healthy.interval
            ? thresholds(active, active.type !== "tcp") || "never marks a target unhealthy"
            : "only unhealthy targets",
        ]
          .filter(Boolean)
          .join(" · ")}
      {/if}
    </dd>
    <dt>Passive checks</dt>
    <dd>{capitalized(thresholds(upstream.healthchecks.passive)) || "None"}</dd>
    <dt>Used by</dt>
    <dd>
      {#each services as service, at (service.id)}
        {at ? ", " : ""}<a class="m" href={pageOf("services", service)}>{nameOf(service)}</a>
      {:else}
        <Empty {loading}><span class="dim">{none("No service", "services")}</span></Empty>
      {/each}
    </dd>
  </dl>
</section>
