<script lang="ts">
  import { shareable } from "../keys";
  import { place, replace, withQuery } from "../router.svelte";
  import Icon from "./Icon.svelte";

  /** A search field. Its text is in the address, as `q`. */
  interface Props {
    label: string;
    /** Takes pasted texts that must not be in the address, and returns whether it has. */
    takePasted?: (text: string) => Promise<boolean>;
    /** Whether it gets the focus when the page opens. */
    isFocused?: boolean;
  }
  let { label, takePasted, isFocused = false }: Props = $props();

  async function paste(event: ClipboardEvent & { currentTarget: HTMLInputElement }) {
    const text = event.clipboardData?.getData("text").trim() ?? "";
    if (!takePasted || !text || /\s/.test(text)) return;
    event.preventDefault();
    const input = event.currentTarget;
    if (await takePasted(text)) return;
    input.setRangeText(text, input.selectionStart ?? 0, input.selectionEnd ?? 0, "end");
    replace(withQuery({ q: input.value }));
  }

  function search(event: Event & { currentTarget: HTMLInputElement }) {
    const text = event.currentTarget.value;
    replace(withQuery({ q: /^\s*https?:\/\//.test(text) ? shareable(text.trim()) : text }));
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
    oninput={search}
    onpaste={paste}
    {@attach (input) => void (isFocused && setTimeout(() => input.focus()))}
  />
  <kbd>/</kbd>
</label>
