// The document in an editor: how it was stored, how it is edited, and its text as YAML or JSON.

import { ApiError, connection, request, type Row, allowed, get } from "../api.svelte";
import { count } from "../format";
import { asList, asRecord, idOf } from "../json";
import { kindOf, SCOPE, SHARED, type Kind } from "../kinds";
import { named } from "../parts/entities/named";
import { unsupportedScope } from "../parts/forms/scopes";
import { lookUp } from "../references";
import type { Entity, Service } from "../responses";
import { ownFields } from "../roles";
import { protocolsFor } from "../routes";
import { changes, compact, complete, hasSecrets, isTextList, masked, patched } from "../schema";
import { schemaOf, unknown, type Field } from "../schema";
import { repeatsPairs } from "../secrets";
import type { Selected } from "../selection.svelte";
import { expandUrl, partsOfUrl } from "../shorthands";
import { node } from "../state.svelte";
import { parse, yaml, type Parent } from "../yaml";
import { hidesText } from "./links";
import { serverNamesOf } from "./serverNames";
import { documentOf, UnknownFields } from "./typed";

export interface EditorProps {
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
  done: (row: Entity, response: Response) => void;
  cancel: () => void;
}

type Format = "form" | "yaml" | "json";

const EDIT = "#edit=";

export class Draft {
  #props: () => EditorProps;

  constructor(props: () => EditorProps) {
    this.#props = props;
  }

  get props() {
    return this.#props();
  }

  kind = $derived(this.props.kind);
  path = $derived(this.props.path);
  isNew = $derived(this.props.isNew ?? false);
  preset = $derived(this.props.preset ?? {});
  plugin = $derived(this.props.plugin);
  parent = $derived(this.props.parent);
  targets = $derived(this.props.targets ?? []);
  only = $derived(this.props.only);

  fields: Field[] = $state.raw([]);
  /** The document as it is stored. */
  before: Row = $state.raw({});
  /** The entity, including the fields that the form lacks. */
  loaded: Row = $state.raw({});
  /** The document that people edit. */
  doc: Row = $state({});
  /** The document as it was at first, as YAML. */
  opened = $state("");
  isReady = $state(false);
  format: Format = $state("form");
  text = $state("");
  textError = $state("");
  unknownField = $state<string>();
  problem: { message: string; hint?: string } | null = $state(null);
  id = $state<string>();
  /** Whether a link has filled in the form. */
  isShared = $state(false);
  /** The `ETag` of `before`. */
  version = "";
  /** The name of the plugin or saved vault, which can't be changed. */
  fixedName = $state<string>();
  /** The name of a new vault, which decides the fields of `config`. */
  vaultName: unknown = null;
  /** The IDs of the references that the YAML has shown, by field and name. */
  shownIds = new Map<string, string>();
  /** Whether the text was pasted or cleared, and may lack the scope that the document keeps. */
  hasPasted = false;
  /** The certificate whose host names were filled in. */
  suggestedFor: unknown;

  isService = $derived(this.kind.schema === "services");
  isVault = $derived(this.kind.schema === "vaults");
  snapshot = $derived(this.isReady ? compact(this.fields, $state.snapshot(this.doc)) : {});
  /** The same without stored secrets. */
  visible = $derived(masked(this.fields, this.snapshot, this.before));
  /** The two sides of the diff, as YAML. */
  former = $derived(
    this.isReady && !this.isNew ? this.compared(this.before, $state.snapshot(this.doc)) : "",
  );
  edited = $derived(this.isReady ? this.compared($state.snapshot(this.doc), this.before) : "");
  /** The document as YAML, to compare it with `opened`. */
  current = $derived(yaml(this.snapshot));
  body: Row = $derived(
    this.isNew
      ? { ...(this.plugin && { name: this.plugin }), ...this.snapshot }
      : this.isReady
        ? changes(this.fields, this.before, $state.snapshot(this.doc))
        : {},
  );
  /** What is sent for a new entity. */
  creation = $derived({
    path: this.targets.length ? "/batch" : this.path,
    body: this.targets.length
      ? {
          requests: this.targets.map((target) => ({
            method: "POST",
            path: `/${target.path}/${target.row.id}/plugins`,
            body: this.body,
          })),
        }
      : this.body,
  });
  changed = $derived(
    Object.keys(this.body).length +
      (this.body.config ? Object.keys(asRecord(this.body.config)).length - 1 : 0),
  );
  isEdited = $derived(this.isReady && (this.current !== this.opened || !!this.textError));
  takesLinks = $derived(!this.isNew && !this.only && SHARED.includes(this.kind.path));
  canShare = $derived(
    this.takesLinks &&
      this.changed > 0 &&
      !hasSecrets(this.fields, this.body) &&
      !hidesText(this.body) &&
      !repeatsPairs(this.body, this.before),
  );

