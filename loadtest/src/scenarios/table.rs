//! The scenarios, and the figures that each of them has in the report's summary.

use super::{
    CHANGING, CredentialKind, ENVOY, FASTEST_PEER, GatewaySetup, HAPROXY, IN_CLUSTER, LITELLM,
    NGINX, NGINX_MAX_CONNS, OverloadKind, PeerLoad, QUIET, ReferenceRun, RequestPath,
    RequestProfile, Scenario, ScenarioKind, SpecialService, TROOP, TROOP_FORWARD_AUTH, TROOP_ONE,
    TROOP_PLAIN, TWO_PROCESSES, WITHOUT_USAGE,
};
use crate::bench::changes::{CONSUMER_CHANGE, GLOBAL_CHANGE, ROUTE_CHANGE};
use crate::equal_work::Job;
use crate::load::Protocol;
use crate::measure::{MainFigure, Metric};

pub const NO_PLUGIN: GatewaySetup = GatewaySetup {
    routes: 0,
    consumers: 0,
    plugins: &[],
    lenient: false,
    service: None,
    on_actix_web: false,
    like_peers: false,
};
const PLAIN: RequestProfile = RequestProfile {
    protocol: Protocol::Http1,
    connections: 64,
    path: RequestPath::Plain,
    fields: 3,
    body: 0,
    credential: CredentialKind::None,
};
const KEY: RequestProfile = RequestProfile {
    credential: CredentialKind::Key,
    ..PLAIN
};
const ONE_KEY: GatewaySetup = with(1, &["key-auth"]);
/// The configuration of the scenarios that measure a large gateway.
const LARGE: GatewaySetup = GatewaySetup {
    routes: 10_000,
    consumers: 1_000,
    ..NO_PLUGIN
};
const BESIDE_PLAIN: Option<ReferenceRun> = Some(ReferenceRun {
    name: TROOP_PLAIN,
    setup: NO_PLUGIN,
    asks: PLAIN,
});

const fn with(consumers: usize, plugins: &'static [&'static str]) -> GatewaySetup {
    GatewaySetup {
        consumers,
        plugins,
        ..NO_PLUGIN
    }
}

const SUCCEEDED: MainFigure = figure("requests that succeed, %", Metric::Succeeded);

const SCENARIO: Scenario = Scenario {
    name: "",
    title: "",
    kind: ScenarioKind::Requests,
    setup: NO_PLUGIN,
    asks: PLAIN,
    beside: PeerLoad::Same,
    reference: None,
    figures: &[],
    needs_many_rounds: false,
};
/// With plugins, compared with nginx as a plain proxy.
const PLUGIN: Scenario = Scenario {
    beside: PeerLoad::Plain,
    ..SCENARIO
};
/// With many routes, compared with Troop with one route.
const ROUTES: Scenario = Scenario {
    asks: RequestProfile {
        path: RequestPath::OneRoute,
        ..PLAIN
    },
    beside: PeerLoad::Nothing,
    reference: BESIDE_PLAIN,
    ..SCENARIO
};
const WORKERS: Scenario = Scenario {
    kind: ScenarioKind::Workers,
    asks: KEY,
    beside: PeerLoad::Nothing,
    figures: &[over(TWO_PROCESSES, cpu("CPU, of two processes"))],
    ..SCENARIO
};
const ANY_ROUTE: RequestProfile = RequestProfile {
    path: RequestPath::AnyRoute,
    ..PLAIN
};

