<script lang="ts">
  import { get } from "../../api.svelte";
  import { capitalized } from "../../format";
  import { pending } from "../../pending.svelte";
  import type { RecentRequest, Reference, RequestList } from "../../responses";
  import { to } from "../../router.svelte";
  import { keepFresh } from "../../state.svelte";
  import { reasonOf, resultOf } from "../../traffic";
  import Empty from "../lists/Empty.svelte";
  import Time from "../common/Time.svelte";

  /** The consumers in the recent requests of a route or service. */
  let { scope, id }: { scope: string; id: string } = $props();

  /** The requests of each consumer, the newest first. */
  let callers: (RecentRequest & { consumer: Reference })[][] = $state.raw([]);

  const loading = keepFresh(async () => {
    if (pending.creates(id)) return;
    // in one list, a scanner's 401s would displace the requests of consumers
    const address = `/requests?${scope}=${id}&size=1000&outcome=`;
    const pages = await Promise.all(
      ["ok", "failed", "canceled", "rejected"].map((outcome) =>
        get<RequestList>(address + outcome),
      ),
    );
    const found = pages.flatMap((page) => page.data);
    const known = found
      .flatMap(({ consumer, ...request }) => (consumer ? { ...request, consumer } : []))
      .sort((a, b) => Date.parse(b.at) - Date.parse(a.at));
    callers = [...Map.groupBy(known, (each) => each.consumer.id).values()];
  }, 15);
</script>

<section class="region">
  <div class="head wrap">
    <h2>Recent consumers</h2>
    <span class="dim small">From errors and a sample of other requests</span>
  </div>
  {#if callers.length}
    <table class="inset">
      <caption class="hidden">Recent consumers</caption>
      <thead>
        <tr>
          <th scope="col">Consumer</th><th scope="col" class="flex">Last error</th>
          <th scope="col" class="num">Last seen</th>
        </tr>
      </thead>
      <tbody>
        {#each callers as requests (requests[0].consumer.id)}
          {const { consumer, at } = $derived(requests[0])}
          {const wrong = $derived(
            requests.find(({ outcome }) => ["failed", "rejected"].includes(outcome)),
          )}
          <tr data-row>
            <td>
              <a class="m" href={to("consumers", consumer.id)}>
                {consumer.name ?? consumer.id.slice(0, 8)}
              </a>
            </td>
            <td class="flex">
              {#if wrong}
                <a href={to("requests", wrong.id)}>
                  <b class={wrong.outcome === "failed" ? "bad" : "warn"}>{resultOf(wrong)}</b>
                  {capitalized(reasonOf(wrong))}
                </a>
              {:else}<span class="dim">None</span>{/if}
            </td>
            <td class="num dim"><Time {at} /></td>
          </tr>
        {/each}
      </tbody>
    </table>
  {:else}<Empty {loading}><p class="dim">No recent request has a consumer</p></Empty>{/if}
</section>
