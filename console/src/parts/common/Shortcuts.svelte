<script lang="ts">
  import { go, isCovered, to } from "../../router.svelte";
  import { undoLast } from "../../undo";

  /** Keys for people who don't want to use a mouse. */
  let { search }: { search: () => void } = $props();

  const SECTIONS: Record<string, string> = {
    o: "",
    s: "services",
    u: "upstreams",
    c: "consumers",
    p: "plugins",
    k: "certificates",
    r: "requests",
    h: "changes",
    n: "cluster",
  };
  const HELP = [
    ["Ctrl K", "Search"],
    ["E", "Explain a request"],
    ["N", "New service"],
    ["/", "Filter the list"],
    ["J K", "Next and previous row"],
    ["Enter", "Open the row"],
    ["X", "Select the row"],
    ["A", "Actions for the selected rows"],
    ["Esc", "Clear the selection, or go back"],
    ["Ctrl Enter", "Save"],
    ["Z", "Undo your last change in this tab"],
    ["T", "Time range"],
    ["G, then O S U C P K R H N", "Go to a section"],
    ["?", "This list"],
  ];
  const OFF = "troop-no-shortcuts";

  let dialog: HTMLDialogElement;
  let isOn = $state(localStorage.getItem(OFF) === null);
  let goesTo = false;

  /** The row with the focus. */
  function row(): Element | null | undefined {
    return document.activeElement?.closest("[data-row]");
  }

  function move(step: number) {
    const links = [...document.querySelectorAll<HTMLElement>("[data-row] a[href], a[data-row]")];
    const rows = [...new Set(links.map((link) => link.closest("[data-row]")))];
    const at = rows.indexOf(row() ?? null);
    // without a focused row, as after Back, it starts at the first one on the screen
    const wanted =
      at < 0 ? rows.findIndex((one) => one!.getBoundingClientRect().top >= 0) : at + step;
    const next = rows[Math.max(0, Math.min(rows.length - 1, wanted))];
    links.find((link) => next?.contains(link))?.focus({ preventScroll: true });
    next?.scrollIntoView({ block: "nearest" });
  }

  function back() {
    const above = [...document.querySelectorAll<HTMLElement>(".crumbs a")].at(-1);
    (document.querySelector<HTMLElement>("[data-clear]") ?? above)?.click();
  }

  function keys(event: KeyboardEvent) {
    const key = event.key.toLowerCase();
    if ((event.ctrlKey || event.metaKey) && key === "k") {
      event.preventDefault();
      return search();
    }
    const target = event.target as HTMLElement;
    // A field of a dialog that has just closed keeps the focus until the next frame.
    const isTyping = target.closest?.(":is(input, textarea, select):not(.pick *, dialog *)");
    // the focus may have left an open dialog, for example with a button that was disabled
    if (isCovered()) return;
    if (!isOn || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
    // Esc closes menus first
    if (key === "escape" && document.querySelector(":popover-open")) return;
    const section = goesTo ? SECTIONS[key] : undefined;
    goesTo = key === "g";
    const actions: Record<string, () => void> = {
      e: () => go(to("explain")),
      n: () => go(to("new")),
      j: () => move(1),
      k: () => move(-1),
      z: () => void undoLast(),
      x: () => row()?.querySelector<HTMLElement>("[data-pick]")?.click(),
      a: () => document.querySelector<HTMLElement>("[data-first]")?.focus(),
      escape: back,
      t: () => document.querySelector<HTMLElement>("[data-range]")?.click(),
      "?": () => dialog.showModal(),
      "/": () => document.querySelector<HTMLElement>("[data-filter]")?.focus(),
    };
    const action =
      section === undefined ? actions[key] : () => go(to(...[section].filter(Boolean)));
    if (!action) return;
    event.preventDefault();
    action();
  }

  function save() {
    if (isOn) localStorage.removeItem(OFF);
    else localStorage.setItem(OFF, "1");
  }
</script>

<svelte:window onkeydown={keys} />
<dialog bind:this={dialog} aria-label="Keyboard shortcuts">
  <h2>Keyboard shortcuts</h2>
  <dl class="facts">
    {#each HELP as [key, what]}<dt><kbd>{key}</kbd></dt>
      <dd>{what}</dd>{/each}
  </dl>
  <label class="row">
    <input type="checkbox" role="switch" class="switch" bind:checked={isOn} onchange={save} />
    Shortcuts with a single key
  </label>
  <p class="mid">The manual is in Troop's repository, and starts at <code>docs/README.md</code>.</p>
  <p><button type="button" class="btn" onclick={() => dialog.close()}>Close</button></p>
</dialog>
