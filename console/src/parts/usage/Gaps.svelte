<script lang="ts">
  import { count, joined, utc } from "../../format";
  import type { UsageReport } from "../../responses";

  /** Says what an incomplete report may lack. */
  let { report }: { report: UsageReport } = $props();

  const MAX_NAMED = 3;

  const reasons = $derived.by(() => {
    const { gaps, missing_nodes: missing } = report;
    const all = gaps.map(({ node, since }) =>
      node ? `what ${node} has counted after ${utc(since)}` : `a damaged file from ${utc(since)}`,
    );
    if (missing.length) all.unshift(`the latest counts of ${missing.join(", ")}`);
    const others = all.splice(MAX_NAMED).length;
    return others ? [...all, `the counts in ${count(others, "more gap")}`] : all;
  });
</script>

<p class="note warn" role="status">
  <b>This report is incomplete.</b> It may lack {joined(reasons)}.
</p>
