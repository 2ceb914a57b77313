<script lang="ts">
  import { labeledKey, maybeSecret, ownerOf, shareable, UUID } from "../keys";
  import { mayFindKeys } from "../roles";
  import { go, place, replace, to, withQuery } from "../router.svelte";
  import { sayError } from "../state.svelte";
  import Icon from "./Icon.svelte";

  /** A search field. Its text is in the address, as `q`. A pasted key opens its owner instead. */
  interface Props {
    label: string;
    /** What people paste here, besides names. */
    expects?: "key" | "fingerprint";
    /** Whether it gets the focus when the page opens. */
    isFocused?: boolean;
    /** Called on Enter, if there is a text. */
    submit?: () => void;
  }
  let { label, expects, isFocused = false, submit }: Props = $props();

  const URL_START = /^\s*https?:\/\//;
  /** Tells generated keys from names and paths such as `/api/v2/orders-export`. */
  const GENERATED = /[a-z\d]{16}|^[^/~].*[A-Z]/;

  let input: HTMLInputElement;
  /** A pasted text that may contain a key, but has no known owner. */
  let withheld = $state("");

  async function paste(event: ClipboardEvent) {
    const text = event.clipboardData?.getData("text").trim() ?? "";
    if (URL_START.test(text) || (expects === "fingerprint" && /^[\da-f]{64}$/i.test(text))) return;
    const words = text.split(/[\s"':,;]+/).filter(maybeSecret);
    const key = labeledKey(text) ?? words.find((word) => expects === "key" || GENERATED.test(word));
    const mayBeKey = expects === "key" ? /^\S+$/.test(text) : maybeSecret(text) || UUID.test(text);
    if (!key && !mayBeKey) return;
    event.preventDefault();
    withheld = "";
    try {
      // a key can itself contain a separator
      let owner = await ownerOf(key ?? text);
      if (key && key !== text && mayBeKey) owner ??= await ownerOf(text);
      if (!input?.isConnected) return;
      if (owner) return go(to("consumers", owner.id));
      if (key) withheld = text;
    } catch (failure) {
      sayError(failure);
    }
    if (!key && input?.isConnected) insert(text);
  }

  function insert(text: string) {
    input.setRangeText(text, input.selectionStart ?? 0, input.selectionEnd ?? 0, "end");
    input.focus();
    search();
  }

  function search() {
    const text = input.value;
    withheld = "";
    replace(withQuery({ q: URL_START.test(text) ? shareable(text.trim()) : text }));
  }
</script>

<label class="filter">
  <Icon name="search" />
  <input
    type="search"
    data-filter
    placeholder={label}
    aria-label={label}
    value={place.query.q ?? ""}
    bind:this={input}
    oninput={search}
    onpaste={paste}
    onkeydown={({ key, isComposing }) => {
      if (key === "Enter" && !isComposing && place.query.q?.trim()) submit?.();
    }}
    {@attach (input) => void (isFocused && setTimeout(() => input.focus()))}
  />
  <kbd>/</kbd>
</label>
{#if withheld}
  <p class="mid" role="status">
    {mayFindKeys() ? "No consumer has this key." : "Your role can't search by key."}
    <button type="button" class="link" onclick={() => insert(withheld)}>
      Search for it as a name
    </button>
  </p>
{/if}