  /** The reference to the parent, which the form has no field for. */
  inherited: Row = $derived(
    this.parent ? { [this.parent.path.slice(0, -1)]: { id: this.parent.id } } : {},
  );
  /** The entity, with the form's edits. */
  whole: Row = $derived({ ...this.loaded, ...this.doc, ...this.inherited });
  /** The same for the gateway to validate, without references that aren't looked up yet. */
  entity: Row = $derived.by(() => {
    const entity: Row = { ...this.loaded, ...(this.plugin && { name: this.plugin }) };
    for (const { name, reference } of this.fields) {
      const value = this.snapshot[name];
      entity[name] = reference && !idOf(value) ? undefined : value;
    }
    return { ...entity, ...this.inherited };
  });
  knowsScope = $derived(this.isReady && (!this.parent || !!this.parent.id));
  choosesScope = $derived(!!this.plugin && this.isReady && !this.targets.length && !this.parent);
  isGlobal = $derived(this.choosesScope && !SCOPE.some((name) => this.doc[name]));
  /** A role that only includes some entities may be unable to apply a plugin to all routes. */
  needsScope = $derived(
    this.choosesScope &&
      !connection.includesAllRows &&
      !(this.doc.route || this.doc.service) &&
      (this.isNew || this.before.route || this.before.service),
  );
  scopeWarning = $derived.by(() => {
    if (this.needsScope) return "Choose a route or service, unless your role allows all routes";
    const total = connection.includesAllRows ? (node.counts.routes ?? 0) : 0;
    return this.isGlobal ? `Global: all ${total > 1 ? count(total, "route") : "routes"}` : "";
  });

  async open() {
    const [row, response]: [Partial<Entity>, Response?] = this.isNew
      ? [{}]
      : await request("GET", this.path);
    this.version = response?.headers.get("ETag") ?? "";
    this.fixedName = this.isVault ? (row.name ?? undefined) : this.plugin;
    const schema = await schemaOf(this.kind.schema, this.fixedName);
    // without the field for its scope, a plugin would be saved as a global one
    const owners = [this.parent, ...this.targets].map((owner) => owner?.path.slice(0, -1));
    const scopes = SCOPE.filter((name) => this.preset[name] || owners.includes(name));
    const unsupported = scopes.find((name) => !schema.some((field) => field.name === name));
    if (this.plugin && unsupported)
      return void (this.problem = unsupportedScope([this.plugin], unsupported));
    // the parent in the path can't be changed either
    this.fields = schema.filter(
      (field) =>
        (!this.only || field.name === this.only) &&
        !(this.fixedName && field.name === "name") &&
        !(this.targets.length && SCOPE.includes(field.name) && !this.preset[field.name]) &&
        !(this.parent && field.reference && kindOf(field.reference)?.path === this.parent.path),
    );
    this.before = complete(this.fields, row);
    this.doc = complete(this.fields, {
      ...row,
      ...(this.isNew && (await this.suggestions())),
      ...this.preset,
    });
    // an empty list gets a text field for the focus, or typing would trigger shortcuts
    if (this.only && this.fields.some(isTextList) && !asList(this.doc[this.only]).length)
      this.doc[this.only] = [""];
    this.opened = yaml(compact(this.fields, $state.snapshot(this.doc)));
    [this.id, this.loaded] = [row.id, row];
    if (this.takesLinks && location.hash.startsWith(EDIT)) this.readLink();
    this.isReady = true;
    this.show(this.format);
  }

  /** The first values of a new entity. A route gets protocols that fit its service. */
  async suggestions(): Promise<Row> {
    if (this.kind.schema !== "routes" || !this.parent) return ownFields();
    const service = await allowed(get<Service>(this.path.replace(/\/routes$/, "")), null);
    const protocols = service && protocolsFor(service.protocol);
    return { ...ownFields(), ...(protocols && { protocols, strip_path: false }) };
  }

  /**
   * Without SNIs, a server certificate would be saved unused. They are suggested once for each
   * certificate, so that people can remove them from a client certificate.
   */
  lacksServerNames(): boolean {
    const { cert, key, snis } = this.doc;
    const isNewPair = this.kind.path === "certificates" && this.isNew && !!cert && !!key;
    const isUnnamed = cert !== this.suggestedFor && !asList(snis).some(Boolean);
    return isNewPair && isUnnamed && this.format === "form";
  }

  async suggestServerNames(mayEdit = () => true) {
    const { cert, key } = this.doc;
    const names = await serverNamesOf(cert, key);
    if (cert !== this.doc.cert || !this.lacksServerNames() || !mayEdit()) return;
    [this.doc.snis, this.suggestedFor] = [names, cert];
  }

