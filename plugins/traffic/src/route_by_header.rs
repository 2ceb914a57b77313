//! Sends requests to another upstream, depending on their headers.
//!
//! ```sh
//! curl http://localhost:8001/upstreams -d name=beta
//! curl http://localhost:8001/upstreams/beta/targets -d target=beta.example.com:80
//! curl http://localhost:8001/services/demo/plugins -H 'Content-Type: application/json' -d '{
//!     "name": "route-by-header",
//!     "config": {"rules": [{"upstream_name": "beta", "condition": {"X-Version": "beta"}}]}
//!   }'
//! ```
//!
//! The first rule applies of which all headers have the given values. Without such a rule, the
//! request is sent to its service:
//!
//! ```yaml
//! plugins:
//!   - name: route-by-header
//!     service: demo
//!     config:
//!       rules:
//!         - upstream_name: east-admin
//!           condition: {X-Region: east, X-Role: admin}
//!         - upstream_name: east
//!           condition: {X-Region: east}
//! upstreams:
//!   - name: east-admin
//!     targets: [{target: "admin.east.example.com:80"}]
//!   - name: east
//!     targets: [{target: "east.example.com:80"}]
//! ```
//!
//! Protocol, path and TLS options are still those of the service.
//!
//! # Scope
//! Global, service, route or consumer.
//!
//! # Responses
//! | Status | Reason |
//! |---|---|
//! | 503 | The upstream of the rule doesn't exist |

use std::collections::BTreeMap;

use schema::{Record, Violations};
use serde::Deserialize;
use troop_model::Upstream;
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::{Env, Exchange, PhaseResult, Phases, Plugin, Reply, Scopes};

pub struct RouteByHeader(Config);

#[derive(Clone, Debug, Deserialize, Record)]
pub struct Config {
    /// Rules for other upstreams. The first one that applies is used.
    #[field(optional, default = [])]
    rules: Vec<HeaderRule>,
}

/// When to use an upstream.
#[derive(Clone, Debug, Deserialize, Record)]
struct HeaderRule {
    /// Name of the upstream.
    #[field(names_entity("upstreams"))]
    upstream_name: String,
    /// Headers and the values that they must have.
    #[field(len_min(1))]
    condition: BTreeMap<String, String>,
}

impl Plugin for RouteByHeader {
    const NAME: &'static str = "route-by-header";
    const LISTING: Listing = Listing::TrafficControl("Choose the upstream by a header");
    const PRIORITY: i32 = 850;
    const PHASES: Phases = Phases::ACCESS;
    const ACCESS_IS_PURE: bool = true;
    const SCOPES: Scopes = Scopes {
        consumer_group: false,
        ..Scopes::ALL
    };
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable().passive();
    type Config = Config;

    fn new(config: Config, _: &Env) -> Result<Self, Violations> {
        Ok(Self(config))
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let Some(rule) = self.0.rules.iter().find(|rule| rule.applies(x)) else {
            return Ok(());
        };
        let name = &rule.upstream_name;
        // otherwise, the request would be sent to the host with this name
        if x.configuration.find::<Upstream>("name", name).is_none() {
            tracing::warn!(
                plugin = Self::NAME,
                upstream = name,
                request_id = x.request_id.as_str(),
                "the upstream of a rule does not exist"
            );
            return Err(Reply::status(503));
        }
        x.upstream.host.clone_from(name);
        Ok(())
    }
}

impl HeaderRule {
    fn applies(&self, x: &Exchange) -> bool {
        let headers = &x.request.headers;
        let mut condition = self.condition.iter();
        condition.all(|(name, value)| headers.get(name) == Some(value.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use schema::json;
    use troop_plugin::testing::{TestConfig, exchange, plugin, rejected_config, run};

    use super::*;

    /// The host that the request is sent to, or the status if it is rejected.
    fn host(headers: &[(&str, &str)]) -> Result<String, u16> {
        let plugin: RouteByHeader = plugin(json!({"rules": [
            {"upstream_name": "both", "condition": {"X-A": "1", "X-B": "2"}},
            {"upstream_name": "a", "condition": {"X-A": "1"}},
            {"upstream_name": "none", "condition": {"X-A": "3"}},
        ]}));
        let mut x = exchange("GET", "/", headers);
        x.configuration = TestConfig::default()
            .with::<Upstream>(json!({"name": "both"}))
            .with::<Upstream>(json!({"name": "a"}))
            .configuration();
        run(plugin.access(&mut x)).map_err(|reply| reply.status)?;
        Ok(x.upstream.host)
    }

    #[test]
    fn the_first_rule_whose_headers_all_match_is_used() {
        for (headers, expected) in [
            (&[("x-a", "1"), ("x-b", "2")][..], Ok("both")),
            (&[("x-a", "1"), ("x-b", "x")], Ok("a")),
            (&[("x-b", "2")], Ok("upstream.test")),
            (&[], Ok("upstream.test")),
            (&[("x-a", "3")], Err(503)),
        ] {
            assert_eq!(host(headers), expected.map(str::to_owned), "{headers:?}");
        }
    }

    #[test]
    fn a_rule_needs_a_condition() {
        let rules = json!({"rules": [{"upstream_name": "a", "condition": {}}, {}]});
        assert_eq!(
            rejected_config::<RouteByHeader>(rules)["config"]["rules"],
            json!([{"condition": "length must be at least 1"},
                {"upstream_name": "required field missing",
                    "condition": "required field missing"}])
        );
    }
}
