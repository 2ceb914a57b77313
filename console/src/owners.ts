// Entities that the ingress controller derives from Kubernetes objects. Only those objects can be
// changed, so the console names them instead of offering edits.

import TAGS from "./tags.json";

const OWNER_TAG = TAGS.owner.start;

/** Entities have a tag. Explanations and changes name the owner in a field. */
interface MaybeOwned {
  tags?: string[] | null;
  owner?: string;
}

/** The object that an entity comes from, such as `Ingress shop/web`. Empty if there is none. */
export function ownerOf(row?: MaybeOwned | null): string {
  const tag = row?.tags?.find((each) => each.startsWith(OWNER_TAG));
  if (!tag) return row?.owner ?? "";

  // The namespace can be empty, and a name can contain colons.
  const [kind, namespace, ...name] = tag.slice(OWNER_TAG.length).split(":");
  return `${kind} ${[namespace, name.join(":")].filter(Boolean).join("/")}`.trim();
}

/** An entity's tags, without the one that names its owner. */
export function ownTags({ tags }: MaybeOwned): string[] {
  return tags?.filter((tag) => !tag.startsWith(OWNER_TAG)) ?? [];
}

/** The owner of the first of these entities that has one. */
export function firstOwner(rows: MaybeOwned[] = []): string {
  return rows.map(ownerOf).find(Boolean) ?? "";
}

/** Why these entities can't be changed here. Empty if they can. */
export function ownership(...rows: MaybeOwned[]): string {
  const owner = firstOwner(rows);
  return (
    owner && `This comes from ${owner}. To change or delete it, edit that object in Kubernetes.`
  );
}

/** Whether the ingress controller has made a change. Only Kubernetes can undo it then. */
export function isByController({ source }: { source: string | null }): boolean {
  return source === "controller";
}
