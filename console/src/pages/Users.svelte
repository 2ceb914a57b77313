<script lang="ts">
  import { all, connection, get, post, request } from "../api.svelte";
  import { accepted } from "../confirm.svelte";
  import { newSecret } from "../credentials";
  import { gatewayTime } from "../clock.svelte";
  import { count, date, minuteOf } from "../format";
  import Copy from "../parts/common/Copy.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Status from "../parts/common/Status.svelte";
  import Time from "../parts/common/Time.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import Filter from "../parts/lists/Filter.svelte";
  import AccessTabs from "../parts/users/AccessTabs.svelte";
  import FormDialog from "../parts/forms/FormDialog.svelte";
  import { changesAccess, liftedLimits, type Role, type User } from "../parts/users/rbac";
  import { none } from "../roles";
  import { place } from "../router.svelte";
  import { keepFresh, say, saySaved, sayError } from "../state.svelte";

  // The users of the Admin API, with their roles.

  /** Each row takes a request for its roles. */
  const MAX_ROWS = 50;

  let rows: { user: User; roles: Role[] }[] = $state.raw([]);
  let total = $state(0);
  let allRoles: Role[] = $state.raw([]);

  const rolesOf = ({ id }: User) => get<(typeof rows)[number]>(`/rbac/users/${id}/roles`);
  const loading = keepFresh(async () => {
    const wanted = (place.query.q ?? "").trim().toLowerCase();
    const [users, roles] = await Promise.all([all<User>("/rbac/users"), all<Role>("/rbac/roles")]);
    const found = users
      .filter(({ name }) => name.toLowerCase().includes(wanted))
      .sort((a, b) => a.name.localeCompare(b.name));

    rows = await Promise.all(found.slice(0, MAX_ROWS).map(rolesOf));
    [total, allRoles] = [found.length, roles];
  });

  /** The open form. `before` has the stored roles of an existing user, and `token` is for a new one. */
  let form = $state<{
    id?: string;
    name: string;
    roles: string[];
    before: string[];
    token?: string;
  }>();

  function edit(user: User, roles: Role[]) {
    const ids = roles.map(({ id }) => id);
    form = { id: user.id, name: user.name, roles: [...ids], before: ids };
  }

  async function save(): Promise<boolean> {
    const { id, name, roles, before, token } = form!;
    if (!id) {
      if (!roles.length) throw new Error("Choose at least one role");
      const isFirst = !connection.user;
      if (isFirst && !allRoles.some((role) => isSuperAdmin(role) && roles.includes(role.id))) {
        throw new Error("The first user needs the role super-admin, to manage other users");
      }

      const effect =
        "From now on, the console and the Admin API need a token. Copy this one first:";
      if (!(await accepted("Add the first user", isFirst ? [effect, token!] : []))) return false;

      const added = await post<User>("/rbac/users", { name, roles, user_token: token });
      if (!isFirst) await saySaved(`Added ${name}`, added.id);
      return true;
    }

    const changes = Object.entries({
      POST: roles.filter((role) => !before.includes(role)),
      DELETE: before.filter((role) => !roles.includes(role)),
    }).filter(([, own]) => own.length);
    if (!changes.length) return true;

    const removed = allRoles.filter((role) => before.includes(role.id) && !roles.includes(role.id));
    if (removed.some(isSuperAdmin)) await requireSuccessor(name);
    const effects = [...warningFor(name), ...(roles.length ? await liftedLimits(removed) : [])];
    if (!(await accepted("Change roles", effects))) return false;

    for (const [method, own] of changes) {
      await request(method, `/rbac/users/${id}/roles`, { roles: own });
    }
    say({ text: `Changed the roles of ${name}` });
    return true;
  }

  function warningFor(name: string): string[] {
    return name === connection.user ? ["This is your own user, so you may lose your access."] : [];
  }

  const isExpired = ({ expires_at: end }: User) => !!end && end <= gatewayTime();
  const isSuperAdmin = (role: Role) => role.name === "super-admin";

  /** Throws an error if nobody could manage users after this one has given up its own access. */
  async function requireSuccessor(name: string) {
    if (name !== connection.user || connection.signInUrl) return;
    if (!connection.roles.includes("super-admin")) return;

    for (const other of await all<User>("/rbac/users")) {
      if (other.name === name || !other.enabled || isExpired(other)) continue;
      if ((await rolesOf(other)).roles.some(isSuperAdmin)) return;
    }
    throw new Error("You are the only super-admin. Give that role to another user first.");
  }

  /** The open form for another token. `until` is a day, or empty. */
  let renewal = $state<{ user: User; token: string; until: string }>();

  async function replaceToken(): Promise<boolean> {
    const { user, token, until } = renewal!;
    const end = until ? Date.parse(`${until}T23:59:59`) / 1000 : null;
    if (end && end <= gatewayTime()) throw new Error("This day is over");

    const own = "This is your own user. You will have to sign in with the new token:";
    if (!(await accepted("Replace your token", user.name === connection.user ? [own, token] : [])))
      return false;

    await request("PATCH", `/rbac/users/${user.id}`, { user_token: token, expires_at: end });
    say({ text: `Replaced the token of ${user.name}` });
    return true;
  }

  /** A new token ends on the same day as the present one, unless that has expired. */
  function renew(user: User) {
    const end = !isExpired(user) && user.expires_at;
    const until = end ? new Date(end * 1000).toLocaleDateString("sv") : "";
    renewal = { user, token: newSecret(), until };
  }

  async function toggle({ id, name, enabled }: User) {
    await requireSuccessor(name);
    if (!(await accepted(`Disable ${name}`, enabled ? warningFor(name) : []))) return;
    const [, response] = await request("PATCH", `/rbac/users/${id}`, { enabled: !enabled });
    await saySaved(`${enabled ? "Disabled" : "Enabled"} ${name}`, id, response);
  }

  async function remove({ id, name }: User) {
    await requireSuccessor(name);
    const effects = ["The user's token and sessions stop working.", ...warningFor(name)];
    if (!(await accepted(`Delete ${name}`, effects))) return;
    const [, response] = await request("DELETE", `/rbac/users/${id}`);
    await saySaved(`Deleted ${name}`, id, response);
  }
