<script lang="ts">
  import Icon from "../common/Icon.svelte";
  import { downloadReport, type ReportQuery } from "./reports.svelte";

  /** A button that saves a whole report. `name` is that of the file. */
  let { name, query }: { name: string; query: ReportQuery } = $props();

  let isBusy = $state(false);

  async function save() {
    if (isBusy) return;
    isBusy = true;
    await downloadReport(name, query);
    isBusy = false;
  }
</script>

<button type="button" class="btn end" aria-disabled={isBusy} onclick={save}>
  <Icon name="download" />Export CSV
</button>
