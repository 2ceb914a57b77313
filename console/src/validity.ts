// Whether clients accept a certificate, and for how long.

import type { Row } from "./api.svelte";
import { date, DAY, SOON } from "./format";

interface Validity {
  is: "bad" | "warn" | "ok" | "off";
  label: string;
  days: number;
  /** Why clients may reject it before it expires. */
  flaw?: string;
}

export function validityOf({ details, snis }: Row): Validity {
  const days = daysUntil(details?.not_after);
  if (Number.isNaN(days)) return { is: "off", label: "in a vault", days };
  if (days < 0) return { is: "bad", label: "expired", days };
  const leaves: Row[] = details.pair ?? [details];
  const flaw = leaves.map((leaf) => flawOf(leaf, snis ?? [])).find(Boolean);
  if (flaw) return { is: "warn", label: flaw, days, flaw };
  return days < SOON
    ? { is: "warn", label: "expires soon", days }
    : { is: "ok", label: "valid", days };
}

function daysUntil(time: number): number {
  return Math.floor((time - Date.now() / 1000) / DAY);
}

function flawOf({ names, subject, not_before, chain_not_after }: Row, snis: string[]): string {
  if (not_before > Date.now() / 1000) return "not valid yet";
  const uncovered = snis.find((sni) => !covers(names.length ? names : [subject], sni));
  if (uncovered) return `not valid for ${uncovered}`;
  const days = daysUntil(chain_not_after ?? Infinity);
  return days < SOON ? `chain ${days < 0 ? "expired" : "expires"} ${date(chain_not_after)}` : "";
}

/** For an SNI such as `*` or `shop.*`, any name that it matches is enough. */
export function covers(names: string[], sni: string): boolean {
  const wanted = [sni, sni.replace(/^[^.]+/, "*")].map((each) => each.toLowerCase());
  const fits = (name: string) =>
    wanted.includes(name) || wanted.includes(name.replace(/[^.]+$/, "*"));
  return sni === "*" || names.some((name) => fits(name.toLowerCase()));
}
