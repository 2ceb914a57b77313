<script lang="ts">
  import { allowed, get } from "../../api.svelte";
  import { elapsed, grouped, nameOf } from "../../format";
  import { perWindow } from "../../limits";
  import type { Quota } from "../../responses";
  import { to } from "../../router.svelte";
  import { keepFresh, labelBy, mayHavePeers } from "../../state.svelte";
  import Empty from "../lists/Empty.svelte";
  import ResetQuotas from "./ResetQuotas.svelte";

  /** How much of its rate limits a consumer has used, and a button that resets them. */
  let { consumer }: { consumer: string } = $props();

  /** From this share on, a quota is nearly exhausted. */
  const NEAR = 0.8;

  let quotas: Quota[] = $state.raw([]);
  let missing: string[] = $state.raw([]);
  const loading = keepFresh(async () => {
    const found = await allowed(get(`/consumers/${consumer}/quotas`), null);
    quotas = found?.data.filter(({ used }) => used !== 0) ?? [];
    missing = found?.missing_nodes ?? [];
  }, 15);

  function scopeOf({ route, service, node, credential }: Quota): string {
    const scope = route
      ? labelBy("routes", route)
      : service
        ? labelBy("services", service)
        : "All routes";
    const own = credential && `credential ${nameOf(credential)}`;
    return [scope, own, node && mayHavePeers() && `on ${node.name}`].filter(Boolean).join(" · ");
  }
</script>

{#if quotas.length}
  <section class="region">
    <div class="head">
      <h2>Quotas</h2>
      <ResetQuotas {consumer} />
    </div>
    <table class="inset described">
      <caption class="hidden">Quotas</caption>
      <thead>
        <tr><th scope="col">Limit</th><th scope="col" class="num">Used</th></tr>
      </thead>
      <tbody>
        {#each quotas as quota}
          {const share = $derived((quota.used ?? 0) / quota.limit)}
          <tr>
            <td class="flex">
              <a class="m" href={to("plugins", quota.plugin.id)}>
                {perWindow(quota.limit, quota.window)}
              </a>
              <p class="dim cut">{scopeOf(quota)}</p>
            </td>
            <td class="num">
              <span class={["row actions", { warn: share >= NEAR }]}>
                {quota.used === null ? "Unknown" : grouped(quota.used)} of {grouped(quota.limit)}
                <span class="meter wide"><i style:width="{Math.min(100, 100 * share)}%"></i></span>
              </span>
              <p class="dim">Resets in {elapsed(quota.reset)}</p>
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
    {#if missing.length}<p class="small warn">Without the counts of {missing.join(", ")}</p>{/if}
  </section>
{:else}<Empty {loading} title="Quotas" />{/if}