const CALL: RequestProfile = RequestProfile {
    path: RequestPath::Mcp,
    ..PLAIN
};
const CHAT: RequestProfile = RequestProfile {
    path: RequestPath::Chat,
    connections: 50,
    ..PLAIN
};
const HTTP2: RequestProfile = RequestProfile {
    protocol: Protocol::Http2(16),
    connections: 4,
    ..PLAIN
};
const GRPC: RequestProfile = RequestProfile {
    protocol: Protocol::Grpc(16),
    path: RequestPath::Grpc,
    connections: 4,
    ..PLAIN
};
const BEST_PEER: &[MainFigure] = &[
    cpu("CPU, of nginx's"),
    over(HAPROXY, cpu("CPU, of HAProxy's")),
    over(ENVOY, cpu("CPU, of Envoy's")),
];
const CPU_OF_FASTEST: MainFigure = over(FASTEST_PEER, cpu("CPU, of the fastest peer's"));
const LLM_PEERS: &[MainFigure] = &[CPU_OF_FASTEST, over(LITELLM, cpu("CPU, of LiteLLM's"))];
const P99_OF_MAX_CONNS: MainFigure = over(
    NGINX_MAX_CONNS,
    figure("p99, of nginx's with max_conns", Metric::P99),
);
const MEMORY_RETURNS: MainFigure = figure(
    "anonymous memory after, of that before",
    Metric::MemoryRatio,
);

const fn serving(service: SpecialService) -> GatewaySetup {
    GatewaySetup {
        service: Some(service),
        ..NO_PLUGIN
    }
}

/// Compared with Troop when it passes the same requests on without reading them.
const fn beside_unread(asks: RequestProfile) -> Scenario {
    let reference = ReferenceRun {
        name: TROOP_PLAIN,
        setup: serving(SpecialService::Unread),
        asks,
    };
    Scenario {
        asks,
        beside: PeerLoad::Nothing,
        reference: Some(reference),
        ..SCENARIO
    }
}

/// Compared with nginx, and with Troop's default workers.
const fn on_actix_web(setup: GatewaySetup, asks: RequestProfile) -> Scenario {
    const FIGURES: &[MainFigure] = &[
        over(TROOP_PLAIN, cpu("CPU, of the builtin workers'")),
        cpu("CPU, of nginx's"),
    ];
    let reference = ReferenceRun {
        name: TROOP_PLAIN,
        setup,
        asks,
    };
    Scenario {
        setup: GatewaySetup {
            on_actix_web: true,
            ..setup
        },
        asks,
        reference: Some(reference),
        figures: FIGURES,
        ..SCENARIO
    }
}

/// A request of this many kB to an LLM, compared with the peers that can read it.
const fn with_budget(kilobytes: usize) -> Scenario {
    Scenario {
        setup: serving(SpecialService::BudgetedMessages),
        asks: RequestProfile {
            path: RequestPath::Messages(kilobytes),
            connections: 8,
            ..PLAIN
        },
        beside: PeerLoad::EqualWork(Job::TokenBudget),
        figures: LLM_PEERS,
        ..SCENARIO
    }
}

const fn routes(routes: usize) -> GatewaySetup {
    GatewaySetup {
        routes,
        ..NO_PLUGIN
    }
}

const fn figure(what: &'static str, metric: Metric) -> MainFigure {
    MainFigure {
        what,
        metric,
        subject: TROOP,
        over: None,
    }
}

/// The CPU time per request, relative to nginx in the same round.
const fn cpu(what: &'static str) -> MainFigure {
    over(NGINX, figure(what, Metric::CpuUs))
}

/// The summary shows anonymous memory, as resident memory depends on how the program was linked.
const fn memory(what: &'static str) -> MainFigure {
    figure(what, Metric::Anonymous)
}

const fn over(subject: &'static str, dividend: MainFigure) -> MainFigure {
    MainFigure {
        over: Some(subject),
        ..dividend
    }
}

