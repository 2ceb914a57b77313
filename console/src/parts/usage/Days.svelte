<script lang="ts">
  import { DAY } from "../../format";
  import type { UsageReport } from "../../responses";
  import { dayName, measuresOf } from "./reports.svelte";

  /** A month's report by day, as bars. Each measure has a scale of its own. */
  let { report }: { report: UsageReport } = $props();

  const LONGEST_MONTH = 31;
  /** Days from one label to the next. */
  const WEEK = 7;

  const days = $derived.by(() => {
    const first = Date.parse(report.from);
    const all = Array.from({ length: LONGEST_MONTH }, (_, at) => new Date(first + at * DAY * 1000));
    return all
      .filter((date, at) => date.getUTCDate() === at + 1)
      .map((date) => date.toISOString().split("T")[0]);
  });
  const rows = $derived(new Map(report.data.map((row) => [row.day, row])));

  const lanes = $derived(
    measuresOf(report).map(({ name, of, text }) => {
      const values = days.map((day) => (rows.has(day) ? of(rows.get(day)!) : 0));
      const total = of(report.total);
      return {
        name,
        values,
        total,
        max: Math.max(...values),
        text: (value: number) => text(value, total),
      };
    }),
  );
</script>

<div class="lanes daily">
  {#each lanes as { name, values, total, max, text } (name)}
    <div class="lane">
      <p class="number">
        <b>{text(total)}</b>
        <span>{name}{max ? ` · up to ${text(max)} a day` : ""}</span>
      </p>
      <div class="days" role="img" aria-label="{name} by day">
        {#each values as value, at}
          <span title={days[at] <= report.until ? `${dayName(days[at])}: ${text(value)}` : null}>
            {#if value}<i style:height="{(100 * value) / max}%"></i>{/if}
          </span>
        {/each}
      </div>
    </div>
  {/each}
  <div class="days dim small" aria-hidden="true">
    {#each days.keys() as at}<span>{at % WEEK ? "" : at + 1}</span>{/each}
  </div>
  <div class="hidden">
    <table>
      <caption>Usage by day</caption>
      <thead>
        <tr>
          <th scope="col">Day</th>
          {#each lanes as { name }}<th scope="col">{name}</th>{/each}
        </tr>
      </thead>
      <tbody>
        {#each days.filter((day) => day <= report.until) as day, at (day)}
          <tr>
            <th scope="row">{dayName(day)}</th>
            {#each lanes as { values, text }}<td>{text(values[at])}</td>{/each}
          </tr>
        {/each}
      </tbody>
    </table>
  </div>
</div>
