<script lang="ts">
  import {
    expiryOf,
    generatedKeyIn,
    identify,
    isUrl,
    mayContainKey,
    mayStartKey,
    shareable,
  } from "../../credentials";
  import type { SearchHit } from "../../responses";
  import { go, place, replace, searchPrivately, to, withQuery } from "../../router.svelte";
  import { say } from "../../state.svelte";
  import { afterPause } from "../../typing";
  import Icon from "../common/Icon.svelte";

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

  let input: HTMLInputElement;
  /** A pasted text that may contain a key, but has no known owner. */
  let withheld = $state("");
  let note = $state("");

  async function paste(event: ClipboardEvent) {
    const text = event.clipboardData?.getData("text").trim() ?? "";
    if (isUrl(text)) {
      event.preventDefault();
      return insert(shareable(text));
    }
    if (expects === "fingerprint" && /^[\da-f]{64}$/i.test(text)) return;
    if (expects !== "key" && !mayContainKey(text)) return;
    event.preventDefault();
    withheld = "";
    const { owner, refusal } = await identify(text);
    if (!input?.isConnected) return;
    if (owner) show(owner);
    else if (refusal) [withheld, note] = [text, refusal];
    else insert(text);
  }

  function show(owner: SearchHit) {
    go(to("consumers", owner.id));
    if (owner.expired_at) say({ text: expiryOf(owner) });
  }

  function insert(text: string) {
    input.setRangeText(text, input.selectionStart ?? 0, input.selectionEnd ?? 0, "end");
    input.focus();
    search();
  }

  let cancelLookup = () => {};

  /** A text that grows into a key is treated as if it had been pasted. */
  function type() {
    const text = input.value;
    cancelLookup();
    if (isUrl(text) || expects === "fingerprint") return search();
    if (!generatedKeyIn(text)) {
      withheld = "";
      return mayStartKey(text) ? searchPrivately(text) : search();
    }
    // A text that has been accepted as a name can be edited.
    if (generatedKeyIn(place.query.q ?? "")) return search();

    cancelLookup = afterPause(async (isCurrent) => {
      const { owner, refusal } = await identify(text.trim());
      if (!isCurrent() || !input?.isConnected) return;
      if (!owner && !refusal) return search();

      input.value = "";
      search();
      if (owner) show(owner);
      else [withheld, note] = [text, refusal!];
    });
  }

  function search() {
    const text = input.value;
    withheld = "";
    replace(withQuery({ q: isUrl(text) ? shareable(text.trim()) : text }));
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
    oninput={type}
    onpaste={paste}
    onkeydown={({ key, isComposing }) => {
      if (key === "Enter" && !isComposing && place.query.q?.trim()) submit?.();
      // the browser clears a text first
      if (key === "Escape" && !input.value) input.blur();
    }}
    {@attach (input) => void (isFocused && setTimeout(() => input.focus()))}
  />
  <kbd>/</kbd>
</label>
{#if withheld}
  <p class="mid" role="status">
    {note}
    <button type="button" class="link" onclick={() => insert(withheld)}>
      Search for it as a name
    </button>
  </p>
{/if}