</script>

<AccessTabs>
  <button
    type="button"
    class="btn solid"
    onclick={() => (form = { name: "", roles: [], before: [], token: newSecret() })}
    {@attach changesAccess("create", "/rbac/users")}
  >
    <Icon name="plus" />New user
  </button>
</AccessTabs>
<div class="bar">
  <Filter label="Search by name" />
  {#if connection.signInUrl}
    <span class="dim small">People who use single sign-on get their roles from their groups.</span>
  {/if}
</div>
{#if rows.length && !loading.error}
  <table class="users-list">
    <caption class="hidden">Users</caption>
    <thead>
      <tr>
        <th scope="col">User</th>
        <th scope="col" class="flex">Roles</th>
        <th scope="col" class="above-900">Created</th>
        <th scope="col"><span class="hidden">Actions</span></th>
      </tr>
    </thead>
    <tbody>
      {#each rows as { user, roles } (user.id)}
        {const path = $derived(`/rbac/users/${user.id}`)}
        <tr>
          <td class="capped">
            <span class="row">
              {#if !user.enabled}<Status is="off" label="disabled" />
              {:else if isExpired(user)}<Status is="warn" label="expired" />
              {:else}<Status is="ok" label="enabled" />{/if}
              <b class="m cut" title={user.comment}>{user.name}</b>
              {#if user.name === connection.user}<span class="chip wide">You</span>{/if}
            </span>
          </td>
          <td class="flex wrapped">
            <button
              type="button"
              class="link"
              title="Change roles"
              onclick={() => edit(user, roles)}
              {@attach changesAccess("create", `${path}/roles`)}
            >
              {roles.map(({ name }) => name).join(", ") || "No role"}
            </button>
            {#if user.expires_at}
              <p class={["small", isExpired(user) ? "warn" : "dim"]}>
                The token {isExpired(user) ? "expired" : "expires"} on {date(user.expires_at)} at
                {minuteOf(user.expires_at)}
              </p>
            {/if}
          </td>
          <td class="dim above-900"><Time at={user.created_at ?? 0} /></td>
          <td class="num">
            <span class="row actions">
              <button
                type="button"
                class="link small"
                onclick={() => renew(user)}
                {@attach changesAccess("update", path)}
              >
                Replace token<span class="hidden">{` of ${user.name}`}</span>
              </button>
              <button
                type="button"
                class="link small"
                onclick={() => toggle(user).catch(sayError)}
                {@attach changesAccess("update", path)}
              >
                {user.enabled ? "Disable" : "Enable"}<span class="hidden">{` ${user.name}`}</span>
              </button>
              <button
                type="button"
                class="link small"
                onclick={() => remove(user).catch(sayError)}
                {@attach changesAccess("delete", path)}
              >
                Delete<span class="hidden">{` ${user.name}`}</span>
              </button>
            </span>
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
  {#if total > rows.length}
    <p class="bar dim small">Search by name to find {count(total - rows.length, "other user")}.</p>
  {/if}
{:else}
  <div class="void">
    <Empty {loading}>
      <h2>
        {place.query.q ? "No user has such a name" : none("No users yet", "users", "rbac_users")}
      </h2>
    </Empty>
  </div>
{/if}

{#if form}
  <FormDialog
    title={form.id ? `Roles of ${form.name}` : "New user"}
    action={form.id ? "Save" : "Add user"}
    {save}
    onclose={() => (form = undefined)}
  >
    {#if !form.id}
      <label class="labeled">Name <input class="input" required bind:value={form.name} /></label>
    {/if}
    <div class="opts" role="group" aria-label="Roles">
      {#each allRoles as role (role.id)}
        <label class="opt" title={role.comment}>
          <input type="checkbox" value={role.id} bind:group={form.roles} />{role.name}
        </label>
      {/each}
    </div>
    {#if form.token}{@render newToken(form.token)}{/if}
  </FormDialog>
{:else if renewal}
  <FormDialog
    title="New token for {renewal.user.name}"
    action="Replace token"
    save={replaceToken}
    onclose={() => (renewal = undefined)}
  >
    <p class="mid">The present token and its sessions stop working.</p>
    <label class="labeled">
      Last day (optional) <input class="input" type="date" bind:value={renewal.until} />
    </label>
    {@render newToken(renewal.token)}
  </FormDialog>
{/if}

{#snippet newToken(token: string)}
  <p class="mid">This is the user's token. Copy it now, because Troop only stores its hash.</p>
  <p class="row"><code class="secret">{token}</code><Copy label="Copy" text={() => token} /></p>
{/snippet}
