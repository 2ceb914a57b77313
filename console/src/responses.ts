// Generated from crates/admin/src/openapi/responses.json and tests/golden/schemas/ by `npm run types`.

import type { Merged } from "./json";

/** What GET returns, by path. */
export type Responses = {
  "/": NodeInfo;
  "/access": AccessCounts;
  "/alerts": AlertList;
  "/changes": ChangeList;
  "/changes/{change}": ChangeDetails;
  "/cluster/conflicts": ConflictList;
  "/cluster/history/{kind}/{id}": RecordHistory;
  "/cluster/nodes": NodeList;
  "/cluster/status": ClusterStatus;
  "/consumers/{consumers}/access": ConsumerAccessList;
  "/consumers/{consumer}/budgets": BudgetList;
  "/debug/node/log-level": LogLevel;
  "/endpoints": PathList;
  "/model-usage": ModelUsage;
  "/consumers/{consumers}/quotas": QuotaList;
  "/near-limit": NearLimitList;
  "/plugins/enabled": AvailablePlugins;
  "/rbac/users/{rbac_users}/roles": UserRoles;
  "/requests": RequestList;
  "/requests/{request}": RecentRequest;
  "/routes/{routes}/effective": EffectivePlugins;
  "/routes/{routes}/mcp": McpOverview;
  "/schemas/plugins/{name}": RecordDescription;
  "/schemas/{name}": RecordDescription;
  "/search": SearchResults;
  "/series": SeriesList;
  "/status": NodeStatus;
  "/status/ready": Message;
  "/usage": UsageReport;
};

/** What POST returns, by path. */
export type PostResponses = {
  "/ai-mcp-proxy/openapi": OpenApiConversion;
  "/explain": Explanation;
  "/plugins/dry-run": LimitPreview;
  "/reachability": Reachability;
  "/schemas/{name}/validate": Validation;
  "/search": KeyOwners;
};

/** By collection. */
export type Entities = {
  acls: Acl;
  ca_certificates: CaCertificate;
  certificates: Certificate;
  consumer_groups: ConsumerGroup;
  consumers: Consumer;
  keys: Key;
  mcp_approvals: McpApproval;
  plugins: Plugin;
  routes: Route;
  services: Service;
  snis: Sni;
  targets: Target;
  upstreams: Upstream;
  user_connections: UserConnection;
  vaults: Vault;
};

export type AccessCounts = {
  routes: number;
  public: number;
  public_without_rate_limit: number;
};

export type AlertList = {
  at: string;
  /** The node's clock */
  now: string;
  data: Alert[];
  /** Nodes whose data is missing */
  missing_nodes: string[];
};

export type Alert = {
  id: string;
  rule: string;
  severity: "failing" | "warning";
  entity: {
    /** A collection such as routes, or nodes */
    kind: string;
    id: string;
    name: string | null;
    address?: string;
    /** The Kubernetes object that it comes from */
    owner?: string;
  };
  since: string;
  message: string;
  detail: string | null;
  extent: AlertExtent;
  change: AlertChange | null;
  other_changes: AlertChange[];
  /** The user's role doesn't include the change */
  change_hidden: boolean;
  /** The ID of the alert that explains this one */
  caused_by?: string;
};

/** Measurements. Each rule has its own, including some that aren't listed. */
export type AlertExtent = {
  counts?: RequestCounts;
  /** False once requests succeed again */
  ongoing?: boolean;
  /** No request has finished lately */
  idle?: boolean;
  deleted?: boolean;
  /** The route that gets the requests now */
  route?: string | null;
  reachable?: boolean;
  expires?: string;
  /** The upstream's latency in the last minute */
  p95_ms?: number;
  usual_ms?: number;
  busiest_client?: {
    consumer?: Reference;
    address?: string;
    percent: number;
  };
};

export type AlertChange = {
  id: string;
  at: string;
  group: string | null;
  source: string | null;
  tool: string | null;
  user: string | null;
  client: string | null;
  reverts: string | null;
  reverts_only?: string;
  summary: string;
  entity: {
    kind: string;
    id: string;
    name: string | null;
  };
  in_effect?: boolean;
  /** It created the route or its service */
  is_creation?: boolean;
};

export type RequestCounts = {
  requests: number;
  /** 4xx, including rejected and canceled requests */
  client_errors: number;
  rejected: number;
  failed: number;
  unanswered: number;
};

