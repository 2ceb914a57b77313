// Common mistakes in the hosts and paths of routes.

export const HOST_ERROR = "The host must be a name such as api.example.com or *.example.com";
export const NO_SERVICE = "requests get 503 unless a plugin answers them";

/** What only regular expressions have. `/a/*` and `/a/{id}` would mean something else as one. */
const REGEX = /[\\|]|\[.+\]|\.[*+]|\(\?|\)[?*+]|\$$/;

export function hostError(host: string): string {
  return host.includes("/") ? `${HOST_ERROR}. Leave out http:// and the path.` : "";
}

/** Whether a path lacks only the `~` of a regular expression. */
export function lacksTilde(path: string): boolean {
  return path.startsWith("/") && REGEX.test(path);
}

/** Warns of a path that looks like a pattern, but isn't one. */
export function pathHint(path: string): string {
  const isLiteral = lacksTilde(path) || (path.startsWith("/") && /[*{},]|\/:\w/.test(path));
  return isLiteral ? "This is one literal prefix; patterns start with ~" : "";
}
