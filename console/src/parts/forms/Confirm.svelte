<script lang="ts">
  import { asked } from "../../confirm.svelte";

  function close({ currentTarget }: { currentTarget: HTMLDialogElement }) {
    asked.question?.answer(currentTarget.returnValue);
    asked.question = null;
  }
</script>

{#if asked.question}
  {const { action, effects, other } = $derived(asked.question)}
  <dialog aria-label={action} onclose={close} {@attach (dialog) => dialog.showModal()}>
    <h2>{action}?</h2>
    {#each effects as effect}<p class="note warn">{effect}</p>{/each}
    <form class="row wrap" method="dialog">
      <button class={["btn", { risk: !other }]} value="yes">{action}</button>
      {#if other}<button class="btn risk" value="other">{other}</button>{/if}
      <!-- svelte-ignore a11y_autofocus -->
      <button class="btn plain" autofocus>Cancel</button>
    </form>
  </dialog>
{/if}
