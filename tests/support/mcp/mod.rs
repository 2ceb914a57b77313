//! A company's MCP listener, whose users log in, connect their accounts and approve calls.

mod servers;
mod user;

use serde_json::{Value, json};

use super::{Client, Upstream, wait_for};
pub use servers::{Provider, ProviderState};
pub use user::{McpUser, link_in, text_of};

const ORIGIN: &str = "https://mcp.test";
pub const RESOURCE: &str = "https://mcp.test/mcp";
pub const SECRET: &str = "a secret of more than thirty-two bytes";

/// The listener has two sources. `tracker` needs each user's own login, and its tool `whoami`
/// returns the token that it has got. The tool `refund` of `shop` needs the approval of `finance`.
pub struct Company {
    /// The provider at which users log in to the gateway. They are in the group that their name
    /// starts with, as in `finance-fred`.
    pub staff: Provider,
    pub tracker_provider: Provider,
    pub tracker: Upstream,
    pub shop: Upstream,
    admin: Client,
}

impl Company {
    /// Configures a gateway, and waits until these proxies serve the listener.
    pub fn set_up(admin: Client, proxies: &[Client]) -> Self {
        let (staff, tracker_provider) = (Provider::start(), Provider::start());
        let company = Self {
            tracker: servers::mcp_server(tracker_provider.url()),
            shop: servers::mcp_server(staff.url()),
            staff,
            tracker_provider,
            admin,
        };

        let login = json!({"resource": RESOURCE, "secrets": [SECRET],
            "allowed_private_networks": ["127.0.0.1"]});
        company.add_source("tracker", &company.tracker, json!({}));
        company.add_plugin("tracker", "user-login", login);
        let rules = json!([{"action": "approve", "approvers": ["finance"]}]);
        let tools = json!([{"name": "refund", "rules": rules}]);
        company.add_source("shop", &company.shop, json!({"tools": tools}));

        admin.add("/routes", json!({"name": "mcp", "paths": ["/mcp"]}));
        let listener = json!({"mode": "listener", "server": {"tag": "company"},
            "include_consumer_groups": true});
        company.add_plugin("mcp", "ai-mcp-proxy", listener);
        let staff = company.staff.url();
        let authentication = json!({"resource": RESOURCE, "authorization_servers": [staff],
            "introspection_endpoint": format!("{staff}/introspect"),
            "client_id": "troop", "client_secret": "secret",
            "authorization_proxy": {"secrets": [SECRET]},
            "consumer_groups_claim": ["groups"], "consumer_groups_optional": true});
        company.add_plugin("mcp", "ai-mcp-oauth2", authentication);

        for proxy in proxies {
            wait_for("the node has the listener", || {
                proxy.responds_with(401, "/mcp")
            });
        }
        company
    }

    /// Adds a service and a route with this name. Its mode is `upstream-server` by default.
    pub fn add_source(&self, name: &str, server: &Upstream, mut config: Value) {
        let url = format!("{}/mcp", server.url());
        let service = json!({"name": name, "url": url, "tags": [name]});
        self.admin.add("/services", service);
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        self.admin.add(&format!("/services/{name}/routes"), route);

        if config["mode"].is_null() {
            config["mode"] = "upstream-server".into();
        }
        self.add_plugin(name, "ai-mcp-proxy", config);
    }

    /// The plugin's `instance_name` is `<route>.<name>`.
    pub fn add_plugin(&self, route: &str, name: &str, config: Value) {
        let tags = if route == "mcp" {
            None
        } else {
            Some(["company"])
        };
        let plugin = json!({"name": name, "instance_name": format!("{route}.{name}"),
            "tags": tags, "config": config});
        self.admin.add(&format!("/routes/{route}/plugins"), plugin);
    }

    /// Changes some options of the plugin with this `instance_name`.
    pub fn configure(&self, plugin: &str, config: Value) {
        let change = json!({"config": config});
        let path = format!("/plugins/{plugin}");
        self.admin.patch(&path, change).expect(200);
    }

    /// The number of calls of `refund` that the shop has got.
    pub fn refunds(&self) -> usize {
        let requests = self.shop.requests().into_iter();
        let refunds = requests.filter(|request| request.header("mcp-name") == Some("refund"));
        refunds.count()
    }
}
