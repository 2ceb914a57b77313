<script lang="ts">
  import { interleave } from "../../interleave";
  import type { RecentRequest } from "../../responses";
  import { seesPart } from "../../roles";
  import { to } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { loadRequests, resultOf } from "../../traffic";
  import Empty from "../lists/Empty.svelte";
  import RequestTable from "../common/RequestTable.svelte";

  /** The latest errors of a route, service or consumer. Outcomes and reasons share the rows. */
  let { scope, id, isNarrow = false }: { scope: string; id: string; isNarrow?: boolean } = $props();
  const SIZE = 10;
  /** How many requests of each outcome are searched for different reasons. */
  const SEARCHED = 100;
  let requests: RecentRequest[] = $state.raw([]);
  let isHidden = $state(false);

  const loading = keepFresh(async () => {
    const query = `${scope}=${id}&size=${SEARCHED}&outcome=`;
    const pages = await Promise.all(
      ["failed", "canceled", "rejected"].map((outcome) => loadRequests(query + outcome)),
    );
    isHidden = !pages[0];
    const found = pages.flatMap((page) => page ?? []);
    // reasons contain durations and addresses
    const kindOf = (each: RecentRequest) => `${resultOf(each)} ${each.reason?.replace(/\d/g, "")}`;
    const varied = interleave(found, kindOf);
    requests = interleave(varied, (each) => each.outcome)
      .slice(0, isNarrow ? SIZE / 2 : SIZE)
      .sort((a, b) => Date.parse(b.at) - Date.parse(a.at));
  }, 5);
</script>

{#if requests.length}
  <section class="region">
    <div class="head">
      <h2>Recent errors</h2>
      <a class="link small end" href="{to('requests')}?{scope}={id}">Show all</a>
    </div>
    <RequestTable {requests} caption="Recent errors" layout={isNarrow ? "narrow" : "section"} />
  </section>
{:else if isHidden && seesPart()}
  <section class="region">
    <div class="head"><h2>Recent errors</h2></div>
    <p class="dim">Your role only includes the requests of its routes and services</p>
  </section>
{:else}<Empty {loading} title="Recent errors" />{/if}
