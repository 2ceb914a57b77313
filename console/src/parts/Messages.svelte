<script lang="ts">
  import { mayRevert } from "../roles";
  import { messages, undoLast } from "../state.svelte";
</script>

<div class="toasts" role="status">
  {#each messages.list as { text, undo, isError }}
    <div class={["toast", { error: isError }]}>
      <span>{text}</span>
      {#if undo && mayRevert()}<button type="button" onclick={undoLast}>
          Undo<kbd>Z</kbd>
        </button>{/if}
    </div>
  {/each}
</div>
