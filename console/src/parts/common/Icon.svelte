<script lang="ts" module>
  const SHAPES = {
    overview: '<path d="M1.5 8h3l2-5 3 10 2-5h3"/>',
    routes:
      '<circle cx="3.5" cy="3.5" r="1.7"/><circle cx="12.5" cy="12.5" r="1.7"/><path d="M5.2 3.5H10a2.2 2.2 0 0 1 0 4.5H6a2.2 2.2 0 0 0 0 4.5h4.8"/>',
    upstreams:
      '<rect x="2" y="2.5" width="12" height="4" rx="1.2"/><rect x="2" y="9.5" width="12" height="4" rx="1.2"/><path d="M4.6 4.5h.01M4.6 11.5h.01"/>',
    consumers:
      '<circle cx="6" cy="5" r="2.5"/><path d="M1.5 13.5c.3-2.6 2-4 4.5-4s4.2 1.4 4.5 4M10.5 2.8a2.5 2.5 0 0 1 0 4.4M12 9.8c1.5.5 2.3 1.8 2.5 3.7"/>',
    plugins: '<path d="M6 2v3M10 2v3M4 5h8v3a4 4 0 0 1-8 0zM8 12v2.5"/>',
    keys: '<circle cx="5" cy="8" r="2.8"/><path d="M7.8 8H14M11.5 8v2.5"/>',
    changes: '<path d="M2.5 8a5.5 5.5 0 1 0 1.7-4M2.5 2v3h3M8 5v3l2.2 1.5"/>',
    cluster:
      '<circle cx="8" cy="3.5" r="1.8"/><circle cx="3.5" cy="12" r="1.8"/><circle cx="12.5" cy="12" r="1.8"/><path d="m7.1 5.1-2.7 5.3M8.9 5.1l2.7 5.3M5.3 12h5.4"/>',
    requests: '<path d="M2.5 5.5h10M10 3l2.5 2.5L10 8M13.5 10.5h-10M6 8l-2.5 2.5L6 13"/>',
    usage: '<path d="M2 13.5h12M4 11V8M8 11V2.5M12 11V5.5"/>',
    users:
      '<path d="M8 1.8 3 3.6v4c0 3.2 2 5.4 5 6.6 3-1.2 5-3.4 5-6.6v-4z"/><path d="m5.8 8 1.6 1.6 2.8-3.2"/>',
    menu: '<path d="M2.5 4.5h11M2.5 8h11M2.5 11.5h11"/>',
    search: '<circle cx="7" cy="7" r="4.2"/><path d="m10.2 10.2 3.3 3.3"/>',
    explain:
      '<path d="M2.5 4h6M2.5 8H6M2.5 12h3"/><circle cx="10.5" cy="9.5" r="2.7"/><path d="m12.5 11.5 2 2"/>',
    plus: '<path d="M8 3v10M3 8h10"/>',
    edit: '<path d="m3 13 .6-2.6L11 3l2 2-7.4 7.4zM9.5 4.5l2 2"/>',
    check: '<path d="m3.5 8.5 3 3 6-7"/>',
    cross: '<path d="m4.5 4.5 7 7M11.5 4.5l-7 7"/>',
    down: '<path d="m4.5 6.5 3.5 3.5 3.5-3.5"/>',
    right: '<path d="m6.5 4.5 3.5 3.5-3.5 3.5"/>',
    revert: '<path d="M3 6h6.5a3.5 3.5 0 0 1 0 7H6M3 6l3-3M3 6l3 3"/>',
    download: '<path d="M8 2.5V10M5 7l3 3 3-3M3 13.5h10"/>',
    clock: '<circle cx="8" cy="8" r="5.5"/><path d="M8 5v3l2 1.5"/>',
    moon: '<path d="M13.5 9.5a6 6 0 0 1-7-7 6 6 0 1 0 7 7z"/>',
    leave: '<path d="M6.5 2.5h-4v11h4M6 8h8M11 5l3 3-3 3"/>',
  };
  export type IconName = keyof typeof SHAPES;
</script>

<script lang="ts">
  let { name }: { name: IconName } = $props();
</script>

<svg class="i" viewBox="0 0 16 16" aria-hidden="true">{@html SHAPES[name]}</svg>
