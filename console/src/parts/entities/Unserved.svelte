<script lang="ts">
  import type { Snippet } from "svelte";
  import { allowed, get } from "../../api.svelte";
  import { labelOf, nameOf } from "../../format";
  import { pageOf } from "../../kinds";
  import { pending } from "../../pending.svelte";
  import type { Entity } from "../../responses";
  import { wordsFor } from "../../routes";
  import { keepFresh } from "../../state.svelte";

  /** Says why a route can't get requests. If it can, the children are shown. */
  let { route, children }: { route: Entity; children?: Snippet } = $props();

  /** Routes with details have an enabled service. */
  const id = $derived(!route.details && route.service?.id);
  let service = $state.raw<Entity | null>(null);
  keepFresh(async () => {
    service = id ? await allowed(get(`/services/${id}`), null) : null;
  });
</script>

{#if route.details?.unserved}
  <p class="note warn gap-x">
    {labelOf(route)} gets no {wordsFor(route).one}s on this node, as {route.details.unserved}.
  </p>
{:else if service?.enabled === false && !pending.affects(service.id, "enabled")}
  <p class="note warn gap-x">
    {labelOf(route)} gets no {wordsFor(route).one}s, as its service
    <a class="m" href={pageOf("services", service)}>{nameOf(service)}</a> is disabled.
  </p>
{:else}{@render children?.()}{/if}
