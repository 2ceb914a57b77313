// References to other entities. Until a typed name is found, a document has `{ name }` instead of
// `{ id }`, so that it is never saved as if it had no reference.

import { ApiError, get, type Row } from "./api.svelte";
import { plain } from "./document";
import { nameOf } from "./format";
import { isPathSegment, kindOf, noun } from "./kinds";
import { nameBy } from "./state.svelte";

/** The entities that contain a text. */
export async function candidates(reference: string, text: string): Promise<Row[]> {
  const path = kindOf(reference)?.path ?? reference;
  return (await get(`/${path}?size=20&total=1&q=${encodeURIComponent(text)}`)).data;
}

/** The entity with this name or ID. Throws an error with a message for people. */
export async function lookUp(reference: string, name: string): Promise<{ id: string }> {
  try {
    const path = `/${kindOf(reference)?.path ?? reference}/${encodeURIComponent(name)}`;
    if (isPathSegment(name)) return { id: (await get(path)).id };
  } catch (error) {
    if (!(error instanceof ApiError && [400, 404].includes(error.status))) throw error;
  }
  // some are known by something else, such as a custom ID
  const found = (await candidates(reference, name)).filter((row) => nameOf(row) === name);
  if (found.length === 1) return { id: found[0].id };
  throw new Error(`There is no ${noun(reference)} called ${name}`);
}

/** A version of an entity with the names of those it refers to. Deleted ones are in `rows`. */
export function readableVersion(version: Row | null, rows: Row[] = []): string {
  const fields = Object.entries(version ?? {}).map(([field, value]) => {
    const kind = value?.id && kindOf(field === "set" ? "key_sets" : `${field}s`);
    if (!kind?.key) return [field, value];
    const name = rows.find(({ id }) => id === value.id)?.name;
    return [field, name ?? (nameBy(kind.path, value.id, kind.key) || value.id)];
  });
  return plain(Object.fromEntries(fields));
}
