// Forms and other parts that most views don't need: a file of their own, loaded with the first.

export { default as Changes } from "./pages/Changes.svelte";
export { default as Cluster } from "./pages/Cluster.svelte";
export { default as Collection } from "./pages/Collection.svelte";
export { default as Create } from "./pages/Create.svelte";
export { default as Explain } from "./pages/Explain.svelte";
export { default as New } from "./pages/New.svelte";
export { default as Plugins } from "./pages/Plugins.svelte";
export { default as Request } from "./pages/Request.svelte";
export { default as Conflicts } from "./parts/Conflicts.svelte";
export { default as Declared } from "./parts/Declared.svelte";
export { default as Editor } from "./parts/Editor.svelte";
export { default as Replace } from "./parts/Replace.svelte";
export { default as Targets } from "./parts/Targets.svelte";
