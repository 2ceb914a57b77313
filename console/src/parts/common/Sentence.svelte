<script lang="ts">
  import { capitalized } from "../../format";
  import type { Problem } from "../../live.svelte";
  import Owner from "./Owner.svelte";

  /** What is wrong, with a link to the entity, and to others that the same change has affected. */
  let { problem, alike }: { problem: Problem; alike: Problem[] } = $props();
  const MAX_NAMED = 3;
  let isWhole = $state(false);
  const named = $derived(isWhole ? alike : alike.slice(0, MAX_NAMED));
  const at = $derived(problem.message.indexOf(problem.name));
  const isNamed = $derived(at >= 0 && problem.name !== "");
</script>

{#if isNamed}
  {capitalized(problem.message.slice(0, at))}<a class="b" href={problem.address}>
    {problem.name}
  </a>{problem.message.slice(at + problem.name.length)}
{:else}<a class="b" href={problem.address}>{capitalized(problem.message)}</a>{/if}
<Owner owner={problem.owner} />
{#if alike.length}
  <span class="mid aside">
    Also
    {#each named as { id, name, address, message }, index (id)}
      {index ? ", " : ""}<a class="m" href={address} title={message}>{name}</a>
    {/each}
    {#if alike.length > named.length}
      <button type="button" class="link" onclick={() => (isWhole = true)}>
        and {alike.length - named.length} more
      </button>
    {/if}
  </span>
{/if}
