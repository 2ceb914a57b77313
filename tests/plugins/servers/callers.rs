//! The users of Troop's HTTP clients, and a server that has a good response for each.

use std::net::SocketAddr;

use serde_json::{Value, json};
use support::{Folder, Node, Request, Response, Upstream, wait_for};

const CHAT: &str = r#"{"messages": [{"role": "user", "content": "Hello"}]}"#;
const RESOURCE: &str = "http://mcp.test/mcp";

/// Where callers find the server.
#[derive(Clone, Copy)]
pub struct Place {
    pub scheme: &'static str,
    pub address: SocketAddr,
}

impl Place {
    pub fn url(self, path: &str) -> String {
        format!("{}://{}{path}", self.scheme, self.address)
    }
}

/// Something that calls a server, with its configuration.
pub enum Caller {
    /// A plugin whose request only gets 200 after a good response.
    Guard(&'static str, Value),
    /// A plugin that delivers records after a request.
    Log(&'static str, Value),
    Vault(&'static str, Value),
    HealthCheck(Place),
}

/// The callers. None of them has an option that says whether to verify certificates.
pub fn callers(place: Place) -> Vec<Caller> {
    let (scheme, port) = (place.scheme, place.address.port());
    let is_https = scheme == "https";
    let introspection = place.url("/introspect");
    let llm = json!({"route_type": "llm/v1/chat",
        "auth": {"header_name": "Authorization", "header_value": "Bearer key"},
        "model": {"provider": "openai", "name": "m",
            "options": {"upstream_url": place.url("/chat")}}});
    let lua = format!(
        "local response = assert(require('resty.http').new():request_uri('{}'))
         assert(response.status == 200 and response.body:find('result'))",
        place.url("/lua")
    );

    vec![
        Caller::Guard("forward-auth", json!({"url": place.url("/auth")})),
        Caller::Guard(
            "opa",
            json!({"opa_protocol": scheme, "opa_host": "127.0.0.1", "opa_port": port,
                "opa_path": "/allow"}),
        ),
        Caller::Guard(
            "oauth2-introspection",
            json!({"introspection_url": introspection, "authorization_value": "Basic eDp5"}),
        ),
        Caller::Guard(
            "openid-connect",
            json!({"issuer": place.url(""), "auth_methods": ["introspection"],
                "client_id": ["app"], "client_secret": ["secret"]}),
        ),
        Caller::Guard(
            "ai-mcp-oauth2",
            json!({"resource": RESOURCE, "authorization_servers": [place.url("")],
                "introspection_endpoint": introspection, "client_id": "app",
                "client_secret": "secret"}),
        ),
        Caller::Guard(
            "request-callout",
            json!({"callouts": [{"name": "a", "request": {"url": place.url("/callout")},
                "response": {"body": {"decode": true},
                    "by_lua": "assert(kong.ctx.shared.callouts.a.response.body.result)"}}]}),
        ),
        Caller::Guard(
            "upstream-oauth",
            json!({"oauth": {"token_endpoint": place.url("/token"), "client_id": "app",
                "client_secret": "secret"}}),
        ),
        Caller::Guard(
            "aws-lambda",
            json!({"host": "127.0.0.1", "port": port, "disable_https": !is_https,
                "aws_region": "eu-central-1", "aws_key": "k", "aws_secret": "s",
                "function_name": "f"}),
        ),
        Caller::Guard(
            "azure-functions",
            json!({"appname": "127", "hostdomain": format!("0.0.1:{port}"), "https": is_https,
                "functionname": "f"}),
        ),
        Caller::Guard(
            "ai-request-transformer",
            json!({"prompt": "Shout.", "llm": llm}),
        ),
        Caller::Guard(
            "ai-response-transformer",
            json!({"prompt": "Shout.", "llm": llm}),
        ),
        Caller::Guard("ai-proxy-advanced", json!({"targets": [llm]})),
        Caller::Guard("ai-proxy", llm),
        Caller::Guard("pre-function", json!({"access": [lua]})),
        Caller::Log("http-log", json!({"http_endpoint": place.url("/logs")})),
        Caller::Log(
            "zipkin",
            json!({"http_endpoint": place.url("/spans"), "sample_ratio": 1}),
        ),
        Caller::Log(
            "opentelemetry",
            json!({"traces_endpoint": place.url("/traces"), "sampling_rate": 1}),
        ),
        Caller::Vault(
            "hcv",
            json!({"protocol": scheme, "host": "127.0.0.1", "port": port, "token": "t"}),
        ),
        Caller::Vault(
            "aws",
            json!({"region": "eu-central-1", "endpoint_url": place.url("")}),
        ),
        Caller::Vault("azure", json!({"vault_uri": place.url("")})),
        Caller::HealthCheck(place),
    ]
}

/// The body of a good response. Callers ignore the fields that are meant for others.
pub fn good_body(request: &Request, scheme: &str) -> String {
    if request.path == "/traces" {
        return String::new();
    }

    // With TLS, a gateway is in front of the server.
    let forwarded = request
        .header("X-Forwarded-Port")
        .map(|port| format!("127.0.0.1:{port}"));
    let authority = forwarded.or_else(|| request.header("Host").map(str::to_owned));
    let issuer = format!("{scheme}://{}", authority.unwrap_or_default());
    let secret = json!({"key": "X-Secret:a"});
    let message = json!({"role": "assistant", "content": "HELLO"});

    let body = json!({
        "result": true,
        "issuer": issuer, "introspection_endpoint": format!("{issuer}/introspect"),
        "jwks_uri": format!("{issuer}/keys"), "keys": [],
        "active": true, "iss": issuer, "sub": "anna", "aud": ["app", RESOURCE], "azp": "app",
        "choices": [{"index": 0, "message": message, "finish_reason": "stop"}],
        "data": secret, "SecretString": secret.to_string(), "value": secret.to_string(),
        "access_token": "t", "expires_in": 3600,
    });
    body.to_string()
}

/// A node with one worker, so that all calls share its connections.
pub struct CallingNode {
    pub node: Node,
    _folder: Folder,
}

impl CallingNode {
    pub fn start(place: Place, more: &[(&str, &str)]) -> Self {
        let settings = [
            ("nginx_worker_processes", "1"),
            ("untrusted_lua", "on"),
            ("tracing_instrumentations", "request"),
        ];

        // With these, the vaults don't look for a cloud's metadata service.
        let login = place.url("");
        let environment = [
            ("AWS_ACCESS_KEY_ID", "k"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AZURE_AUTHORITY_HOST", login.as_str()),
            ("AZURE_CLIENT_ID", "app"),
            ("AZURE_CLIENT_SECRET", "secret"),
            ("AZURE_TENANT_ID", "tenant"),
        ];

        let folder = Folder::create();
        let settings = [&settings[..], more].concat();
        let node = Node::start_in(folder.path("prefix").into(), &settings, &environment);
        let service = json!({"name": "s", "url": Upstream::start("hello").url()});
        node.admin.add("/services", service);
        Self {
            node,
            _folder: folder,
        }
    }
}

impl Caller {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Guard(name, _) | Self::Log(name, _) | Self::Vault(name, _) => name,
            Self::HealthCheck(_) => "checked",
        }
    }

    /// Adds the caller with a route of its own. Returns the response to the last change, for which
    /// a vault is asked.
    pub fn add_to(&self, node: &Node) -> Response {
        let name = self.name();
        let route = json!({"name": name, "hosts": [format!("{name}.test")]});
        node.admin.add("/services/s/routes", route);

        let plugin = match self {
            Self::Guard(_, config) | Self::Log(_, config) => {
                json!({"name": name, "config": config})
            }
            Self::Vault(_, config) => {
                let vault = json!({"name": name, "prefix": format!("my-{name}"), "config": config});
                node.admin.add("/vaults", vault);

                let headers = [format!("{{vault://my-{name}/secret/key}}")];
                let config = json!({"add": {"headers": headers}});
                json!({"name": "request-transformer-advanced", "config": config})
            }
            Self::HealthCheck(place) => {
                let active = json!({"type": place.scheme, "timeout": 30,
                    "healthy": {"interval": 0.1, "successes": 1},
                    "unhealthy": {"interval": 0.1, "tcp_failures": 1}});
                let upstream = json!({"name": name, "healthchecks": {"active": active}});
                node.admin.add("/upstreams", upstream);

                let target = json!({"target": place.address});
                return node.admin.post("/upstreams/checked/targets", target);
            }
        };
        node.admin.post(&format!("/routes/{name}/plugins"), plugin)
    }

    /// Sends a request to the caller's route. Each number has its own token, which no cache has.
    pub fn request(&self, node: &Node, number: usize) -> Response {
        let (host, token) = (format!("{}.test", self.name()), format!("Bearer t{number}"));
        let headers = [
            ("Host", host.as_str()),
            ("Authorization", token.as_str()),
            ("Content-Type", "application/json"),
        ];
        node.proxy.send("POST", "/mcp", &headers, CHAT)
    }

    /// Adds the caller, and expects that it can use the server's responses, one after another.
    pub fn expect_success(&self, node: &Node) {
        let name = self.name();
        let added = self.add_to(node);
        assert_eq!(added.status, 201, "{name}: {}", added.text());

        for number in 1..=2 {
            let response = self.request(node, number);
            let text = response.text();
            assert_eq!(response.status, 200, "{name}: {text}\n{}", node.log());
        }

        match self {
            Self::Guard(..) | Self::Vault(..) => {}
            Self::Log(..) => {
                let metric = format!("troop_log_records_written_total{{plugin=\"{name}\"}}");
                wait_for(&format!("{name} has delivered records"), || {
                    let metrics = node.admin.get("/metrics").text();
                    let mut counts = metrics
                        .lines()
                        .filter_map(|line| line.strip_prefix(&metric));
                    counts.any(|count| count.trim() != "0")
                });
                let log = node.log();
                assert!(!log.contains("cannot deliver records"), "{name}: {log}");
            }
            Self::HealthCheck(_) => wait_for("a check sees the final status", || {
                let upstream = node.admin.get("/upstreams/checked?health=1").expect(200);
                upstream["health"]["targets"][0]["nodes"][0]["check"] == "200"
            }),
        }
    }
}
