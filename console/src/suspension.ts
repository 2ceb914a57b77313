// A consumer's tags say whether it is suspended, and what it is told.

const SUSPENDED = "troop:suspended";
const MESSAGE = "troop:suspension_message=";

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