export type SeriesList = {
  of: "all" | "node" | "service" | "route" | "target" | "consumer";
  from: string;
  until: string;
  /** In seconds */
  step: number;
  data: {
    id: string;
    name: string | null;
    total: SeriesTotal;
    points?: Record<string, (number | null)[]>;
  }[];
  /** Nodes whose data is missing */
  missing_nodes: string[];
  /** When the first node started */
  recorded_since: string | null;
  /** When the last node started */
  complete_since: string | null;
};

/** Latencies are in milliseconds */
export type SeriesTotal = {
  requests: number;
  /** 4xx, including rejected and canceled requests */
  client_errors: number;
  rejected: number;
  failed: number;
  unanswered: number;
  canceled: number;
  failed_by_status: Record<string, number>;
  p50: number | null;
  p95: number | null;
  p99: number | null;
  gateway_p50: number | null;
  gateway_p95: number | null;
  gateway_p99: number | null;
};

export type RequestList = {
  data: RecentRequest[];
  next: string | null;
  offset?: string;
  /** Nodes whose data is missing */
  missing_nodes: string[];
};

export type RecentRequest = {
  id: string;
  at: string;
  outcome: "ok" | "failed" | "rejected" | "canceled";
  status: number;
  /** What a gRPC client has received */
  grpc_status?: string;
  reason: string | null;
  /** The plugin that has responded */
  plugin: string | null;
  method: string | null;
  scheme: string | null;
  host: string | null;
  path: string | null;
  client_ip: string;
  node: Reference;
  route: Reference | null;
  service: Reference | null;
  consumer: Reference | null;
  /** In milliseconds */
  latency: {
    total: number;
    gateway: number;
    upstream: number | null;
  };
  attempts: {
    target: string;
    status: number | null;
    error: string | null;
    latency: number;
  }[];
  /** No connection to the upstream could be opened */
  unreachable?: boolean;
};

export type Reference = {
  id: string;
  name: string | null;
  /** What a route without a name is called */
  label?: string | null;
};

export type NodeStatus = {
  memory: {
    workers_lua_vms: {
      http_allocated_gc: string | number;
      pid: number;
    }[];
  };
  server: {
    connections_accepted: number;
    connections_handled: number;
    connections_active: number;
    connections_reading: number;
    connections_writing: number;
    connections_waiting: number;
    total_requests: number;
  };
  database?: {
    reachable: boolean;
  };
  configuration_hash?: string;
  differs_from_file?: boolean;
  /** Only on a follower: its connection to a member */
  follower?: {
    read_only: boolean;
    member: string | null;
    last_contact: number | null;
    problem: string | null;
    connections: number;
    comparisons: number;
    received_rows: number;
  };
  draining?: boolean;
  /** Why the node may not have the current configuration */
  outdated?: string;
  store_problem?: string;
  unusable_plugins?: UnusablePlugin[];
};

export type UnusablePlugin = {
  id: string;
  name: string;
  applies_to: string;
  rejects_requests: boolean;
  reason: string;
};

export type LogLevel = {
  message: string;
  /** Only with details=1 */
  level?: string;
};

export type NodeList = {
  data: NodeLoad[];
  propagation: PropagationTimes;
  /** Nodes whose data is missing */
  missing_nodes: string[];
};

export type NodeLoad = {
  id: string;
  name: string;
  ready: boolean;
  draining: boolean;
  state: string;
  write_problem: string | null;
  log_level: string;
  cores: number;
  cpu_percent: number | null;
  /** In bytes */
  memory: number;
  connections: number;
  round_trip_ms: Record<string, number>;
  shared_limits: {
    counters: number;
    waited: number;
    unanswered: number;
    local_only: number;
  };
};

/** How long changes took to reach all nodes, in milliseconds */
export type PropagationTimes = {
  from: string;
  until: string;
  step: number;
  changes: number;
  /** Changes that weren't confirmed in time */
  late: number;
  p50: number | null;
  p99: number | null;
  points: Record<string, (number | null)[]>;
  truncated: boolean;
};

/** An entity of any kind */
export type Entity = {
  id: string;
  /** Seconds until it expires */
  ttl?: number | null;
  /** With usage=1 */
  last_used?: number | null;
  /** In the history */
  cert_details?: CertificateSummary[];
  cert_alt_details?: CertificateSummary[];
} & Omit<Merged<Entities[keyof Entities]>, "details"> & {
    details?: Merged<NonNullable<Merged<Entities[keyof Entities]>["details"]>> | null;
  } & Record<string, unknown>;

export type ForeignKey = {
  id: string;
};

export type Message = {
  message: string;
};

