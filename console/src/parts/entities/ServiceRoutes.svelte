<script lang="ts">
  import { all } from "../../api.svelte";
  import { disabledRoutes } from "../../bulk";
  import { capitalized, labelOf, rate } from "../../format";
  import { keyOf } from "../../kinds";
  import { limitsOf } from "../../limits";
  import { rangeCaption } from "../../range";
  import type { Entity, Route } from "../../responses";
  import { needs, none } from "../../roles";
  import { to } from "../../router.svelte";
  import { otherConditions, addressesOf } from "../../routes";
  import { keepFresh } from "../../state.svelte";
  import { average, isCutOff, loadOverview, type Traffic } from "../../traffic";
  import Empty from "../lists/Empty.svelte";
  import FailedCell from "../lists/FailedCell.svelte";
  import Icon from "../common/Icon.svelte";
  import RouteName from "../common/RouteName.svelte";

  /** The routes of a service. */
  let { service }: { service: Entity } = $props();
  let routes: Route[] = $state.raw([]);
  let disabled = $state.raw(new Set<string>());

  const loading = keepFresh(async () => {
    const path = `/services/${service.id}/routes?details=1`;
    const [found, ids] = await Promise.all([all<Route>(path), disabledRoutes()]);
    disabled = ids;
    routes = found.sort((a, b) => labelOf(a).localeCompare(labelOf(b)));
  });
  let traffic = $state.raw<Traffic | null>(null);
  keepFresh(async () => (traffic = await loadOverview("route")), 10);
</script>

<section class="region">
  <div class="head">
    <h2>Routes</h2>
    {#if routes.length}<span class="dim small">{rangeCaption()}</span>{/if}
    <a
      class="btn end"
      href="{to('create', 'routes')}?services={encodeURIComponent(keyOf('services', service))}"
      {@attach needs("create", "routes")}
    >
      <Icon name="plus" />Add route
    </a>
  </div>
  {#if routes.length}
    <table class="inset">
      <caption class="hidden">Routes</caption>
      <thead>
        <tr>
          <th scope="col">Route</th>
          <th scope="col">Access</th><th scope="col" class="above-900">Rate limit</th>
          <th scope="col" class="num above-1560">Requests/s</th><th scope="col" class="num">
            Failed
          </th>
        </tr>
      </thead>
      <tbody>
        {#each routes as route (route.id)}
          {const load = $derived(traffic?.data.find((series) => series.id === route.id))}
          {const unknown = $derived("details" in route ? "–" : "Hidden")}
          <tr data-row>
            <td class="wrapped">
              <RouteName {route} {load} isDisabled={!service.enabled || disabled.has(route.id)} />
              <code>
                {route.expression ?? route.paths?.join(", ") ?? addressesOf(route.destinations)}
              </code>
              <span class="dim small">
                {[route.methods ?? [], route.hosts ?? [], otherConditions(route)].flat().join(", ")}
              </span>
            </td>
            <td class="wrapped">
              {route.details ? capitalized(route.details.access.summary) : unknown}
            </td>
            <td class="wrapped above-900">
              {route.details ? (limitsOf(route.details) ?? "None") : unknown}
            </td>
            <td class="num above-1560">
              {load && traffic ? rate(average(traffic, load)) : "–"}
            </td>
            <FailedCell {load} />
          </tr>
        {/each}
      </tbody>
    </table>
    {#if traffic && isCutOff(traffic)}
      <p class="dim small">
        Only the {traffic.data.length} busiest of all routes have metrics. For others, open their pages.
      </p>
    {/if}
  {:else}
    <Empty {loading}>
      <p class="dim">{none("No routes, so the service gets no requests", "routes")}</p>
    </Empty>
  {/if}
</section>
