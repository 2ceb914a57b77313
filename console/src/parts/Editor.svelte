<script lang="ts">
  import { onDestroy, onMount, tick, untrack } from "svelte";
  import { all, ApiError, apiPath, connection, get, request, writes } from "../api.svelte";
  import { UNCONFIRMED, type Row } from "../api.svelte";
  import { rejection } from "../bulk";
  import { confirmed } from "../confirm.svelte";
  import { reachOf } from "../effects";
  import { curl } from "../curl";
  import { count, nameOf } from "../format";
  import { newId } from "../credentials";
  import { keyOf, kindOf, pageOf, SCOPE, SHARED, type Kind } from "../kinds";
  import { pending } from "../pending.svelte";
  import { lookUp } from "../references";
  import { ownFields } from "../roles";
  import { isCovered, protect, release } from "../router.svelte";
  import {
    availablePlugins,
    changes,
    compact,
    complete,
    errorOfField,
    hasSecrets,
    isTextList,
    located,
    masked,
    messagesOf,
    overlap,
    patched,
    placed,
    schemaOf,
    setAt,
    unknown,
    valueAt,
    withoutSolved,
    type Field,
  } from "../schema";
  import { repeatsPairs } from "../secrets";
  import type { Selected } from "../selection.svelte";
  import { expandUrl, partsOfUrl } from "../shorthands";
  import { isDbless, keepFresh, node, say, sayError, saySaved } from "../state.svelte";
  import { deck, needsId, parse, PASSWORD, yaml, type Parent } from "../yaml";
  import { lostChain } from "./chain";
  import Clashes, { type Clash } from "./Clashes.svelte";
  import Copy from "./Copy.svelte";
  import Diff from "./Diff.svelte";
  import FieldHint from "./FieldHint.svelte";
  import Fields from "./Fields.svelte";
  import { focus } from "./focus";
  import HealthHints from "./HealthHints.svelte";
  import LimitImpact from "./LimitImpact.svelte";
  import LocalLimit from "./LocalLimit.svelte";
  import { hidesText } from "./links";
  import Mistakes from "./Mistakes.svelte";
  import { named } from "./named";
  import OtherScopes from "./OtherScopes.svelte";
  import RouteHints from "./RouteHints.svelte";
  import { unsupportedScope } from "./scopes";
  import Status from "./Status.svelte";
  import { documentOf, UnknownFields } from "./typed";
  import Verbatim from "./Verbatim.svelte";

  /** Creates or edits an entity: as a form made from its schema, as YAML or as JSON. */
  interface Props {
    /** `isCustom` is for entities of plugins that decK has in `custom_entities`. */
    kind: Pick<Kind, "path" | "schema" | "one"> & { isCustom?: boolean };
    /** Where the entity is, or for a new one, its collection. */
    path: string;
    isNew?: boolean;
    /** Values of a new entity. */
    preset?: Row;
    /** The plugin's name. */
    plugin?: string;
    /** The entity that decK expects this one in. */
    parent?: Parent;
    /** The entities that a new plugin is added to, with all or none of them. */
    targets?: Selected[];
    /** The only field, for a small form within a page. */
    only?: string;
    done: (row: Row, response: Response) => void;
    cancel: () => void;
  }
  let {
    kind,
    path,
    isNew = false,
    preset = {},
    plugin,
    parent,
    targets = [],
    only,
    done,
    cancel,
  }: Props = $props();

  const EDIT = "#edit=";

  let fields: Field[] = $state.raw([]);
  /** The document as it is stored. */
  let before: Row = $state.raw({});
  /** The entity, including the fields that the form lacks. */
  let loaded: Row = $state.raw({});
  /** The document that people edit. */
  let doc: Row = $state({});
  /** The document as it was at first, as YAML. */
  let opened = $state("");
  let isReady = $state(false);
  let isSaving = $state(false);
  let format: "form" | "yaml" | "json" = $state("form");
  let text = $state("");
  let textError = $state("");
  let unknownField = $state<string>();
  let errors: Row = $state({});
  /** The document that the errors are about. */
  let rejected: Row = $state.raw({});
  let problem: { message: string; hint?: string } | null = $state(null);
  /** The fields that somebody else has changed since the form was opened. */
  let clashes: Clash[] = $state.raw([]);
  /** The entity that already has a unique value. */
  let holder = $state.raw<Row | null>(null);
  let id = $state<string>();
  /** Whether a link has filled in the form. */
  let isShared = $state(false);
  /** Says if the entity is no longer as the form shows it. */
  let outdated = $state("");
  let hasDryRun = $state(false);
  let root: HTMLElement | undefined = $state();
  let version = "";
  /** The edits of a save that got no response. */
  let unconfirmed: Row | null = null;
  /** Whether the user has left the form, for example while it was saving. */
  let isGone = false;
  /** The name of the plugin or saved vault, which can't be changed. */
  let fixedName = $state<string>();
  /** The name of a new vault, which decides the fields of `config`. */
  let vaultName: unknown = null;
  /** The IDs of the references that the YAML has shown, by field and name. */
  const shownIds = new Map<string, string>();

  const isService = $derived(kind.schema === "services");
  const isVault = $derived(kind.schema === "vaults");
  const snapshot = $derived(isReady ? compact(fields, $state.snapshot(doc)) : {});
  /** The same without stored secrets. */
  const visible = $derived(masked(fields, snapshot, before));
  /** The two sides of the diff, as YAML. */
  const former = $derived(isReady && !isNew ? compared(before, $state.snapshot(doc)) : "");
  const edited = $derived(isReady ? compared($state.snapshot(doc), before) : "");
  /** The document as YAML, to compare it with `opened`. */
  const current = $derived(yaml(snapshot));
  const body = $derived(
    isNew
      ? { ...(plugin && { name: plugin }), ...snapshot }
      : isReady
        ? changes(fields, before, $state.snapshot(doc))
        : {},
  );
  /** What is sent for a new entity. */
  const creation = $derived({
    path: targets.length ? "/batch" : path,
    body: targets.length
      ? {
          requests: targets.map((target) => ({
            method: "POST",
            path: `/${target.path}/${target.row.id}/plugins`,
            body,
          })),
        }
      : body,
  });
  const changed = $derived(
    Object.keys(body).length + (body.config ? Object.keys(body.config).length - 1 : 0),
  );
  const isEdited = $derived(isReady && (current !== opened || !!textError));
  /** The errors, without those whose fields were edited since. */
  const unsolved = $derived(withoutSolved(errors, rejected, $state.snapshot(doc)));
  const invalid = $derived(messagesOf(unsolved).length);
  const takesLinks = $derived(!isNew && !only && SHARED.includes(kind.path));
  const canShare = $derived(
    takesLinks &&
      changed > 0 &&
      !hasSecrets(fields, body) &&
      !hidesText(body) &&
      !repeatsPairs(body, before),
  );

  /** The reference to the parent, which the form has no field for. */
  const inherited: Row = $derived(parent ? { [parent.path.slice(0, -1)]: { id: parent.id } } : {});
  /** The entity, with the form's edits. */
  const whole: Row = $derived({ ...loaded, ...doc, ...inherited });
  const knowsScope = $derived(isReady && (!parent || !!parent.id));
  const choosesScope = $derived(!!plugin && isReady && !targets.length && !parent);
  const isGlobal = $derived(choosesScope && !SCOPE.some((name) => doc[name]));
  /** A role that only includes some entities may be unable to apply a plugin to all routes. */
  const needsScope = $derived(
    choosesScope &&
      !connection.includesAllRows &&
      !(doc.route || doc.service) &&
      (isNew || before.route || before.service),
  );
  const scopeWarning = $derived.by(() => {
    if (needsScope) return "Choose a route or service, unless your role allows all routes";
    const total = connection.includesAllRows ? node.counts.routes : 0;
    return isGlobal ? `Global: all ${total > 1 ? count(total, "route") : "routes"}` : "";
  });

  /** What the form shows together. A plugin's own fields come first. */
  const sections = $derived.by(() => {
    const config = fields.find((field) => field.name === "config");
    if (isVault) {
      return [
        { title: "", fields: fields.filter((field) => field !== config), isConfig: false },
        { title: "Configuration", fields: config?.fields ?? [], isConfig: true },
      ].filter((section) => section.fields.length);
    }
    if (!plugin || !config?.fields) return [{ title: "", fields, isConfig: false }];
    const scope = fields.filter((field) => SCOPE.includes(field.name));
    const rest = fields.filter((field) => field !== config && !scope.includes(field));
    return [
      { title: "", fields: config.fields, isConfig: true },
      { title: "Applies to", fields: scope, isConfig: false },
      { title: "General", fields: rest, isConfig: false },
    ].filter((section) => section.fields.length);
  });

  let mustOpen = true;
  keepFresh(async () => {
    if (!mustOpen) return;
    [mustOpen, problem] = [false, null];
    await untrack(open).catch((error) => ([mustOpen, problem] = [!isReady, error]));
  });
  onMount(() => protect(() => isEdited && !isSaving));
  onDestroy(() => (isGone = true));

  async function open() {
    const [row, response] = isNew ? [{} as Row, null] : await request("GET", path);
    version = response?.headers.get("ETag") ?? "";
    fixedName = isVault ? row.name : plugin;
    const schema = await schemaOf(kind.schema, fixedName);
    // without the field for its scope, a plugin would be saved as a global one
    const owners = [parent, ...targets].map((owner) => owner?.path.slice(0, -1));
    const scopes = SCOPE.filter((name) => preset[name] || owners.includes(name));
    const unsupported = scopes.find((name) => !schema.some((field) => field.name === name));
    if (plugin && unsupported) return void (problem = unsupportedScope([plugin], unsupported));
    // the parent in the path can't be changed either
    fields = schema.filter(
      (field) =>
        (!only || field.name === only) &&
        !(fixedName && field.name === "name") &&
        !(targets.length && SCOPE.includes(field.name) && !preset[field.name]) &&
        !(parent && field.reference && kindOf(field.reference)?.path === parent.path),
    );
    before = complete(fields, row);
    doc = complete(fields, { ...row, ...(isNew && ownFields()), ...preset });
    // an empty list gets a text field for the focus, or typing would trigger shortcuts
    if (only && fields.some(isTextList) && !doc[only]?.length) doc[only] = [""];
    opened = yaml(compact(fields, $state.snapshot(doc)));
    [id, loaded] = [row.id, row];
    if (takesLinks && location.hash.startsWith(EDIT)) readLink();
    isReady = true;
    show(format);
    await tick();
    if (only) root?.querySelector<HTMLElement>("input, select, textarea, button")?.focus();
    const available = plugin ? await availablePlugins().catch(() => []) : [];
    hasDryRun = available.some((each) => each.name === plugin && each.dry_run);
  }

  /** Gives a new vault the `config` that belongs to its name. */
  async function adaptToVault(name: unknown) {
    if (!isVault || !isNew || name === vaultName) return;
    vaultName = name;
    const schema = await schemaOf("vaults", String(name ?? "")).catch(() => schemaOf("vaults"));
    if (name !== vaultName) return;
    fields = schema;
    doc = complete(fields, { ...$state.snapshot(doc), config: undefined });
    if (format !== "form") readText();
  }
  $effect(() => {
    if (isReady && format === "form") void adaptToVault(doc.name);
  });

  /** Shows the changes of others, or says that there are some if they would replace an edit. */
  async function follow() {
    if (isNew || !isReady || isSaving) return;
    const [row, response] = await request("GET", path).catch((error: ApiError) => {
      if (error.status === 404) outdated = `This ${kind.one} was deleted.`;
      throw error;
    });
    const theirs = complete(fields, row);
    [outdated, loaded] = ["", row];
    recognizeSave(theirs);
    if (isSaving || !Object.keys(changes(fields, before, theirs)).length) return;
    if (isEdited) {
      outdated = `This ${kind.one} has changed since you began. Saving merges both changes.`;
      return;
    }
    version = response.headers.get("ETag") ?? "";
    [before, doc] = [theirs, structuredClone(theirs)];
    opened = yaml(compact(fields, theirs));
    show(format);
  }
  keepFresh(() => untrack(follow));

  /** If a save without a response was applied, further edits are based on it. */
  function recognizeSave(stored: Row) {
    if (!unconfirmed || overlap(fields, unconfirmed, stored).length) return;
    before = patched(fields, before, unconfirmed);
    opened = yaml(compact(fields, before));
    [unconfirmed, problem] = [null, null];
    say({ text: "Your last save was applied, but its response was lost" });
  }

  /** Saves the edits of an existing entity. */
  async function update(): Promise<[Row, Response]> {
    const edits = $state.snapshot(body);
    const headers: Record<string, string> = version ? { "If-Match": version } : {};
    return request("PATCH", path, edits, headers).catch((error: ApiError) => {
      if (error.status === 0 || error.status >= 500) unconfirmed = edits;
      throw error;
    });
  }

  /** Fills in the edits that somebody has shared. */
  function readLink() {
    try {
      const edits = JSON.parse(decodeURIComponent(location.hash.slice(EDIT.length)));
      if (unknown(fields, edits).length || hasSecrets(fields, edits)) {
        problem = { message: "This link was ignored: it sets secrets or fields that aren't here" };
        return;
      }
      if (hidesText(edits)) {
        problem = { message: "This link was ignored: a part of its edit could be out of view" };
        return;
      }
      doc = patched(fields, $state.snapshot(doc), edits);
      isShared = true;
    } catch {
      problem = { message: "The edit in this link is incomplete" };
    }
  }

  /** One side of the diff. */
  function compared(own: Row, other: Row): string {
    return yaml(named(fields, masked(fields, compact(fields, own, isNew ? own : other), before)));
  }

  function link(): string {
    return location.href.split("#")[0] + EDIT + encodeURIComponent(JSON.stringify(body));
  }

  const pick = (next: typeof format) => focusUnreadable() || show(next);

  function show(next: typeof format) {
    [format, textError, unknownField, hasPasted] = [next, "", undefined, false];
    text = next === "json" ? JSON.stringify(visible, null, 2) : yaml(named(fields, visible));
    for (const own of [before, visible]) {
      for (const [field, name] of Object.entries(named(fields, own))) {
        if (own[field]?.id) shownIds.set(`${field} ${name}`, own[field].id);
      }
    }
  }

  /** Spreads a URL that was meant for Host over its fields, and returns whether it is one. */
  function splitUrl(url: unknown): boolean {
    const parts = isService && !only && format === "form" && partsOfUrl(url);
    if (parts) Object.assign(doc, parts, { path: parts.path ?? doc.path });
    return !!parts;
  }

  function pasted(event: ClipboardEvent) {
    const isHost = (event.target as Element).id === "entity.host";
    if (isHost && splitUrl(event.clipboardData?.getData("text"))) event.preventDefault();
  }

  /** Whether the text was pasted or cleared, and may lack the scope that the document keeps. */
  let hasPasted = false;

  function readText(isPasted = false) {
    unknownField = undefined;
    hasPasted ||= isPasted || !text.trim();
    try {
      const value = parse(text, format === "json" ? "json" : "yaml", kind.schema);
      // as in the entries of a file
      if (fixedName && value.name === fixedName) delete value.name;
      if (fixedName && value.name) throw new Error(`This form is for ${fixedName}`);
      void adaptToVault(value.name ?? null);
      if (isService) expandUrl(value);
      // entries that are nested in a file don't name what they apply to
      const kept =
        hasPasted && (plugin || kind.path === "routes") ? SCOPE.filter((name) => doc[name]) : [];
      const keepsScope = kept.length > 0 && !SCOPE.some((name) => name in value);
      if (keepsScope) for (const name of kept) value[name] = $state.snapshot(doc[name]);
      const scopedPlugin = choosesScope ? plugin : undefined;
      doc = documentOf(value, { fields, before, shownIds, parent, scopedPlugin });
      hasPasted = keepsScope;
      // not while people type, as the caret would jump
      if (keepsScope && isPasted) show(format);
      textError = "";
    } catch (error) {
      textError = (error as Error).message;
      if (error instanceof UnknownFields) [unknownField] = error.names;
    }
  }

  /** Goes to the first input whose text can't be saved, and returns whether there is one. */
  function focusUnreadable(): boolean {
    return focus(root, "[data-unreadable]");
  }

  /** Replaces the names of other entities by their IDs. Unknown ones are errors of their fields. */
  async function resolve() {
    for (const { name, reference } of fields) {
      // people may type on meanwhile
      while (reference && doc[name]?.name !== undefined && !doc[name].id) {
        const typed = String(doc[name].name);
        const found = await lookUp(reference, typed).catch(({ message }: Error) => {
          throw new ApiError(400, { message, fields: { [name]: message } });
        });
        if (String(doc[name]?.name) === typed) doc[name] = found;
      }
    }
  }

  /** Tries the change, and asks if it has effects that the form doesn't show. */
  async function isConfirmed(): Promise<boolean> {
    const becomesGlobal = isGlobal && (isNew || SCOPE.some((name) => before[name]));
    let reach = "";
    if (becomesGlobal) {
      // a limited role can't count all routes
      reach = connection.includesAllRows ? await reachOf({}) : "This plugin applies to all routes.";
    }
    // pasted YAML easily replaces the scope that the form was opened for
    const lost = plugin && SCOPE.find((name) => preset[name] && !doc[name]);
    if (lost) reach ||= `This plugin is no longer limited to the ${lost.replace("_", " ")}.`;
    if (isNew) {
      const change: [string, string, Row] = ["POST", creation.path, creation.body];
      if (kind.path === "acls") return confirmed("Add to group", change);
      return confirmed(plugin ? `Add ${plugin}` : `Create ${kind.one}`, change, reach);
    }
    reach ||= lostChain(before.cert, doc.cert) || lostChain(before.cert_alt, doc.cert_alt);
    return confirmed("Save changes", ["PATCH", path, body], reach);
  }

  /** Changes that wait in the browser have no `If-Match`, so this does its work. */
  async function requireUnchanged() {
    if (isNew || !writes.divert || pending.creates(id!)) return;
    // the remaining time changes by itself
    const { ttl, ...theirs } = changes(fields, before, complete(fields, await get(path)));
    if (!Object.keys(theirs).length) return;
    throw new ApiError(412, { message: `Somebody else has changed this ${kind.one}` });
  }

  async function save(isMerged = false) {
    if (isSaving || !isReady || focusUnreadable()) return;
    isSaving = true;
    [errors, problem, clashes, holder] = [{}, null, [], null];
    try {
      if (splitUrl(doc.host)) {
        return say({
          text: "Not saved yet: the URL was split into its fields. Check them and save again.",
        });
      }
      await resolve();
      if (doc.hash_secret && !doc.client_secret) {
        const message = "Enter a secret: only its hash is stored, so a generated one would be lost";
        throw new ApiError(400, { message, fields: { client_secret: message } });
      }
      if (unconfirmed) recognizeSave(complete(fields, await get(path)));
      if (!isNew && !changed) return discard();
      if (!(await isConfirmed())) return;
      if (!isMerged) await requireUnchanged();
      const [row, response] = isNew
        ? await request("POST", creation.path, creation.body)
        : await update();
      const saved = row.results?.[0].body ?? row;
      if (isGone) return void saySaved("Saved", saved.id, response);
      release();
      done(saved, response);
    } catch (error) {
      const { message } = error as Error;
      if (isGone)
        sayError(message === UNCONFIRMED ? message : `Your edits weren't saved: ${message}`);
      else if (error instanceof ApiError && error.status === 412) await merge().catch(showError);
      else await showError(rejection(error));
    } finally {
      isSaving = false;
    }
  }

  /** Changes to different fields are merged. Others are for people to decide. */
  async function merge() {
    const [row, response] = await request("GET", path);
    const [theirs, yours] = [complete(fields, row), $state.snapshot(doc)];
    const edits = $state.snapshot(body);
    version = response.headers.get("ETag") ?? "";
    clashes = overlap(fields, edits, changes(fields, before, theirs)).map(([path, field]) => ({
      path,
      field,
      theirs: valueAt(theirs, path),
      yours: valueAt(yours, path),
    }));
    before = theirs;
    opened = yaml(compact(fields, theirs));
    doc = patched(fields, structuredClone(theirs), edits);
    for (const clash of clashes) setAt(doc, clash.path, structuredClone(clash.yours));
    if (!clashes.length) {
      show(format);
      isSaving = false;
      return save(true);
    }
    // a text wouldn't follow what people choose
    show("form");
    await tick();
    document.querySelector<HTMLElement>(".clashes")?.focus();
  }

  async function showError(error: ApiError) {
    if (!isNew && error.status === 404) {
      const message = `Your edits weren't saved, as this ${kind.one} was deleted meanwhile.`;
      error = new ApiError(404, { message });
    }
    const isForbidden = error.status === 403 && canShare;
    const suggestion = "To suggest this change, copy it as a link for somebody who may make it.";
    const hint = error.body?.hint ?? (isForbidden ? suggestion : undefined);
    const denied = error.status === 403 ? errorOfField(fields, error.message) : undefined;
    const wrong = error.body?.fields;
    const isUnique = error.body?.code === 5 && wrong;
    if (isUnique && plugin && !wrong.instance_name && (await findTwin())) {
      await tick();
      return void focus(root, ".note.twin");
    }
    errors = isUnique
      ? Object.fromEntries(Object.keys(wrong).map((name) => [name, error.message]))
      : (denied ?? placed(fields, wrong));
    const { "@entity": general, ...own } = errors;
    [errors, rejected] = [own, $state.snapshot(doc)];
    const message = general?.join(". ") ?? (Object.keys(own).length ? "" : error.message);
    problem = message || hint ? { message, hint } : null;
    if (isUnique) void findHolder(wrong);
    await tick();
    if (!focus(root, "[aria-invalid=true], [data-invalid]")) focus(root, ".note.bad");
  }

  /** Finds the plugin with the same name and scope, and returns whether there is one. */
  async function findTwin(): Promise<boolean> {
    const found = await all(apiPath`/plugins?q=${plugin!}`).catch((): Row[] => []);
    const scopes: Row[] = targets.length
      ? targets.map(({ path, row }) => ({ [path.slice(0, -1)]: row }))
      : [whole];
    const isTwin = (row: Row) =>
      scopes.some((scope) => SCOPE.every((name) => row[name]?.id === scope[name]?.id));
    holder = found.find((row) => row.name === plugin && isTwin(row)) ?? null;
    return !!holder;
  }

  async function findHolder(values: Row) {
    const name = values[kindOf(kind.path)?.key ?? ""];
    if (name) holder = await get(apiPath`/${kind.path}/${name}`).catch(() => null);
  }

  function discard() {
    release();
    cancel();
  }

  // loads the names before anything is copied
  $effect(() => void named(fields, snapshot));

  function deckText(): string {
    // as on saving, the changes of others stay
    const merged = isNew
      ? snapshot
      : compact(fields, patched(fields, complete(fields, loaded), body));
    const entity = named(
      fields,
      { ...(fixedName && { name: fixedName }), ...merged },
      (same) => same,
    );
    if (loaded.ttl) entity.ttl ??= loaded.ttl;
    if (needsId(kind.path, entity)) entity.id = id ?? newId();
    // the saved password is a hash, which would become the new password
    if (kind.path === "basic-auth" && !isNew && !body.password) {
      entity.password = PASSWORD;
    }
    const copies = targets.map(({ path, row }) => ({
      ...entity,
      [path.slice(0, -1)]: { name: keyOf(path, row) },
    }));
    return deck(kind, copies.length ? copies : [entity], parent);
  }

  function forCurl(): string {
    return isNew ? curl("POST", creation.path, creation.body) : curl("PATCH", path, body);
  }

  function keys(event: KeyboardEvent) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !isCovered()) {
      event.preventDefault();
      void save();
    }
  }

  /** A small form is saved with Enter and closed with Esc. */
  function smallKeys(event: KeyboardEvent) {
    if (event.defaultPrevented) return;
    const isInput = (event.target as Element).matches("input:not([role=combobox])");
    if (event.key === "Escape") discard();
    else if (event.key === "Enter" && isInput) void save();
    else return;
    event.preventDefault();
    event.stopPropagation();
  }