export type ErrorBody = {
  message?: string;
  code?: number;
  name?: string;
  /** The errors by field */
  fields?: Record<string, unknown>;
  /** The field that the user may not set */
  field?: string;
  hint?: string;
  /** Why the Admin API is closed */
  outdated?: string;
  /** The nodes that may know a request, but didn't respond */
  missing_nodes?: string[];
  errors?: LocatedError[];
  warnings?: EntityWarning[];
  /** The position of the request that a batch has failed at */
  rejected?: number;
  results?: BatchResult[];
  assumed?: Record<string, unknown>;
  unsupported?: boolean;
  /** The time before a change that is too large to revert */
  restore_at?: string;
  /** The later changes that a revert would overwrite */
  changes?: ChangeOrigin[];
  entities?: {
    entity: string;
    id: string;
  }[];
};

/** The lists need details=1 */
export type Validation = {
  message: string;
  errors?: LocatedError[];
  warnings?: EntityWarning[];
};

export type LocatedError = {
  /** Dotted paths, starting with the field to correct */
  fields: string[];
  message: string;
};

/** Valid, but probably not intended */
export type EntityWarning = {
  rule: string;
  field: string;
  /** The element, if the field is a list */
  value: string | null;
  message: string;
  fix: {
    label: string;
    value: string;
  } | null;
};

export type BatchResult = {
  status: number;
  body?: unknown;
};

export type BatchResults = {
  results: BatchResult[];
};

/** The response to a change with dry_run=1 */
export type DryRun = {
  rows: ChangedRow[];
  total: number;
  omitted?: {
    entity: string;
    action: string;
    count: number;
  }[];
  made_public?: string[];
  created_public?: string[];
  restored_unrestricted?: string[];
  made_closed?: string[];
  invalid_tags?: string[];
  more_credentials?: string[];
  lifted_restrictions?: string[];
  activated?: string[];
  bypassed?: {
    route: string;
    through: string;
  }[];
  broken_references?: {
    entity: string;
    label: string;
    field: string;
    value: string;
  }[];
  names_in_use?: {
    entity: string;
    field: string;
    effect: string;
    used_by: {
      entity: string;
      id: string;
      name: string | null;
      label: string;
      value: string;
    }[];
  }[];
  revived?: {
    deleted?: string[];
    secrets?: string[];
    extended?: string[];
    memberships?: string[];
  };
  /** The response to the real request */
  response?: unknown;
  config?: string;
  config_etag?: string;
};

export type NodeInfo = {
  version: string;
  troop_version: string;
  /** Null if it is unknown */
  troop_commit?: string | null;
  /** Only present if new limits are shared by default */
  troop_shares_limits?: boolean;
  /** Only present if the user may not read all entities */
  troop_hides_entities?: boolean;
  /** Only present for a viewer */
  troop_hides_secrets?: boolean;
  hostname: string;
  node_id: string;
  plugins: {
    available_on_server: Record<
      string,
      {
        version: string;
        priority: number;
      }
    >;
    enabled_in_cluster: string[];
  };
  configuration: NodeSettings;
  details?: {
    searched_fields: string[];
    /** Shorter words don't match IDs */
    min_id_prefix: number;
    /** A regular expression for names in lower case, without punctuation */
    secret_names: string;
  };
};

/** Some of the settings */
export type NodeSettings = {
  prefix: string;
  troop_store: string;
  cluster?: boolean;
  role?: string;
  cluster_follower_secret?: string | string[] | null;
  cluster_read_only_secret?: string | string[] | null;
  cluster_secret?: string | string[] | null;
  cluster_follow?: string | string[] | null;
  cluster_listen?: string | string[] | null;
  cluster_control_plane?: string | null;
  node_name?: string | null;
  rbac_auth_header?: string;
  nginx_proxy_proxy_ssl_verify?: boolean | string | null;
  proxy_listen: string[];
  admin_listen: string[];
  admin_gui_listen?: string[];
  proxy_listeners?: Listener[];
  admin_listeners?: Listener[];
  stream_listeners?: Listener[];
};

export type Listener = {
  ip: string;
  port: number;
  ssl?: boolean;
  udp?: boolean;
  http2?: boolean;
};

export type PathList = {
  data: string[];
};

/** A schema in Kong's format. Each entry of fields has one name. */
export type RecordDescription = {
  fields: Record<string, FieldDescription>[];
  entity_checks?: CheckDescription[];
};

