<script lang="ts">
  import { request, type ApiError } from "../../api.svelte";
  import { gatewayTime } from "../../clock.svelte";
  import { rejection } from "../../bulk";
  import { date } from "../../format";
  import type { Certificate, CertificateSummary } from "../../responses";
  import { chainFlaw, uncovered } from "../../validity";
  import { needs } from "../../roles";
  import { isVaultReference } from "../../schema";
  import { saySaved } from "../../state.svelte";
  import { afterPause } from "../../typing";
  import { certificatesIn, chainOf, lostChain } from "../entities/chain";
  import Status from "../common/Status.svelte";

  /** Replaces a certificate and its private key, after showing what differs. */
  let { row }: { row: Certificate } = $props();

  /** How many certificates are tried with the key. */
  const MAX_CHAIN = 5;

  let picker: HTMLInputElement;
  let dialog: HTMLDialogElement;
  let text = $state("");
  let next = $state.raw<CertificateSummary | null>(null);
  let error = $state("");
  let isBusy = $state(false);
  let cancelPreview = () => {};
  let turn = 0;

  const body = $derived({ cert: blocks(text, false), key: blocks(text, true) });
  const path = $derived(`/certificates/${row.id}`);
  /** The details of `cert` and `cert_alt`. The one with the same type of key is replaced. */
  const [main, alternative] = $derived(row.details?.pair ?? [row.details]);
  const typeOf = (details?: CertificateSummary | null) => details?.key.split(" ")[0];
  const isAlternative = $derived(!!next && typeOf(alternative) === typeOf(next));
  const before: Partial<CertificateSummary> = $derived((isAlternative ? alternative : main) ?? {});
  const kept = $derived(isAlternative ? main : alternative);
  const replaced = $derived(isAlternative ? row.cert_alt : row.cert);
  const facts = $derived(
    next
      ? [
          ["Names", before.names?.join(", "), next.names.join(", ") || "–"],
          ["Issuer", before.issuer, next.issuer],
          ["Chain", chainOf(replaced), chainOf(body.cert)],
          ["Key", before.key, next.key],
          ["Expires", before.not_after && date(before.not_after), date(next.not_after)],
        ]
      : [],
  );

  function warningsAbout(own: CertificateSummary): string[] {
    const missing = uncovered(own, row.snis ?? []).join(", ");
    const isNoLonger = own.not_after >= gatewayTime() && own.not_after <= (before.not_after ?? 0);
    return [
      isVaultReference(replaced) &&
        `This replaces ${replaced}, so renewals in the vault no longer apply.`,
      lostChain(replaced, body.cert),
      chainFlaw(own) && `Its ${chainFlaw(own)}. Use the issuer's current chain.`,
      missing && `Not valid for ${missing}, which clients use.`,
      own.not_before > gatewayTime() && `Clients will reject it until ${date(own.not_before)}.`,
      isNoLonger && "Doesn't expire later than the current one.",
    ].flatMap((text) => text || []);
  }

  function open() {
    [text, next, error] = ["", null, ""];
    dialog.showModal();
  }

  /** The blocks of a PEM file: private keys, or everything else. Each ends its last line. */
  function blocks(pem: string, isKey: boolean): string {
    const found = pem.match(/-----BEGIN ([\w ]+)-----[^]*?-----END \1-----/g) ?? [];
    return found
      .filter((block) => /PRIVATE KEY/.test(block) === isKey)
      .map((block) => block + (block.includes("\r\n") ? "\r\n" : "\n"))
      .join("");
  }

  async function take(event: Event & { currentTarget: HTMLInputElement }) {
    const files = [...(event.currentTarget.files ?? [])];
    // otherwise, choosing the same file again does nothing
    event.currentTarget.value = "";
    const chosen = (await Promise.all(files.map((file) => file.text()))).join("\n");
    const [cert, key] = [blocks(chosen, false), blocks(chosen, true)];
    // the certificate and its key can be chosen one after the other
    text = cert || key ? (cert || body.cert) + (key || body.key) : chosen;
    // files come in alphabetical order, so look for the certificate that the key belongs to
    const [all, own] = [certificatesIn(body.cert), body.key];
    await preview();
    const [given, reason] = [text, error];
    for (const leaf of all.slice(1, MAX_CHAIN)) {
      if (!own || !error) return;
      text = [leaf, ...all.filter((other) => other !== leaf), own].join("");
      await preview();
    }
    if (error) [text, error] = [given, reason];
  }

  function edit() {
    // a preview that is still loading is about the former text
    [next, turn] = [null, turn + 1];
    cancelPreview();
    cancelPreview = afterPause(preview);
  }

  async function preview() {
    const own = ++turn;
    [next, error] = [null, ""];
    if (!body.cert || !body.key) {
      if (text.trim()) error = `The ${body.cert ? "private key" : "certificate"} is missing`;
      return;
    }
    if (row.cert_alt && !(main && alternative)) {
      error = "One of the two certificates can't be read. Use Edit to choose which to replace.";
      return;
    }
    const requests = [
      // so that the details are those of the new certificate
      { method: "PATCH", path, body: { ...body, cert_alt: null, key_alt: null } },
      { method: "GET", path: `${path}?details=1` },
    ];
    try {
      const [tried] = await request<{ response?: { results: { body: Certificate }[] } }>(
        "POST",
        "/batch?dry_run=1",
        { requests },
      );
      if (own !== turn) return;
      next = tried.response?.results[1].body.details ?? null;
    } catch (failure) {
      if (own === turn) error = explained(failure as ApiError);
    }
  }

  function explained(failure: ApiError): string {
    const { message, body } = rejection(failure);
    return (
      Object.values(body?.fields ?? {})
        .flat()
        .join(". ") || message
    );
  }

  async function run(event: Event) {
    event.preventDefault();
    if (!next || isBusy) return;
    isBusy = true;
    try {
      const fields = isAlternative ? { cert_alt: body.cert, key_alt: body.key } : body;
      const [, response] = await request("PATCH", path, fields);
      dialog.close();
      text = "";
      await saySaved("Replaced the certificate", row.id, response);
    } catch (failure) {
      error = explained(failure as ApiError);
    } finally {
      isBusy = false;
    }
  }
