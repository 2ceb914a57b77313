// A draft as text for other tools.

import { newId } from "../credentials";
import { curl } from "../curl";
import { keyOf } from "../kinds";
import { merge } from "../merge";
import { named } from "../parts/entities/named";
import { compact, complete, patched } from "../schema";
import { deck, needsId, variable } from "../yaml";
import type { Draft } from "./draft.svelte";

export function forDeck(draft: Draft): string {
  const { kind, isNew, parent, targets, fields, loaded, snapshot, body, fixedName, id } = draft;
  // as on saving, the changes of others stay
  const edited = patched(fields, draft.before, body);
  const merged = isNew
    ? snapshot
    : compact(fields, merge(fields, draft.before, complete(fields, loaded), edited).doc);
  const entity = named(
    fields,
    { ...(fixedName && { name: fixedName }), ...merged },
    (same) => same,
  );
  if (loaded.ttl) entity.ttl ??= loaded.ttl;
  if (needsId(kind.path, entity)) entity.id = id ?? newId();
  // the saved password is a hash, which would become the new password
  if (kind.path === "basic-auth" && !isNew && !body.password) {
    entity.password = variable("PASSWORD");
  }
  const copies = targets.map(({ path, row }) => ({
    ...entity,
    [path.slice(0, -1)]: { name: keyOf(path, row) },
  }));
  return deck(kind, copies.length ? copies : [entity], parent);
}

export function forCurl({ isNew, creation, path, body }: Draft): string {
  return isNew ? curl("POST", creation.path, creation.body) : curl("PATCH", path, body);
}
