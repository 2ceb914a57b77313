<script lang="ts">
  import { copy } from "../document";

  /** A button that copies a text, which is only made when it is needed. */
  let { text, label }: { text: () => string; label: string } = $props();
  let result = $state("");

  async function run() {
    result = await copy(text()).then(
      () => "Copied",
      () => "Copy failed",
    );
    setTimeout(() => (result = ""), 2000);
  }
</script>

<button type="button" class="link small" onclick={run}>{result || label}</button>