export type FieldDescription = {
  type?: string;
  required?: boolean;
  default?: unknown;
  description?: string;
  one_of?: (string | number | boolean)[];
  eq?: unknown;
  encrypted?: boolean;
  sensitive?: boolean;
  /** The gateway makes up a value if there is none */
  auto?: boolean;
  referenceable?: boolean;
  /** The schema that a foreign key refers to */
  reference?: string;
  fields?: Record<string, FieldDescription>[];
  entity_checks?: CheckDescription[];
  shorthand_fields?: Record<string, FieldDescription>[];
  deprecation?: {
    replaced_with: {
      path: string[];
    }[];
  };
  elements?: FieldDescription;
  values?: FieldDescription;
  title?: string;
  /** The title of fields that belong together */
  group?: string;
  unit?: string;
  format?: "method" | "regex";
  /** The position among the fields that people need most */
  order?: number;
  multiline?: boolean;
  /** A comma probably separates elements */
  comma_separated?: boolean;
};

export type CheckDescription = {
  fields?: string[];
  at_least_one_of?: string[];
  only_one_of?: string[];
};

export type AvailablePlugins = {
  enabled_plugins: string[];
  /** With details=1 */
  data?: AvailablePlugin[];
};

export type AvailablePlugin = {
  name: string;
  group: string;
  title: string;
  keywords: string[];
  dry_run: boolean;
  restricts: boolean;
  scopes: Record<string, boolean>;
  entities: {
    name: string;
    path: string;
    consumer_path: string | null;
  }[];
};

export type RouteAccess = {
  public: boolean;
  summary: string;
};

export type RateLimit = {
  summary: string | null;
  per_node: boolean;
  /** Only some clients, tools or models have this limit */
  partial?: boolean;
};

export type RouteDetails = {
  plugins: string[];
  access: RouteAccess;
  rate_limit: string | null;
  rate_limits: RateLimit[];
  /** Why no port of this node leads to the route */
  unserved?: string;
};

export type PluginDetails = {
  summary: string | null;
  per_node: boolean;
  problem: string | null;
};

export type ConsumerDetails = {
  groups: string[];
  credentials: Record<string, number>;
  expires_at?: number;
};

export type UpstreamDetails = {
  healthy: boolean;
  checks: boolean;
  checks_connections: boolean;
  targets: number;
  available_targets: number;
  warnings?: EntityWarning[];
};

export type CertificateSummary = {
  subject: string;
  issuer: string;
  names: string[];
  key: string;
  not_before: number;
  not_after: number;
  chain_not_after?: number;
  fingerprint: string;
  /** Those of cert and cert_alt */
  pair?: CertificateSummary[];
  routes?: number;
  client_certificate?: boolean;
};

export type UpstreamHealth = {
  healthy: boolean;
  checks: boolean;
  targets: TargetHealth[];
  missing_nodes?: string[];
};

export type TargetHealth = {
  id: string;
  target: string;
  weight: number;
  created_at: number;
  healthy_on: number;
  nodes: TargetOnNode[];
};

export type TargetOnNode = {
  id: string;
  name: string;
  state: string;
  checked_at: number | null;
  check: string | null;
  check_responded?: boolean | null;
  check_ms: number | null;
  addresses: AddressHealth[];
};

/** Lists of upstreams have no transitions */
export type AddressHealth = {
  ip: string;
  port: number;
  state: string;
  known_since?: number;
  transitions?: {
    at: number;
    healthy: boolean;
    cause: string | null;
  }[];
};

export type ConsumerAccessList = {
  data: ConsumerAccess[];
};

export type ConsumerAccess = {
  route: Reference;
  result: "allowed" | "conditional" | "denied";
  reason: string | null;
  assumption: string | null;
  access: RouteAccess;
  rate_limit: string | null;
  rate_limits: RateLimit[];
};

export type ScopedPlugin = {
  id: string;
  name: string;
  scope: Record<string, Reference>;
  summary: string | null;
  per_node: boolean;
  /** The Kubernetes object that it comes from */
  owner?: string;
  problem: string | null;
};

/** Without an ID, it only runs for the consumers of its exceptions */
export type EffectivePlugin = {
  id: string | null;
  name: string;
  scope?: Record<string, Reference>;
  summary?: string | null;
  per_node?: boolean;
  /** The Kubernetes object that it comes from */
  owner?: string;
  problem?: string | null;
  latency?: number | null;
  /** What it sets and removes */
  headers?: Record<string, string[]>;
  overrides: ScopedPlugin[];
  exceptions: ScopedPlugin[];
};

export type EffectivePlugins = {
  plugins: EffectivePlugin[];
  disabled_plugins: ScopedPlugin[];
};

