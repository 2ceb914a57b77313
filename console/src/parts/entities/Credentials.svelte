<script lang="ts">
  import { all, allowed, connection, get } from "../../api.svelte";
  import { abridged, DAY, elapsed, hoursAgo, EXPIRY_WARNING_DAYS } from "../../format";
  import { keyOf, pageOf } from "../../kinds";
  import type { Acl, ConsumerGroup, Entity } from "../../responses";
  import { ownerOf } from "../../owners";
  import { blocked, needs, restriction, seesPart } from "../../roles";
  import { go, to } from "../../router.svelte";
  import { keepFresh, sayError } from "../../state.svelte";
  import Copy from "../common/Copy.svelte";
  import Delete from "../forms/Delete.svelte";
  import Empty from "../lists/Empty.svelte";
  import { changeMembership } from "./membership";
  import Expiry from "../forms/Expiry.svelte";
  import Rotate from "../forms/Rotate.svelte";
  import Waiting from "../forms/Waiting.svelte";

  /** The credentials and groups of a consumer. The kinds come from the gateway. */
  interface Props {
    consumer: Entity;
    /** Only the credentials, without their actions. */
    isNarrow?: boolean;
  }
  let { consumer, isNarrow = false }: Props = $props();

  const OTHERS = ["plugins", "consumer_groups", "acls"];
  let kinds: { path: string }[] = $state.raw([]);
  let credentials: { path: string; row: Entity }[] = $state.raw([]);
  let groups: ConsumerGroup[] = $state.raw([]);
  /** The groups that the acl plugin knows. */
  let acls: Acl[] = $state.raw([]);
  let choices: Entity[] = $state.raw([]);
  const path = $derived(`/consumers/${consumer.id}`);
  const owner = $derived(keyOf("consumers", consumer));

  /** For each kind, why the user may not add one. */
  const refusals = $derived(kinds.map((kind) => restriction("create", `${path}/${kind.path}`)));
  /** Whether the user may not read some kinds. */
  let isPartial = $state(false);
  const loading = keepFresh(async () => {
    if (!kinds.length) {
      const endpoints: string[] = (await get("/endpoints")).data;
      kinds = endpoints.flatMap((endpoint) => {
        const [, own] = endpoint.match(/^\/consumers\/\{consumers\}\/([\w-]+)\/\{\w+\}$/) ?? [];
        return own && !OTHERS.includes(own) ? [{ path: own }] : [];
      });
    }
    const lists = await Promise.all(
      kinds.map(async (kind) => {
        const rows = await allowed(all(`${path}/${kind.path}?usage=1`), null);
        return rows?.map((row) => ({ path: kind.path, row }));
      }),
    );
    credentials = lists.flatMap((rows) => rows ?? []);
    isPartial = lists.includes(undefined);
  }, 60);
  const joined = keepFresh(async () => {
    if (isNarrow) return;
    groups = await allowed(all(`${path}/consumer_groups`), []);
    acls = await allowed(all(`${path}/acls`), []);
    choices = await allowed(all("/consumer_groups?sort=name"), []);
  });

  /** What identifies a credential, and whether it is secret. */
  function value(kind: string, row: Entity): [string, boolean] {
    // this key is the issuer, which is in each token
    if (kind === "jwt" && row.key) return [row.key, false];
    const open = row.username ?? row.client_id ?? row.subject_name ?? row.certificate;
    return open ? [String(open), false] : [row.key ?? row.id, true];
  }

  function form(kind: string, id?: string): string {
    const query = new URLSearchParams({ consumers: owner });
    return `${id ? to("edit", kind, id) : to("create", kind)}?${query}`;
  }

  async function join(event: Event & { currentTarget: HTMLSelectElement }) {
    const group = event.currentTarget.value;
    event.currentTarget.value = "";
    if (group === "acls") go(form("acls"));
    else await changeMembership("POST", `${path}/consumer_groups`, { group }).catch(sayError);
  }

  async function leave(collection: string, group: Entity) {
    await changeMembership("DELETE", `${path}/${collection}/${group.id}`).catch(sayError);
  }
</script>

