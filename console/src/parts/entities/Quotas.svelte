<script lang="ts">
  import { allowed, connection, get } from "../../api.svelte";
  import { DAY, elapsed, grouped, nameOf } from "../../format";
  import { perWindow } from "../../limits";
  import type { Quota } from "../../responses";
  import { needs } from "../../roles";
  import { to } from "../../router.svelte";
  import { keepFresh, labelBy, mayHavePeers } from "../../state.svelte";
  import Empty from "../lists/Empty.svelte";
  import Credit from "./Credit.svelte";
  import ResetQuotas from "./ResetQuotas.svelte";

  /** How much of its rate limits a consumer has used, and buttons that reset or credit them. */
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

  /** The quota whose form is open. The list changes meanwhile. */
  let credited = $state.raw<Quota | null>(null);

  /** Teams can't credit anything, as limits can be shared. */
  function canBeCredited({ window, unit, credential, node }: Quota): boolean {
    return connection.includesAllRows && window >= DAY && !unit && !credential && !node;
  }

  function scopeOf({ quota, unit, route, service, node, credential }: Quota): string {
    const scope = route
      ? labelBy("routes", route)
      : service
        ? labelBy("services", service)
        : "All routes";
    const own = credential && `credential ${nameOf(credential)}`;
    const where = node && mayHavePeers() && `on ${node.name}`;
    return [quota && `Quota ${quota}`, unit, scope, own, where].filter(Boolean).join(" · ");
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
              <p class="dim">
                Resets in {elapsed(quota.reset)}
                {#if canBeCredited(quota)}
                  ·
                  <button
                    type="button"
                    class="link"
                    onclick={() => (credited = quota)}
                    {@attach needs("update", `/consumers/${consumer}/quotas`)}
                  >
                    Credit<span class="hidden">{` ${perWindow(quota.limit, quota.window)}`}</span>
                  </button>
                {/if}
              </p>
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
    {#if missing.length}<p class="small warn">Without the counts of {missing.join(", ")}</p>{/if}
  </section>
{:else}<Empty {loading} title="Quotas" />{/if}
{#if credited}<Credit {consumer} quota={credited} onclose={() => (credited = null)} />{/if}