export type Explanation = {
  summary: string;
  request: {
    method: string;
    url: string;
  };
  tls: {
    server_name: string | null;
    is_default: boolean;
    asks_for_certificate: boolean;
    certificate: {
      id: string;
      sni: string;
      details: CertificateSummary | null;
    } | null;
  } | null;
  route: {
    id: string;
    name: string | null;
    label?: string | null;
    matches: string;
    owner?: string;
  } | null;
  other_routes: ConsideredRoute[];
  route_count: number;
  plugins: EffectivePlugin[];
  access: RouteAccess;
  rate_limit: string | null;
  rate_limits: RateLimit[];
  /** What the gateway responds itself */
  response: {
    status: number | null;
    /** What a gRPC client gets */
    grpc_status?: string;
    reason: string | null;
    plugin?: string;
    unless?: string;
  } | null;
  service?: ExplainedService | null;
  headers: {
    list: {
      name: string;
      value: string;
      change: "kept" | "removed" | "added";
    }[];
    unknown: string[];
  } | null;
  assumptions: string[];
  unchecked: string[];
};

export type ConsideredRoute = {
  id: string;
  name: string | null;
  label?: string | null;
  matches: string;
  reason: string;
  mismatches: string[];
};

export type ExplainedService = {
  id: string;
  name: string | null;
  method: string;
  url: string;
  addresses: string[];
  problem: string | null;
  retries: number;
  timeouts: {
    connect: number;
    write: number;
    read: number;
  };
  upstream?: {
    id: string;
    name: string | null;
    available: number;
    total: number;
  };
};

export type OpenApiConversion = {
  /** As in a declarative file, with its route and that route's plugin. */
  service: {
    name: string;
    url: string | null;
    routes: {
      name: string;
      paths: string[];
      plugins: Record<string, unknown>[];
    }[];
  };
  operations: OpenApiOperation[];
};

export type OpenApiOperation = {
  name: string;
  method: string;
  path: string;
  summary: string | null;
  tags: string[];
  /** Why it is no tool. */
  skipped: string | null;
  /** Whether deeper levels of its schemas are left out. */
  shortened: boolean;
  /** What its tool won't be able to do. */
  warnings: string[];
};

export type Reachability = {
  reachable: boolean;
  problem: string | null;
  milliseconds: number | null;
};

export type LimitPreview = {
  summary?: string | null;
  from: string;
  requests: number;
  rejected: number;
  unknown: number;
  points: {
    requests: number[];
    rejected: number[];
  };
  clients: {
    entity: string;
    id: string;
    name: string | null;
    rejected: number;
  }[];
  accuracy: string;
  notes: string[];
};

export type ModelUsage = {
  from: string;
  until: string;
  total: ModelUsageCounts;
  models: UsageOfModel[];
  consumers: UsageOfConsumer[];
  callers: UsageOfCaller[];
  missing_nodes: string[];
  recorded_since: string | null;
  complete_since: string | null;
  /** Whether a node has dropped counts for lack of room since the start of the period. */
  has_dropped_counts: boolean;
};

export type ModelUsageCounts = {
  calls: number;
  /** The calls whose tokens the provider hasn't reported. */
  estimated_calls: number;
  prompt_tokens: number;
  completion_tokens: number;
  /** In the currency of the configured prices. */
  cost: number;
};

export type UsageOfModel = {
  /** Null for the models beyond the 32 that are kept apart for a caller on a route. */
  model: {
    provider: string;
    name: string;
  } | null;
  usage: ModelUsageCounts;
};

export type UsageOfConsumer = {
  /** Null for the calls without a consumer. */
  consumer: Reference | null;
  usage: ModelUsageCounts;
};

/** At most one of `consumer`, `credential` and `address` is set. Without any, these are clients that were counted together. */
export type UsageOfCaller = {
  consumer: Reference | null;
  /** The ID of a credential without a consumer, such as the subject of a token. */
  credential: string | null;
  /** The address of a client that isn't authenticated. For IPv6, its /64 network. */
  address: string | null;
  usage: ModelUsageCounts;
};

export type UsageReport = {
  from: string;
  /** The last day, in UTC */
  until: string;
  is_complete: boolean;
  gaps: UsageGap[];
  missing_nodes: string[];
  total: UsageCounts;
  /** Including those that size has left out */
  rows: number;
  data: UsageRow[];
};

export type UsageGap = {
  /** Null for a damaged file */
  node: string | null;
  since: string;
};

