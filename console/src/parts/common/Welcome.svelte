<script lang="ts">
  import { quoted } from "../../curl";
  import { needs } from "../../roles";
  import { to } from "../../router.svelte";
  import { isDbless, node, proxyUrl } from "../../state.svelte";
  import Copy from "./Copy.svelte";

  // The overview of a gateway without routes.

  const hasProxy = $derived(
    node.info?.configuration.proxy_listen.some((listener: string) => listener !== "off"),
  );
  const line = $derived(
    isDbless()
      ? "declarative_config = kong.yml"
      : `troop config db_import kong.yml -p ${quoted(node.info?.configuration.prefix ?? "")}`,
  );
</script>

<section class="welcome" aria-label="First steps">
  <p class="mid">
    {#if hasProxy}The proxy listens at <code class="m">{proxyUrl()}</code> and has no routes yet.
    {:else}There are no routes yet, and this node's proxy is off.{/if}
  </p>
  <ul>
    <li>
      <h2>Put an API behind Troop</h2>
      <p class="mid">Enter its URL, and get a route, an API key and a request to try.</p>
      <a class="btn solid" href={to("new")} {@attach needs("create", "services")}>
        Create a service
      </a>
    </li>
    <li>
      <h2>Protect an MCP server</h2>
      <p class="mid">
        Enter its URL, and get a key, a limit on tool calls, and metrics for each tool.
      </p>
      <a class="btn" href="{to('new')}?for=mcp" {@attach needs("create", "services")}>
        Add an MCP server
      </a>
    </li>
    <li>
      <h2>Bring a Kong file</h2>
      <p class="mid">
        {isDbless()
          ? "Add this setting, and restart Troop."
          : "Run this on the gateway's machine, or in its container."}
      </p>
      <p><code>{line}</code> <Copy label="Copy" text={() => line} /></p>
    </li>
  </ul>
</section>
