// A consumer's tags say whether it is suspended, and what it is told.

import TAGS from "./tags.json";

const SUSPENDED = TAGS.suspended.start;
const MESSAGE = TAGS.suspension_message.start;

export interface Tagged {
  tags?: string[] | null;
}

export function isSuspended({ tags }: Tagged): boolean {
  return !!tags?.includes(SUSPENDED);
}

/** Empty if the gateway uses its own. */
export function suspensionMessage({ tags }: Tagged): string {
  const encoded = tags?.find((tag) => tag.startsWith(MESSAGE))?.slice(MESSAGE.length) ?? "";
  try {
    return decodeURIComponent(encoded);
  } catch {
    // people can also write the tag themselves
    return encoded;
  }
}
