// Reverts the last change that was saved in this tab.

import { connection, post, writes } from "./api.svelte";
import { stillAccepted } from "./confirm.svelte";
import { effectsOfRevert } from "./effects";
import { summary } from "./parts/history/changes";
import type { DryRun } from "./responses";
import { lastSaved, say, sayError, toast } from "./state.svelte";

/** Once its message has gone, the change is named in a question first. */
export async function undoLast(): Promise<void> {
  if (writes.divert) return say({ text: "Changes can't be undone with database = off" });
  const { change, user } = lastSaved;
  if (!change || user !== connection.user) return say({ text: "Nothing to undo" });
  const named = toast.message?.undo ? [] : [`This reverts: ${summary(change)}`];
  toast.message = null;
  try {
    const path = `/changes/${change.id}/revert`;
    const preview = async () => [
      ...named,
      ...(await effectsOfRevert(await post<DryRun>(`${path}?dry_run=1`, {}))),
    ];
    if (!(await stillAccepted("Undo the change", preview))) return;
    await post(path, {});
    lastSaved.change = undefined;
    say({ text: "Reverted" });
  } catch (error) {
    sayError(error);
  }
}
