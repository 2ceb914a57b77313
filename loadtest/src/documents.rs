//! Creates the configuration and the requests of a scenario.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use sha2::Sha256;

use crate::load::websocket::KEY as WEBSOCKET_KEY;
use crate::load::{Protocol, Requests, grpc};
use crate::peers::BODY;
use crate::scenarios::{CredentialKind, GatewaySetup, RequestPath, RequestProfile, SpecialService};
use crate::{live, llm, mcp, mcp_login};

/// The name of the service of all routes.
pub const SERVICE: &str = "plain";
const PASSWORD: &str = "correct horse battery staple";
pub const ISSUER: &str = "loadtest";
/// Created once with a key that nobody has any more. Valid until 2100.
const RSA_TOKEN: &str = include_str!("../peers/identity/token.txt");
const RSA_ISSUER: &str = "loadtest-rsa";
const RSA_KEY: &str = include_str!("../peers/identity/key.pem");
pub const SECRET: &str = "a secret of more than thirty-two bytes";
const CHAT: &str = r#"{"model":"small","stream":true,"messages":[{"role":"user","content":"Hi"}]}"#;
/// A limit that is never reached.
pub const NO_LIMIT: u64 = 1_000_000_000;

/// The destinations for logs and metrics of plugins.
pub struct Sinks {
    pub http: SocketAddr,
    pub udp: SocketAddr,
    pub file: PathBuf,
}

