//! Redirects clients to another URL.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/plugins -d name=redirect \
//!   -d config.location=https://example.com/new
//! ```
//!
//! ```yaml
//! plugins:
//! - name: redirect
//!   service: demo
//!   config:
//!     location: https://example.com/new
//! ```
//!
//! # Scope
//! Global, service, route, consumer or consumer group.
//!
//! # Responses
//! | Status | Reason |
//! |---|---|
//! | `status_code` | Always. |

use schema::types::Url;
use schema::{Record, Violations};
use serde::Deserialize;
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::{Env, Exchange, PhaseResult, Phases, Plugin, Reply};

pub struct Redirect {
    status: u16,
    location: RedirectLocation,
}

enum RedirectLocation {
    Fixed(String),
    /// Scheme and host. The request's path and query are appended.
    Incoming(String),
}

#[derive(Clone, Debug, Deserialize, Record)]
pub struct Config {
    /// Status code of the response.
    #[field(default = 301, between(100, 599), final_status)]
    status_code: u16,
    /// URL to redirect to.
    location: Url,
    /// Replaces the path and query of `location` with those of the request.
    #[field(optional, default = false)]
    keep_incoming_path: bool,
}

impl Plugin for Redirect {
    const NAME: &'static str = "redirect";
    const REPLACES_UPSTREAM: bool = true;
    const LISTING: Listing = Listing::TrafficControl("Redirect to another URL");
    const PRIORITY: i32 = 779;
    const PHASES: Phases = Phases::ACCESS;
    const ACCESS_IS_PURE: bool = true;
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable();
    type Config = Config;

    fn new(config: Config, _: &Env) -> Result<Self, Violations> {
        let status = if config.status_code < 200 {
            500
        } else {
            config.status_code
        };
        let location = config.location.0;
        let location = if config.keep_incoming_path {
            RedirectLocation::Incoming(origin(&location).to_owned())
        } else {
            RedirectLocation::Fixed(location)
        };
        Ok(Self { status, location })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let reply = Reply::bytes(self.status, "text/plain; charset=utf-8", "redirecting");
        Err(match &self.location {
            RedirectLocation::Fixed(url) => reply.header("Location", url),
            // excludes parameters that other plugins have removed, such as API keys
            RedirectLocation::Incoming(origin) => match x.query() {
                "" => reply.header("Location", [origin, x.request.raw_path()].concat()),
                query => reply.header(
                    "Location",
                    [origin, x.request.raw_path(), "?", query].concat(),
                ),
            },
        })
    }
}

/// Scheme and host of a URL.
fn origin(url: &str) -> &str {
    let authority = url.find("://").map_or(0, |at| at + 3);
    let end = url[authority..]
        .find(['/', '?', '#'])
        .map_or(url.len(), |at| authority + at);
    &url[..end]
}

#[cfg(test)]
mod tests {
    use schema::{Value, json};
    use troop_plugin::testing::{exchange, message, plugin, rejected_config, run, values};

    use super::*;

    fn answer(config: Value, target: &str) -> (u16, String) {
        let reply =
            run(plugin::<Redirect>(config).access(&mut exchange("GET", target, &[]))).unwrap_err();
        assert_eq!(message(&reply), "redirecting");
        (reply.status, values(&reply.headers, "location").concat())
    }

    #[test]
    fn locations() {
        assert_eq!(
            answer(json!({"location": "https://new.test/path"}), "/r/x?y=1"),
            (301, "https://new.test/path".to_owned())
        );
        for (location, target, expected) in [
            (
                "https://new.test/base?k=v",
                "/r/a%20b?x=1&y",
                "https://new.test/r/a%20b?x=1&y",
            ),
            ("https://new.test:8443", "/r", "https://new.test:8443/r"),
        ] {
            let config = json!({"location": location, "keep_incoming_path": true,
                "status_code": 308});
            assert_eq!(answer(config, target), (308, expected.to_owned()));
        }
    }

    /// `hide_credentials` removes an API key from the query string before this plugin runs.
    #[test]
    fn removed_query_arguments_are_not_sent_to_another_site() {
        let redirect =
            plugin::<Redirect>(json!({"location": "https://new.test", "keep_incoming_path": true}));
        for (rest, location) in [
            ("a=1", "https://new.test/r?a=1"),
            ("", "https://new.test/r"),
        ] {
            let mut x = exchange("GET", "/r?apikey=secret&a=1", &[]);
            // the route has no service
            x.upstream.target.clear();
            x.set_query(rest);
            let reply = run(redirect.access(&mut x)).unwrap_err();
            assert_eq!(values(&reply.headers, "location"), [location]);
        }
    }

    #[test]
    fn bad_configurations() {
        assert_eq!(
            rejected_config::<Redirect>(json!({})),
            json!({"config": {"location": "required field missing"}})
        );
        assert_eq!(
            rejected_config::<Redirect>(json!({"location": "/relative"})),
            json!({"config": {"location": "missing host in url"}})
        );
    }
}
