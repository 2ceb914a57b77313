//! A route for each plugin that limits, and a client that uses up its quota there. The checks of
//! guarantee 4 share this: used quota stays used, and only the rest is divided.

use std::time::Duration;

use serde_json::{Value, json};
use support::{Client, JSON, Request, Response};

pub const PLUGINS: [&str; 7] = [
    "rate-limiting",
    "rate-limiting-advanced",
    "response-ratelimiting",
    "service-protection",
    "graphql-rate-limiting-advanced",
    "ai-rate-limiting-advanced",
    "ai-mcp-proxy",
];

/// Even one node's share of the whole limit is more than the rest.
const LIMIT: usize = 200;
pub const REST: usize = 20;
const YEAR: u64 = 365 * 24 * 3_600;
const TOKENS_PER_CALL: usize = 100;
/// Counts travel between nodes within this time, and no metric shows them.
const SPREAD_TIME: Duration = Duration::from_millis(1_500);
/// Nodes that share a database exchange their counts within this time.
const EXCHANGE_TIME: Duration = Duration::from_millis(600);

/// What the upstream responds with. It suits all plugins.
pub fn respond(_: &Request) -> Response {
    let usage = json!({"prompt_tokens": 1, "completion_tokens": TOKENS_PER_CALL - 1,
        "total_tokens": TOKENS_PER_CALL});
    let body = json!({"jsonrpc": "2.0", "id": 1, "result": {"content": [], "text": "served"},
        "choices": [{"message": {"content": "served"}}], "usage": usage});
    Response::ok(body.to_string())
        .with("Content-Type", "application/json")
        .with("X-Kong-Limit", "calls=1")
}

/// The plugins of a route. `policy` is null for the default.
fn plugins(plugin: &str, url: &str, policy: &Value) -> Vec<Value> {
    let mut config = match plugin {
        "rate-limiting" => json!({"year": LIMIT}),
        "response-ratelimiting" => json!({"limits": {"calls": {"year": LIMIT}}}),
        "rate-limiting-advanced" | "service-protection" => {
            json!({"limit": [LIMIT], "window_size": [YEAR], "disable_penalty": true})
        }
        "graphql-rate-limiting-advanced" => {
            json!({"limit": [2 * LIMIT], "window_size": [YEAR], "window_type": "fixed",
                "sync_rate": 0})
        }
        "ai-rate-limiting-advanced" => {
            let limit = json!({"limit": LIMIT * TOKENS_PER_CALL, "window_size": YEAR});
            json!({"policies": [{"limits": [limit]}]})
        }
        _ => {
            let limit = json!({"tool": "search", "limit": LIMIT, "window_size": YEAR});
            json!({"mode": "passthrough-listener", "rate_limiting": {"limits": [limit]}})
        }
    };

    match plugin {
        _ if policy.is_null() => {}
        "rate-limiting" | "response-ratelimiting" => config["policy"] = policy.clone(),
        "ai-mcp-proxy" => {}
        _ => (config["strategy"], config["sync_rate"]) = (policy.clone(), 0.into()),
    }

    let mut plugins = vec![json!({"name": plugin, "config": config})];
    if plugin == "ai-rate-limiting-advanced" {
        let options = json!({"upstream_url": url, "max_tokens": 1});
        let model = json!({"provider": "openai", "name": "m", "options": options});
        let proxy = json!({"route_type": "llm/v1/chat", "model": model});
        plugins.push(json!({"name": "ai-proxy", "config": proxy}));
    }
    plugins
}

struct LimitedRoute {
    plugin: &'static str,
    name: String,
    /// What the client had left before the fault.
    rest: usize,
    /// What it has got since.
    allowed: usize,
}

impl LimitedRoute {
    /// Returns whether a request is served. Any other result than that or a rejection fails.
    fn is_served(&self, proxy: &Client) -> bool {
        let body = match self.plugin {
            "ai-mcp-proxy" => json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call",
                "params": {"name": "search"}}),
            "ai-rate-limiting-advanced" => json!({"messages": [{"role": "user", "content": "hi"}]}),
            _ => json!({"query": "{ a }"}),
        };
        let response = proxy.send("POST", &format!("/{}/", self.name), JSON, body.to_string());

        let (status, text) = (response.status, response.text());
        assert!(
            matches!(status, 200 | 429),
            "{}: {status} {text}",
            self.name
        );
        text.contains("served")
    }
}

