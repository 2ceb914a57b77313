<script lang="ts">
  import type { Snippet } from "svelte";
  import { connection, signIn, type ApiError } from "../api.svelte";

  let { brand }: { brand: Snippet } = $props();
  let token = $state("");
  let error = $state("");

  async function submit(event: Event) {
    event.preventDefault();
    error = "";
    try {
      await signIn(token.trim());
    } catch (failure) {
      const { status, message } = failure as ApiError;
      error = status === 401 ? "This token isn't valid" : message;
    }
  }
</script>

<svelte:head>
  {#if !connection.user}<title>Sign in · Troop</title>{/if}
</svelte:head>
<main class="alone">
  <div class="brand">{@render brand()}</div>
  <h1>Sign in</h1>
  {#if connection.user}<p class="mid">Your session has ended. Your edits are kept.</p>{/if}
  <form onsubmit={submit}>
    <label class="label" for="token">Token</label>
    <input
      id="token"
      class="input"
      type="password"
      autocomplete="current-password"
      {@attach (input) => input.focus()}
      required
      aria-invalid={!!error}
      aria-describedby="token-hint"
      bind:value={token}
    />
    {#if error}<p class="err" role="alert">{error}</p>{/if}
    <p class="hint" id="token-hint">
      The token of a user of the Admin API. <code>troop admin create NAME --role super-admin</code> on
      the gateway creates one.
    </p>
    <button class="btn solid">Sign in</button>
  </form>
</main>
