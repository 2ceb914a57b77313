// What a route matches, in words.

import { asList } from "./json";
import type { Route } from "./responses";
import TAGS from "./tags.json";

/** Routes with this tag and the same conditions split their traffic. */
const WEIGHT_TAG = TAGS.weight.start;

/** The names of a route's listeners. Routes only have this field with `listener_ports`. */
export function listenersOf(route: Route): string[] {
  return "listeners" in route ? asList(route.listeners).map(String) : [];
}

/** Whether these are the protocols of a route for TCP, TLS or UDP. */
export function isStream(protocols: unknown): boolean {
  return asList(protocols).some((name) => /^(tcp|tls|udp)/.test(String(name)));
}

/** What the console calls the traffic of a route or service. */
export interface TrafficWords {
  /** `request`, `call`, `connection` or `session` */
  one: string;
  /** The name for traffic that isn't successful because of its client. */
  clientErrors: string;
  /** Whether clients get HTTP statuses. Other traffic is only counted with them. */
  hasStatus: boolean;
  isStream: boolean;
}

/** The words for traffic with these protocols. Those of HTTP are the default. */
export function trafficWords(protocols: unknown): TrafficWords {
  const names = asList(protocols).map(String);
  if (isStream(names)) {
    const one = names.includes("udp") ? "session" : "connection";
    return { one, clientErrors: "Rejected", hasStatus: false, isStream: true };
  }
  if (names.length && names.every((name) => name.startsWith("grpc"))) {
    return { one: "call", clientErrors: "Client errors", hasStatus: false, isStream: false };
  }
  return { one: "request", clientErrors: "4xx", hasStatus: true, isStream: false };
}

/** The words for the traffic of a route, a service or a consumer. */
export function wordsFor(row: { protocols?: unknown; protocol?: unknown }): TrafficWords {
  return trafficWords(row.protocols ?? [row.protocol]);
}

/** Those of a new route for a service with this protocol. Undefined for the default. */
export function protocolsFor(service: string): string[] | undefined {
  if (service.startsWith("grpc")) return ["grpc", "grpcs"];
  return isStream([service]) ? [service] : undefined;
}

/** `10.0.0.0/8, :5432` */
export function addressesOf(list?: Route["sources"]): string {
  const texts = list?.map(({ ip, port }) => {
    if (!port) return ip;
    return `${ip?.includes(":") ? `[${ip}]` : (ip ?? "")}:${port}`;
  });
  return texts?.join(", ") ?? "";
}

/** `GET /cart`, or `:5432` for a stream */
export function matchOf({ expression, methods, paths, destinations }: Partial<Route>): string {
  const parts = [methods?.join(", "), paths?.join(", "), addressesOf(destinations)];
  return expression ?? parts.filter(Boolean).join(" ");
}

/** `header x-version`, `SNI shop.test`. The values of headers can be secrets. */
export function otherConditions(route: Route): string[] {
  const { protocols, headers, snis, sources, tags } = route;
  const weight = tags?.find((tag) => tag.startsWith(WEIGHT_TAG))?.slice(WEIGHT_TAG.length);
  return [
    ...protocols.filter((name) => !name.startsWith("http")),
    ...Object.keys(headers ?? {}).map((name) => `header ${name}`),
    ...(snis ?? []).map((name) => `SNI ${name}`),
    ...(sources?.length ? [`from ${addressesOf(sources)}`] : []),
    ...listenersOf(route).map((name) => `listener ${name}`),
    ...(weight ? [`weight ${weight}`] : []),
  ];
}
