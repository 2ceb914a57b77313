// What a link to an edit must not contain.

/** Line breaks, invisible characters, long gaps and long texts, which can push the rest out of view. */
const HIDING = /[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]|[\s\u2800]{20}|.{300}/u;

/** Whether somebody who reviews a value may not see all of it. */
export function hidesText(value: unknown): boolean {
  if (typeof value === "string") return HIDING.test(value);
  return !!value && typeof value === "object" && Object.entries(value).flat().some(hidesText);
}
