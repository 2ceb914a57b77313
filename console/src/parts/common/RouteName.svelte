<script lang="ts">
  import type { Snippet } from "svelte";
  import { labelOf } from "../../format";
  import { pageOf } from "../../kinds";
  import { problemOf } from "../../live.svelte";
  import type { Route } from "../../responses";
  import { mostlyFails, type Series } from "../../traffic";
  import Shortened from "./Shortened.svelte";
  import Status from "./Status.svelte";
  import Waiting from "../forms/Waiting.svelte";
  import { ownerOf } from "../../owners";
  import Owner from "./Owner.svelte";

  /** A route in a table: its status and a link. */
  interface Props {
    route: Route;
    /** Whether its service is disabled. */
    isDisabled: boolean;
    /** Its requests, if it has any. */
    load?: Series;
    /** False if the table has more room for the Kubernetes object in another column. */
    namesOwner?: boolean;
    children?: Snippet;
  }
  let { route, isDisabled, load, namesOwner = true, children }: Props = $props();
  const problem = $derived(problemOf(route.id));
</script>

<span class="row">
  {#if isDisabled}<Status is="off" label="disabled" />
  {:else if problem}<Status is={problem.is} label={problem.is === "bad" ? "failing" : "warning"} />
  {:else if route.details?.unserved}
    <span title="It gets no traffic on this node, as {route.details.unserved}.">
      <Status is="warn" label="no port leads to it" />
    </span>
  {:else if load && mostlyFails(load.total)}
    <Status is="warn" label="most requests have failed" />
  {:else}<Status is="ok" label="enabled" />{/if}
  <a class="m cut" href={pageOf("routes", route)}>
    <Shortened text={labelOf(route)} />
  </a>
  <Waiting id={route.id} />
  {#if namesOwner}<Owner owner={ownerOf(route)} />{/if}
  {@render children?.()}
</span>
