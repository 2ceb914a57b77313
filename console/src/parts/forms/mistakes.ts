// Advice on values that people often enter by mistake. What lint knows comes from the gateway.

import type { Row } from "../../api.svelte";
import { hostError } from "../../hints";
import { asList, asRecord } from "../../json";
import { node } from "../../state.svelte";

/** YAML can have anything in place of a list. */
function items(list: unknown): unknown[] {
  return asList(list).filter(Boolean);
}

/** The entries of a plugin's allow and deny lists. */
export function listedBy(config: unknown): unknown[] {
  const { allow, deny } = asRecord(config);
  return [...items(allow), ...items(deny)];
}

/** Timeouts of up to this many milliseconds are probably meant as seconds. */
const SHORT_TIMEOUT = 120;

const LOOPBACK = /^(localhost|127(\.\d+){3}|0\.0\.0\.0|\[?::1\]?)$/i;

/** Whether a service points at a port on which this node's proxy listens locally. */
export function isOwnProxy({ host, port }: Row): boolean {
  const listeners = node.info?.configuration.proxy_listeners ?? [];
  const addresses = /^(localhost|0\.0\.0\.0)$/i.test(String(host))
    ? ["127.0.0.1", "[::1]"]
    : [host, `[${host}]`];
  const reached = listeners.filter(({ ip }) => [...addresses, "0.0.0.0", "[::]"].includes(ip));
  return LOOPBACK.test(String(host)) && reached.some((listener) => listener.port === port);
}

/** Warns of an address whose prefix length probably lacks a digit, as in `10.0.0.1/2`. */
function wideRange(range: unknown): string | false {
  const [, first, rest, bits] = String(range).match(/^(\d+)((?:\.\d+){3})\/([0-7])$/) ?? [];
  const size = 2 ** (8 - +bits);
  if (!bits || (rest === ".0.0.0" && +first % size === 0)) return false;
  const start = +first - (+first % size);
  return `${range} covers ${start}.0.0.0 to ${start + size - 1}.255.255.255.`;
}

/** By schema or plugin. */
const CHECKS: Record<string, (row: Row) => (string | false)[]> = {
  targets: ({ target }) => [
    String(target).includes("://") &&
      "A target is a host and a port, such as 10.0.0.1:8080. Omit http:// and the path.",
    /^[\w.-]+$/.test(String(target ?? "")) && "Without a port, the target gets port 8000.",
  ],
  services: ({ protocol, host, port, ...timeouts }) => [
    isOwnProxy({ host, port }) &&
      `${host}:${port} is Troop's own proxy, so requests come back to Troop and may loop. ` +
        `In a container, ${host} is the container itself.`,
    /^[\w.-]+:\d+$/.test(String(host)) &&
      `The host can't have a port. Put ${String(host).split(":")[1]} in the field port.`,
    /^\w+:\/\//.test(String(host)) &&
      "The host can't be a URL. Use the fields protocol, port and path.",
    ...["connect_timeout", "read_timeout", "write_timeout"].map((name) => {
      const value = timeouts[name];
      const mayBeSeconds = typeof value === "number" && value > 0 && value <= SHORT_TIMEOUT;
      return mayBeSeconds && `${name} is ${value} milliseconds. For seconds, use ${value * 1000}.`;
    }),
    ["https 80", "http 443"].includes(`${protocol} ${port}`) &&
      `The port is ${port}, but ${protocol} usually needs ${protocol === "http" ? 80 : 443}. ` +
        "If the host is an upstream, check the ports of its targets instead.",
  ],
  upstreams: ({ algorithm, hash_on }) => [
    (hash_on ?? "none") === "none"
      ? algorithm === "consistent-hashing" && "Consistent hashing needs an input. Set hash_on."
      : ["least-connections", "latency", "sticky-sessions"].includes(String(algorithm)) &&
        `${algorithm} doesn't work with hash_on. Saving keeps only one of them.`,
  ],
  certificates: (row) =>
    ["", "_alt"].map(
      (suffix) =>
        /PRIVATE KEY-----/.test(String(row[`cert${suffix}`])) &&
        /CERTIFICATE-----/.test(String(row[`key${suffix}`])) &&
        !/CERTIFICATE-----/.test(String(row[`cert${suffix}`])) &&
        `cert${suffix} and key${suffix} are swapped.`,
    ),
  jwt_secrets: ({ algorithm, rsa_public_key }) => [
    !!rsa_public_key &&
      String(algorithm).startsWith("HS") &&
      `${algorithm} ignores the public key. Choose the algorithm of your tokens, such as RS256.`,
  ],
  routes: ({ hosts }) =>
    items(hosts)
      .map(String)
      .filter(hostError)
      .map((host) => `${host}: ${hostError(host)}`),
  "ip-restriction": ({ config }) => listedBy(config).map(wideRange),
};

export function mistakesOf(name: string, row: Row): string[] {
  return (CHECKS[name]?.(row) ?? []).filter((text) => text !== false);
}
