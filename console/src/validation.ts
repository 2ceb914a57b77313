// The gateway's errors and warnings about an entity, and their places in a form.

import { apiPath, post, type ApiError, type Row } from "./api.svelte";
import type { ErrorBody, LocatedError, Validation } from "./responses";
import { setAt, valueAt, type Field } from "./schema";
import { errorsIn, GENERAL, SCHEMA_VIOLATION, UNIQUE_VIOLATION } from "./storeErrors";

/** Checks an entity without saving it. Finds nothing if the user may not ask. */
export async function validate(schema: string, entity: Row) {
  const path = apiPath`/schemas/${schema}/validate?details=1`;
  const found: ErrorBody = await post<Validation>(path, entity).catch(({ body }: ApiError) => body);
  return { errors: found.errors ?? [], warnings: found.warnings ?? [] };
}

/** Why the gateway has rejected an entity. Empty unless that is about its fields. */
export async function errorsOf(
  { body, message }: ApiError,
  schema: string,
  entity: Row,
): Promise<LocatedError[]> {
  if (body.field) return [{ fields: [body.field], message }];
  if (body.code === UNIQUE_VIOLATION) return [{ fields: Object.keys(body.fields ?? {}), message }];
  // Kong's format doesn't say which fields a check is about
  const found = body.code === SCHEMA_VIOLATION ? (await validate(schema, entity)).errors : [];
  return found.length ? found : errorsIn(body.fields);
}

export function messagesOf(tree: unknown): string[] {
  return errorsIn(tree).map(({ message }) => message);
}

/** Where a form shows an error of the field at a dotted path. Empty if it lacks that field. */
export function placeOf(fields: Field[], path: string): string {
  let field: Partial<Field> | undefined = { fields };
  const names: string[] = [];
  for (const name of path.split(".")) {
    const isElement: boolean = field.type !== "map" && !!field.elements && /^\d+$/.test(name);
    if (!isElement && !field.fields) break;
    field = isElement ? field.elements : field.fields?.find((each) => each.name === name);
    if (!field) return "";
    names.push(name);
  }
  return [...names, ...(field.fields ? [GENERAL] : [])].join(".");
}

/** Errors in the shape of a form. Each message is at its first field; others get an empty list. */
export function treeOf(fields: Field[], errors: LocatedError[]): Row {
  const tree: Row = {};
  for (const { fields: paths, message } of errors) {
    const places = paths.map((path) => placeOf(fields, path)).filter(Boolean);
    for (const [at, place] of places.entries()) {
      setAt(tree, place, [...messagesOf(valueAt(tree, place)), ...(at ? [] : [message])]);
    }
  }
  return tree;
}