</script>

<svelte:window onkeydown={keys} onpaste={pasted} />

{#snippet notes()}
  {#if outdated && !clashes.length}<p class="note warn" role="status">{outdated}</p>{/if}
  {#if problem}
    <div class="note bad" role="alert" tabindex="-1">
      {#if problem.message}<p class="m"><Verbatim text={problem.message} /></p>{/if}
      {#if problem.hint}<p class="mid"><Verbatim text={problem.hint} /></p>{/if}
    </div>
  {/if}
  {#if clashes.length && format === "form"}<Clashes {clashes} bind:doc />{/if}
{/snippet}

{#snippet copier(label: string, text: () => string)}
  <Copy {label} {text} focusError={focusUnreadable} />
{/snippet}

{#snippet hints()}
  {#if doc.healthchecks}<HealthHints checks={doc.healthchecks} />{/if}
  {#if knowsScope}<Mistakes schema={kind.schema} {plugin} {targets} row={whole} />{/if}
  {#if kind.schema === "routes" && isReady && !textError}
    <RouteHints
      route={snapshot}
      lacksService={!doc.service && fields.some(({ name }) => name === "service")}
      setPaths={(paths) => {
        doc.paths = paths;
        show(format);
      }}
    />
  {/if}
{/snippet}

{#if only}
  <!-- svelte-ignore a11y_no_static_element_interactions -->
  <div class="editor in-place stack" bind:this={root} onkeydown={smallKeys}>
    {@render notes()}
    {#if isReady}
      <Fields id="entity" {fields} bind:value={doc} errors={unsolved} saved={before} />
      {@render hints()}
      {#if changed}<Diff before={former} after={edited} />{/if}
    {/if}
    <div class="row">
      <button
        type="button"
        class="btn solid"
        disabled={isSaving || !isReady}
        onclick={() => save()}
      >
        Save changes
      </button>
      <button type="button" class="btn plain" onclick={discard}>
        {isEdited ? "Discard" : "Cancel"}
      </button>
    </div>
  </div>
{:else}
  <div class="editor cols wide-left fill rule" bind:this={root}>
    <section class="region" aria-label="Configuration">
      {@render notes()}
      {#if isShared}
        <p class="note warn">The pending changes come from a link. Review them before you save.</p>
      {/if}
      {#if holder}
        <p class={["note", { twin: plugin, warn: plugin }]} tabindex="-1">
          The {kind.one} <a class="link" href={pageOf(kind.path, holder)}>{nameOf(holder)}</a>
          already exists{plugin ? " with this scope. Change that one instead" : ""}.
        </p>
      {/if}
      <div class="seg" role="group" aria-label="Format">
        {#each ["form", "yaml", "json"] as const as each}
          <button type="button" aria-pressed={format === each} onclick={() => pick(each)}>
            {each === "form" ? "Form" : each.toUpperCase()}
          </button>
        {/each}
      </div>
      {#if !isReady}
        {#if !problem}<p class="sk"></p>{/if}
      {:else if format === "form"}
        {#each sections as { title, fields: own, isConfig }}
          {#if title}<h2 class="part">{title}</h2>{/if}
          {#if scopeWarning && title === "Applies to"}<p class="note warn">{scopeWarning}</p>{/if}
          {#if isConfig}
            <LocalLimit config={doc.config} />
            {#key own}<Fields
                id="config"
                fields={own}
                bind:value={doc.config}
                errors={unsolved.config}
                saved={isNew ? undefined : before.config}
              />{/key}
            {#if whole.route?.id}
              {#key whole.route.id}<OtherScopes route={whole.route.id} name={plugin!} {id} />{/key}
            {/if}
          {:else}
            <Fields
              id="entity"
              fields={own}
              bind:value={doc}
              errors={unsolved}
              saved={isNew ? undefined : before}
            />
          {/if}
        {/each}
      {:else}
        {#if invalid}
          <div class="note bad spaced" role="alert" tabindex="-1">
            {#each located(unsolved) as line}
              <p>{line}{line.endsWith("expected a string") ? ". Put it in quotes." : ""}</p>
            {/each}
          </div>
        {/if}
        <textarea
          class="input code whole"
          spellcheck="false"
          aria-label="The {kind.one} as {format.toUpperCase()}"
          aria-invalid={!!textError}
          data-unreadable={textError || undefined}
          bind:value={text}
          oninput={(event) =>
            readText((event as Partial<InputEvent>).inputType === "insertFromPaste")}></textarea>
        {#if textError}<p class="err" role="alert">{textError}</p>{/if}
        {#if unknownField}<FieldHint
            schema={kind.schema}
            name={plugin ?? (isVault ? (fixedName ?? doc.name) : undefined)}
            field={unknownField}
          />{/if}
        <p class="hint">Fields that are missing here have their defaults.</p>
        <LocalLimit config={doc.config} />
      {/if}
    </section>
    <div>
      <div class="pinned">
        <section class="region" aria-label="Pending changes">
          <div class="head">
            <h2>{isNew ? `New ${kind.one}` : "Pending changes"}</h2>
            {#if !isNew && changed}<span class="dim small">{count(changed, "field")}</span>{/if}
            {#if isReady}<div class="end">
                {#if !isDbless()}{@render copier("Copy as curl", forCurl)}{/if}
                {@render copier("Copy for decK", deckText)}
              </div>{/if}
          </div>
          {#if targets.length}
            <p class="mid added-to">
              {count(targets.length, "copy", "copies")}, for
              {targets
                .slice(0, 10)
                .map(({ row }) => nameOf(row))
                .join(", ")}{targets.length > 10 ? " and others" : ""}
            </p>
          {/if}
          {@render hints()}
          {#if isNew ? current : changed}<Diff before={former} after={edited} />
          {:else}<p class="dim">
              {isNew ? "Only defaults so far" : "Nothing has changed yet"}
            </p>{/if}
          {#if textError}<p class="warn spaced">Not updated until you fix the error</p>{/if}
        </section>
        <!-- the gateway would compare with the limit that is in effect -->
        {#if hasDryRun && knowsScope && !targets.length && !(id && pending.affects(id))}
          <LimitImpact {id} body={{ ...body, ...inherited }} />
        {/if}
      </div>
    </div>
  </div>
  <div class="savebar">
    {#if invalid}
      <span class="row bad" role="status">
        <Status is="bad" label="Error" />{count(invalid, "invalid field")}
      </span>
    {/if}
    <span class="grow cut warn">{invalid || textError ? "" : scopeWarning}</span>
    {#if canShare}{@render copier("Copy as link", link)}{/if}
    <button type="button" class="btn plain" onclick={discard}>
      {isEdited ? "Discard" : "Cancel"}
    </button>
    <button type="button" class="btn solid" disabled={isSaving || !isReady} onclick={() => save()}>
      {!isNew ? "Save changes" : `${plugin || !kindOf(kind.path) ? "Add" : "Create"} ${kind.one}`}
      <kbd>Ctrl ↵</kbd>
    </button>
  </div>
{/if}