export type UsageCounts = {
  requests: number;
  tool_calls: number;
  model_calls: number;
  prompt_tokens: number;
  completion_tokens: number;
  /** In the currency of the configured prices */
  cost: number;
};

/** Besides its counts, a row has the fields that the parameter by names. */
export type UsageRow = {
  month?: string;
  day?: string;
  consumer?: {
    id: string;
    name: string | null;
    custom_id: string | null;
  } | null;
  /** The consumer's groups at that time, separated by commas */
  group?: string | null;
  service?: Reference | null;
  route?: Reference | null;
  tool?: string | null;
  model?: {
    provider: string;
    name: string;
  } | null;
  outcome?: "served" | "failed" | "rejected";
  requests: number;
  tool_calls: number;
  model_calls: number;
  prompt_tokens: number;
  completion_tokens: number;
  cost: number;
  last_used: string;
};

export type NearLimitList = {
  data: NearLimit[];
  missing_nodes: string[];
};

export type NearLimit = {
  consumer: Reference;
  plugin: ForeignKey;
  percent: number;
  limit: number;
  /** In seconds */
  window: number;
  /** What the limit counts, unless that is requests */
  unit?: string;
};

export type QuotaList = {
  data: Quota[];
  missing_nodes: string[];
};

export type Quota = {
  plugin: Reference;
  route: Reference | null;
  service: Reference | null;
  /** Set if each node counts by itself */
  node: Reference | null;
  /** Set if the limit counts by credential */
  credential?: Reference;
  /** In seconds */
  window: number;
  limit: number;
  /** The name under which limits share a counter */
  quota?: string;
  /** What it counts, unless that is requests */
  unit?: string;
  /** Null if the counter is unavailable */
  used: number | null;
  /** Seconds until the window ends */
  reset: number;
};

export type SearchResults = {
  data: SearchHit[];
  /** The search with corrected words, if nothing matches */
  similar?: string | null;
};

export type SearchHit = {
  entity: string;
  id: string;
  name: string | null;
  text: string | null;
  /** When the key of this consumer expired */
  expired_at?: string;
  parents: {
    entity: string;
    id: string;
    name: string | null;
  }[];
};

export type KeyOwners = {
  data: SearchHit[];
  is_name?: boolean;
};

export type UserRoles = {
  user: Entity;
  roles: Entity[];
};

export type ChangeOrigin = {
  id: string;
  at: string;
  source: string | null;
  user: string | null;
  client: string | null;
};

export type Change = {
  id: string;
  at: string;
  group: string | null;
  source: string | null;
  tool: string | null;
  user: string | null;
  client: string | null;
  reverts: string | null;
  reverts_only?: string;
  /** Counts by entity and action */
  entities: Record<string, Record<string, number>>;
  summary?: string | null;
  first?: {
    entity: string;
    id: string;
    name: string | null;
    /** The Kubernetes object that it comes from */
    owner?: string;
    action: string;
  }[];
  /** How many more changes of its group it stands for */
  folded?: number;
};

export type ChangeList = {
  data: Change[];
  next: string | null;
  since: string;
  /** The user who has sent the request */
  caller?: string | null;
};

export type ChangeDetails = {
  id: string;
  changes: Change[];
  rows: ChangedRow[];
  total: number;
  incomplete?: string;
};

export type ChangedRow = {
  entity: string;
  id: string;
  name: string | null;
  label?: string | null;
  place?: string | null;
  /** The Kubernetes object that it comes from */
  owner?: string;
  action: string;
  before: Entity | null;
  after: Entity | null;
};

export type Reverted = {
  id: string;
  reverts: string;
  rows: {
    entity: string;
    id: string;
  }[];
};

export type ClusterStatus = {
  nodes: ClusterMember[];
  /** Null if the node accepts no followers, and knows of none */
  followers?: FollowerList | null;
  records: number;
  conflicts: number;
  quarantined: {
    kind: string;
    id: string;
  }[];
};

/** The number of followers in each state, and the first ones */
export type FollowerList = {
  current: number;
  behind: number;
  gone: number;
  stopped: number;
  data: Follower[];
};

export type Follower = {
  id: string;
  name: string;
  state: "behind" | "gone" | "current" | "stopped";
  address: string;
  member: {
    id: string;
    name: string;
  };
  read_only: boolean;
  version: string;
  commit?: string | null;
  labels?: Record<string, string>;
  digest?: string | null;
  /** In milliseconds */
  lag: number | null;
  changes_behind?: number;
  /** With usage=1, if the follower has responded */
  usage?: {
    cores: number;
    /** Since the process started */
    cpu_seconds: number;
    /** In bytes */
    memory: number;
  };
  last_seen: string;
  last_error: string | null;
};

