// What a route matches, besides its methods, hosts and paths.

import type { Row } from "./api.svelte";

/** Such routes are stored, but the gateway doesn't proxy TCP, TLS or UDP. */
export function isStream({ protocols }: Row): boolean {
  return !!protocols?.some((name: string) => /^(tcp|tls|udp)/.test(name));
}

/** `header x-version`, `SNI shop.test`. The values of headers can be secrets. */
export function otherConditions({ protocols, headers, snis }: Row): string[] {
  return [
    ...(protocols ?? []).filter((name: string) => !name.startsWith("http")),
    ...Object.keys(headers ?? {}).map((name) => `header ${name}`),
    ...(snis ?? []).map((name: string) => `SNI ${name}`),
  ];
}
