// Actions that the user's roles don't include stay visible, and say who has access.

import type { Attachment } from "svelte/attachments";
import { connection } from "./api.svelte";
import { say } from "./state.svelte";

type Action = "create" | "update" | "delete";

/** Why the user may not do this in a collection, or at a path within it. Empty if they may. */
export function restriction(action: Action, path: string): string {
  const roles = connection.restricted[path.split("/").find(Boolean) ?? ""]?.[action];
  return roles ? `Your role doesn't include this. These roles do: ${roles.join(", ")}` : "";
}

/** Makes a button, link or input say so instead of doing something that would be rejected. */
export function needs(action: Action, path: string): Attachment<HTMLElement> {
  return (element) => {
    const text = restriction(action, path);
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
