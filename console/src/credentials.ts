// Makes API keys, recognizes them in what people enter, and finds their owners. Keys are only sent in
// bodies, as addresses end up in logs and in the browser's history.

import { post, type ApiError } from "./api.svelte";
import { date, DAY, minuteOf, seconds } from "./format";
import type { SearchHit } from "./responses";
import { mayFindKeys } from "./roles";
import { isSecretName } from "./secrets";

export const UUID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i;

/** Whether a text may be a key or token, which must not become a part of an address. */
export function maybeSecret(text: string): boolean {
  return (
    /^[\w+/=.~$-]{16,}$/.test(text) && /\d/.test(text) && /[a-z]/i.test(text) && !UUID.test(text)
  );
}

/** Also true for names such as `auth_code` and `appkey`. */
function hasSecretWord(name: string): boolean {
  return [name, ...name.split(/[_-]|(?=[A-Z][a-z]|key$)/)].some(isSecretName);
}

/** The key in a text such as `apikey: KEY`, `Bearer KEY` or `-u anna:KEY`. Ports aren't keys. */
function labeledKey(text: string): string | undefined {
  const pairs = /(?<![\w-]|tags?:)([\w-]+)["']? *[:=]\s*["']?(?=(?:basic +)?([^\s"'&;,]+))/gi;
  const pair = [...text.matchAll(pairs)].find(
    ([, name, value]) => hasSecretWord(name) && !/^\d{1,5}$/.test(value),
  );
  const password = text.match(/(?:(?:^|\s)(?:-u *|--user +)|:\/\/(?=[^\s/]*@))[^\s:]+:([^\s"'@]+)/);
  return text.match(/\bbearer +([^\s"']+)/i)?.[1] ?? pair?.[2] ?? password?.[1];
}

/** Whether a text is a URL, with or without a scheme. */
export function isUrl(text: string): boolean {
  return /^\s*(https?:\/|localhost|[\w.-]+(\.[a-z]{2,}|:\d+))\//.test(text);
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
  return request
    .replace(/[?#][^]*/, "")
    .replace(/^(\w+:\/\/)?[^/]*@/, "$1")
    .replace(/[;\s][^]*/, "");
}

/** Addresses are stricter, and also leave out names such as `pincode` and `userpass`. */
const SECRET_PART = /key|token|secret|pass|pw|pin|otp|auth(?!or$)|sig|jwt|code|sess|cred/i;
/** A word, a small number or a version. */
const PLAIN_VALUE = /^([a-z]{0,12}|v?\d{1,4})$/i;

/** The query of a URL, with only those parameters that look like no secret. */
export function plainQuery(request: string): string {
  const query = request.match(/^[^?#\s]*\?([^#]*)/)?.[1] ?? "";
  const plain = query.split("&").filter((parameter) => {
    const [, name, value] = parameter.match(/^([a-z_.-]{1,24})=(.*)$/i) ?? [];
    return name && !hasSecretWord(name) && !SECRET_PART.test(name) && PLAIN_VALUE.test(value);
  });
  return plain.length ? `?${plain.join("&")}` : "";
}

/** The whole request that the search hands over to Explain. */
export const handedOver = { request: "" };

/** How long a key can stay valid, in seconds. */
export const LIFETIMES: [string, number][] = [
  ["1 hour", DAY / 24],
  ["1 day", DAY],
  ["7 days", 7 * DAY],
  ["30 days", 30 * DAY],
];

/** A new random key of 128 bits. */
export function newSecret(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** `crypto.randomUUID` only exists on HTTPS and localhost. */
export function newId(): string {
  return newSecret().replace(/(.{8})(.{4}).(.{3}).(.{3})/, "$1-$2-4$3-8$4-");
}

const SEPARATORS = /[\s"'`():,;]+/;

/** Tells generated keys from names such as `PaymentServiceV2`, whose words are longer. */
function looksRandom(text: string): boolean {
  return text.split(/[^a-z\d]/i).some((part) => {
    const { length } = part.match(/[A-Z]?[a-z]+|[A-Z]+|\d+/g) ?? [];
    const isOneCase = /^([a-z\d]{16,}|[A-Z\d]{16,})$/.test(part) && /\d/.test(part);
    return isOneCase || (length >= 5 && part.length < 3.5 * length);
  });
}

/** The word of a text that looks like a generated key. */
export function generatedKeyIn(text: string): string | undefined {
  return text.split(SEPARATORS).find((word) => maybeSecret(word) && looksRandom(word));
}

/** Whether a text may become a key as more is typed. Keys soon change between letters and digits. */
export function mayStartKey(text: string): boolean {
  return !!labeledKey(text) || /\d[a-z]+\d|[a-z]\d+[a-z]/i.test(text);
}

export interface Pasted {
  /** The consumer whose key it is. */
  owner?: SearchHit;
  /** Why it isn't searched for, if it may be a key. */
  refusal?: string;
}

/** Empty if the key that an owner was found by still works. */
export function expiryOf({ expired_at: at }: SearchHit): string {
  return at ? `The key expired on ${date(seconds(at))} at ${minuteOf(at)}` : "";
}

/** Finds out whether a text that was pasted into a search is a key, and whose. */
export async function identify(text: string): Promise<Pasted> {
  const key = labeledKey(text) ?? generatedKeyIn(text);
  let [isName, refusal] = [
    false,
    mayFindKeys() ? "No consumer has this key." : "Your role can't search by key.",
  ];
  try {
    // a key can itself contain a separator
    for (const credential of new Set([key, /^\S+$/.test(text) && text].filter(Boolean))) {
      const { data, is_name } = await post("/search", { credential });
      if (data.length) return { owner: data[0] };
      isName = !!is_name;
    }
  } catch (error) {
    const { status, message } = error as ApiError;
    if (status !== 403) refusal = `The search has failed: ${message}`;
  }
  return key && !isName ? { refusal } : {};
}

/** Whether a text may be a key, even where people mostly paste names. */
export function mayContainKey(text: string): boolean {
  return !!labeledKey(text) || UUID.test(text) || text.split(SEPARATORS).some(maybeSecret);
}