/// All scenarios, in the order of the report.
#[rustfmt::skip] // a paragraph each
pub static SCENARIOS: &[Scenario] = &[
    Scenario { name: "plain", title: "A plain request: GET, 120 bytes of answer, 64 connections",
        figures: &[cpu("CPU, of nginx's"),
            memory("anonymous memory, MB")], needs_many_rounds: true, ..SCENARIO },
    Scenario { name: "fixed-rate", kind: ScenarioKind::FixedRate, beside: PeerLoad::Plain,
        title: "Plain requests at a fixed rate, half of the slower gateway's maximum",
        figures: &[over(NGINX, figure("p99, of nginx's", Metric::P99))],
        needs_many_rounds: true, ..SCENARIO },
    Scenario { name: "low-rate", kind: ScenarioKind::LowRate, beside: PeerLoad::Plain,
        title: "30 plain requests a second on one connection",
        figures: &[cpu("CPU, of nginx's")], ..SCENARIO },
    Scenario { name: "new-connections", title: "A new connection for every request, without TLS",
        asks: RequestProfile { protocol: Protocol::NewConnection, connections: 16, ..PLAIN },
        figures: &[cpu("CPU, of nginx's")], ..SCENARIO },
    Scenario { name: "actix-web", title: "A plain request with proxy_workers = actix-web",
        ..on_actix_web(NO_PLUGIN, PLAIN) },
    Scenario { name: "actix-web-http2", title: "The same over HTTP/2",
        ..on_actix_web(NO_PLUGIN, HTTP2) },
    Scenario { name: "actix-web-grpc", title: "The same with unary gRPC calls",
        ..on_actix_web(serving(SpecialService::Grpc), GRPC) },
    Scenario { name: "body-10k", title: "10 KB of answer",
        asks: RequestProfile { path: RequestPath::File("/files/10k", 10_000), ..PLAIN },
        ..SCENARIO },
    Scenario { name: "body-1m", title: "1 MB of answer",
        asks: RequestProfile { path: RequestPath::File("/files/1m", 1_000_000), connections: 16,
            ..PLAIN },
        figures: &[cpu("CPU, of nginx's"), over(HAPROXY, cpu("CPU, of HAProxy's"))], ..SCENARIO },
    Scenario { name: "headers", title: "22 header fields in the request",
        asks: RequestProfile { fields: 22, ..PLAIN }, ..SCENARIO },
    Scenario { name: "post-1k", title: "POST of 1 KB",
        asks: RequestProfile { body: 1_000, ..PLAIN }, ..SCENARIO },
    Scenario { name: "connections-256", title: "256 connections",
        asks: RequestProfile { connections: 256, ..PLAIN }, ..SCENARIO },
    Scenario { name: "tls", title: "TLS, connections kept",
        asks: RequestProfile { protocol: Protocol::Tls, ..PLAIN },
        figures: &[cpu("CPU, of nginx's TLS")], ..SCENARIO },
    Scenario { name: "tls-handshakes", title: "TLS, a full handshake for every request",
        asks: RequestProfile { protocol: Protocol::TlsHandshake, connections: 16, ..PLAIN },
        ..SCENARIO },
    Scenario { name: "http2",
        title: "HTTP/2 in clear: 4 connections, 16 requests at a time on each",
        asks: HTTP2, figures: BEST_PEER, needs_many_rounds: true, ..SCENARIO },
    Scenario { name: "http2-tls", title: "HTTP/2 over TLS: 4 connections, 16 requests at a time on \
        each",
        asks: RequestProfile { protocol: Protocol::Http2Tls(16), connections: 4, ..PLAIN },
        ..SCENARIO },
    Scenario { name: "websocket", title: "WebSocket messages of 120 bytes and their echoes (a \
        message counts as a request)",
        asks: RequestProfile { protocol: Protocol::WebSocket, path: RequestPath::Echo, ..PLAIN },
        ..SCENARIO },
    Scenario { name: "sse", title: "2,000 open streams of server-sent events, an event a second on \
        each", kind: ScenarioKind::Events,
        asks: RequestProfile { path: RequestPath::Events, connections: 2_000, ..PLAIN },
        figures: &[
            figure("first byte added, ms", Metric::FirstByteAdded),
            figure("chunks joined or split", Metric::Joined),
            figure("events held back for over 100 ms", Metric::Delayed),
            figure("streams that broke", Metric::Failed),
            figure("anonymous memory of a stream, KB", Metric::StreamKb),
        ], ..SCENARIO },
    Scenario { name: "grpc", title: "Unary gRPC calls of 120 bytes: 4 connections with 16 each",
        setup: serving(SpecialService::Grpc), asks: GRPC, figures: BEST_PEER, ..SCENARIO },
    Scenario { name: "grpc-stream", title: "Messages of 120 bytes and their echoes, in 64 streams",
        setup: serving(SpecialService::Grpc),
        asks: RequestProfile { protocol: Protocol::GrpcStream(16), ..GRPC }, figures: BEST_PEER,
        ..SCENARIO },
    Scenario { name: "hanging", kind: ScenarioKind::Hanging,
        title: "2,000 requests a second beside 2,200 that hang, with 4,096 file descriptors",
        asks: RequestProfile { connections: 16, ..PLAIN },
        figures: &[
            figure("healthy requests that succeed, %", Metric::Succeeded),
            figure("p99, of the quiet one", Metric::P99OfQuiet),
            P99_OF_MAX_CONNS,
        ], ..SCENARIO },
    Scenario { name: "flood", kind: ScenarioKind::Overload(OverloadKind::Flood),
        title: "New clients of a healthy service after 2,200 sudden requests that hang",
        figures: &[SUCCEEDED, figure("p99, ms", Metric::P99), P99_OF_MAX_CONNS], ..SCENARIO },
    Scenario { name: "burst", kind: ScenarioKind::Overload(OverloadKind::Burst),
        title: "2,000 requests of 0.3 s at once, with 4,096 file descriptors",
        figures: &[SUCCEEDED], ..SCENARIO },
    Scenario { name: "uploads", kind: ScenarioKind::Overload(OverloadKind::Uploads),
        title: "1,200 chunked uploads of 300 kB in 3 s, with memory_limit = 512m",
        figures: &[SUCCEEDED, memory("most anonymous memory, MB")], ..SCENARIO },
    Scenario { name: "hanging-target", kind: ScenarioKind::Overload(OverloadKind::HangingTarget),
        title: "80 POSTs, four at a time, to two targets of which one hangs, with latency",
        figures: &[SUCCEEDED], ..SCENARIO },
    Scenario { name: "tcp-1m", title: "1 MB through a TCP route",
        setup: serving(SpecialService::Tcp),
        asks: RequestProfile { protocol: Protocol::Tcp, connections: 16,
            path: RequestPath::File("/files/1m", 1_000_000), ..PLAIN },
        figures: BEST_PEER, ..SCENARIO },
    Scenario { name: "mcp", title: "An MCP call and result of 1 kB each, in a session",
        setup: serving(SpecialService::Mcp),
        figures: &[over(TROOP_PLAIN, cpu("CPU, of plain proxying"))], ..beside_unread(CALL) },
    Scenario { name: "mcp-guarded", title: "An MCP call with key, session, rights and limit",
        setup: GatewaySetup { service: Some(SpecialService::GuardedMcp), ..ONE_KEY },
        figures: &[over(TROOP_PLAIN, cpu("CPU, of plain proxying"))], ..beside_unread(CALL) },
    Scenario { name: "mcp-rule", title: "An MCP call with a rule for its arguments",
        setup: serving(SpecialService::RuledMcp), asks: CALL, beside: PeerLoad::Nothing,
        reference: Some(ReferenceRun { name: TROOP_PLAIN, setup: serving(SpecialService::Mcp),
            asks: CALL }),
        figures: &[over(TROOP_PLAIN, cpu("CPU, of a call without a rule"))], ..SCENARIO },
    Scenario { name: "mcp-listener", title: "An MCP call through a listener, 8 connections",
        setup: serving(SpecialService::McpListener), beside: PeerLoad::EqualWork(Job::McpListener),
        figures: &[over(TROOP_PLAIN, cpu("CPU, of plain proxying")), CPU_OF_FASTEST],
        ..beside_unread(RequestProfile { connections: 8, ..CALL }) },
    Scenario { name: "mcp-user-login", title: "An MCP call with a user's own login",
        setup: serving(SpecialService::McpUserLogin), asks: CALL, beside: PeerLoad::Nothing,
        reference: Some(ReferenceRun { name: TROOP_PLAIN,
            setup: serving(SpecialService::McpSharedToken), asks: CALL }),
        figures: &[over(TROOP_PLAIN, cpu("CPU, of a call with a shared token"))], ..SCENARIO },
    // what Troop accepts with 20,000 file descriptors
    Scenario { name: "mcp-streams", title: "7,000 open MCP streams", kind: ScenarioKind::Events,
        setup: serving(SpecialService::McpStreams), beside: PeerLoad::Nothing,
        asks: RequestProfile { path: RequestPath::Events, connections: 7_000, ..PLAIN },
        figures: &[memory("anonymous memory, MB")], ..SCENARIO },
    Scenario { name: "llm-stream", title: "50 chats through ai-proxy, 10 events a second on each",
        kind: ScenarioKind::Events, setup: serving(SpecialService::Chat),
        beside: PeerLoad::Only(LITELLM),
        figures: &[
            over(TROOP_PLAIN, cpu("CPU of an event, of plain proxying")),
            figure("events held back for over 100 ms", Metric::Delayed),
        ], ..beside_unread(CHAT) },
    Scenario { name: "llm-1k", title: "A request of 1 kB through ai-proxy, with a token budget",
        ..with_budget(1) },
    Scenario { name: "llm-200k", title: "A request of 200 kB through ai-proxy, with a token budget",
        ..with_budget(200) },
    Scenario { name: "key-auth", title: "key-auth",
        setup: ONE_KEY, asks: KEY, ..PLUGIN },
    Scenario { name: "usage", title: "key-auth and usage, 10,000 consumers at random",
        setup: with(10_000, &["key-auth", "usage"]),
        asks: RequestProfile { credential: CredentialKind::AnyKey, ..PLAIN },
        beside: PeerLoad::Nothing, needs_many_rounds: true,
        reference: Some(ReferenceRun { name: WITHOUT_USAGE, setup: with(10_000, &["key-auth"]),
            asks: RequestProfile { credential: CredentialKind::AnyKey, ..PLAIN } }),
        figures: &[over(WITHOUT_USAGE, cpu("CPU, of key-auth alone"))], ..SCENARIO },
    Scenario { name: "upstream-oauth", title: "upstream-oauth with a cached token",
        setup: with(0, &["upstream-oauth"]), beside: PeerLoad::Nothing,
        reference: Some(ReferenceRun { name: TROOP_ONE, setup: ONE_KEY, asks: KEY }),
        figures: &[over(TROOP_ONE, cpu("CPU, of key-auth's"))], ..SCENARIO },
    Scenario { name: "jwt", title: "jwt, HS256",
        setup: with(1, &["jwt"]), asks: RequestProfile { credential: CredentialKind::Jwt, ..PLAIN },
        figures: &[cpu("CPU, of nginx's plain")], ..PLUGIN },
    Scenario { name: "basic-auth", title: "basic-auth",
        setup: with(1, &["basic-auth"]),
        asks: RequestProfile { credential: CredentialKind::Basic, ..PLAIN },
        figures: &[cpu("CPU, of nginx's plain")], ..PLUGIN },
    Scenario { name: "rate-limiting", title: "rate-limiting, policy local",
        setup: with(0, &["rate-limiting"]), ..PLUGIN },
    Scenario { name: "key-auth-rate-limiting", title: "key-auth and rate-limiting, policy local",
        setup: with(1, &["key-auth", "rate-limiting"]), asks: KEY, reference: BESIDE_PLAIN,
        figures: &[
            cpu("CPU, of nginx's plain"),
            over(TROOP_PLAIN, figure("throughput, of Troop's plain", Metric::Rate)),
            over(TROOP_PLAIN, figure("the same for each CPU second", Metric::Capacity)),
        ], needs_many_rounds: true, ..PLUGIN },
    Scenario { name: "proxy-cache", title: "proxy-cache, a hit",
        setup: with(0, &["proxy-cache"]),
        figures: &[cpu("CPU, of nginx's plain proxying")], ..PLUGIN },
    Scenario { name: "request-transformer", title: "request-transformer: a field and an argument \
        added, a field removed",
        setup: with(0, &["request-transformer"]), ..PLUGIN },
    Scenario { name: "json-log", title: "file-log, beside peers that write the same JSON record",
        setup: with(0, &["file-log"]), beside: PeerLoad::EqualWork(Job::Log),
        figures: &[CPU_OF_FASTEST], needs_many_rounds: true, ..SCENARIO },
    Scenario { name: "policies", title: "jwt, rate-limiting, request-transformer and file-log, \
        beside peers that do the same",
        setup: GatewaySetup { like_peers: true,
            ..with(1, &["jwt", "rate-limiting", "request-transformer", "file-log"]) },
        asks: RequestProfile { credential: CredentialKind::Jwt, ..PLAIN },
        beside: PeerLoad::EqualWork(Job::PoliciesAndLog),
        figures: &[CPU_OF_FASTEST], needs_many_rounds: true, ..SCENARIO },
    Scenario { name: "ext-proc", title: "ext-proc, with a processor that passes headers on",
        setup: with(0, &["ext-proc"]), beside: PeerLoad::EqualWork(Job::Processor),
        reference: Some(ReferenceRun { name: TROOP_FORWARD_AUTH,
            setup: with(0, &["forward-auth"]), asks: PLAIN }),
        figures: &[
            over(ENVOY, cpu("CPU, of Envoy's")),
            over(TROOP_FORWARD_AUTH, cpu("CPU, of forward-auth's")),
        ], ..SCENARIO },
    Scenario { name: "eight-plugins", title: "8 plugins on one route: jwt, rate-limiting, cors, \
        request-transformer, request-validator, ip-restriction, prometheus, file-log",
        setup: with(1, &["jwt", "rate-limiting", "cors", "request-transformer",
            "request-validator", "ip-restriction", "prometheus", "file-log"]),
        asks: RequestProfile { credential: CredentialKind::Jwt, ..PLAIN },
        figures: &[cpu("CPU, of nginx's plain")], needs_many_rounds: true, ..PLUGIN },
    Scenario { name: "log-plugins", title: "5 log and metric plugins: prometheus, file-log, \
        http-log, udp-log, statsd",
        setup: GatewaySetup { lenient: true, ..with(0,
            &["prometheus", "file-log", "http-log", "udp-log", "statsd"]) },
        figures: &[cpu("CPU, of nginx's plain")], needs_many_rounds: true, ..PLUGIN },
    Scenario { name: "workers-limit", title: "Two workers on two CPUs, with one key, one limit and \
        prometheus", setup: with(1, &["key-auth", "rate-limiting", "prometheus"]), ..WORKERS },
    Scenario { name: "workers-cache", title: "Two workers on two CPUs, with one cached response",
        setup: with(0, &["proxy-cache"]), ..WORKERS },
    Scenario { name: "routes-100", title: "100 routes, always the same", setup: routes(100),
        ..ROUTES },
    Scenario { name: "routes-100-random", title: "100 routes, at random", setup: routes(100),
        asks: ANY_ROUTE, ..ROUTES },
    Scenario { name: "routes-1000", title: "1,000 routes, always the same", setup: routes(1_000),
        ..ROUTES },
    Scenario { name: "routes-1000-random", title: "1,000 routes, at random", setup: routes(1_000),
        asks: ANY_ROUTE, ..ROUTES },
    Scenario { name: "routes-10000", title: "10,000 routes, always the same", setup: routes(10_000),
        ..ROUTES },
    Scenario { name: "routes-10000-random", title: "10,000 routes, at random, and 1,000 consumers",
        setup: LARGE, asks: ANY_ROUTE,
        figures: &[
            over(TROOP_PLAIN, figure("throughput, of that with one route", Metric::Rate)),
            over(TROOP_PLAIN, figure("the same for each CPU second", Metric::Capacity)),
            memory("anonymous memory, MB"),
        ], needs_many_rounds: true, ..ROUTES },
    Scenario { name: "changes", kind: ScenarioKind::Changing, beside: PeerLoad::Nothing,
        setup: LARGE,
        asks: ANY_ROUTE,
        title: "100 changes a second at 10,000 routes, requests to random routes at half of the \
            greatest rate",
        figures: &[
            MainFigure { subject: CHANGING, ..over(QUIET,
                figure("p99, of the quiet one", Metric::P99)) },
            MainFigure { subject: CHANGING,
                ..figure("responses other than 2xx", Metric::Not2xx) },
            MainFigure { subject: CHANGING,
                ..figure("requests without a response", Metric::Failed) },
            MainFigure { subject: CHANGING,
                ..figure("changes a second", Metric::ChangeRate) },
        ], ..SCENARIO },
    Scenario { name: "consumers-100000", title: "100,000 consumers with keys, at random",
        setup: with(100_000, &["key-auth"]),
        asks: RequestProfile { credential: CredentialKind::AnyKey, ..PLAIN },
        beside: PeerLoad::Nothing,
        reference: Some(ReferenceRun { name: TROOP_ONE, setup: ONE_KEY, asks: KEY }),
        figures: &[
            memory("anonymous memory, MB"),
            // the lookup takes the same time, but there are more cache misses
            over(TROOP_ONE, figure("CPU, of that with one consumer", Metric::CpuUs)),
        ], ..SCENARIO },
    Scenario { name: "consumers-stored", title: "100,000 consumers with keys, 10 to 20 s after \
        loading with /batch: a single node, and the highest figures of three cluster nodes",
        kind: ScenarioKind::Stored, setup: with(100_000, &[]), beside: PeerLoad::Nothing,
        figures: &[
            memory("anonymous memory of a single node, MB"),
            MainFigure { subject: IN_CLUSTER,
                ..memory("anonymous memory of a cluster node, MB") },
            MainFigure { subject: IN_CLUSTER,
                ..figure("an idle cluster node, % of a core", Metric::IdleCpu) },
        ], ..SCENARIO },
    Scenario { name: "consumers-listed", title: "Pages and searches of 100,000 consumers with tags",
        kind: ScenarioKind::Listed, setup: with(100_000, &[]), beside: PeerLoad::Nothing,
        figures: &[
            figure("a page of 1,000 with the slowest filter, ms", Metric::PageMs),
            figure("a search, ms", Metric::SearchMs),
        ], ..SCENARIO },
    Scenario { name: "cluster-writes", title: "New consumers on three cluster nodes, in turn",
        kind: ScenarioKind::Replicated, beside: PeerLoad::Nothing,
        figures: &[MainFigure { subject: IN_CLUSTER,
            ..figure("p50 until all nodes serve a write, ms", Metric::ChangeP50) }],
        ..SCENARIO },
    Scenario { name: "reconfigurations", title: "1,000 changes through the Admin API at 10,000 \
        routes and 1,000 consumers",
        kind: ScenarioKind::Reconfigured, setup: LARGE, beside: PeerLoad::Nothing,
        figures: &[
            figure("anonymous memory before, MB", Metric::MemoryBefore),
            MEMORY_RETURNS,
            figure("CPU of a change, Admin API and store included, ms", Metric::ChangeCpu),
            figure("p99 until a change is in effect, ms", Metric::ChangeP99),
            MainFigure { subject: GLOBAL_CHANGE, ..over(ROUTE_CHANGE,
                figure("CPU to change a global plugin, of a route", Metric::ChangeCpu)) },
            MainFigure { subject: CONSUMER_CHANGE, ..over(ROUTE_CHANGE,
                figure("CPU to change a consumer's plugin, of a route", Metric::ChangeCpu)) },
        ], ..SCENARIO },
    Scenario { name: "reloads", title: "1,000 documents with 100 routes through POST /config",
        kind: ScenarioKind::Reloaded, setup: GatewaySetup { routes: 100, ..ONE_KEY },
        beside: PeerLoad::Nothing,
        figures: &[MEMORY_RETURNS], ..SCENARIO },
    Scenario { name: "idle", title: "A gateway that does nothing, and the binary",
        kind: ScenarioKind::Idle,
        ..SCENARIO },
];

