// Asks before a change has more effects than the page shows.

import { request, type Row } from "./api.svelte";
import { effectsOf, withoutRate } from "./effects";
import type { DryRun } from "./responses";

interface Question {
  /** `Disable key-auth`, which is also the name of the button. */
  action: string;
  effects: string[];
  /** The name of a second way to go on. */
  other?: string;
  answer: (chosen: string) => void;
}
export const asked = $state({ question: null as Question | null });

/** What a confirmation says instead of acting, if its preview was out of date. */
export const CHANGED = "This has changed since you opened it. Check it and confirm again.";

/** The fields that change by themselves. */
const TIMES = ["created_at", "updated_at", "ttl", "ttl_ends"];

/** A text for comparing previews, without the order of their items, times and request rates. */
export function gistOf(effects: string[], items: unknown[] = []): string {
  const texts = [
    ...effects.map(withoutRate),
    ...items.map((item) =>
      JSON.stringify(item, (field, value) => {
        // a plugin's own fields can have the same names
        if (field === "config") return JSON.stringify(value);
        return TIMES.includes(field) ? undefined : value;
      }),
    ),
  ];
  return texts.sort().join("\n");
}

/** Asks if there are effects. Returns `yes`, `other`, or an empty text if the user cancels. */
export async function answerTo(action: string, effects: string[], other?: string): Promise<string> {
  if (!effects.length) return "yes";
  return new Promise((answer) => (asked.question = { action, effects, other, answer }));
}

/** Asks if there are effects. */
export async function accepted(action: string, effects: string[]): Promise<boolean> {
  return !!(await answerTo(action, effects));
}

/** The same, but asks again if the effects have changed while the question was open. */
export async function stillAccepted(
  action: string,
  preview: () => Promise<string[]>,
): Promise<boolean> {
  let effects = await preview();
  let notes: string[] = [];
  while (effects.length) {
    if (!(await accepted(action, [...notes, ...effects]))) return false;
    const seen = gistOf(effects);
    [effects, notes] = [await preview(), [CHANGED]];
    if (gistOf(effects) === seen) break;
  }
  return true;
}

/** Tries a request, and asks if it makes routes public, stops requests or has another effect. */
export async function confirmed(
  action: string,
  [method, path, body]: [string, string, Row?],
  effect = "",
): Promise<boolean> {
  return stillAccepted(action, async () => {
    const [tried] = await request<DryRun>(method, `${path}?dry_run=1`, body);
    return [effect, ...(await effectsOf(tried))].filter(Boolean);
  });
}
