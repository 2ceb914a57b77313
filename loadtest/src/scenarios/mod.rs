//! The parts of a scenario, and the names of the subjects that scenarios compare.

mod table;

use crate::equal_work::Job;
use crate::load::Protocol;
use crate::measure::MainFigure;

pub use table::{NO_PLUGIN, SCENARIOS, plugins, scenario};

/// How a scenario is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScenarioKind {
    /// Requests as fast as possible.
    Requests,
    /// Requests at half of the maximum rate of the slowest gateway.
    FixedRate,
    /// So few requests that a gateway is idle between them.
    LowRate,
    /// Open streams of server-sent events.
    Events,
    /// Requests at half of the maximum rate, with and without configuration changes.
    Changing,
    /// Configuration changes with the Admin API, one after the other.
    Reconfigured,
    /// Whole configurations with `POST /config`, one after the other.
    Reloaded,
    /// Requests to two workers, and to two processes with one each.
    Workers,
    /// Consumers that were loaded with `/batch`, on nodes without requests.
    Stored,
    /// Pages and searches of many consumers in the Admin API.
    Listed,
    /// Writes to a cluster of three nodes, one after the other.
    Replicated,
    /// Requests at a constant rate, with and without another service that hangs.
    Hanging,
    /// One wave of requests to a gateway that has just started.
    Overload(OverloadKind),
    /// A gateway without requests.
    Idle,
}

/// The wave of an overload scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverloadKind {
    Burst,
    Flood,
    Uploads,
    HangingTarget,
}

/// The configuration of a gateway.
#[derive(Clone, Copy, Debug)]
pub struct GatewaySetup {
    /// 0 stands for one route that matches all requests.
    pub routes: usize,
    /// Each with a key.
    pub consumers: usize,
    pub plugins: &'static [&'static str],
    /// Whether missing plugins are skipped, as long as the gateway has at least one of them.
    pub lenient: bool,
    pub service: Option<SpecialService>,
    /// Whether Troop runs with `proxy_workers = actix-web`.
    pub on_actix_web: bool,
    /// Whether the plugins do exactly what HAProxy and Envoy do for [`Job::PoliciesAndLog`].
    pub like_peers: bool,
}

/// A service besides the plain one, with its route and plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpecialService {
    /// The MCP server and the language model, without plugins.
    Unread,
    Mcp,
    /// With rights and a limit.
    GuardedMcp,
    /// With a rule for the tool's arguments.
    RuledMcp,
    McpListener,
    /// A listener to which users log in. Its server gets one token for all of them.
    McpSharedToken,
    /// The same, but the server gets each user's own token.
    McpUserLogin,
    McpStreams,
    Chat,
    /// Anthropic's Messages API, with a budget of tokens.
    BudgetedMessages,
    Grpc,
    Tcp,
}

/// The path of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPath {
    /// A response of 120 bytes.
    Plain,
    /// A file of the upstream, with its size in bytes.
    File(&'static str, u64),
    /// One of the routes.
    OneRoute,
    /// All routes.
    AnyRoute,
    /// The WebSocket upstream.
    Echo,
    Events,
    Chat,
    /// A conversation of this many kB for Anthropic's Messages API, without streaming.
    Messages(usize),
    Mcp,
    Grpc,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialKind {
    None,
    /// The key of the first consumer.
    Key,
    /// The keys of all consumers.
    AnyKey,
    Basic,
    Jwt,
    /// A token with an RS256 signature.
    RsaToken,
}

/// The requests of a scenario.
#[derive(Clone, Copy, Debug)]
pub struct RequestProfile {
    pub protocol: Protocol,
    pub connections: usize,
    pub path: RequestPath,
    /// The total number of headers.
    pub fields: usize,
    /// The size of the request body in bytes. 0 stands for a GET request.
    pub body: usize,
    pub credential: CredentialKind,
}

/// What other gateways do in the scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerLoad {
    Nothing,
    /// The general proxies get the same requests.
    Same,
    /// The peer with this name gets the same requests.
    Only(&'static str),
    /// nginx gets plain requests.
    Plain,
    /// The peers that can do this job get the same requests, and do it.
    EqualWork(Job),
}

/// Troop with another configuration and other requests.
#[derive(Clone, Copy, Debug)]
pub struct ReferenceRun {
    pub name: &'static str,
    pub setup: GatewaySetup,
    pub asks: RequestProfile,
}

pub struct Scenario {
    pub name: &'static str,
    pub title: &'static str,
    pub kind: ScenarioKind,
    pub setup: GatewaySetup,
    pub asks: RequestProfile,
    pub beside: PeerLoad,
    pub reference: Option<ReferenceRun>,
    /// The scenario's rows in the report's summary.
    pub figures: &'static [MainFigure],
    /// Whether differences of a few percent matter, so that the scenario needs more rounds.
    pub needs_many_rounds: bool,
}

pub const TROOP: &str = "troop";
pub const NGINX: &str = "nginx";
/// nginx with a limit of connections to the upstream that hangs.
pub const NGINX_MAX_CONNS: &str = "nginx, max_conns";
pub const HAPROXY: &str = "haproxy";
pub const ENVOY: &str = "envoy";
/// As the divisor of a figure: the peer that has the lowest value, not counting Kong.
pub const FASTEST_PEER: &str = "the fastest peer";
pub const CONTEXT_FORGE: &str = "mcpgateway";
pub const LITELLM: &str = "litellm";
/// The upstream without a gateway.
pub const DIRECT: &str = "direct";
pub const QUIET: &str = "troop, quiet";
pub const CHANGING: &str = "troop, changing";
pub const TWO_PROCESSES: &str = "troop, two processes";
pub const IN_CLUSTER: &str = "troop, in a cluster";
const TROOP_PLAIN: &str = "troop, plain";
const WITHOUT_USAGE: &str = "troop, key-auth";
const TROOP_FORWARD_AUTH: &str = "troop, forward-auth";
const TROOP_ONE: &str = "troop, one consumer";

/// The name of a subject when the profile-guided build takes Troop's place.
pub fn packaged(subject: &'static str) -> &'static str {
    match subject {
        TROOP => "troop package",
        TROOP_PLAIN => "troop package, plain",
        TROOP_ONE => "troop package, one consumer",
        TROOP_FORWARD_AUTH => "troop package, forward-auth",
        IN_CLUSTER => "troop package, in a cluster",
        CHANGING => "troop package, changing",
        other => other,
    }
}