/// The scenario with this name.
pub fn scenario(name: &str) -> Option<&'static Scenario> {
    SCENARIOS.iter().chain(PLUGINS).find(|s| s.name == name)
}

/// The scenarios that show what a plugin adds to a plain request.
pub fn plugins() -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS
        .iter()
        .filter(|s| s.setup.plugins.len() == 1 && s.name == s.setup.plugins[0])
        .chain(PLUGINS)
}

/// Plugins whose instructions can be counted. They are not part of the load test.
static PLUGINS: &[Scenario] = &[
    Scenario {
        name: "jwt-rs256",
        setup: with(1, &["jwt"]),
        asks: RSA_TOKEN,
        ..SCENARIO
    },
    Scenario {
        asks: RSA_TOKEN,
        ..plugin(&["openid-connect"])
    },
    plugin(&["bot-detection"]),
    plugin(&["canary"]),
    plugin(&["circuit-breaker"]),
    plugin(&["correlation-id"]),
    plugin(&["cors"]),
    plugin(&["csrf"]),
    plugin(&["datadog"]),
    plugin(&["file-log"]),
    plugin(&["http-log"]),
    plugin(&["injection-protection"]),
    plugin(&["ip-restriction"]),
    plugin(&["loggly"]),
    plugin(&["opentelemetry"]),
    plugin(&["post-function"]),
    plugin(&["pre-function"]),
    plugin(&["prometheus"]),
    plugin(&["proxy-cache-advanced"]),
    plugin(&["rate-limiting-advanced"]),
    plugin(&["request-size-limiting"]),
    plugin(&["request-transformer-advanced"]),
    plugin(&["request-validator"]),
    plugin(&["response-ratelimiting"]),
    plugin(&["response-transformer"]),
    plugin(&["response-transformer-advanced"]),
    plugin(&["route-by-header"]),
    plugin(&["service-protection"]),
    plugin(&["session"]),
    plugin(&["statsd"]),
    plugin(&["udp-log"]),
    plugin(&["upstream-timeout"]),
    plugin(&["zipkin"]),
];

