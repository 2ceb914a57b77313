<script lang="ts">
  import { allowed, connection, get, request } from "../../api.svelte";
  import { accepted } from "../../confirm.svelte";
  import { elapsed, grouped } from "../../format";
  import { perWindow } from "../../limits";
  import type { Quota } from "../../responses";
  import { needs } from "../../roles";
  import { to } from "../../router.svelte";
  import { keepFresh, labelBy, mayHavePeers, say, sayError } from "../../state.svelte";
  import Empty from "../lists/Empty.svelte";

  /** How much of its rate limits a consumer has used, and a button that resets them. */
  let { consumer }: { consumer: string } = $props();

  /** From this share on, a quota is nearly exhausted. */
  const NEAR = 0.8;

  let quotas: Quota[] = $state.raw([]);
  const loading = keepFresh(async () => {
    const found = (await allowed(get(`/consumers/${consumer}/quotas`), null))?.data ?? [];
    quotas = found.filter(({ used }) => used !== 0);
  }, 15);

  function scopeOf({ route, service, node }: Quota): string {
    const scope = route
      ? labelBy("routes", route)
      : service
        ? labelBy("services", service)
        : "All routes";
    return node && mayHavePeers() ? `${scope} · on ${node.name}` : scope;
  }

  async function reset() {
    const effect = "All rate limits and budgets of this consumer start again from zero.";
    if (!(await accepted("Reset quotas", [effect]))) return;
    await request("DELETE", `/consumers/${consumer}/quotas`).then(
      () => say({ text: "Reset the quotas" }),
      sayError,
    );
  }
</script>

{#if quotas.length}
  <section class="region">
    <div class="head">
      <h2>Quotas</h2>
      {#if connection.includesAllRows}
        <button
          type="button"
          class="link small end"
          onclick={reset}
          {@attach needs("delete", `/consumers/${consumer}/quotas`)}
        >
          Reset
        </button>
      {/if}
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
  </section>
{:else}<Empty {loading} title="Quotas" />{/if}