{#snippet remove(collection: string, group: Entity, name: string)}
  <button
    type="button"
    class="link"
    aria-label="Remove from {name}"
    onclick={() => leave(collection, group)}
    {@attach needs("delete", `${path}/${collection}`)}
  >
    ×
  </button>
{/snippet}

<section class="region">
  <div class="head">
    <h2>Credentials</h2>
    <select
      class="btn end"
      aria-label="Add credential"
      {@attach blocked(refusals.every(Boolean) ? (refusals[0] ?? "") : "")}
      onchange={(event) => go(form(event.currentTarget.value))}
    >
      <option value="">Add credential</option>
      {#each kinds as kind, at}
        <option value={kind.path} disabled={!!refusals[at]}>{kind.path}</option>
      {/each}
    </select>
  </div>
  {#if credentials.length}
    <table class="inset">
      <caption class="hidden">Credentials</caption>
      <thead>
        <tr>
          <th scope="col">Kind</th><th scope="col" class="flex">Credential</th>
          <th scope="col" class="above-900">Last used</th><th scope="col" class="above-900">
            Expires
          </th>
          {#if !isNarrow}<th scope="col" class="num"><span class="hidden">Actions</span></th>{/if}
        </tr>
      </thead>
      <tbody>
        {#each credentials as { path: kind, row } (row.id)}
          {const [text, isSecret] = $derived(value(kind, row))}
          {const label = $derived(
            kind === "key-auth-enc"
              ? `Hashed key ${row.id.slice(0, 8)}`
              : isSecret
                ? abridged(text)
                : text,
          )}
          <tr>
            <td>{kind} <Waiting id={row.id} /></td>
            <td class="flex">
              <code title="ID {row.id}">{label}</code>{#if row.ttl}<p class="dim small below-900">
                  Expires in {elapsed(row.ttl)}
                </p>{/if}
            </td>
            <td class="above-900 dim">{hoursAgo(row.last_used ?? null)}</td>
            <td
              class={[
                "above-900",
                { dim: !row.ttl, warn: row.ttl && row.ttl < EXPIRY_WARNING_DAYS * DAY },
              ]}
            >
              {row.ttl ? `in ${elapsed(row.ttl)}` : "Never"}
            </td>
            {#if !isNarrow}
              <td class="num">
                <span class="row actions">
                  <!-- key-auth-enc only stores a hash -->
                  {#if kind === "jwt" || (isSecret && kind !== "key-auth-enc" && connection.seesSecrets)}<Copy
                      label="Copy"
                      text={() => text}
                    />{/if}
                  {#if !ownerOf(row)}
                    {#if isSecret && "ttl" in row}
                      <Rotate path="{path}/{kind}" {row} {label} />
                      <Expiry path="{path}/{kind}/{row.id}" {row} {label} />
                    {/if}
                    <a
                      class="link small"
                      href={form(kind, row.id)}
                      {@attach needs("update", `${path}/${kind}`)}
                    >
                      Edit
                    </a>
                    <Delete
                      isSmall
                      path="{path}/{kind}/{row.id}"
                      one="credential"
                      row={{ id: row.id, name: label }}
                      done={() => {}}
                    />{/if}
                </span>
              </td>
            {/if}
          </tr>
        {/each}
      </tbody>
    </table>
    {#if isPartial}<p class="dim">Your role doesn't include all kinds of credentials</p>{/if}
  {:else}
    <Empty {loading}>
      <p class="dim">
        {isPartial ? "Your role doesn't include credentials" : "No credentials yet"}
      </p>
    </Empty>
  {/if}
</section>
{#if !isNarrow}
  <section class="region">
    <div class="head">
      <h2>Groups</h2>
      <select
        class="btn end"
        aria-label="Add to group"
        onchange={join}
        {@attach needs("create", `${path}/consumer_groups`)}
      >
        <option value="">Add to group</option>
        {#each choices.filter((each) => !groups.some((own) => own.id === each.id)) as group}
          <option value={group.id}>{group.name}</option>
        {/each}
        <option value="acls">Group of the acl plugin…</option>
      </select>
    </div>
    <p class="row wrap">
      {#each groups as group (group.id)}
        <span class="chip">
          <a href={pageOf("consumer_groups", group)}>{group.name}</a>
          {@render remove("consumer_groups", group, group.name)}
        </span>
      {/each}
      {#each acls as acl (acl.id)}
        <span class="chip">
          {acl.group} <span class="dim">acl</span>
          {@render remove("acls", acl, acl.group)}
        </span>
      {/each}
    </p>
    {#if seesPart("consumer_groups", "acls")}
      <p class="dim">Groups that your role doesn't include are hidden</p>
    {:else if !groups.length && !acls.length}
      <Empty loading={joined}><p class="dim">In no group</p></Empty>
    {/if}
  </section>
{/if}
