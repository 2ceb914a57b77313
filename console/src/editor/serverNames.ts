// Finds the host names of a new certificate, which the gateway reads without saving it.

import { post } from "../api.svelte";
import { newId } from "../credentials";
import type { Certificate } from "../responses";
import { ownFields } from "../roles";

type TriedBatch = { response?: { results: { body: Certificate }[] } };

/** Fails unless the certificate and its key belong together. SNIs can't be IP addresses. */
export async function serverNamesOf(cert: unknown, key: unknown): Promise<string[]> {
  const id = newId();
  const requests = [
    { method: "POST", path: "/certificates", body: { id, cert, key, ...ownFields() } },
    { method: "GET", path: `/certificates/${id}?details=1` },
  ];
  const tried = await post<TriedBatch>("/batch?dry_run=1", { requests });

  const names = tried.response?.results[1].body.details?.names ?? [];
  return names.filter((name) => !/^[\d.]+$|:/.test(name));
}
