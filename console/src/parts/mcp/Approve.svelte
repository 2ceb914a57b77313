<script lang="ts">
  import { request } from "../../api.svelte";
  import { count } from "../../format";
  import { asList, asRecord } from "../../json";
  import type { McpTool, Plugin } from "../../responses";
  import { needs } from "../../roles";
  import { saySaved } from "../../state.svelte";
  import Diff from "../history/Diff.svelte";
  import { visible } from "./visible";

  // Shows what a model will read of some tools, and pins these definitions.

  let dialog: HTMLDialogElement;
  /** As they were when the dialog opened, so that only what was shown is approved. */
  let tools: McpTool[] = $state.raw([]);
  let error = $state("");
  let isBusy = $state(false);
  const subject = $derived(tools.length === 1 ? tools[0].name : count(tools.length, "tool"));

  export function open(chosen: McpTool[]) {
    [tools, error] = [chosen, ""];
    dialog.showModal();
  }

  function textOf(definition: unknown): string {
    return definition ? visible(JSON.stringify(definition, null, 2)) : "";
  }

  async function pin(id: string, own: McpTool[]) {
    const [{ config }, read] = await request<Plugin>("GET", `/plugins/${id}`);
    const entries = asList(config.tools).map(asRecord);
    for (const { pin, digest } of own) {
      const entry = entries.find(({ name }) => name === pin?.name);
      if (entry) entry.digest = digest;
      else entries.push({ name: pin?.name, digest });
    }
    // the list is replaced as a whole, with the rights in it
    const version = read.headers.get("ETag");
    const headers = version ? { "If-Match": version } : undefined;
    const [, response] = await request(
      "PATCH",
      `/plugins/${id}`,
      { config: { tools: entries } },
      headers,
    );
    await saySaved(
      `Approved ${own.length > 1 ? count(own.length, "tool") : own[0].name}`,
      id,
      response,
    );
  }

  async function approve() {
    isBusy = true;
    try {
      for (const [id, own] of Map.groupBy(tools, (tool) => tool.pin?.plugin.id))
        if (id) await pin(id, own);
      dialog?.close();
    } catch (failure) {
      error = (failure as Error).message;
    }
    isBusy = false;
  }
</script>

<dialog class="large" bind:this={dialog} aria-label="Approve tools">
  <h2>Approve {subject}?</h2>
  {#each tools as { name, pin, definition }}
    <p class="mid">
      <b class="m">{name}</b>
      {#if pin?.state === "new"}is new.
      {:else if pin?.approved_definition}has changed since it was approved.
      {:else}has changed. Its approved definition is no longer known.{/if}
    </p>
    {#if definition}<Diff before={textOf(pin?.approved_definition)} after={textOf(definition)} />
    {:else}<p class="note warn">
        Troop hasn't kept its definition. Read it at the server first.
      </p>{/if}
  {/each}
  {#if error}<p class="note bad" role="alert">{error}</p>{/if}
  <p class="row buttons">
    <button
      type="button"
      class="btn solid"
      disabled={isBusy}
      onclick={approve}
      {@attach needs("update", "plugins")}
    >
      Approve
    </button>
    <!-- svelte-ignore a11y_autofocus -->
    <button type="button" class="btn plain" autofocus onclick={() => dialog.close()}>Cancel</button>
  </p>
</dialog>
