<script lang="ts">
  import { get, oneAtATime } from "../../api.svelte";
  import { capitalized, nameOf } from "../../format";
  import { expiryOf, handedOver, identify, isCurl, isUrl, shareable } from "../../credentials";
  import { formKinds, formsOfPlugins, kindOf, kinds, noun, pageOf } from "../../kinds";
  import { problemOf } from "../../live.svelte";
  import type { AvailablePlugin, SearchHit } from "../../responses";
  import { mayFindKeys, seesPart } from "../../roles";
  import { go, to } from "../../router.svelte";
  import { labelBy } from "../../state.svelte";
  import { availablePlugins, matchingPlugins } from "../../schema";
  import Icon, { type IconName } from "./Icon.svelte";
  import Status from "./Status.svelte";

  interface Hit {
    group: string;
    name: string;
    text: string;
    address: string;
    icon: IconName;
    /** Of an entity. */
    id?: string;
  }

  const ICONS: Record<string, IconName> = {
    services: "routes",
    upstreams: "upstreams",
    consumers: "consumers",
    plugins: "plugins",
    certificates: "keys",
  };
  const PLACES: Hit[] = [
    ["New service", to("new"), "plus"],
    ["Explain a request", to("explain"), "explain"],
    ["Services & routes", to("services"), "routes"],
    ["Upstreams", to("upstreams"), "upstreams"],
    ["Consumers", to("consumers"), "consumers"],
    ["Consumer groups", to("consumer_groups"), "consumers"],
    ["Plugins", to("plugins"), "plugins"],
    ["Certificates & keys", to("certificates"), "keys"],
    ["Requests", to("requests"), "requests"],
    ["Usage", to("usage"), "usage"],
    ["Approvals", to("approvals"), "check"],
    ["User connections", to("connections"), "check"],
    ["Changes", to("changes"), "changes"],
    ["Users", to("users"), "users"],
    ["Roles", to("roles"), "users"],
    ["Audit log", to("audit"), "users"],
    ["Cluster and nodes", to("cluster"), "cluster"],
    ["SNIs", to("certificates"), "keys"],
    ...kinds
      .filter(({ section, path }) => section === "certificates" && path !== section)
      .map(({ many, path }) => [many, to(path), "keys"]),
  ].map(([name, address, icon]) => ({
    group: "Go to",
    name,
    text: "",
    address,
    icon: icon as IconName,
  }));

  let dialog: HTMLDialogElement;
  let input: HTMLInputElement;
  let q = $state("");
  let found: Hit[] = $state.raw([]);
  let available: AvailablePlugin[] = $state.raw([]);
  let chosen = $state(0);
  /** A search with corrected words, if nothing matches. */
  let similar = $state("");
  /** Says why a pasted text isn't in the search field. */
  let note = $state("");
  /** That text, which may be a key. */
  let withheld = $state("");
  let timer = 0;
  /** Whether the results are those of an earlier text. */
  let isOutdated = false;
  /** What Enter does as soon as they no longer are. */
  let entered: (() => void) | null = null;

  const places = $derived(
    PLACES.filter((place) => place.name.toLowerCase().includes(q.trim().toLowerCase())),
  );
  const describesRequest = (text: string) => text.startsWith("/") || isUrl(text) || isCurl(text);
  const isRequest = $derived(describesRequest(q.trim()));
  /** A plain path may be that of a route. Other requests can contain secrets, so they aren't sent. */
  const isSearchable = $derived(isRequest ? /^\/[^\s?#]*$/.test(q.trim()) : !!q.trim());
  const hits: Hit[] = $derived([
    ...found,
    ...(isRequest
      ? [
          {
            group: "Actions",
            name: "Explain this request",
            text: q,
            address: `${to("explain")}?url=${encodeURIComponent(shareable(q.trim()))}`,
            icon: "explain" as const,
          },
        ]
      : []),
    ...actionsFor(found[0]),
    ...places,
    ...forms(q.trim().toLowerCase()),
    ...pluginsToAdd(q.trim().toLowerCase()),
  ]);

  /** For `new route`, `add consumer` and the like. */
  function forms(wanted: string): Hit[] {
    const [, what] = wanted.match(/^(?:new|add|create)(?:\s+|$)(.*)/) ?? [];
    if (what === undefined) return [];
    const special: Record<string, string> = { services: to("new"), plugins: to("plugins") };
    return kinds
      .filter(({ one }) => `${one}s`.toLowerCase().includes(what))
      .map(({ one, path }): Hit => ({
        group: "Go to",
        name: `New ${one}`,
        text: "",
        address: special[path] ?? to("create", path),
        icon: "plus",
      }))
      .filter(({ name }) => !places.some((place) => place.name === name));
  }

  /** Those with a matching name come first, the shortest at the top. */
  function pluginsToAdd(wanted: string): Hit[] {
    if (wanted.length < 3 || isRequest) return [];
    const word = wanted.split(" ")[0].replaceAll("-", "");
    const rank = ({ name }: AvailablePlugin) =>
      name.replaceAll("-", "").includes(word) ? name.length : 99;
    const best = matchingPlugins(available, wanted).sort((a, b) => rank(a) - rank(b));
    return best.slice(0, 6).map(({ name, title }) => ({
      group: "Add a plugin",
      name,
      text: title,
      address: to("create", "plugins", name),
      icon: "plus",
    }));
  }

  /** What people do next with the best match, if it is a route. */
  function actionsFor(best?: Hit): Hit[] {
    if (best?.group !== "Routes") return [];
    const actions: [string, string, IconName][] = [
      ["Explain a request to", "explain", "explain"],
      ["Add a plugin to", "plugins", "plus"],
    ];
    return actions.map(([verb, page, icon]) => ({
      group: "Actions",
      name: `${verb} ${best.name}`,
      text: "",
      address: `${to(page)}?route=${best.id}`,
      icon,
    }));
  }

  export function open() {
    [q, found, chosen, similar, note, withheld] = ["", [], 0, "", "", ""];
    [isOutdated, entered] = [false, null];
    dialog.showModal();
    availablePlugins().then(
      (all) => (available = all),
      () => {},
    );
  }

  function search() {
    clearTimeout(timer);
    [chosen, note, withheld] = [0, "", ""];
    const wanted = q.trim();
    if (isRequest) handedOver.request = wanted;
    [isOutdated, entered] = [isSearchable, null];
    if (!isOutdated) return void ([found, similar] = [[], ""]);
    timer = window.setTimeout(load, 40);
  }

  const load = oneAtATime(async () => {
    const wanted = q.trim();
    if (!isSearchable) return;
    const result = await get(`/search?q=${encodeURIComponent(wanted)}&size=12`).catch(
      (error: Error) => void (note = `The search has failed: ${error.message}`),
    );
    if (q.trim() !== wanted) return;
    const waiting = entered;
    [isOutdated, entered] = [false, null];
    if (!result) return void (found = []);
    // entities of the same kind belong together, in the order of their best match
    const groups = Map.groupBy(result.data.map(hit), ({ group }) => group);
    found = [...groups.values()].flat();
    similar = result.similar ?? "";
    if (dialog.open) waiting?.();
  });

  /** `route checkout, consumer anna` */
  function scopeOf({ parents }: SearchHit): string {
    const scopes = parents.map((each) => `${noun(each.entity)} ${labelBy(each.entity, each)}`);
    return scopes.join(", ") || "All routes";
  }

  /** Targets, credentials and the like are on the page of what they belong to. */
  function hit(row: SearchHit): Hit {
    const kind = kindOf(row.entity);
    const parent = row.parents.find((each) => kindOf(each.entity));
    const text = row.text && row.text !== row.name ? row.text : "";
    if (kind) {
      return {
        group: kind.path === "services" ? "Services" : kind.many,
        name: nameOf(row),
        id: row.id,
        text: kind.path === "plugins" ? scopeOf(row) : text,
        address: pageOf(row.entity, { id: row.id }),
        icon: ICONS[kind.section] ?? "search",
      };
    }
    const owner = parent && kindOf(parent.entity)!;
    const form = [...formKinds, ...formsOfPlugins(available)].find(
      ({ schema }) => schema === row.entity,
    );
    return {
      group: capitalized(`${noun(row.entity)}s`),
      name: row.name ?? text ?? nameOf(row),
      text: parent ? `of ${nameOf(parent)}` : text,
      address:
        parent && !form?.plugin
          ? pageOf(parent.entity, { id: parent.id })
          : to("edit", form?.path ?? row.entity, row.id),
      icon: ICONS[owner?.section ?? ""] ?? "search",
    };
  }

  /** A pasted key opens its owner. It must not get into an address, as searches do. */
  async function paste(event: ClipboardEvent) {
    const text = event.clipboardData?.getData("text").trim() ?? "";
    if (!text || describesRequest(text)) return;
    event.preventDefault();
    isOutdated = true;
    const { owner, refusal } = await identify(text);
    const waiting = entered;
    [isOutdated, entered] = [false, null];
    if (owner) {
      const own = hit(owner);
      const text = expiryOf(owner) || own.text;
      [q, found, chosen] = ["", [{ ...own, text, group: "Owner of this key" }], 0];
    } else if (refusal && /^[\da-f]{32}$/.test(text)) {
      const name = "Request with this ID";
      const address = to("requests", text);
      [q, found] = ["", [{ group: "Requests", name, text, address, icon: "explain" }]];
    } else if (refusal) {
      [withheld, note] = [text, refusal];
      return;
    } else insert(text);
    if (isOutdated) entered = waiting;
    else if (dialog.open) waiting?.();
  }

  function insert(text: string) {
    input.setRangeText(text, input.selectionStart ?? 0, input.selectionEnd ?? 0, "end");
    input.focus();
    q = input.value;
    search();
  }

  /** The name, with the part that matches the search. */
  function parts(name: string): [string, string, string] {
    const word =
      q
        .trim()
        .toLowerCase()
        .split(/[\s:]+/)
        .at(-1) ?? "";
    const at = word ? name.toLowerCase().indexOf(word) : -1;
    if (at < 0) return [name, "", ""];
    return [name.slice(0, at), name.slice(at, at + word.length), name.slice(at + word.length)];
  }

  function keys(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && hits.length) {
      event.preventDefault();
      chosen = (chosen + step + hits.length) % hits.length;
      document.getElementById(`hit-${chosen}`)?.scrollIntoView({ block: "nearest" });
    } else if (event.key === "Enter") {
      event.preventDefault();
      const inNewTab = event.ctrlKey || event.metaKey;
      if (isOutdated) entered = () => enter(inNewTab);
      else enter(inNewTab);
    }
  }

  function enter(inNewTab: boolean) {
    if (!hits[chosen]) return;
    if (inNewTab) window.open(hits[chosen].address, "_blank", "noopener");
    else choose(hits[chosen]);
  }

  function choose(chosen: Hit) {
    dialog.close();
    go(chosen.address);
  }
</script>

<dialog class="palette" bind:this={dialog} aria-label="Search">
  <div class="q">
    <Icon name="search" />
    <!-- svelte-ignore a11y_autofocus -->
    <input
      autofocus
      role="combobox"
      aria-label="Search everything"
      aria-expanded="true"
      aria-controls="hits"
      aria-activedescendant={hits.length ? `hit-${chosen}` : undefined}
      placeholder="Name, host, path, tag or URL"
      autocomplete="off"
      spellcheck="false"
      bind:this={input}
      bind:value={q}
      oninput={search}
      onpaste={paste}
      onkeydown={keys}
    />
  </div>
  <div id="hits" role="listbox" aria-label="Results">
    {#each hits as each, at}
      {#if each.group !== hits[at - 1]?.group}
        <div class="kind" role="presentation">{each.group}</div>
      {/if}
      <!-- svelte-ignore a11y_click_events_have_key_events -->
      <div
        class="hit"
        role="option"
        tabindex="-1"
        id="hit-{at}"
        aria-selected={at === chosen}
        onclick={() => choose(each)}
      >
        {const [before, match, after] = $derived(parts(each.name))}
        <Icon name={each.icon} />
        <span class="cut name">
          {before}{#if match}<mark>{match}</mark>{/if}{after}
        </span>
        <span class="dim cut">{each.text}</span>
        {const problem = $derived(each.id ? problemOf(each.id) : undefined)}
        {#if problem}
          <span class="end small {problem.is}">
            <Status is={problem.is} label="problem" />
            {problem.is === "bad" ? "Failing" : "Warning"}
          </span>
        {/if}
      </div>
    {/each}
  </div>
  <div role="status">
    {#if note}
      <p class="none">
        {note}
        {#if withheld}
          <button type="button" class="link" onclick={() => insert(withheld)}>
            Search for it as a name
          </button>
        {/if}
      </p>
    {:else if !hits.length}
      <p class="none dim">
        Nothing {seesPart() ? "that your role includes " : ""}matches “{q}”.
        {#if similar}
          Did you mean
          <button
            type="button"
            class="link"
            onclick={() => {
              q = similar;
              search();
            }}
          >
            {similar}
          </button>?
        {/if}
        {#if mayFindKeys()}To find the owner of an API key, paste the key.{/if}
      </p>
    {/if}
  </div>
  <p class="tips">
    <span><kbd>↑</kbd> <kbd>↓</kbd> Choose</span><span><kbd>↵</kbd> Open</span>
    <span><kbd>Ctrl ↵</kbd> New tab</span>
    <span class="end">Paste a URL, ID, key or request ID</span>
  </p>
</dialog>
