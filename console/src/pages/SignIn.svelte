<script lang="ts">
  import { onMount, type Snippet } from "svelte";
  import { connection, renewIfDue, signIn, type ApiError } from "../api.svelte";
  import { capitalized } from "../format";
  import { beginSignIn, rejected, wasAskedToSignIn } from "../provider.svelte";

  let { brand }: { brand: Snippet } = $props();
  let token = $state("");
  let error = $state("");

  function useProvider() {
    connection.signInProblem = null;
    if (connection.signInUrl) void beginSignIn(connection.signInUrl);
  }

  onMount(() => {
    if (wasAskedToSignIn() && !connection.user) useProvider();

    // A session that is only waiting for the provider goes on when the provider is back.
    const timer = setInterval(() => void (document.hidden || renewIfDue()), 1_000);
    return () => clearInterval(timer);
  });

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
  {#if connection.signInUrl}
    <button type="button" class="btn solid" onclick={useProvider} {@attach (own) => own.focus()}>
      Continue with single sign-on
    </button>
    {#if connection.signInProblem}
      {const { message, hint } = $derived(connection.signInProblem)}
      <div role="alert">
        <p class="err">{capitalized(message)}</p>
        {#if hint}<p class="hint">{capitalized(hint)}</p>{/if}
      </div>
      {#if rejected.logoutUrl}<p><a href={rejected.logoutUrl}>Use another account</a></p>{/if}
    {/if}
    <h2>Or use a token</h2>
  {/if}
  <form onsubmit={submit}>
    <label class="label" for="token">Token</label>
    <input
      id="token"
      class="input"
      type="password"
      autocomplete="current-password"
      {@attach (input) => void (connection.signInUrl || input.focus())}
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
    <button class={["btn", !connection.signInUrl && "solid"]}>Sign in</button>
  </form>
</main>
