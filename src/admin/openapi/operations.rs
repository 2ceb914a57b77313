//! What the endpoints that aren't generated do, and their parameters. Others get a general
//! description.

/// Method, path, and what the endpoint does.
pub const SUMMARIES: &[(&str, &str, &str)] = &[
    ("GET", "/", "Version, plugins and settings of the node"),
    ("GET", "/alerts", "Current problems"),
    (
        "GET",
        "/audit/objects",
        "Entities that requests have changed",
    ),
    ("GET", "/audit/requests", "Requests to the Admin API"),
    ("POST", "/batch", "Make several changes, or none of them"),
    ("GET", "/changes", "Past changes, newest first"),
    (
        "GET",
        "/changes/{change}",
        "A change, with its entities before and after",
    ),
    ("POST", "/changes/{change}/revert", "Revert a change"),
    (
        "DELETE",
        "/cluster/conflicts/{kind}/{id}",
        "Delete an entity that is not in effect",
    ),
    ("GET", "/cluster/nodes", "Load and latency of all nodes"),
    (
        "PUT",
        "/cluster/nodes/{node}/log-level/{log_level}",
        "Change the log level of a node for some time",
    ),
    (
        "POST",
        "/cluster/nodes/{node}/ready",
        "Take a node out of load balancers, or back",
    ),
    (
        "GET",
        "/config",
        "The whole configuration (only without a database)",
    ),
    (
        "POST",
        "/config",
        "Replace the whole configuration (only without a database)",
    ),
    (
        "GET",
        "/consumers/{consumers}/access",
        "The routes that a consumer can call, and how often",
    ),
    ("GET", "/debug/node/log-level", "The log level"),
    (
        "PUT",
        "/debug/node/log-level/{log_level}",
        "Change the log level for some time",
    ),
    ("GET", "/endpoints", "All paths"),
    (
        "POST",
        "/explain",
        "Explain what would happen to a request, without sending it",
    ),
    ("GET", "/events", "What has happened, as a list or a stream"),
    ("GET", "/metrics", "Metrics in the format of Prometheus"),
    (
        "GET",
        "/near-limit",
        "Consumers that have used most of a rate limit in the last hour",
    ),
    ("GET", "/openapi.json", "This description"),
    (
        "POST",
        "/plugins/dry-run",
        "Requests that a limit would have rejected in the last hour",
    ),
    ("GET", "/plugins/enabled", "Names of the available plugins"),
    (
        "POST",
        "/reachability",
        "Whether the node can connect to a service before it is created",
    ),
    (
        "GET",
        "/requests",
        "Recent requests that have failed or were rejected, and why",
    ),
    (
        "GET",
        "/requests/{request}",
        "A recent request, by its X-Kong-Request-Id",
    ),
    (
        "GET",
        "/routes/{routes}/effective",
        "The plugins that run on a route, in order",
    ),
    ("GET", "/schemas/{name}", "The schema of an entity"),
    (
        "POST",
        "/schemas/{name}/validate",
        "Validate an entity without saving it",
    ),
    ("GET", "/schemas/plugins/{name}", "The schema of a plugin"),
    (
        "GET",
        "/series",
        "Requests, failures and latencies over time",
    ),
    ("GET", "/search", "Search all entities"),
    (
        "POST",
        "/search",
        "Find the consumer that a credential belongs to",
    ),
    ("GET", "/status", "Connections, requests and memory"),
    (
        "GET",
        "/status/ready",
        "Whether the node is ready for traffic",
    ),
    (
        "POST",
        "/status/ready",
        "Take the node out of load balancers, or back",
    ),
    ("GET", "/tags", "Entities with tags"),
    ("GET", "/tags/{tags}", "Entities with this tag"),
];

/// The paths that only accept their [`PARAMETERS`], each with those that can be repeated.
pub const STRICT: &[(&str, &[&str])] = &[
    ("/alerts", &[]),
    ("/changes", &[]),
    ("/requests", &[]),
    ("/search", &[]),
    ("/series", &["id"]),
];