pub struct LimitedRoutes {
    routes: Vec<LimitedRoute>,
    has_database: bool,
}

impl LimitedRoutes {
    /// Adds the routes with `post`. In a cluster, they name no policy.
    pub fn add(prefix: &str, url: &str, has_database: bool, post: impl Fn(&str, Value)) -> Self {
        let policy = if has_database {
            json!("cluster")
        } else {
            Value::Null
        };

        let routes = PLUGINS.map(|plugin| {
            let name = format!("{prefix}-{plugin}");
            post("/services", json!({"name": name, "url": url}));
            for plugin in plugins(plugin, url, &policy) {
                post(&format!("/services/{name}/plugins"), plugin);
            }
            let route = json!({"name": name, "paths": [format!("/{name}/")]});
            post(&format!("/services/{name}/routes"), route);

            LimitedRoute {
                plugin,
                name,
                rest: LIMIT,
                allowed: 0,
            }
        });
        Self {
            routes: routes.into(),
            has_database,
        }
    }

    /// Uses all of each limit but [`REST`], through these nodes in turn. More is left if members
    /// hold back the share of a follower that has vanished. Returns the largest rest.
    pub fn use_most(&mut self, proxies: &[Client]) -> usize {
        for route in &mut self.routes {
            for proxy in proxies.iter().cycle().take(LIMIT - REST) {
                // Between two exchanges, a node on a database only allows its share.
                let mut is_served = route.is_served(proxy);
                if !is_served && self.has_database {
                    std::thread::sleep(SPREAD_TIME);
                    is_served = route.is_served(proxy);
                }

                if !is_served {
                    break;
                }
                route.rest -= 1;
            }
            assert!(route.rest <= LIMIT / 2, "{} rejects early", route.name);
        }

        std::thread::sleep(SPREAD_TIME);
        let rests = self.routes.iter().map(|route| route.rest);
        rests.max().expect("there are routes")
    }

    /// Sends requests to these nodes until all of them reject each route.
    pub fn use_up(&mut self, proxies: &[Client]) {
        loop {
            let mut is_any_served = false;
            for route in self.routes.iter_mut().filter(|it| it.allowed <= LIMIT) {
                let served = proxies.iter().filter(|it| route.is_served(it)).count();
                route.allowed += served;
                is_any_served |= served > 0;
            }

            if !is_any_served {
                return;
            }
            if self.has_database {
                std::thread::sleep(EXCHANGE_TIME);
            }
        }
    }

    /// Checks the client's total while nodes are out of reach. The owner of a counter may allow the
    /// whole rest before it notices that, and the other nodes their shares.
    pub fn faults_in_outage(&self, proxies: usize) -> Vec<String> {
        self.faults(|route, _| route.allowed <= 2 * route.rest + proxies)
    }

    /// Checks that the client only gets what it has left after the outage. Each node may round its
    /// share up, and on a database it also learns the count late.
    pub fn faults_afterward(&mut self, proxies: &[Client]) -> Vec<String> {
        let during: Vec<usize> = self.routes.iter().map(|route| route.allowed).collect();
        std::thread::sleep(SPREAD_TIME);
        self.use_up(proxies);

        let tolerance = proxies.len() * (1 + usize::from(self.has_database));
        self.faults(|route, at| route.allowed <= during[at].max(route.rest) + tolerance)
    }

    fn faults(&self, is_right: impl Fn(&LimitedRoute, usize) -> bool) -> Vec<String> {
        let routes = self.routes.iter().enumerate();
        routes
            .filter(|(at, route)| !is_right(route, *at))
            .map(|(_, it)| {
                format!(
                    "{} had {} left, but allowed {}",
                    it.name, it.rest, it.allowed
                )
            })
            .collect()
    }

    /// What each route has allowed of its rest.
    pub fn allowed(&self) -> Vec<usize> {
        self.routes.iter().map(|route| route.allowed).collect()
    }
}
