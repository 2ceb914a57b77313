// The errors of the store, which the Admin API has in Kong's format, in words for people.

import { asList, asRecord, isRecord } from "./json";
import type { ErrorBody, LocatedError } from "./responses";

/** Kong's codes of errors. */
export const SCHEMA_VIOLATION = 2;
const PRIMARY_KEY_VIOLATION = 3;
const FOREIGN_KEY_VIOLATION = 4;
export const UNIQUE_VIOLATION = 5;
const NOT_FOUND = 6;

/** In a tree of errors, those about a whole record. */
export const GENERAL = "@entity";

/** The errors of a tree, such as Kong's `fields`. */
export function errorsIn(tree: unknown, path: string[] = []): LocatedError[] {
  if (typeof tree === "string") {
    return [{ fields: path.length ? [path.join(".")] : [], message: tree }];
  }
  return Object.entries(isRecord(tree) ? tree : asList(tree)).flatMap(([name, own]) =>
    name === GENERAL
      ? asList(own).flatMap((each) => errorsIn(each, path))
      : errorsIn(own, [...path, name]),
  );
}

/** `config.minute: expected a number` */
export function located({ fields: [field = ""], message }: LocatedError): string {
  return message.includes(field) ? message : `${field}: ${message}`;
}

/** The message of an error. It doesn't repeat a value that is in use, which can be a key. */
export function messageOf({ code, fields, message }: ErrorBody): string | undefined {
  const names = Object.keys(fields ?? {}).filter((name) => fields![name] !== null);
  const named = names.join(" and ").replaceAll("_", " ");
  if (!names.length) return message;

  switch (code) {
    case SCHEMA_VIOLATION:
      return errorsIn(fields).map(located).join(". ") || message;
    case PRIMARY_KEY_VIOLATION:
    case UNIQUE_VIOLATION:
      return `Another entity already has this ${named}`;
    case FOREIGN_KEY_VIOLATION: {
      const users = asRecord(fields)["@referenced_by"];
      return users ? `This is still used by ${users}` : `The ${named} no longer exists`;
    }
    case NOT_FOUND:
      return "The entity no longer exists";
    default:
      return message;
  }
}