/// The key of a consumer.
pub fn key(consumer: usize) -> String {
    // the multiplier is odd, so all keys are different
    format!(
        "key-{:016x}",
        (consumer as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    )
}

pub fn username(consumer: usize) -> String {
    format!("consumer-{consumer}")
}

fn route_path(route: usize) -> String {
    format!("/r/{route:05}")
}

/// A declarative configuration with these global plugins.
pub fn document(
    setup: &GatewaySetup,
    plugins: &[&str],
    upstream: SocketAddr,
    live: SocketAddr,
    sinks: &Sinks,
) -> Value {
    let mut routes = Vec::new();
    for n in 0..setup.routes {
        let name = format!("route-{n}");
        routes.push(json!({"name": name, "paths": [route_path(n)], "service": SERVICE}));
    }
    if setup.routes == 0 {
        routes
            .push(json!({"name": "all", "paths": ["/"], "strip_path": false, "service": SERVICE}));
        routes.push(
            json!({"name": "live", "paths": ["/live"], "strip_path": false, "service": "live"}),
        );
    }
    let consumers: Vec<Value> = (0..setup.consumers)
        .map(|n| json!({"username": username(n)}))
        .collect();
    let mut document = json!({
        "_format_version": "3.0",
        "services": [
            {"name": SERVICE, "url": format!("http://{upstream}")},
            {"name": "live", "url": format!("http://{live}")},
        ],
        "routes": routes,
        "consumers": consumers,
        "plugins": plugins.iter().map(|plugin| json!({"name": plugin,
            "config": config(plugin, setup, sinks)})).collect::<Vec<_>>(),
    });
    if setup.consumers > 0 && (plugins.contains(&"key-auth") || plugins.is_empty()) {
        let keys = (0..setup.consumers).map(|n| json!({"consumer": username(n), "key": key(n)}));
        document["keyauth_credentials"] = keys.collect::<Vec<_>>().into();
    }
    let first = username(0);
    if plugins.contains(&"basic-auth") {
        document["basicauth_credentials"] =
            json!([{"consumer": first, "username": first, "password": PASSWORD}]);
    }
    if plugins.contains(&"jwt") {
        document["jwt_secrets"] = json!([
            {"consumer": first, "key": ISSUER, "secret": SECRET, "algorithm": "HS256"},
            {"consumer": first, "key": RSA_ISSUER, "rsa_public_key": RSA_KEY, "algorithm": "RS256"},
        ]);
    }
    if plugins.contains(&"ext-proc")
        && let Some(services) = document["services"].as_array_mut()
    {
        services.push(json!({"name": "processor", "url": format!("grpc://{live}")}));
    }
    if let (Some(kind), Some(services)) = (setup.service, document["services"].as_array_mut()) {
        services.push(special_service(kind, upstream, live));
    }
    document
}

fn special_service(kind: SpecialService, upstream: SocketAddr, live: SocketAddr) -> Value {
    let route = |path: &str, plugin: &str, config: Value| {
        json!({"paths": [path], "strip_path": false,
            "plugins": [{"name": plugin, "tags": ["all"], "config": config}]})
    };
    let mcp_route = |path, config| route(path, "ai-mcp-proxy", config);
    let passing = json!({"mode": "passthrough-listener"});
    let mut url = format!("http://{live}");
    let routes = match kind {
        SpecialService::Unread => json!([{"paths": [mcp::PATH, live::CHAT], "strip_path": false}]),
        SpecialService::Mcp => json!([mcp_route(mcp::PATH, passing)]),
        SpecialService::McpStreams => json!([mcp_route(live::EVENTS, passing)]),
        SpecialService::GuardedMcp => {
            let limit = json!({"tool": mcp::TOOL, "limit": NO_LIMIT, "window_size": 60,
                "identifier": "consumer"});
            let config = json!({"mode": passing["mode"], "rate_limiting": {"limits": [limit]},
                "default_acl": [{"scope": "tools", "allow": [username(0)]}]});
            json!([mcp_route(mcp::PATH, config)])
        }
        SpecialService::RuledMcp => {
            let query = json!({"type": "string", "maxLength": 2000});
            let rule = json!({"action": "allow",
                "arguments": {"required": ["query"], "properties": {"query": query}}});
            let tools = json!([{"name": mcp::TOOL, "rules": [rule]}]);
            let config = json!({"mode": passing["mode"], "tools": tools});
            json!([mcp_route(mcp::PATH, config)])
        }
        SpecialService::McpListener
        | SpecialService::McpSharedToken
        | SpecialService::McpUserLogin => {
            let server = json!({"mode": "upstream-server", "tools_cache_ttl_seconds": 60});
            let listener = json!({"mode": "listener", "server": {"tag": "all"}});
            let mut routes = [
                mcp_route("/mcp-server", server),
                mcp_route(mcp::PATH, listener),
            ];
            if kind != SpecialService::McpListener {
                let token = match kind {
                    SpecialService::McpUserLogin => mcp_login::user_login(live),
                    _ => mcp_login::shared_token(),
                };
                let plugins = [token, mcp_login::authentication(live)];
                for (route, plugin) in routes.iter_mut().zip(plugins) {
                    route["plugins"] = json!([route["plugins"][0], plugin]);
                }
                routes[0]["name"] = mcp_login::SERVER.into();
            }
            json!(routes)
        }
        SpecialService::Chat => {
            let config = json!({"route_type": "llm/v1/chat", "logging": {"log_statistics": true},
                "auth": {"header_name": "Authorization", "header_value": "Bearer unused"},
                "model": {"provider": "openai", "name": "small",
                    "options": {"upstream_url": format!("{url}{}", live::CHAT)}}});
            json!([route(live::CHAT, "ai-proxy", config)])
        }
        SpecialService::BudgetedMessages => {
            let options = json!({"upstream_url": format!("{url}{}", llm::PATH),
                "anthropic_version": "2023-06-01"});
            let config = json!({"route_type": "llm/v1/chat", "llm_format": "anthropic",
                "auth": {"header_name": "x-api-key", "header_value": llm::PROVIDER_KEY},
                "model": {"provider": "anthropic", "name": "small", "options": options}});
            let budget = json!({"name": "ai-rate-limiting-advanced", "config":
                {"policies": [{"limits": [{"limit": llm::BUDGET, "window_size": 60}]}]}});
            let mut route = route(llm::PATH, "ai-proxy", config);
            route["plugins"] = json!([route["plugins"][0], budget]);
            json!([route])
        }
        SpecialService::Grpc => {
            url = format!("grpc://{live}");
            json!([{"protocols": ["grpc"], "paths": [grpc::METHOD], "strip_path": false}])
        }
        SpecialService::Tcp => {
            url = format!("tcp://{upstream}");
            json!([{"protocols": ["tcp"], "destinations": [{"ip": "127.0.0.1"}]}])
        }
    };
    json!({"name": "special", "url": url, "routes": routes})
}

fn config(plugin: &str, setup: &GatewaySetup, sinks: &Sinks) -> Value {
    match plugin {
        "jwt" if setup.like_peers => json!({"claims_to_verify": ["exp"]}),
        "rate-limiting" if setup.like_peers => json!({"minute": NO_LIMIT, "policy": "local"}),
        "request-transformer" if setup.like_peers => json!({
            "add": {"headers": ["x-added:value"]},
            "remove": {"headers": ["user-agent"]},
        }),
        "openid-connect" => json!({
            "issuer": format!("http://{}", sinks.http),
            "issuers_allowed": [RSA_ISSUER],
            "auth_methods": ["bearer"],
            // The token has no audience, and can't be signed again.
            "audience_claim": ["sub"],
            "audience_required": ["loadtest"],
        }),
        "upstream-oauth" => json!({"oauth": {"client_id": ISSUER, "client_secret": SECRET,
            "token_endpoint": format!("http://{}/token", sinks.http)}}),
        "canary" => json!({"percentage": 50, "upstream_host": sinks.http.ip().to_string(),
            "upstream_port": sinks.http.port()}),
        "ext-proc" => json!({"processors": [{"service": "processor", "timeout": 60_000}]}),
        "forward-auth" => json!({"url": format!("http://{}/", sinks.http)}),
        "correlation-id" => json!({"header_name": "x-correlation-id"}),
        "loggly" => json!({"host": sinks.udp.ip().to_string(), "port": sinks.udp.port(),
            "key": "key"}),
        "request-validator" => json!({"parameter_schema": [{
            "in": "header", "name": "accept", "required": true,
            "schema": r#"{"type": "string"}"#, "style": "simple", "explode": false,
        }]}),
        "response-ratelimiting" => json!({"limits": {"video": {"minute": NO_LIMIT}}}),
        "route-by-header" => json!({"rules": [{"upstream_name": "other.test",
            "condition": {"x-other": "yes"}}]}),
        "rate-limiting" => json!({"minute": NO_LIMIT, "hour": NO_LIMIT, "policy": "local"}),
        "proxy-cache" | "proxy-cache-advanced" => {
            json!({"strategy": "memory", "content_type": ["text/plain"], "cache_ttl": 3600})
        }
        "request-transformer" | "request-transformer-advanced" => json!({
            "add": {"headers": ["x-added:value"], "querystring": ["added:value"]},
            "remove": {"headers": ["user-agent"]},
        }),
        "prometheus" => {
            json!({"status_code_metrics": true, "latency_metrics": true, "bandwidth_metrics": true,
                "per_consumer": true})
        }
        "file-log" => json!({"path": sinks.file}),
        "http-log" => {
            json!({"http_endpoint": format!("http://{}/log", sinks.http),
                "queue": {"max_batch_size": 200}})
        }
        "pre-function" | "post-function" => {
            json!({"access": ["kong.service.request.set_header('X-A', '1')"]})
        }
        "opentelemetry" => json!({"traces_endpoint": format!("http://{}/log", sinks.http)}),
        "zipkin" => {
            json!({"http_endpoint": format!("http://{}/log", sinks.http), "sample_ratio": 1})
        }
        "rate-limiting-advanced" | "service-protection" => {
            json!({"limit": [NO_LIMIT], "window_size": [60], "sync_rate": -1})
        }
        "response-transformer" | "response-transformer-advanced" => {
            json!({"add": {"headers": ["x-added:value"]}})
        }
        "ip-restriction" => json!({"allow": ["127.0.0.0/8", "10.0.0.0/8"]}),
        "udp-log" | "statsd" | "datadog" => {
            json!({"host": sinks.udp.ip().to_string(), "port": sinks.udp.port()})
        }
        _ => json!({}),
    }
}

/// The requests of a scenario, for a gateway at this address.
pub async fn requests(
    asks: &RequestProfile,
    setup: &GatewaySetup,
    at: SocketAddr,
) -> Result<Requests> {
    let credentials: Vec<Option<(&str, String)>> = match asks.credential {
        CredentialKind::None => vec![None],
        CredentialKind::Key => vec![Some(("apikey", key(0)))],
        CredentialKind::AnyKey => (0..setup.consumers)
            .map(|n| Some(("apikey", key(n))))
            .collect(),
        CredentialKind::Basic => {
            vec![Some((
                "Authorization",
                format!(
                    "Basic {}",
                    BASE64_STANDARD.encode(format!("consumer-0:{PASSWORD}"))
                ),
            ))]
        }
        CredentialKind::RsaToken => {
            vec![Some((
                "Authorization",
                format!("Bearer {}", RSA_TOKEN.trim_end()),
            ))]
        }
        CredentialKind::Jwt => vec![Some((
            "Authorization",
            format!("Bearer {}", token(SECRET, 86_400)?),
        ))],
    };
    let paths: Vec<String> = match asks.path {
        RequestPath::Plain => vec!["/".to_owned()],
        RequestPath::File(path, _) => vec![path.to_owned()],
        RequestPath::OneRoute => vec![route_path(setup.routes / 2)],
        RequestPath::AnyRoute => (0..setup.routes).map(route_path).collect(),
        RequestPath::Echo => vec![live::ECHO.to_owned()],
        RequestPath::Events => vec![live::EVENTS.to_owned()],
        RequestPath::Chat => vec![live::CHAT.to_owned()],
        RequestPath::Messages(kilobytes) => return llm::request(at, kilobytes).await,
        RequestPath::Grpc => vec![grpc::METHOD.to_owned()],
        RequestPath::Mcp => {
            let credential = match setup.service {
                Some(SpecialService::McpSharedToken | SpecialService::McpUserLogin) => {
                    format!("Authorization: Bearer {}", key(0))
                }
                _ => format!("apikey: {}", key(0)),
            };
            return mcp::call(at, &credential).await;
        }
    };
    let body = match asks.path {
        RequestPath::Chat => CHAT.to_owned(),
        _ => "b".repeat(asks.body),
    };
    let answer = match asks.path {
        RequestPath::File(_, size) => size,
        _ => BODY as u64,
    };
    let mut requests = Requests {
        http1: Vec::new(),
        http2: Vec::new(),
        answer,
    };
    let all = paths
        .iter()
        .flat_map(|path| credentials.iter().map(move |credential| (path, credential)));
    for (path, credential) in all {
        let mut fields = vec![
            ("User-Agent".to_owned(), "loadtest/1".to_owned()),
            ("Accept".to_owned(), "*/*".to_owned()),
        ];
        fields.extend(
            credential
                .iter()
                .map(|(name, value)| ((*name).to_owned(), value.clone())),
        );
        fields.extend(
            (fields.len() + 1..asks.fields)
                .map(|n| (format!("X-Field-{n}"), format!("the value of field {n}"))),
        );
        match asks.protocol {
            Protocol::WebSocket => {
                fields.extend(
                    [("Connection", "Upgrade"), ("Upgrade", "websocket")]
                        .map(|(n, v)| (n.to_owned(), v.to_owned())),
                );
                let own = [
                    ("Sec-WebSocket-Version", "13"),
                    ("Sec-WebSocket-Key", WEBSOCKET_KEY),
                ];
                fields.extend(own.map(|(n, v)| (n.to_owned(), v.to_owned())));
            }
            // the server should close the connection, so that this machine does not run out of
            // ports
            Protocol::NewConnection | Protocol::TlsHandshake => {
                fields.push(("Connection".to_owned(), "close".to_owned()))
            }
            _ => {}
        }
        if asks.path == RequestPath::Chat {
            fields.push(("Content-Type".to_owned(), "application/json".to_owned()));
        }
        if !body.is_empty() {
            fields.push(("Content-Length".to_owned(), body.len().to_string()));
        }
        match asks.protocol {
            Protocol::Http2(_) | Protocol::Http2Tls(_) => {
                requests.http2.push(http2(path, &fields, at)?)
            }
            Protocol::Grpc(_) | Protocol::GrpcStream(_) => {
                let call = http::Request::post(format!("http://{at}{path}"))
                    .header("content-type", "application/grpc")
                    .header("te", "trailers");
                requests.http2.push(call.body(())?);
            }
            _ => requests.http1.push(http1(path, &fields, &body, at)),
        }
    }
    Ok(requests)
}

fn http1(path: &str, fields: &[(String, String)], body: &str, at: SocketAddr) -> Vec<u8> {
    let method = if body.is_empty() { "GET" } else { "POST" };
    let fields: String = fields
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    format!("{method} {path} HTTP/1.1\r\nHost: {at}\r\n{fields}\r\n{body}").into_bytes()
}

fn http2(path: &str, fields: &[(String, String)], at: SocketAddr) -> Result<http::Request<()>> {
    let mut request = http::Request::get(format!("http://{at}{path}"));
    for (name, value) in fields {
        request = request.header(name.to_ascii_lowercase(), value);
    }
    Ok(request.body(())?)
}

/// A token with an HS256 signature that expires in this many seconds.
pub fn token(secret: &str, lifetime: i64) -> Result<String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let expires = now.saturating_add_signed(lifetime);
    let signed = [
        json!({"typ": "JWT", "alg": "HS256"}),
        json!({"iss": ISSUER, "exp": expires}),
    ]
    .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
    .join(".");
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes())?;
    mac.update(signed.as_bytes());
    Ok(format!(
        "{signed}.{}",
        BASE64_URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::scenario;

    fn at() -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 8000))
    }

    fn sinks() -> Sinks {
        Sinks {
            http: at(),
            udp: at(),
            file: "/log".into(),
        }
    }

    #[test]
    fn keys_are_unique() {
        let mut keys: Vec<String> = (0..10_000).map(key).collect();
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), 10_000);
    }

    #[test]
    fn configurations_match_their_scenarios() {
        let row = scenario("routes-10000-random").expect("a row");
        let document = document(&row.setup, row.setup.plugins, at(), at(), &sinks());
        for (list, length) in [
            ("routes", 10_000),
            ("consumers", 1_000),
            ("keyauth_credentials", 1_000),
            ("plugins", 0),
        ] {
            assert_eq!(
                document[list].as_array().map(Vec::len),
                Some(length),
                "{list}"
            );
        }
    }

    #[tokio::test]
    async fn requests_have_the_headers_of_their_scenario() {
        let row = scenario("headers").expect("a row");
        let requests = requests(&row.asks, &row.setup, at())
            .await
            .expect("requests");
        let text = String::from_utf8(requests.http1[0].clone()).expect("text");
        assert!(text.starts_with("GET / HTTP/1.1\r\nHost: 127.0.0.1:8000\r\n"));
        assert_eq!(text.trim_end().lines().count(), 1 + 22);
    }

    #[tokio::test]
    async fn every_scenario_has_requests() {
        let tasks = tokio::task::LocalSet::new();
        let live = tasks
            .run_until(live::LiveUpstream::start())
            .await
            .expect("a free port");
        for row in crate::scenarios::SCENARIOS {
            // The provider rejects the client's key, so these requests need a gateway.
            if matches!(row.asks.path, RequestPath::Messages(_)) {
                continue;
            }
            let requests = tasks.run_until(requests(&row.asks, &row.setup, live.address));
            let requests = requests.await.expect(row.name);
            assert!(
                requests.http1.len() + requests.http2.len() > 0,
                "{}",
                row.name
            );
        }
    }

    #[test]
    fn a_token_has_three_parts() {
        assert_eq!(token(SECRET, 1).expect("a token").split('.').count(), 3);
    }
}