</script>

<button type="button" class="btn" onclick={open} {@attach needs("update", path)}>Replace</button>
<dialog class="bulk" bind:this={dialog} aria-label="Replace certificate">
  <form class="stack" onsubmit={run}>
    <h2>Replace certificate</h2>
    <p class="mid">
      Choose the files of the certificate, its chain and its private key, or paste them.
    </p>
    <p><button type="button" class="btn" onclick={() => picker.click()}>Choose files</button></p>
    <input
      bind:this={picker}
      hidden
      type="file"
      multiple
      accept=".pem,.crt,.cer,.key"
      aria-label="Certificate and private key"
      onchange={take}
    />
    <textarea
      class="input code"
      rows="5"
      spellcheck="false"
      autocomplete="off"
      aria-label="Certificate and private key as text"
      placeholder="-----BEGIN CERTIFICATE-----"
      bind:value={text}
      oninput={edit}></textarea>
    {#if error}<p class="note bad" role="alert">{error}</p>{/if}
    {#if next}
      <table class="inset" role="status">
        <caption class="hidden">What differs</caption>
        <thead>
          <tr>
            <td></td><th scope="col">Now</th><th scope="col" class="flex">New</th>
          </tr>
        </thead>
        <tbody>
          {#each facts as [name, old, own]}
            <tr>
              <th scope="row">{name}</th><td class="dim">{old ?? "–"}</td>
              <td class={["flex", { m: old !== own }]}>{own}</td>
            </tr>
          {/each}
        </tbody>
      </table>
      {#if kept}
        <p class="note">
          The {typeOf(kept)} certificate stays, and expires on {date(kept.not_after)}.
        </p>
      {/if}
      {#each warningsAbout(next) as text}
        <p class="note warn"><Status is="warn" label="Warning" /> {text}</p>
      {/each}
      {#if next.not_after < gatewayTime()}
        <p class="note bad">
          <Status is="bad" label="Error" /> It has expired. Clients will reject it.
        </p>
      {/if}
    {/if}
    <div class="row">
      <button class="btn solid" disabled={!next || isBusy}>Replace certificate</button>
      <button type="button" class="btn plain" onclick={() => dialog.close()}>Cancel</button>
    </div>
  </form>
</dialog>
