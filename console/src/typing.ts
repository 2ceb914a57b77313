// Checks that run while people type.

/** How long people don't type before something is checked, in milliseconds. */
const PAUSE = 400;

/**
 * Calls `check` when people pause, and ignores its errors. Returns the cleanup of an effect, after
 * which `isCurrent` returns false.
 */
export function afterPause(check: (isCurrent: () => boolean) => Promise<unknown>): () => void {
  let isCurrent = true;
  const timer = setTimeout(() => check(() => isCurrent).catch(() => {}), PAUSE);
  return () => {
    isCurrent = false;
    clearTimeout(timer);
  };
}
