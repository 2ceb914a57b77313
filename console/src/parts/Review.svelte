<script lang="ts">
  import { all, allowed, type Row } from "../api.svelte";
  import { count, expiry } from "../format";
  import { to } from "../router.svelte";
  import { keepFresh } from "../state.svelte";
  import Empty from "./Empty.svelte";

  /** What people look at to find out who can call the services, and for how long. */
  let routes = $state.raw<Row[] | null>(null);
  let certificates: Row[] = $state.raw([]);

  const loading = keepFresh(async () => {
    [routes, certificates] = await Promise.all([
      allowed(all("/routes?details=1"), null),
      allowed(all("/certificates?details=1"), []),
    ]);
  });

  const open = $derived((routes ?? []).filter(({ details }) => details?.access.public));
  const unlimited = $derived(open.filter(({ details }) => !details.rate_limit).length);
  const expiring = $derived(
    certificates.filter((each) => ["bad", "warn"].includes(expiry(each).is)).length,
  );
</script>

<!-- roles that only include some entities get no details -->
{#if routes?.some(({ details }) => details)}
  <section class="region">
    <div class="head"><h2>Access</h2></div>
    <ul class="stack">
      <li>
        <a class="link" href="{to('services')}?view=public">
          {count(open.length, "public route")}
        </a>{#if unlimited}, <span class="warn">{unlimited} without a rate limit</span>{/if}
      </li>
      <li><a class="link" href="{to('services')}?flat=1">Who can call each route</a></li>
      {#if certificates.length}
        <li>
          <a class="link" href={to("certificates")}>
            {count(certificates.length, "certificate")}
          </a>{#if expiring}, <span class="warn">{expiring} to replace within 30 days</span>{/if}
        </li>
      {/if}
    </ul>
  </section>
{:else}<Empty {loading} title="Access" />{/if}
