// Finds the owner of an API key. Keys are only sent in bodies, as addresses end up in logs and in the
// browser's history.

import { ApiError, post, type Row } from "./api.svelte";
import { isSecretName } from "./secrets";

export const UUID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i;

/** Whether a text may be a key or token, which must not become a part of an address. */
export function maybeSecret(text: string): boolean {
  return (
    /^[\w+/=.~$-]{16,}$/.test(text) && /\d/.test(text) && /[a-z]/i.test(text) && !UUID.test(text)
  );
}

/** Addresses also leave out names such as `auth_code` and `appkey`. */
function hasSecretWord(name: string): boolean {
  return [name, ...name.split(/[_-]|(?=[A-Z][a-z]|key$)/)].some(isSecretName);
}

/** The key in a text such as `apikey: KEY`, `?apikey=KEY` or `Bearer KEY`. Ports aren't keys. */
export function labeledKey(text: string): string | undefined {
  const pairs = /(?<![\w-])([\w-]+)["']? *[:=]\s*["']?(?=(?:basic +)?([^\s"'&;,]+))/gi;
  const pair = [...text.matchAll(pairs)].find(
    ([, name, value]) => hasSecretWord(name) && !/^\d{1,5}$/.test(value),
  );
  return text.match(/\bbearer +([^\s"']+)/i)?.[1] ?? pair?.[2];
}

/** Whether a text is a curl command, possibly after a prompt. */
export function isCurl(text: string): boolean {
  return /^\s*(\$ +)?curl\s/.test(text);
}

/**
 * What may be in an address of a request to explain. Keys are sent in queries, before the host, and
 * in the headers of a command.
 */
export function shareable(request: string): string {
  if (/^[^/]*\s/.test(request)) return "";
  return request.replace(/[?#][^]*/, "").replace(/^(\w+:\/\/)?[^/]*@/, "$1");
}

/** A word, a small number or a version. */
const PLAIN_VALUE = /^([a-z]{0,12}|v?\d{1,4})$/i;

/** The query of a URL, with only those parameters that look like no secret. */
export function plainQuery(request: string): string {
  const query = request.match(/^[^?#\s]*\?([^#]*)/)?.[1] ?? "";
  const plain = query.split("&").filter((parameter) => {
    const [, name, value] = parameter.match(/^([a-z_.-]{1,24})=(.*)$/i) ?? [];
    return name && !hasSecretWord(name) && PLAIN_VALUE.test(value);
  });
  return plain.length ? `?${plain.join("&")}` : "";
}

/** The whole request that the search hands over to Explain. */
export const handedOver = { request: "" };

/** A new random key of 128 bits. */
export function newSecret(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** `crypto.randomUUID` only exists on HTTPS and localhost. */
export function newId(): string {
  return newSecret().replace(/(.{8})(.{4}).(.{3}).(.{3})/, "$1-$2-4$3-8$4-");
}

/** The consumer with this credential. Users who may not search by credential find nobody. */
export async function ownerOf(credential: string): Promise<Row | undefined> {
  try {
    return (await post("/search", { credential })).data[0];
  } catch (error) {
    if (error instanceof ApiError && [403, 404, 405].includes(error.status)) return undefined;
    throw error;
  }
}
