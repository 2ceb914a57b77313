<script lang="ts">
  /**
   * A name or path that loses its middle if it doesn't fit, as similar ones differ at the end. CSS
   * repeats that end, so the text stays whole for copying and for screen readers.
   */
  let { text }: { text: string } = $props();

  /** The last word with its separator, unless that is long. */
  const LAST_WORD = /[-_./ ][^-_./ ]{1,9}[-_./ ]?$/u;
  const LAST_CHARACTERS = /.{1,6}$/u;

  let whole: HTMLElement | undefined = $state();
  let room = $state(0);
  const end = $derived.by(() => {
    const last = (text.match(LAST_WORD) ?? text.match(LAST_CHARACTERS))?.[0];
    return room && whole && whole.scrollWidth > room ? last : undefined;
  });
</script>

<span class="shortened" data-end={end} title={end && text} bind:clientWidth={room}>
  <span class="cut" bind:this={whole}>{text}</span>
</span>
