<script lang="ts">
  import { onMount } from "svelte";
  import {
    checkRoles,
    checkSession,
    connection,
    signOut,
    watchConnection,
    ApiError,
  } from "./api.svelte";
  import { accepted } from "./confirm.svelte";
  import { capitalized, count, elapsed, number, timeOfDay } from "./format";
  import { formAt, formsOfPlugins, kindOf, kinds, type FormKind } from "./kinds";
  import { startClock } from "./clock.svelte";
  import {
    followEvents,
    health,
    isCurrent,
    loadHealth,
    otherConsole,
    outage,
    ownMember,
    ownName,
    ownVersion,
    pageAge,
  } from "./live.svelte";
  import ReadOnlyFollower from "./pages/ReadOnlyFollower.svelte";
  import Overview from "./pages/Overview.svelte";
  import SignIn from "./pages/SignIn.svelte";
  import { finishSignIn } from "./provider.svelte";
  import Confirm from "./parts/forms/Confirm.svelte";
  import Empty from "./parts/lists/Empty.svelte";
  import Icon, { type IconName } from "./parts/common/Icon.svelte";
  import Messages from "./parts/common/Messages.svelte";
  import Pending from "./parts/forms/Pending.svelte";
  import Search from "./parts/common/Search.svelte";
  import Shortcuts from "./parts/common/Shortcuts.svelte";
  import Status from "./parts/common/Status.svelte";
  import Verbatim from "./parts/common/Verbatim.svelte";
  import { pending } from "./pending.svelte";
  import { hides, seesPart } from "./roles";
  import { isEdited, place, startRouter, to } from "./router.svelte";
  import { availablePlugins } from "./schema";
  import {
    isReadOnlyFollower,
    keepFresh,
    loadCounts,
    loadNode,
    node,
    sayError,
  } from "./state.svelte";

  startRouter();

  /** How soon a node is asked again if it isn't ready, in milliseconds. */
  const RETRY = 2_000;
  let retry = 0;
  let isReady = $state(false);
  let problem: { message: string; hint?: string } | null = $state(null);
  let search: ReturnType<typeof Search> | undefined = $state();

  const isClustered = $derived(node.info?.configuration.cluster === true);
  const onlyAudits = $derived(hides("rbac_users") && connection.roles.includes("admin"));
  type Section = [path: string, name: string, icon: IconName, counted?: string];
  const sections: Section[] = $derived([
    ["", "Overview", "overview"],
    ["services", "Services & routes", "routes", "routes"],
    ["upstreams", "Upstreams", "upstreams", "upstreams"],
    ["consumers", "Consumers", "consumers", "consumers"],
    ["plugins", "Plugins", "plugins", "plugins"],
    ["certificates", "Certificates & keys", "keys", "certificates"],
    ["requests", "Requests", "requests"],
    ["usage", "Usage", "usage"],
    ["approvals", "Approvals & logins", "check"],
    ["changes", "Changes", "changes"],
    ["cluster", isClustered ? "Cluster" : "Node", "cluster"],
    ...(seesPart("rbac_users") ? [] : [["users", "Users & roles", "users"] as Section]),
    ...(onlyAudits ? [["audit", "Audit log", "users"] as Section] : []),
  ]);
  /** Pages that start afresh with each visit. They read the query only when they open. */
  const FORMS = ["explain", "create", "edit", "new"];
  const ADMIN_ACCESS = ["users", "roles", "audit"];
  /** The pages in `lazy.ts`, besides forms and entities. */
  const LOADED_LATER = [
    "approvals",
    "changes",
    "cluster",
    "connections",
    "explain",
    "new",
    "requests",
    "usage",
    ...ADMIN_ACCESS,
  ];
  const DOCK = ["", "services", "changes", "cluster"];

  const first = $derived(place.segments[0] ?? "");
  const current = $derived.by(() => {
    if (first === "new") return "services";
    if (first === "connections") return "approvals";
    if (ADMIN_ACCESS.includes(first)) return onlyAudits ? "audit" : "users";
    if (first !== "create" && first !== "edit") return kindOf(first)?.section ?? first;
    if (place.query.plugin) return "plugins";
    const parent = kinds.find((kind) => place.query[kind.path]);
    return (parent ?? kindOf(place.segments[1]))?.section;
  });
  const isForm = $derived(first === "create" || first === "edit");
  /** Other pages name an unreachable node where its data is missing. */
  const isAboutChanges = $derived(isForm || ["changes", "new"].includes(first));
  /** Only loaded for an address that has none of the built-in forms. */
  let pluginForms = $state.raw<FormKind[] | null>(null);
  const form = $derived(isForm ? formAt(place.segments, place.query, pluginForms ?? []) : null);
  const isList = $derived(place.segments.length === 1);
  /** What is built anew when it changes. Tabs and the chosen change are parts of a page. */
  const page = $derived(
    FORMS.includes(first)
      ? place.visits
      : place.segments.slice(0, first === "changes" ? 1 : kindOf(first) ? 2 : undefined).join("/"),
  );

  onMount(start);

  async function start() {
    clearTimeout(retry);
    try {
      await finishSignIn();
      await checkSession();
      if (!connection.needsToken) await loadNode();
      [isReady, problem] = [true, null];
    } catch (error) {
      const { message, body, status } = error as ApiError;
      // The session has run out while the page was loading, so the sign-in page comes next.
      if (status === 401 && connection.needsToken) [isReady, problem] = [true, null];
      else problem = { message, hint: body?.hint };
      if (connection.lostAt || status >= 500) retry = window.setTimeout(start, RETRY);
    }
  }

  $effect(() => {
    if (isReady && !connection.needsToken && !node.info) void start();
  });
  keepFresh(async () => {
    if (!node.info || connection.needsToken || isReadOnlyFollower()) return;
    await Promise.all([loadCounts(), connection.user && checkRoles()]);
  }, 60);

  const isSignedIn = $derived(
    isReady && !connection.needsToken && node.info !== null && !isReadOnlyFollower(),
  );
  keepFresh(async () => {
    if (isSignedIn) await loadHealth();
  }, 5);
  const findingForm = keepFresh(async () => {
    if (isSignedIn && isForm && !form) pluginForms = formsOfPlugins(await availablePlugins());
  });
  $effect(() => (isSignedIn ? followEvents() : undefined));
  $effect(() => (isSignedIn ? watchConnection() : undefined));
  onMount(startClock);

  // when the gateway is back, nothing on the page may be old
  let wasLost = false;
  let reloadAt = 0;
  let hadOutage = $state(false);
  $effect(() => {
    if (wasLost && !connection.lostAt && reloadAt <= performance.now()) {
      // without a pause, a proxy that blocks one of the requests would cause a busy loop
      reloadAt = Math.max(performance.now(), reloadAt + RETRY);
      setTimeout(() => connection.changes++, reloadAt - performance.now());
    }
    wasLost = connection.lostAt > 0;
    if (wasLost) hadOutage = true;
  });

  /** Browsers remember a failed import until the page is reloaded. */
  function reloadAfterOutage() {
    if (hadOutage && !connection.lostAt && !pending.size) reloadIfUp();
  }

  /** In an outage, the browser's error page would replace the console. */
  function reloadIfUp() {
    fetch(document.baseURI, { cache: "no-store" }).then(
      ({ ok }) => ok && location.reload(),
      () => {},
    );
  }

  /** The names of other nodes that respond, but don't apply changes or are far behind. */
  const behind = $derived(
    health.nodes
      .filter(({ id }) => id !== ownMember()?.id)
      // a node with a wrong clock accepts no changes, but still applies those of others
      .filter(({ id, lag }) =>
        health.problems.some(
          ({ rule, entity }) =>
            entity === id && (rule === "lag" || (rule === "store" && lag !== 0)),
        ),
      )
      .map(({ id, name }) => name ?? id),
  );

  /** The problems of a section of the navigation. The overview has all. */
  function problemsIn(section: string) {
    const own = (section ? health.problems : health.alerts).filter(
      (problem) => !problem.hasEnded && (!section || problem.section === section),
    );
    const failing = own.filter(({ is }) => is === "bad").length;
    return { is: failing ? "bad" : "warn", size: own.length, failing } as const;
  }

  async function leave() {
    const effects = [
      pending.size ? `This discards ${count(pending.size, "change")} not applied yet.` : "",
      isEdited() ? "This discards your edits on this page." : "",
    ];
    if (!(await accepted("Sign out", effects.filter(Boolean)))) return;
    await signOut().catch(({ message }) => sayError(`You may still be signed in. ${message}`));
  }

  // the menu of phones closes when another page opens
  let menu: HTMLElement | undefined = $state();
  $effect(() => {
    void place.segments;
    menu?.hidePopover();
  });

  // if the focused element has gone with its page, Tab and screen readers continue on the new one
  $effect(() => {
    if (place.visits && document.activeElement === document.body) {
      document.getElementById("main")?.focus({ preventScroll: true });
    }
  });

  function switchTheme() {
    const root = document.documentElement;
    const isDark =
      root.dataset.theme === "dark" ||
      (!root.dataset.theme && matchMedia("(prefers-color-scheme: dark)").matches);
    root.dataset.theme = isDark ? "light" : "dark";
    localStorage.setItem("troop-theme", root.dataset.theme);
  }
