// Asks before a change has more effects than the page shows.

import { allowed, get, request, type Row } from "./api.svelte";
import { count } from "./format";

interface Question {
  /** `Disable key-auth`, which is also the name of the button. */
  action: string;
  effects: string[];
  answer: (isConfirmed: boolean) => void;
}
export const asked = $state({ question: null as Question | null });

/** How many routes are named. */
const NAMED = 5;

/** Says which routes no longer need a credential after a dry run. Empty if there are none. */
export function madePublic({ made_public: names = [] }: Row): string {
  if (!names.length) return "";
  const some = names.slice(0, NAMED).join(", ") + (names.length > NAMED ? ", …" : "");
  return `This makes ${count(names.length, "route")} public: ${some}`;
}

/** Says how many routes a plugin applies to. Empty unless there are several. */
export async function reachOf({ route, service, consumer, consumer_group }: Row): Promise<string> {
  if (route) return "";
  const path = `${service ? `/services/${service.id}` : ""}/routes?size=1&total=1`;
  const { total } = await allowed(get(path), { total: 0 });
  const routes = `all ${count(total, "route")}${service ? " of its service" : ""}`;
  const whom = consumer ? ", for one consumer" : consumer_group ? ", for one group" : "";
  return total > 1 ? `This plugin applies to ${routes}${whom}.` : "";
}

/** Tries a request, and asks if it makes routes public or has another effect. */
export async function confirmed(
  action: string,
  [method, path, body]: [string, string, Row],
  effect = "",
): Promise<boolean> {
  const [tried] = await request(method, `${path}?dry_run=1`, body);
  const effects = [effect, madePublic(tried)].filter(Boolean);
  if (!effects.length) return true;
  return new Promise((answer) => (asked.question = { action, effects, answer }));
}
