<script lang="ts">
  import { mayRevert } from "../../roles";
  import { toast } from "../../state.svelte";
  import { undoLast } from "../../undo";
  import Icon from "./Icon.svelte";

  /** How long a message is shown, in milliseconds. */
  const SHOWN = 10_000;

  const dismiss = () => (toast.message = null);

  /** A message stays while it has the pointer or the focus. */
  function expire(element: HTMLElement) {
    const timer = setInterval(() => element.matches(":hover, :focus-within") || dismiss(), SHOWN);
    return () => clearInterval(timer);
  }
</script>

<div class="toasts" role="status">
  {#key toast.message}
    {#if toast.message}
      <div class={["toast", { error: toast.message.isError }]} {@attach expire}>
        <span>{toast.message.text}</span>
        {#if toast.message.undo && mayRevert()}
          <button type="button" onclick={undoLast}>Undo<kbd>Z</kbd></button>
        {/if}
        <button type="button" class="dismiss" aria-label="Dismiss" onclick={dismiss}>
          <Icon name="cross" />
        </button>
      </div>
    {/if}
  {/key}
</div>