/// Query parameters: path, name, type, and what they are for.
pub const PARAMETERS: &[(&str, &str, &str, &str)] = &[
    (
        "/batch",
        "dry_run",
        "boolean",
        "Change nothing, and list the affected entities in `rows`. `broken_references` and \
         `names_in_use` list what still uses a deleted or renamed entity.",
    ),
    (
        "/series",
        "of",
        "string",
        "all, node, service, route, target or consumer",
    ),
    ("/series", "id", "string", "ID or name. Can be repeated."),
    (
        "/series",
        "upstream",
        "string",
        "With of=target: the name or ID of their upstream",
    ),
    ("/series", "from", "string", "Time, or 2h for two hours ago"),
    ("/series", "until", "string", "Time, or 1h for an hour ago"),
    (
        "/series",
        "step",
        "string",
        "Seconds from point to point: 10, 30, 300 or 3600",
    ),
    (
        "/series",
        "measure",
        "string",
        "Names of the points to return, such as requests,p95",
    ),
    (
        "/series",
        "sort",
        "string",
        "A measure, with - for the reverse order",
    ),
    ("/series", "size", "integer", "Maximum number of series"),
    (
        "/plugins/enabled",
        "details",
        "string",
        "1: with the group and title of each plugin",
    ),
    (
        "/schemas/{name}",
        "details",
        "string",
        "1: with what forms need",
    ),
    (
        "/schemas/plugins/{name}",
        "details",
        "string",
        "1: with what forms need",
    ),
    (
        "/events",
        "type",
        "string",
        "change, health, node, alert or missed",
    ),
    ("/events", "size", "integer", "Maximum number of events"),
    ("/requests", "route", "string", "Name or ID of a route"),
    ("/requests", "service", "string", "Name or ID of a service"),
    (
        "/requests",
        "consumer",
        "string",
        "Username or ID of a consumer",
    ),
    (
        "/requests",
        "status",
        "string",
        "A status such as 504, or 5xx",
    ),
    (
        "/requests",
        "outcome",
        "string",
        "failed, rejected, canceled or ok",
    ),
    (
        "/requests",
        "size",
        "integer",
        "Number of requests on a page",
    ),
    (
        "/requests",
        "offset",
        "string",
        "Where the page begins, from the page before",
    ),
    (
        "/upstreams",
        "health",
        "string",
        "1: with the health of all targets on each node",
    ),
    (
        "/consumers",
        "usage",
        "string",
        "1: with the hour when they were last seen",
    ),
    (
        "/consumers",
        "inactive_since",
        "string",
        "Only those that weren't seen since this time, such as 90d",
    ),
    (
        "/consumers",
        "expires_before",
        "string",
        "Only those with a credential that expires before this time",
    ),
    (
        "/consumers",
        "without_credentials",
        "string",
        "1: only those without credentials",
    ),
    (
        "/routes",
        "usage",
        "string",
        "1: with the hour when they were last used",
    ),
    (
        "/plugins",
        "details",
        "string",
        "1: with a summary of what they do",
    ),
    (
        "/changes",
        "q",
        "string",
        "Words in the author, or in the names and changed fields of entities",
    ),
    (
        "/changes",
        "parent",
        "string",
        "The ID of the entity that changed entities belong to",
    ),
    (
        "/changes",
        "with_routes",
        "string",
        "1 to include what belongs to the routes of a parent service",
    ),
    (
        "/changes",
        "with_shared",
        "string",
        "1 to include the parent, its upstream and global plugins",
    ),
    (
        "/changes",
        "entity",
        "string",
        "A collection, such as routes",
    ),
    ("/changes", "id", "string", "The ID of a changed entity"),
    ("/changes", "user", "string", "The author's name"),
    (
        "/changes",
        "source",
        "string",
        "Sources such as admin_api, separated by commas",
    ),
    (
        "/changes",
        "after",
        "string",
        "Time, or 2h for two hours ago",
    ),
    (
        "/changes",
        "before",
        "string",
        "Time, or 1h for an hour ago",
    ),
    ("/changes", "size", "integer", "Number of changes on a page"),
    (
        "/changes",
        "offset",
        "string",
        "Where the page begins, from the page before",
    ),
    ("/changes", "tool", "string", "deck, troop or none"),
    (
        "/changes",
        "fold",
        "string",
        "1: size counts groups, and only their newest changes are listed. all: one per group",
    ),
    (
        "/changes",
        "catch_up",
        "string",
        "1: first reads the latest changes from PostgreSQL",
    ),
    (
        "/changes/{change}/revert",
        "only",
        "string",
        "The ID of the one entity to revert, with what was created or deleted along with it",
    ),
    (
        "/search",
        "q",
        "string",
        "Words, and field:word such as tag:shop",
    ),
    ("/search", "size", "integer", "Maximum number of entities"),
    (
        "/tags",
        "size",
        "integer",
        "Number of entities on a page, up to 1,000",
    ),
    (
        "/tags",
        "offset",
        "string",
        "Where the page begins, from the page before",
    ),
    (
        "/status",
        "unit",
        "string",
        "Unit of the memory: b, k, m or g",
    ),
    (
        "/config",
        "check_hash",
        "string",
        "1: do nothing if the configuration is the same",
    ),
    (
        "/config",
        "flatten_errors",
        "string",
        "1: list all errors by entity",
    ),
    (
        "/upstreams/{upstreams}/health",
        "balancer_health",
        "string",
        "1: of the whole upstream",
    ),
];

/// Query parameters of all lists of entities.
pub const LIST_PARAMETERS: &[(&str, &str, &str)] = &[
    (
        "size",
        "integer",
        "Number of entities on a page, up to 1,000",
    ),
    (
        "offset",
        "string",
        "Where the page begins, from the page before",
    ),
    (
        "tags",
        "string",
        "a,b for entities with both tags, a/b for those with either",
    ),
    (
        "q",
        "string",
        "Words that the entities must contain, and field:word such as tag:shop",
    ),
    ("sort", "string", "A field, with - for the reverse order"),
    (
        "where",
        "string",
        "A condition such as retries>3. Can be repeated.",
    ),
];
