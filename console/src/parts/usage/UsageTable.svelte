<script lang="ts">
  import { capitalized, nameOf, number } from "../../format";
  import type { UsageReport, UsageRow } from "../../responses";
  import { to } from "../../router.svelte";
  import { labelBy } from "../../state.svelte";
  import { dayName, MANY_ROWS, measuresOf } from "./reports.svelte";

  /** The rows of a report. Phones only have room for requests and one more column. */
  interface Props {
    report: UsageReport;
    /** What the rows tell apart, such as `consumer`. */
    by: string;
    /** Whether the last day of use is that column. */
    isAboutLastUse?: boolean;
    showMore: () => void;
  }
  let { report, by, isAboutLastUse = false, showMore }: Props = $props();

  const measures = $derived(measuresOf(report));
  const isOptional = (at: number) => at > 0 && (isAboutLastUse || at < measures.length - 1);

  /** There is no name for the requests without a consumer, a group or a tool. */
  function subjectOf(row: UsageRow): { name?: string | null; href?: string } {
    const { consumer, route, outcome } = row;
    if (consumer) {
      // without any name, it is deleted or hidden from the user
      const hasPage = consumer.name ?? consumer.custom_id;
      return { name: nameOf(consumer), href: hasPage ? to("consumers", consumer.id) : undefined };
    }
    if (route) return { name: labelBy("routes", route), href: to("routes", route.id) };
    return { name: outcome ? capitalized(outcome) : (row.group ?? row.tool) };
  }
</script>

<table class="inset">
  <caption class="hidden">Usage by {by}</caption>
  <thead>
    <tr>
      <th scope="col" class="flex">{capitalized(by)}</th>
      {#each measures as { name }, at}
        <th scope="col" class={["num", { "above-900": isOptional(at) }]}>{name}</th>
      {/each}
      <th scope="col" class={["num", { "above-900": !isAboutLastUse }]}>Last used</th>
    </tr>
  </thead>
  <tbody>
    {#each report.data as row}
      {const { name, href } = $derived(subjectOf(row))}
      <tr data-row={href && ""}>
        <td class="flex" title={name}>
          {#if href}<a class="m" {href}>{name}</a>
          {:else if name}<span class="m">{name}</span>
          {:else}<span class="dim">No {by}</span>{/if}
        </td>
        {#each measures as { of, text }, at}
          <td class={["num", { "above-900": isOptional(at) }]}>
            {text(of(row), of(report.total))}
          </td>
        {/each}
        <td class={["num dim", { "above-900": !isAboutLastUse }]}>{dayName(row.last_used)}</td>
      </tr>
    {/each}
  </tbody>
</table>
{#if report.rows > report.data.length}
  <p class="small dim">
    The {number(report.data.length)} busiest of {number(report.rows)}. The CSV file has all.
    {#if report.data.length < MANY_ROWS}
      <button type="button" class="link" onclick={showMore}>Show more</button>
    {/if}
  </p>
{/if}