export type ClusterMember = {
  id: string;
  name: string | null;
  self: boolean;
  alive: boolean;
  ready: boolean;
  address: string | null;
  version: string | null;
  /** Null if it is unknown */
  commit?: string | null;
  digest: string | null;
  /** In milliseconds */
  lag: number | null;
  clock_offset_ms: number | null;
  last_error: string | null;
};

export type ConflictList = {
  data: ClusterConflict[];
  missing_nodes: string[];
};

export type ClusterConflict = {
  kind: string;
  entity: string;
  id: string;
  reason: string;
  /** The entity that the reason names, as kind/id */
  other?: {
    kind: string;
    id: string;
  };
  at: number | null;
  stamp: string | null;
  node: string | null;
  change: string | null;
  ends_at: number | null;
  body: Entity | null;
};

export type RecordHistory = {
  versions: RecordVersion[];
};

export type RecordVersion = {
  at: number;
  stamp: string;
  node: string;
  ends_at: number | null;
  body: Entity | null;
  current: boolean;
  effective: boolean;
  inactive?: boolean;
  reasons: string[];
};

export type BudgetList = {
  data: Budget[];
};

export type Budget = {
  plugin: ForeignKey;
  route: ForeignKey | null;
  service: ForeignKey | null;
  policy: string | null;
  provider: string | null;
  model: string | null;
  tokens_count_strategy: "total_tokens" | "prompt_tokens" | "completion_tokens" | "cost";
  limit: number;
  /** With reservations. Null if the counter can't be read. */
  used: number | null;
  window_size: number;
  window_type: "sliding" | "fixed";
  /** Seconds until the window ends */
  reset: number;
  /** Other consumers use it too */
  shared: boolean;
  strategy: "local" | "cluster" | "redis";
};

export type McpOverview = {
  plugin: ForeignKey;
  mode: string;
  pinning: "off" | "warn" | "enforce";
  /** Null if only a listener can use the route */
  endpoint: {
    protocol: string;
    host: string | null;
    path: string;
  } | null;
  consumer: {
    id: string;
    username: string | null;
  } | null;
  servers: McpServer[];
  tools: McpTool[];
  missing_nodes: string[];
};

export type McpServer = {
  name: string;
  route: ForeignKey;
  plugin: ForeignKey;
  kind: "mcp" | "rest";
  era: "legacy" | "modern" | null;
  health: "healthy" | "failing" | "unknown";
  error: string | null;
};

/** Counts are since the nodes started */
export type McpTool = {
  name: string;
  server: string;
  description: string | null;
  calls: number;
  errors: number;
  rejected: number;
  /** The mean */
  latency_ms: number | null;
  /** A caller must pass all */
  acls: {
    plugin: ForeignKey;
    allow: string[] | null;
    deny: string[] | null;
    is_default: boolean;
  }[];
  limits: {
    plugin: ForeignKey;
    method: string | null;
    tool: string | null;
    limit: number;
    window_size: number;
    identifier: string | null;
    consumer_group: string | null;
  }[];
  /** For the consumer. Null without one, or if a token decides. */
  allowed: boolean | null;
  definition: Record<string, unknown> | null;
  digest: string | null;
  pin: {
    state: "approved" | "changed" | "new";
    plugin: ForeignKey;
    name: string;
    approved_definition: Record<string, unknown> | null;
  } | null;
};

export type Acl = {
  id: string;
  created_at: number;
  consumer: ForeignKey;
  group: string;
  tags: string[] | null;
};

export type CaCertificate = {
  id: string;
  created_at: number;
  updated_at: number;
  cert: string;
  cert_digest: string | null;
  tags: string[] | null;
  details?: CertificateSummary | null;
};

export type Certificate = {
  id: string;
  created_at: number;
  updated_at: number;
  cert: string;
  key: string;
  cert_alt: string | null;
  key_alt: string | null;
  tags: string[] | null;
  snis: string[] | null;
  details?: CertificateSummary | null;
};

export type ConsumerGroup = {
  id: string;
  created_at: number;
  updated_at: number;
  name: string;
  tags: string[] | null;
};

export type Consumer = {
  id: string;
  created_at: number;
  updated_at: number;
  username: string | null;
  custom_id: string | null;
  tags: string[] | null;
  details?: ConsumerDetails;
  last_seen?: number | null;
};

