//! Limits how long a request may take as a whole, however steadily its response arrives.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/routes -d name=search -d 'paths[]=/search'
//! curl http://localhost:8001/routes/search/plugins -d name=request-deadline \
//!   -d config.request_timeout=5000
//! ```
//!
//! ```yaml
//! plugins:
//!   - name: request-deadline
//!     route: search
//!     config:
//!       request_timeout: 5000
//!       attempt_timeout: 2000
//! ```
//!
//! A service's `read_timeout` and `write_timeout` only limit pauses. This plugin replaces both, so
//! a deadline can also be longer than they are. `connect_timeout` still applies.
//!
//! When a deadline passes, the request to the upstream is canceled and isn't retried. If the
//! response has already begun, it is aborted, and a gRPC call ends with `DEADLINE_EXCEEDED`. Other
//! plugins and the buffering of an upload aren't interrupted, but their time counts toward
//! `request_timeout`. For a WebSocket, the deadlines only apply to the handshake.
//!
//! # Scope
//! Route.
//!
//! # Responses
//! | Status | Reason |
//! |---|---|
//! | 504 | A deadline has passed before the response began |

use std::time::Duration;

use schema::{Check, Record, Violations};
use serde::Deserialize;
use troop_plugin::exchange::hooks::{Deadlines, NO_TIMEOUT};
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::{Env, Exchange, PhaseResult, Phases, Plugin, Scopes};

/// The default `connect_timeout` of services, in milliseconds.
const DEFAULT_CONNECT_TIMEOUT: u64 = 60_000;

pub struct RequestDeadline(Deadlines);

#[derive(Clone, Debug, Deserialize, Record)]
#[record(check(Check::at_least_one_of(&["request_timeout", "attempt_timeout"])))]
pub struct Config {
    /// Milliseconds from the arrival of the request to the end of the upstream's response,
    /// including all retries. 0 means no limit.
    #[field(between(0, 2_147_483_646))]
    request_timeout: Option<u64>,
    /// Milliseconds from the start of an attempt to the end of its response. 0 means no limit.
    #[field(between(0, 2_147_483_646))]
    attempt_timeout: Option<u64>,
}

impl Plugin for RequestDeadline {
    const NAME: &'static str = "request-deadline";
    const LISTING: Listing = Listing::TrafficControl("Limit the total time of a request");
    const KEYWORDS: &'static str = "timeout";
    // It runs before `upstream-timeout`, which can then limit pauses again.
    const PRIORITY: i32 = 401;
    const PHASES: Phases = Phases::ACCESS;
    const ACCESS_IS_PURE: bool = true;
    const SCOPES: Scopes = Scopes::ONLY_ROUTE;
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable().passive();
    type Config = Config;

    fn checks() -> Vec<Check> {
        vec![Scopes::route_is_required()]
    }

    fn new(config: Config, _: &Env) -> Result<Self, Violations> {
        let limit = |time: Option<u64>| time.filter(|time| *time > 0).map(Duration::from_millis);
        Ok(Self(Deadlines {
            request: limit(config.request_timeout),
            attempt: limit(config.attempt_timeout),
        }))
    }

    fn access_may_wait(&self) -> bool {
        false
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        x.hooks().deadlines = Some(self.0);

        let of_service = x.service.as_ref().and_then(|own| own.connect_timeout);
        let connect = Duration::from_millis(of_service.unwrap_or(DEFAULT_CONNECT_TIMEOUT));
        let options = x.upstream.options.get_or_insert_default();
        // Timeouts that an earlier plugin has chosen for this request stay in effect.
        options
            .timeouts
            .get_or_insert([connect, NO_TIMEOUT, NO_TIMEOUT]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use schema::json;
    use troop_plugin::testing::{exchange, plugin, run, validated};

    use super::*;

    #[test]
    fn zero_is_no_limit_and_lifts_the_timeouts_of_the_service() {
        let config = json!({"request_timeout": 0, "attempt_timeout": 250});
        let mut x = exchange("GET", "/", &[]);
        run(plugin::<RequestDeadline>(config).access(&mut x)).expect("no response");

        let deadlines = x.hooks().deadlines.expect("deadlines");
        assert_eq!(deadlines.request, None);
        assert_eq!(deadlines.attempt, Some(Duration::from_millis(250)));
        let timeouts = x.upstream.options.and_then(|options| options.timeouts);
        assert_eq!(timeouts.expect("timeouts")[2], NO_TIMEOUT);
    }

    #[test]
    fn one_timeout_is_required() {
        assert!(validated::<RequestDeadline>(json!({})).is_err());
    }
}
