<script lang="ts">
  import { get, ofAllRows } from "../../api.svelte";
  import { elapsed, grouped } from "../../format";
  import { windowName } from "../../limits";
  import type { Budget } from "../../responses";
  import { to } from "../../router.svelte";
  import { keepFresh, mayHavePeers, nameBy } from "../../state.svelte";
  import Empty from "../lists/Empty.svelte";
  import ResetQuotas from "./ResetQuotas.svelte";

  /** How much of its budgets for language models a consumer has used. */
  let { consumer }: { consumer: string } = $props();

  const UNITS = {
    total_tokens: "Tokens",
    prompt_tokens: "Prompt tokens",
    completion_tokens: "Completion tokens",
    cost: "Cost",
  };
  const PERIODS: Record<number, string> = { 1: "second", 60: "minute", 3_600: "hour" };
  /** From this share on, a budget is nearly used up. */
  const NEAR = 0.8;

  let budgets: Budget[] = $state.raw([]);
  const loading = keepFresh(async () => {
    budgets = (await ofAllRows(() => get(`/consumers/${consumer}/budgets`), null))?.data ?? [];
  }, 15);

  /** A call can cost a fraction of a cent. */
  function amount(value: number): string {
    return grouped(Number(value < 1 ? value.toPrecision(3) : value.toFixed(2)));
  }

  function scopeOf({ route, service, provider, model, shared, strategy }: Budget): string {
    const parts = [
      route ? nameBy("routes", route.id) : service ? nameBy("services", service.id) : "All routes",
      provider,
      model,
      shared && "shared with others",
      strategy === "local" && mayHavePeers() && "on this node",
    ];
    return parts.filter(Boolean).join(" · ");
  }
</script>

{#if budgets.length}
  <section class="region">
    <div class="head">
      <h2>Budgets</h2>
      <ResetQuotas {consumer} />
    </div>
    <table class="inset described">
      <caption class="hidden">Budgets</caption>
      <thead>
        <tr><th scope="col">Budget</th><th scope="col" class="num">Used</th></tr>
      </thead>
      <tbody>
        {#each budgets as budget}
          {const { used, limit, window_size: size, window_type: type, reset } = $derived(budget)}
          {const share = $derived((used ?? 0) / limit)}
          <tr>
            <td class="flex">
              <a class="m" href={to("plugins", budget.plugin.id)}>
                {UNITS[budget.tokens_count_strategy]} per {PERIODS[size] ?? windowName(size)}
              </a>
              <p class="dim cut" title={scopeOf(budget)}>{scopeOf(budget)}</p>
            </td>
            <td class="num">
              <span class={["row actions", { warn: share >= NEAR }]}>
                {used === null ? "Unknown" : amount(used)} of {grouped(limit)}
                <span class="meter wide"><i style:width="{Math.min(100, 100 * share)}%"></i></span>
              </span>
              <p class="dim">
                {type === "fixed" ? `Resets in ${elapsed(reset)}` : `Last ${elapsed(size)}`}
              </p>
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  </section>
{:else}<Empty {loading} title="Budgets" />{/if}
