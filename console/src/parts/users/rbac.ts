// Users and roles of the Admin API.

import type { Attachment } from "svelte/attachments";
import { get } from "../../api.svelte";
import type { Entity } from "../../responses";
import { blocked, needs, seesPart } from "../../roles";
import { isDbless } from "../../state.svelte";

export type Role = Entity & { name: string; comment: string | null };
export type User = Role & { enabled: boolean; expires_at?: number | null };

interface Permission {
  actions: string[];
  negative: boolean;
  entity_type?: string;
}

/** By workspace and endpoint, and by entity or tag. */
interface Permissions {
  endpoints: Record<string, Record<string, Permission>>;
  entities: Record<string, Permission>;
}

const ACTION_COUNT = 4;

/** Like `needs`. Without a database, users and roles can only be changed in the file. */
export function changesAccess(
  ...[action, path]: Parameters<typeof needs>
): Attachment<HTMLElement> {
  if (seesPart("rbac_users")) return blocked("Your role doesn't include users and roles");
  return isDbless()
    ? blocked("Change users and roles in the configuration file")
    : needs(action, path);
}

/** A line for each permission of a role, such as `All actions on the team payments`. */
export async function loadPermissions(role: Role): Promise<string[]> {
  const { endpoints, entities } = await get<Permissions>(`/rbac/roles/${role.id}/permissions`);

  const onEndpoints = Object.values(endpoints)
    .flatMap(Object.entries<Permission>)
    .map(([path, permission]) => describe(permission, path === "*" ? "all endpoints" : path));
  const onEntities = Object.entries(entities).map(([id, permission]) =>
    describe(permission, subjectOf(id, permission)),
  );
  return [...onEntities, ...onEndpoints];
}

/** A warning for each of these roles that restricts the other roles of its users. */
export async function liftedLimits(roles: Role[]): Promise<string[]> {
  const warnings = roles.map(async ({ id, name, created_at: isCustom }) => {
    if (!isCustom) return [];
    const { endpoints, entities } = await get<Permissions>(`/rbac/roles/${id}/permissions`);

    const onEndpoints = Object.values(endpoints).flatMap(Object.values<Permission>);
    const onEntities = Object.values(entities);
    const isTeam = onEntities.some(({ entity_type: type }) => type === "team_tag");
    const denies = [...onEndpoints, ...onEntities].some(({ negative }) => negative);
    const restricts = denies || (onEntities.length > 0 && !isTeam);
    return restricts ? [`Without ${name}, the user's other roles may permit more.`] : [];
  });
  return (await Promise.all(warnings)).flat();
}

function subjectOf(id: string, { entity_type: type }: Permission): string {
  if (type === "team_tag") return `the team's entities, with the tag ${id}`;
  if (type === "tags") return `entities with the tag ${id}`;
  return id === "*" ? "all entities" : `${type} ${id}`;
}

function describe({ actions, negative }: Permission, subject: string): string {
  const named = actions.length === ACTION_COUNT ? "all actions" : actions.join(", ");
  return `${negative ? "Denies" : "Allows"} ${named} on ${subject}`;
}
