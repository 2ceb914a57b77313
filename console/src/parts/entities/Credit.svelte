<script lang="ts">
  import { send } from "../../api.svelte";
  import { count, grouped } from "../../format";
  import { perWindow } from "../../limits";
  import type { Quota } from "../../responses";
  import { say } from "../../state.svelte";
  import FormDialog from "../forms/FormDialog.svelte";

  /** A form that takes requests off what a consumer has used of a quota. */
  let { consumer, quota, onclose }: { consumer: string; quota: Quota; onclose: () => void } =
    $props();

  let credit = $state<number>();

  async function save() {
    const body = { credit, quota: quota.quota ?? quota.plugin.id };
    // counters aren't configuration, so this never waits to be applied
    await send("PATCH", `/consumers/${consumer}/quotas`, body);
    say({ text: `Credited ${count(body.credit ?? 0, "request")}` });
  }
</script>

<FormDialog
  title="Credit {quota.quota ?? perWindow(quota.limit, quota.window)}"
  action="Credit quota"
  {save}
  {onclose}
>
  <p class="mid">
    {#if quota.used !== null}The consumer has used {grouped(quota.used)} of {grouped(
        quota.limit,
      )}.{/if}
    A credit lowers the quota's counts for a day or longer. Reports of usage don't change.
  </p>
  <label class="stack">
    Requests to credit
    <input class="input short" type="number" required min="1" bind:value={credit} />
  </label>
</FormDialog>
