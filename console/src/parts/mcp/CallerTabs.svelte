<script lang="ts">
  import { place, to } from "../../router.svelte";
  import Tabs from "../common/Tabs.svelte";
  import Top from "../common/Top.svelte";

  // The top of the pages about what the callers of MCP routes have asked for and connected.

  const PAGES: Record<string, string> = { approvals: "Approvals", connections: "User connections" };
</script>

<Top title={PAGES[place.segments[0]]} />
<Tabs
  label="Approvals and logins"
  tabs={Object.entries(PAGES).map(([path, name]) => ({
    name,
    href: to(path),
    isCurrent: place.segments[0] === path,
  }))}
/>
