<script lang="ts">
  import { apiPath, connection, send, type ApiError } from "../../api.svelte";
  import type { McpApproval } from "../../responses";
  import { needs } from "../../roles";
  import { say } from "../../state.svelte";
  import Time from "../common/Time.svelte";
  import { visible } from "./visible";

  /** Shows a whole call of a tool, and approves or denies it. */
  let { call, onclose }: { call: McpApproval; onclose: () => void } = $props();

  const DECISIONS = [
    { status: "approved", action: "Approve call", done: "Approved" },
    { status: "denied", action: "Deny call", done: "Denied" },
  ];
  const GONE = "This request has expired, or somebody else has approved it and the call has run.";
  const UNREADABLE =
    "Your role doesn't include the arguments, or they can't be decrypted. You can't approve this call.";

  let dialog: HTMLDialogElement;
  let error = $state("");
  let isBusy = $state(false);
  const path = $derived(apiPath`/mcp-approvals/${call.id}`);

  async function decide(status: string, done: string) {
    [isBusy, error] = [true, ""];
    try {
      // A later request for the same call has the same ID, and only the nonce tells them apart.
      await send("PATCH", path, { status, nonce: call.nonce });
      say({ text: `${done} the call of ${visible(call.tool)}` });
      dialog?.close();
    } catch (failure) {
      const { status, message } = failure as ApiError;
      error = status === 404 ? GONE : message;
      connection.changes++;
    }
    isBusy = false;
  }
</script>

<dialog
  class="large"
  bind:this={dialog}
  aria-label="Review call"
  {onclose}
  {@attach (own) => own.showModal()}
>
  <!-- The focus starts at the top, so that long arguments are read from their beginning. -->
  <!-- svelte-ignore a11y_autofocus -->
  <h2 tabindex="-1" autofocus>Approve this call?</h2>
  <dl class="facts">
    <dt>Caller</dt>
    <dd><bdi>{visible(call.caller)}</bdi></dd>
    <dt>Tool</dt>
    <dd><bdi class="m">{visible(call.tool)}</bdi></dd>
    <dt>Requested</dt>
    <dd><Time at={call.created_at} /></dd>
    <dt class="whole">Arguments</dt>
    <dd class="whole">
      {#if call.arguments}<pre class="arguments">{visible(call.arguments)}</pre>
      {:else}<p class="note warn">{UNREADABLE}</p>{/if}
    </dd>
  </dl>
  <p class="mid">
    The caller has written the arguments. If you approve, exactly this call can run once.
  </p>
  {#if error}<p class="note bad" role="alert">{error}</p>{/if}
  <p class="row wrap buttons">
    {#each DECISIONS as { status, action, done }}
      <button
        type="button"
        class={["btn", { solid: status === "approved" }]}
        disabled={isBusy || (status === "approved" && !call.arguments)}
        onclick={() => decide(status, done)}
        {@attach needs("update", path)}
      >
        {action}
      </button>
    {/each}
    <button type="button" class="btn plain" onclick={() => dialog.close()}>Cancel</button>
  </p>
</dialog>