  /** Takes another stored version as the one that the edits are compared with. */
  rebase(stored: Row) {
    this.before = stored;
    this.opened = yaml(compact(this.fields, stored));
  }

  /** Gives a new vault the `config` that belongs to its name. */
  async adaptToVault(name: unknown) {
    if (!this.isVault || !this.isNew || name === this.vaultName) return;
    this.vaultName = name;
    const schema = await schemaOf("vaults", String(name ?? "")).catch(() => schemaOf("vaults"));
    if (name !== this.vaultName) return;
    this.fields = schema;
    this.doc = complete(this.fields, { ...$state.snapshot(this.doc), config: undefined });
    if (this.format !== "form") this.readText();
  }

  /** Fills in the edits that somebody has shared. */
  readLink() {
    try {
      const edits = JSON.parse(decodeURIComponent(location.hash.slice(EDIT.length)));
      if (unknown(this.fields, edits).length || hasSecrets(this.fields, edits)) {
        this.problem = {
          message: "This link was ignored: it sets secrets or fields that aren't here",
        };
        return;
      }
      if (hidesText(edits)) {
        this.problem = {
          message: "This link was ignored: a part of its edit could be out of view",
        };
        return;
      }
      this.doc = patched(this.fields, $state.snapshot(this.doc), edits);
      this.isShared = true;
    } catch {
      this.problem = { message: "The edit in this link is incomplete" };
    }
  }

  /** One side of the diff. */
  compared(own: Row, other: Row): string {
    return yaml(
      named(
        this.fields,
        masked(this.fields, compact(this.fields, own, this.isNew ? own : other), this.before),
      ),
    );
  }

  link(): string {
    return location.href.split("#")[0] + EDIT + encodeURIComponent(JSON.stringify(this.body));
  }

  show(next: Format) {
    [this.format, this.textError, this.unknownField, this.hasPasted] = [next, "", undefined, false];
    this.text =
      next === "json"
        ? JSON.stringify(this.visible, null, 2)
        : yaml(named(this.fields, this.visible));
    for (const own of [this.before, this.visible]) {
      for (const [field, name] of Object.entries(named(this.fields, own))) {
        if (idOf(own[field])) this.shownIds.set(`${field} ${name}`, idOf(own[field]));
      }
    }
  }

  /** Spreads a URL that was meant for Host over its fields, and returns whether it is one. */
  splitUrl(url: unknown): boolean {
    const parts = this.isService && !this.only && this.format === "form" && partsOfUrl(url);
    if (parts) Object.assign(this.doc, parts, { path: parts.path ?? this.doc.path });
    return !!parts;
  }

  readText(isPasted = false) {
    this.unknownField = undefined;
    this.hasPasted ||= isPasted || !this.text.trim();
    try {
      const value = parse(this.text, this.format === "json" ? "json" : "yaml", this.kind.schema);
      // as in the entries of a file
      if (this.fixedName && value.name === this.fixedName) delete value.name;
      if (this.fixedName && value.name) throw new Error(`This form is for ${this.fixedName}`);
      void this.adaptToVault(value.name ?? null);
      if (this.isService) expandUrl(value);
      // entries that are nested in a file don't name what they apply to
      const kept =
        this.hasPasted && (this.plugin || this.kind.path === "routes")
          ? SCOPE.filter((name) => this.doc[name])
          : [];
      const keepsScope = kept.length > 0 && !SCOPE.some((name) => name in value);
      if (keepsScope) for (const name of kept) value[name] = $state.snapshot(this.doc[name]);
      const scopedPlugin = this.choosesScope ? this.plugin : undefined;
      this.doc = documentOf(value, {
        fields: this.fields,
        before: this.before,
        shownIds: this.shownIds,
        parent: this.parent,
        scopedPlugin,
      });
      this.hasPasted = keepsScope;
      // not while people type, as the caret would jump
      if (keepsScope && isPasted) this.show(this.format);
      this.textError = "";
    } catch (error) {
      this.textError = (error as Error).message;
      if (error instanceof UnknownFields) [this.unknownField] = error.names;
    }
  }

  /** Replaces the names of other entities by their IDs. Unknown ones are errors of their fields. */
  async resolve() {
    for (const { name, reference } of this.fields) {
      // people may type on meanwhile
      while (reference && asRecord(this.doc[name]).name !== undefined && !idOf(this.doc[name])) {
        const typed = String(asRecord(this.doc[name]).name);
        const found = await lookUp(reference, typed).catch(({ message }: Error) => {
          throw new ApiError(400, { message, fields: { [name]: message } });
        });
        if (String(asRecord(this.doc[name]).name) === typed) this.doc[name] = found;
      }
    }
  }
}