</script>

{#snippet brand()}
  <svg viewBox="0 0 20 20" aria-hidden="true" fill="currentColor">
    <circle cx="10" cy="4" r="2.6" /><circle cx="5.2" cy="10" r="2.6" opacity=".8" /><circle
      cx="14.8"
      cy="10"
      r="2.6"
      opacity=".8"
    /><circle cx="2.6" cy="16.2" r="2" opacity=".45" /><circle
      cx="10"
      cy="16.2"
      r="2"
      opacity=".45"
    /><circle cx="17.4" cy="16.2" r="2" opacity=".45" />
  </svg>Troop
{/snippet}

{#snippet outdated()}
  <div class="void" {@attach reloadAfterOutage}>
    <h1>This page can't be loaded</h1>
    <p>
      <button type="button" class="btn" disabled={!!connection.lostAt} onclick={reloadIfUp}>
        Load it again
      </button>
    </p>
  </div>
{/snippet}

{#if problem}
  <main class="alone">
    <div class="brand">{@render brand()}</div>
    {#if connection.closedFor}
      <h1>This node isn't ready</h1>
      <p role="status">{capitalized(connection.closedFor)}. The console opens as soon as it can.</p>
    {:else}<h1>{problem.message}</h1>{/if}
    {#if problem.hint}<p class="mid"><Verbatim text={capitalized(problem.hint)} /></p>{/if}
    <p>
      <button type="button" class="btn" onclick={start}>Try again</button>
      {#if connection.user}<button type="button" class="btn" onclick={leave}>Sign out</button>{/if}
    </p>
  </main>
  <Messages />
{:else if isReady && connection.needsToken && !node.info}
  <SignIn {brand} />
{:else if isReady && isReadOnlyFollower()}
  <ReadOnlyFollower {brand} />
{:else if isReady && node.info}
  {#if connection.needsToken}
    <!-- Only a dialog can be in front of the dialogs that are open. -->
    <dialog
      class="cover"
      aria-label="Session"
      onclose={({ currentTarget: own }) => own.isConnected && own.showModal()}
      {@attach (own) => own.showModal()}
    >
      <div><SignIn {brand} /></div>
    </dialog>
  {/if}
  <a
    class="skip"
    href="#main"
    onclick={(event) => {
      event.preventDefault();
      document.getElementById("main")?.focus();
    }}
  >
    Skip to content
  </a>
  <div class="shell" inert={connection.needsToken}>
    <aside class="side" id="menu" popover="auto" bind:this={menu}>
      <a class="brand" href={to()}>{@render brand()}</a>
      <button type="button" class="tool" onclick={() => search?.open()}>
        <Icon name="search" /><span>Search</span><kbd>Ctrl K</kbd>
      </button>
      <a class="tool" href={to("explain")} aria-current={first === "explain" ? "page" : undefined}>
        <Icon name="explain" /><span>Explain a request</span><kbd>E</kbd>
      </a>
      <nav aria-label="Main">
        {#each sections as [path, name, icon, counted]}
          <a href={path ? to(path) : to()} aria-current={current === path ? "page" : undefined}>
            <Icon name={icon} /><span>{name}</span>
            {const { is, size, failing } = $derived(problemsIn(path))}
            {const label = $derived(failing ? `${failing} failing` : `${size} to check`)}
            {const isMarked = $derived(size > 0 && isCurrent())}
            <span class="n" title={isMarked ? label : undefined}>
              <!-- A number beside a mark always counts problems. -->
              {#if isMarked}<Status {is} {label} /> {failing || size}
              {:else if counted && node.counts[counted]}{number(node.counts[counted])}
              {:else if path === "changes"}{node.changesToday}
              {:else if path === "cluster" && health.nodes.length}{health.nodes.length}{/if}
            </span>
          </a>
        {/each}
      </nav>
      <div class="foot">
        <p>
          {connection.lostAt ? "Disconnected from" : "Connected to"}
          {ownName()}<br />{ownVersion()}<br />Kong {node.info.version} API
        </p>
        <div class="row">
          <span class="grow cut">
            {connection.user ?? ""}
            {#if connection.user}<br /><span class="dim">{connection.roles.join(", ")}</span>{/if}
          </span>
          {#if connection.user}
            <button type="button" class="icon" aria-label="Sign out" onclick={leave}>
              <Icon name="leave" />
            </button>
          {/if}
          <button type="button" class="icon" aria-label="Switch theme" onclick={switchTheme}>
            <Icon name="moon" />
          </button>
        </div>
      </div>
    </aside>
    <main id="main" tabindex="-1">
      {#if connection.isUnprotected}
        <p class="note warn lost">
          <b>Anyone who can reach this gateway's admin ports can change it.</b> To require a token,
          run
          <code>troop admin create NAME --role super-admin</code>
        </p>
      {/if}
      {#if connection.lostAt}
        <p class="note bad lost" role="alert">
          <b>The gateway {outage()}.</b>
          {#if connection.closedFor}{capitalized(connection.closedFor)}.{/if} This page is from
          {timeOfDay(connection.respondedAt / 1000)}<span aria-hidden="true">
            {` (${elapsed(pageAge())} ago)`}
          </span>. Your edits are kept.
          {#if connection.isIntercepted}A proxy responds instead. Try signing in to it in another
            tab.{/if}
          {const other = $derived(otherConsole())}
          {#if other}<a class="btn" href={other.address}>Switch to {other.name}</a>{/if}
        </p>
      {:else if health.cutOffFrom && (health.hasUnseenPeers || isAboutChanges)}
        <p class="note warn lost">
          {#if health.hasUnseenPeers}PostgreSQL is unreachable. You can't save, and recent changes
            may be missing.
          {:else if node.lost.length === 1}{health.cutOffFrom} is unreachable. Changes sync when it returns.
          {:else}{health.cutOffFrom} are unreachable. Changes sync when they return.{/if}
        </p>
      {:else if behind.length}
        <p class="note warn lost">
          {behind.join(", ")} may serve requests without the changes that you see here.
          <a class="link" href={to("cluster")}>See why</a>
        </p>
      {:else if connection.mixedUntil > connection.respondedAt}
        <p class="note warn lost">
          Several nodes respond at this address, so their alerts and metrics are mixed. Enable
          sticky sessions in the load balancer, or use a node's own address.
        </p>
      {/if}
      <Pending />
      {#key page}
        {#if first === ""}<Overview />
        {:else if form || LOADED_LATER.includes(first) || kindOf(first)}
          {#await import("./lazy") then pages}
            {#if first === "explain"}<pages.Explain />
            {:else if first === "changes"}<pages.Changes />
            {:else if first === "cluster"}<pages.Cluster />
            {:else if first === "new" && place.segments[1] === "openapi"}<pages.OpenApiTools />
            {:else if first === "new"}<pages.New />
            {:else if first === "plugins" && isList}<pages.Plugins />
            {:else if first === "services" && isList}<pages.Services />
            {:else if first === "requests" && isList}<pages.Requests />
            {:else if first === "requests"}<pages.Request />
            {:else if first === "usage"}<pages.Usage />
            {:else if first === "approvals"}<pages.Approvals />
            {:else if first === "connections"}<pages.Connections />
            {:else if first === "users"}<pages.Users />
            {:else if first === "roles"}<pages.Roles />
            {:else if first === "audit"}<pages.AuditLog />
            {:else if kindOf(first) && isList}<pages.Collection kind={kindOf(first)!} />
            {:else if kindOf(first)}<pages.Entity kind={kindOf(first)!} />
            {:else if form}<pages.Create {form} />{/if}
          {:catch}{@render outdated()}{/await}
        {:else if isForm && !pluginForms}
          <div class="region"><Empty loading={findingForm}><p class="sk"></p></Empty></div>
        {:else}
          <div class="void">
            <h1>There is no such page</h1>
            <p><a class="btn" href={to()}>Overview</a></p>
          </div>
        {/if}
      {/key}
    </main>
  </div>
  <nav class="dock" aria-label="Sections">
    {#each sections.filter(([path]) => DOCK.includes(path)) as [path, name, icon]}
      <a href={path ? to(path) : to()} aria-current={current === path ? "page" : undefined}>
        {const { is, failing } = $derived(problemsIn(path))}
        {#if failing && isCurrent()}<Status {is} label="{failing} failing" />{/if}
        <Icon name={icon} />{name.split(" ")[0]}
      </a>
    {/each}
    <button type="button" onclick={() => search?.open()}><Icon name="search" />Search</button>
  </nav>
  <Search bind:this={search} />
  <Shortcuts search={() => search?.open()} />
  <Messages />
  <Confirm />
{:else}
  <main class="alone slow">
    <div class="brand">{@render brand()}</div>
    <p class="dim" role="status">Waiting for the gateway</p>
  </main>
{/if}
