<script lang="ts">
  import { get, ofAllRows } from "../../api.svelte";
  import { costOf, count, moment, number, seconds } from "../../format";
  import { rangeCaption, timeRange } from "../../range";
  import type { ModelUsage, ModelUsageCounts } from "../../responses";
  import { to } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { periodOf } from "../../traffic";
  import Empty from "../lists/Empty.svelte";

  /** The tokens and the cost of language models on a route or service, or of a consumer. */
  let { scope, id }: { scope: string; id: string } = $props();

  interface UsageRow {
    name: string;
    detail?: string;
    href?: string;
    usage: ModelUsageCounts;
  }

  /** How many rows a table has at first, and at most. */
  const FEW = 10;
  const MANY = 1_000;
  let size = $state(FEW);

  let found = $state.raw<ModelUsage | null>(null);
  const loading = keepFresh(async () => {
    const query = new URLSearchParams({ [scope]: id, size: `${size}`, ...periodOf(timeRange()) });
    found = await ofAllRows(() => get(`/model-usage?${query}`), null);
  }, 15);

  const models: UsageRow[] = $derived(
    (found?.models ?? []).map(({ model, usage }) => ({
      name: model ? model.name || "Unnamed model" : "Other models",
      detail: model?.provider,
      usage,
    })),
  );
  const callers: UsageRow[] = $derived(
    (found?.callers ?? []).map(({ consumer, credential, address, usage }) => {
      if (credential) return { name: credential, detail: "no consumer", usage };
      if (address) return { name: address, detail: "not authenticated", usage };
      if (!consumer) return { name: "Other clients", detail: "no consumer", usage };
      if (!consumer.name) return { name: consumer.id.slice(0, 8), detail: "deleted", usage };
      return { name: consumer.name, href: to("consumers", consumer.id), usage };
    }),
  );

  const cost = (value: number) => costOf(value, found?.total.cost ?? 0);

  function summary({ calls, prompt_tokens, completion_tokens, cost: spent }: ModelUsageCounts) {
    const parts = [count(calls, "call"), count(prompt_tokens + completion_tokens, "token")];
    return [rangeCaption(), ...parts, spent ? `cost ${cost(spent)}` : "no prices set"].join(" · ");
  }

  /** Why the figures may differ from the provider's. */
  function caveats(usage: ModelUsage): string[] {
    const since = seconds(usage.complete_since ?? 0);
    const estimated = usage.total.estimated_calls;
    return [
      usage.missing_nodes.length > 0 && `Without the calls on ${usage.missing_nodes.join(", ")}.`,
      since > seconds(usage.from) && `One node has only counted since ${moment(since)}.`,
      usage.has_dropped_counts && "Some calls are missing, as a node had no room to count them.",
      estimated > 0 && `The tokens of ${count(estimated, "call")} are estimated.`,
    ].filter((text) => text !== false);
  }
</script>

{#snippet table(subject: string, rows: UsageRow[], total: ModelUsageCounts)}
  {const otherCalls = $derived(rows.reduce((left, row) => left - row.usage.calls, total.calls))}
  <div>
    <table class="inset">
      <caption class="hidden">Tokens and cost by {subject.toLowerCase()}</caption>
      <thead>
        <tr>
          <th scope="col" class="flex">{subject}</th>
          <th scope="col" class="num above-900">Calls</th>
          <th scope="col" class="num">Tokens in</th><th scope="col" class="num">Tokens out</th>
          <th scope="col" class="num">Cost</th>
        </tr>
      </thead>
      <tbody>
        {#each rows as { name, detail, href, usage }}
          <tr>
            <td class="flex" title={name}>
              {#if href}<a class="m" {href}>{name}</a>{:else}<span class="m">{name}</span>{/if}
              {#if detail}<span class="dim">{detail}</span>{/if}
            </td>
            <td class="num above-900">{number(usage.calls)}</td>
            <td class="num">{number(usage.prompt_tokens)}</td>
            <td class="num">{number(usage.completion_tokens)}</td>
            <td class="num">{cost(usage.cost)}</td>
          </tr>
        {/each}
      </tbody>
    </table>
    {#if otherCalls > 0}
      <p class="small dim">
        Others have {count(otherCalls, "call")}.
        {#if size < MANY}
          <button type="button" class="link" onclick={() => (size = MANY)}>Show more</button>
        {/if}
      </p>
    {/if}
  </div>
{/snippet}

{#if found?.total.calls}
  <section class="region rule">
    <div class="head wrap">
      <h2>LLM usage</h2>
      <span class="dim small">{summary(found.total)}</span>
    </div>
    <div class="usage">
      {@render table("Model", models, found.total)}
      {#if scope !== "consumer"}{@render table("Caller", callers, found.total)}{/if}
    </div>
    {#if caveats(found).length}
      <p class={["small", found.missing_nodes.length ? "warn" : "dim"]}>
        {caveats(found).join(" ")}
      </p>
    {/if}
  </section>
{:else}<Empty {loading} title="LLM usage" />{/if}
