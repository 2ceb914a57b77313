<script lang="ts">
  import { all, post, request } from "../api.svelte";
  import { accepted } from "../confirm.svelte";
  import Icon from "../parts/common/Icon.svelte";
  import Empty from "../parts/lists/Empty.svelte";
  import AccessTabs from "../parts/users/AccessTabs.svelte";
  import FormDialog from "../parts/forms/FormDialog.svelte";
  import { changesAccess, loadPermissions, type Role } from "../parts/users/rbac";
  import { keepFresh, say, saySaved, sayError } from "../state.svelte";

  // The built-in and custom roles of the Admin API, and what they permit.

  let roles: Role[] = $state.raw([]);
  const loading = keepFresh(async () => {
    const found = await all<Role>("/rbac/roles");
    const custom = found.filter(isCustom).sort((a, b) => a.name.localeCompare(b.name));
    roles = [...custom, ...found.filter((role) => !isCustom(role))];
  });

  /** Built-in roles aren't stored, so they have no time of creation. */
  function isCustom(role: Role): boolean {
    return !!role.created_at;
  }

  /** The IDs of the roles whose permissions are shown. */
  let isOpen: Record<string, boolean> = $state({});
  /** The tag in the open form. */
  let tag: string | undefined = $state();

  async function addTeam() {
    // A role with the name of a built-in one would replace it.
    if (roles.some(({ name }) => name === tag)) throw new Error(`There already is a role ${tag}`);

    const comment = `The entities with the tag ${tag}`;
    const { id } = await post<Role>("/rbac/roles", { name: tag, comment });

    // The limit comes first, so that the role never applies to all entities.
    const path = `/rbac/roles/${id}`;
    try {
      await post(`${path}/entities`, { entity_type: "team_tag", entity_id: tag, actions: "*" });
      await post(`${path}/endpoints`, { endpoint: "*", actions: "*" });
    } catch (failure) {
      await request("DELETE", path).catch(() => {});
      throw failure;
    }
    say({ text: `Added the role ${tag}` });
  }

  async function remove({ id, name }: Role) {
    if (!(await accepted(`Delete ${name}`, ["Its users lose what it permits."]))) return;
    await request("DELETE", `/rbac/roles/${id}`)
      .then(([, response]) => saySaved(`Deleted the role ${name}`, id, response))
      .catch(sayError);
  }
</script>

<AccessTabs>
  <button
    type="button"
    class="btn solid"
    onclick={() => (tag = "")}
    {@attach changesAccess("create", "/rbac/roles")}
  >
    <Icon name="plus" />New team role
  </button>
</AccessTabs>
{#if roles.length && !loading.error}
  <table class="roles-list">
    <caption class="hidden">Roles</caption>
    <thead>
      <tr>
        <th scope="col">Role</th>
        <th scope="col" class="flex">Permissions</th>
        <th scope="col"><span class="hidden">Actions</span></th>
      </tr>
    </thead>
    <tbody>
      {#each roles as role (role.id)}
        <tr>
          <td class="capped"><b class="m">{role.name}</b></td>
          <td class="flex wrapped">
            <!-- With a binding, a refresh right after the click would close it again. -->
            <details ontoggle={({ currentTarget }) => (isOpen[role.id] = currentTarget.open)}>
              <summary>{role.comment ?? "Show permissions"}</summary>
              {#if isOpen[role.id]}
                {#await loadPermissions(role) then lines}
                  {#each lines as line}<p class="mid">{line}</p>
                  {:else}<p class="mid">None</p>{/each}
                {:catch error}<p class="bad">{error.message}</p>{/await}
              {/if}
            </details>
          </td>
          <td class="num">
            {#if isCustom(role)}
              <button
                type="button"
                class="link small"
                onclick={() => remove(role)}
                {@attach changesAccess("delete", `/rbac/roles/${role.id}`)}
              >
                Delete<span class="hidden">{` ${role.name}`}</span>
              </button>
            {:else}<span class="dim small">Built in</span>{/if}
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
{:else}<div class="void"><Empty {loading} /></div>{/if}

{#if tag !== undefined}
  <FormDialog
    title="New team role"
    action="Add role"
    save={addTeam}
    onclose={() => (tag = undefined)}
  >
    <p class="mid">
      Its users can see and change the entities that have this tag. The role gets the tag's name.
    </p>
    <label class="labeled">Tag <input class="input" required bind:value={tag} /></label>
  </FormDialog>
{/if}
