<script lang="ts">
  import { place, withQuery } from "../../router.svelte";

  /** Links to other pages of a list that starts with the newest entry. `next` is an offset. */
  let { next }: { next?: string } = $props();
</script>

{#if next || place.query.offset}
  <nav class="bar" aria-label="Pages">
    {#if place.query.offset}<a class="btn" href={withQuery({ offset: "" })}>Newest</a>{/if}
    {#if next}<a class="btn" href={withQuery({ offset: next })}>Older</a>{/if}
  </nav>
{/if}
