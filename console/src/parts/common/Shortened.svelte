<script lang="ts">
  /** A name or path that loses its middle if it doesn't fit, as similar ones differ at the end. */
  let { text }: { text: string } = $props();

  /** Shorter texts always fit. */
  const MIN_LENGTH = 13;
  /** The last word with its separator, unless that is long. */
  const LAST_WORD = /[-_./ ][^-_./ ]{1,9}[-_./ ]?$/u;
  const LAST_CHARACTERS = /.{6}$/u;

  const end = $derived(
    text.length >= MIN_LENGTH && (text.match(LAST_WORD) ?? text.match(LAST_CHARACTERS))?.[0],
  );
</script>

{#if end}
  <span class="shortened" title={text}>
    <span class="cut">{text.slice(0, -end.length)}</span><span>{end}</span>
  </span>
{:else}{text}{/if}
