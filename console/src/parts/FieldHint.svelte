<script lang="ts">
  import { apiPath, post, type ApiError } from "../api.svelte";

  /** The gateway's suggestion for an unknown field. `name` is that of a plugin or vault. */
  let { schema, name, field }: { schema: string; name?: string; field: string } = $props();

  /** How long to wait for more typing, in milliseconds. */
  const PAUSE = 500;
  let hint = $state("");

  $effect(() => {
    const asked = field;
    const nested = asked.split(".").reduceRight((inner, key) => ({ [key]: inner }), {});
    const body = { name, ...nested };
    hint = "";
    const timer = setTimeout(() => {
      post(apiPath`/schemas/${schema}/validate`, body).catch((error: ApiError) => {
        if (error.status === 400 && asked === field) hint = error.body.hint;
      });
    }, PAUSE);
    return () => clearTimeout(timer);
  });
</script>

{#if hint}<p class="mid" role="status">{hint}</p>{/if}
