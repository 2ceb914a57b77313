// Actions that the user's roles don't include stay visible, and say who has access. What they
// may not read is called hidden, so that nobody takes it for absent.

import type { Attachment } from "svelte/attachments";
import { connection } from "./api.svelte";
import { say } from "./state.svelte";

type Action = "create" | "update" | "delete";

/** Why the user may not do this in a collection, or at a path within it. Empty if they may. */
export function restriction(action: Action, path: string): string {
  const roles = connection.restricted[path.split("/").find(Boolean) ?? ""]?.[action];
  return roles ? `Your role doesn't include this. These roles do: ${roles.join(", ")}` : "";
}

/** Whether the user can't see these entities. `credentials` stands for any of their kinds. */
export function hides(entity: string): boolean {
  return connection.hidden.includes(entity);
}

/** Whether there may be more of these entities than the user sees. */
export function seesPart(...entities: string[]): boolean {
  return !connection.includesAllRows || entities.some(hides);
}

/** What an empty list says: `text`, unless there may be `many` that the user can't see. */
export function none(text: string, many: string, entity = many): string {
  return seesPart(entity) ? `No ${many} that your role includes` : text;
}

/** Makes a button, link or input say so instead of doing something that would be rejected. */
export function needs(action: Action, path: string): Attachment<HTMLElement> {
  return (element) => blocked(restriction(action, path))(element);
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
