<script lang="ts">
  import { asRecord } from "../../json";
  import type { ClusterMember } from "../../responses";
  import { node, usesFollowers } from "../../state.svelte";
  import Copy from "../common/Copy.svelte";
  import Icon from "../common/Icon.svelte";

  /** The command that starts another node. The gateway never shows secrets or signs tokens. */
  let { nodes }: { nodes: ClusterMember[] } = $props();

  const FOLDER = "/var/lib/troop/cluster";
  const CERTIFICATES = [
    `TROOP_CLUSTER_CERT=${FOLDER}/node.crt`,
    `TROOP_CLUSTER_CERT_KEY=${FOLDER}/node.key`,
    `TROOP_CLUSTER_CA_CERT=${FOLDER}/ca.crt`,
  ];

  let dialog: HTMLDialogElement;
  const settings = $derived(node.info?.configuration);
  const listenPort = $derived(String(settings?.cluster_listen).match(/:(\d+)/)?.[1] ?? "8005");
  const hasSecret = $derived(!!settings?.cluster_secret?.length);
  const seeds = $derived(nodes.flatMap((each) => (each.alive && each.address) || []).join(","));
  const memberCommand = $derived(
    (hasSecret ? "" : `troop cluster join @join.token --dir ${FOLDER}\n`) +
      startWith(
        "TROOP_CLUSTER=on",
        `TROOP_CLUSTER_SEEDS=${seeds}`,
        ...(hasSecret ? ['TROOP_CLUSTER_SECRET="$SECRET"'] : CERTIFICATES),
      ),
  );

  /** Members that have both secrets get followers that can pass changes on. */
  const isReadOnly = $derived(
    !settings?.cluster_follower_secret?.length && !!settings?.cluster_read_only_secret?.length,
  );
  const followerCommand = $derived(
    startWith(
      `TROOP_CLUSTER_FOLLOW=${seeds || `${node.info?.hostname}:${listenPort}`}`,
      `TROOP_CLUSTER_${isReadOnly ? "READ_ONLY" : "FOLLOWER"}_SECRET=${FOLDER}/follower.token`,
    ),
  );

  let chosen = $state("member");
  const isFollower = $derived(chosen === "follower" || !nodes.length);
  const command = $derived(isFollower ? followerCommand : memberCommand);

  function startWith(...variables: string[]): string {
    const name = asRecord(settings).cluster_name;
    if (name) variables.push(`TROOP_CLUSTER_NAME=${name}`);
    return [...variables, "troop start"].join(" \\\n  ");
  }
</script>

<button type="button" class="btn" onclick={() => dialog.showModal()}>
  <Icon name="plus" />Add node
</button>
<dialog class="large" bind:this={dialog} aria-label="Add node">
  <h2>Add node</h2>
  {#if nodes.length}
    <div class="opts" role="radiogroup" aria-label="Kind of node">
      <label class="opt"><input type="radio" value="member" bind:group={chosen} />Member</label>
      <label class="opt"><input type="radio" value="follower" bind:group={chosen} />Follower</label>
    </div>
  {/if}
  <p class="mid">
    {#if isFollower}
      Followers scale out without counting in majorities.
      {#if !usesFollowers()}First give all members the same <code>
          cluster_follower_secret
        </code>.{/if}
      Run <code>troop cluster token{isReadOnly ? " --read-only" : ""} &gt; follower.token</code> on a
      member. Copy that file to the new machine, and run this there:
    {:else if hasSecret}Run this on the new machine, with the cluster's secret:
    {:else}
      Run <code>troop cluster invite --dir ca &gt; join.token</code> where the cluster's CA is. Copy the
      token to the new machine, and run this there:
    {/if}
  </p>
  <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
  <pre class="diff" tabindex="0">{command}</pre>
  <div class="row between">
    <button type="button" class="btn" onclick={() => dialog.close()}>Close</button>
    <Copy label="Copy command" text={() => command} />
  </div>
</dialog>
