// What a link to an edit must not contain.

/** Line breaks, invisible characters, long gaps and long texts can push an edit out of view. */
const HIDING = /[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]|[\s\u2800]{20}|.{300}/u;

/** Maximum number of keys and values, as a long list can push other edits out of view. */
const MAX_PARTS = 30;

/** The keys and values at all levels. */
function partsOf(value: unknown): unknown[] {
  if (!value || typeof value !== "object") return [value];
  return (Array.isArray(value) ? value : Object.entries(value).flat()).flatMap(partsOf);
}

/** Whether somebody who reviews a value may not see all of it. */
export function hidesText(value: unknown): boolean {
  const parts = partsOf(value);
  return parts.length > MAX_PARTS || parts.some((part) => HIDING.test(String(part)));
}
