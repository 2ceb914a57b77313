<script lang="ts">
  import type { Snippet } from "svelte";
  import { seesPart } from "../../roles";
  import { place, to } from "../../router.svelte";
  import Tabs from "../common/Tabs.svelte";
  import Top from "../common/Top.svelte";

  /** The top of the pages about access to the Admin API. The children are their actions. */
  let { children }: { children?: Snippet } = $props();

  const PAGES: Record<string, string> = { users: "Users", roles: "Roles", audit: "Audit log" };
  const shown = $derived(
    Object.entries(PAGES).filter(([path]) => path === "audit" || !seesPart("rbac_users")),
  );
</script>

<Top title={PAGES[place.segments[0]]}>{@render children?.()}</Top>
<Tabs
  label="Users and roles"
  tabs={shown.map(([path, name]) => ({
    name,
    href: to(path),
    isCurrent: place.segments[0] === path,
  }))}
/>