const RSA_TOKEN: RequestProfile = RequestProfile {
    credential: CredentialKind::RsaToken,
    ..PLAIN
};

const fn plugin(plugins: &'static [&'static str]) -> Scenario {
    Scenario {
        name: plugins[0],
        setup: with(0, plugins),
        ..SCENARIO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_scenarios_are_unique() {
        let mut names: Vec<&str> = SCENARIOS.iter().map(|s| s.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), SCENARIOS.len());
        assert!(SCENARIOS.iter().all(|s| !s.title.is_empty()));
        assert!(scenario("plain").is_some() && scenario("").is_none());
    }

    #[test]
    fn main_figures_compare_what_is_measured() {
        for scenario in SCENARIOS {
            for row in scenario.figures {
                let there = match row.over {
                    None | Some(QUIET | TWO_PROCESSES) => true,
                    Some(ROUTE_CHANGE) => scenario.kind == ScenarioKind::Reconfigured,
                    Some(NGINX_MAX_CONNS) => matches!(
                        scenario.kind,
                        ScenarioKind::Hanging | ScenarioKind::Overload(OverloadKind::Flood)
                    ),
                    Some(NGINX | HAPROXY | ENVOY | LITELLM | FASTEST_PEER) => {
                        scenario.beside != PeerLoad::Nothing
                    }
                    Some(other) => scenario.reference.is_some_and(|r| r.name == other),
                };
                assert!(there, "{}: {}", scenario.name, row.what);
            }
        }
    }
}