export type Key = {
  id: string;
  set: ForeignKey | null;
  name: string | null;
  kid: string;
  jwk: string | null;
  pem: {
    private_key: string | null;
    public_key: string | null;
  } | null;
  tags: string[] | null;
  created_at: number;
  updated_at: number;
};

export type McpApproval = {
  id: string;
  created_at: number;
  plugin: ForeignKey;
  endpoint: string;
  nonce: string;
  caller: string;
  caller_id: string;
  credential: string;
  tool: string;
  arguments: string | null;
  digest: string;
  approvers: string[];
  status: string;
  decided_by: string | null;
};

export type Plugin = {
  id: string;
  created_at: number;
  updated_at: number;
  name: string;
  instance_name: string | null;
  route: ForeignKey | null;
  service: ForeignKey | null;
  consumer: ForeignKey | null;
  consumer_group: ForeignKey | null;
  config: Record<string, unknown>;
  protocols: string[];
  enabled: boolean;
  tags: string[] | null;
  details?: PluginDetails;
};

export type Route = {
  id: string;
  created_at: number;
  updated_at: number;
  name: string | null;
  protocols: string[];
  https_redirect_status_code: number;
  strip_path: boolean;
  preserve_host: boolean;
  request_buffering: boolean;
  response_buffering: boolean;
  tags: string[] | null;
  service: ForeignKey | null;
  snis: string[] | null;
  sources:
    | {
        ip: string | null;
        port: number | null;
      }[]
    | null;
  destinations:
    | {
        ip: string | null;
        port: number | null;
      }[]
    | null;
  methods: string[] | null;
  hosts: string[] | null;
  paths: string[] | null;
  headers: Record<string, string[]> | null;
  regex_priority: number;
  path_handling: string;
  expression: string | null;
  priority: number;
  details?: RouteDetails | null;
  last_used?: number | null;
};

export type Service = {
  id: string;
  created_at: number;
  updated_at: number;
  name: string | null;
  retries: number;
  protocol: string;
  host: string;
  port: number;
  path: string | null;
  connect_timeout: number;
  write_timeout: number;
  read_timeout: number;
  tags: string[] | null;
  client_certificate: ForeignKey | null;
  tls_verify: boolean | null;
  tls_verify_depth: number | null;
  ca_certificates: string[] | null;
  enabled: boolean;
};

export type Sni = {
  id: string;
  name: string;
  created_at: number;
  updated_at: number;
  tags: string[] | null;
  certificate: ForeignKey;
};

export type Target = {
  id: string;
  created_at: number;
  updated_at: number;
  upstream: ForeignKey;
  target: string;
  weight: number;
  tags: string[] | null;
};

export type Upstream = {
  id: string;
  created_at: number;
  updated_at: number;
  name: string;
  algorithm: string;
  hash_on: string;
  hash_fallback: string;
  hash_on_header: string | null;
  hash_fallback_header: string | null;
  hash_on_cookie: string | null;
  hash_on_cookie_path: string;
  hash_on_query_arg: string | null;
  hash_fallback_query_arg: string | null;
  hash_on_uri_capture: string | null;
  hash_fallback_uri_capture: string | null;
  sticky_sessions_cookie: string | null;
  sticky_sessions_cookie_path: string | null;
  slots: number;
  healthchecks: {
    active: {
      concurrency: number;
      http_path: string;
      https_sni: string | null;
      https_verify_certificate: boolean;
      healthy: {
        http_statuses: number[];
        interval: number;
        successes: number;
      };
      unhealthy: {
        interval: number;
        http_statuses: number[];
        tcp_failures: number;
        timeouts: number;
        http_failures: number;
      };
      timeout: number;
      type: string;
      headers: Record<string, string[]> | null;
    };
    passive: {
      unhealthy: {
        timeouts: number;
        tcp_failures: number;
        http_statuses: number[];
        http_failures: number;
      };
      healthy: {
        http_statuses: number[];
        successes: number;
      };
      type: string;
    };
    threshold: number;
  };
  tags: string[] | null;
  host_header: string | null;
  client_certificate: ForeignKey | null;
  use_srv_name: boolean;
  details?: UpstreamDetails | null;
  health?: UpstreamHealth;
};

export type UserConnection = {
  id: string;
  created_at: number;
  route: ForeignKey;
  user: string;
  server: string;
  data: string;
};

export type Vault = {
  id: string;
  prefix: string;
  name: string;
  description: string | null;
  config: Record<string, unknown>;
  created_at: number;
  updated_at: number;
  tags: string[] | null;
};
