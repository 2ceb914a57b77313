// All pages but the overview. They are a separate file, so that the overview loads quickly.

export { default as Approvals } from "./pages/Approvals.svelte";
export { default as AuditLog } from "./pages/AuditLog.svelte";
export { default as Changes } from "./pages/Changes.svelte";
export { default as Cluster } from "./pages/Cluster.svelte";
export { default as Collection } from "./pages/Collection.svelte";
export { default as Connections } from "./pages/Connections.svelte";
export { default as Create } from "./pages/Create.svelte";
export { default as Entity } from "./pages/Entity.svelte";
export { default as Explain } from "./pages/Explain.svelte";
export { default as New } from "./pages/New.svelte";
export { default as OpenApiTools } from "./pages/OpenApiTools.svelte";
export { default as Plugins } from "./pages/Plugins.svelte";
export { default as Request } from "./pages/Request.svelte";
export { default as Requests } from "./pages/Requests.svelte";
export { default as Roles } from "./pages/Roles.svelte";
export { default as Services } from "./pages/Services.svelte";
export { default as Usage } from "./pages/Usage.svelte";
export { default as Users } from "./pages/Users.svelte";
