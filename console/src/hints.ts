// Hints next to the hosts and paths of routes, and next to health checks.

import type { Row } from "./api.svelte";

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
  const [, prefix] = path.match(/^(\/(?:[\w.-]+\/)*)\*+$/) ?? [];
  if (prefix) return `* isn't a wildcard. Use ${prefix}, which matches everything below it`;
  if (/^\/.*,\s*\//.test(path)) return "This is one path, with a comma in it. Add paths one by one";
  const isLiteral = lacksTilde(path) || (path.startsWith("/") && /[*{}]|\/:\w/.test(path));
  return isLiteral ? "This is one literal prefix; patterns start with ~" : "";
}

/** Whether active checks get an HTTP status. Other probes only connect. */
export function probesHttp(active?: Row): boolean {
  return ["http", "https"].includes(active?.type);
}

/**
 * Why health checks never mark a target unhealthy, or never healthy again. The rules are those of
 * `actors/health_checker.rs`. `recovery` is the node's `passive_recovery_interval`.
 */
export function healthHints({ active, passive }: Row, recovery = 0): string[] {
  const [healthy, unhealthy] = [active?.healthy ?? {}, active?.unhealthy ?? {}];
  const counters = ["tcp_failures", "timeouts", "http_failures"];
  const probed = probesHttp(active) ? counters : counters.slice(0, 2);
  const counts = probed.some((name) => unhealthy[name]);
  const passiveMarks = counters.some((name) => passive?.unhealthy?.[name]);
  const checksConnections =
    passive?.unhealthy?.tcp_failures || (healthy.interval && unhealthy.tcp_failures);
  const toMark = [
    !healthy.interval && "active.healthy.interval",
    !counts && "active.unhealthy.tcp_failures",
  ].filter(Boolean);
  const toRecover = [
    !unhealthy.interval && "active.unhealthy.interval",
    !healthy.successes && "active.healthy.successes",
  ].filter(Boolean);
  // next to passive checks, probes may be meant only for recovery
  const shouldMark =
    healthy.interval ||
    (!passiveMarks && (unhealthy.interval || counters.some((name) => unhealthy[name])));

  const hints = [];
  if (shouldMark && toMark.length) {
    hints.push(`Active checks never mark a target unhealthy. Set ${toMark.join(" and ")} above 0.`);
  } else if ((shouldMark || passiveMarks) && !checksConnections) {
    const kind = shouldMark ? "active" : "passive";
    hints.push(`Failed connections don't count. Set ${kind}.unhealthy.tcp_failures above 0.`);
  }
  if (toRecover.length && (passiveMarks ? !(recovery > 0) : shouldMark)) {
    hints.push(
      `Unhealthy targets never recover by themselves. Set ${toRecover.join(" and ")} above 0.`,
    );
  }
  return hints;
}
