// Actions that the user's roles don't include stay visible, and say who has access. What they
// may not read is called hidden, so that nobody takes it for absent.

import type { Attachment } from "svelte/attachments";
import { connection, type Endpoints } from "./api.svelte";
import { say } from "./state.svelte";

type Action = "create" | "update" | "delete";

/** The parts of a path without its names and IDs: `services` and `routes`. */
function collections(path: string): string[] {
  return path
    .split("/")
    .filter(Boolean)
    .filter((_, at) => at % 2 === 0);
}

/** Whether the action can be permitted for some entity of the path's collection. */
function permits(endpoints: Endpoints, action: Action, path: string): boolean {
  const wanted = collections(path);
  return endpoints[action].some((endpoint) => {
    const own = collections(endpoint);
    const isAlike = own.every((part, at) => part === "*" || part === wanted[at]);
    return endpoint === "*" || (own.length === wanted.length && isAlike);
  });
}

/** Why the user may not do this in a collection, or with an entity in it. Empty if they may. */
export function restriction(action: Action, path: string): string {
  const { writable } = connection;
  if (!writable || permits(writable.own, action, path)) return "";
  const roles = writable.roles.filter(([, endpoints]) => permits(endpoints, action, path));
  const names = roles.map(([name]) => name).join(", ");
  return `Your role doesn't include this. These roles do: ${names}`;
}

/** Whether the user can't see these entities. `credentials` stands for any of their kinds. */
export function hides(entity: string): boolean {
  return connection.hidden.includes(entity);
}

/** Whether there may be more of these entities than the user sees. */
export function seesPart(...entities: string[]): boolean {
  return !connection.includesAllRows || entities.some(hides);
}

/** The fields without which the user can't create an entity. */
export function ownFields(): { tags?: string[] } {
  return connection.tag ? { tags: [connection.tag] } : {};
}

/** What an empty list says: `text`, unless there may be `many` that the user can't see. */
export function none(text: string, many: string, entity = many): string {
  return seesPart(entity) ? `No ${many} that your role includes` : text;
}

/** Makes a button, link or input say so instead of doing something that would be rejected. */
export function needs(action: Action, path: string): Attachment<HTMLElement> {
  return (element) => blocked(restriction(action, path))(element);
}

/** Like `needs`, for what concerns all entities or a whole node. */
export const needsAllRows: Attachment<HTMLElement> = (element) =>
  blocked(seesPart() ? "This needs a role that includes all entities" : "")(element);

/** Like `needs`, for a file of the whole configuration. Importing a part would delete the rest. */
export const needsWholeConfig: Attachment<HTMLElement> = (element) => {
  const hidden = connection.hidden.filter((name) => !name.startsWith("rbac_"));
  const isPart = seesPart(...hidden) || !connection.seesSecrets;
  return blocked(isPart ? "This needs a role that may read the whole configuration" : "")(element);
};

/** Whether the user can find the owner of a key. */
export function mayFindKeys(): boolean {
  return !seesPart("credentials") && connection.seesSecrets;
}

/** Whether the user can use the history to revert a change. */
export function mayRevert(): boolean {
  return !restriction("create", "/changes/*/revert");
}

/** Dims a button, link or input and makes it say this reason, if there is one. */
export function blocked(text: string): Attachment<HTMLElement> {
  return (element) => {
    if (!text) return;
    const listening = new AbortController();
    const stop = (event: Event) => {
      event.preventDefault();
      event.stopImmediatePropagation();
      if (element instanceof HTMLSelectElement) element.value = "";
      say({ text });
    };
    for (const name of ["click", "change"]) {
      element.addEventListener(name, stop, { capture: true, signal: listening.signal });
    }
    [element.title, element.ariaDisabled] = [text, "true"];
    return () => {
      listening.abort();
      [element.title, element.ariaDisabled] = ["", null];
    };
  };
}
