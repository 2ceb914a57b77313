// Makes texts of MCP clients and servers fit for a person who has to judge them.

/** A program reads these characters, but people don't see them. Some reverse the text around them. */
const INVISIBLE = /(?!\n)[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;

/** The text with an escape, such as `\u{202e}`, for each invisible character. */
export function visible(text: string): string {
  return text.replace(INVISIBLE, (found) => `\\u{${found.codePointAt(0)?.toString(16)}}`);
}
