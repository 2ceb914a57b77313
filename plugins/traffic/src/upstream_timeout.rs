//! Sets timeouts for requests to the upstream, instead of those of the service.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/plugins -d name=upstream-timeout \
//!   -d config.connect_timeout=2000 -d config.read_timeout=120000
//! ```
//!
//! This way, slow routes can have longer timeouts than the rest of a service:
//!
//! ```yaml
//! plugins:
//!   - name: upstream-timeout
//!     route: reports
//!     config:
//!       read_timeout: 300000
//! ```
//!
//! Timeouts that aren't set, or 0, are those of the service. A WebSocket is closed when it has been
//! silent for `read_timeout`.
//!
//! # Scope
//! Global, service, route or consumer.

use std::time::Duration;

use schema::{Record, Violations};
use serde::Deserialize;
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::{Env, Exchange, PhaseResult, Phases, Plugin, Scopes};

/// The default of services, in milliseconds.
const DEFAULT: u64 = 60_000;

pub struct UpstreamTimeout(Config);

#[derive(Clone, Debug, Deserialize, Record)]
pub struct Config {
    /// Milliseconds between two successive reads from the upstream.
    #[field(between(0, 2_147_483_646))]
    read_timeout: Option<u64>,
    /// Milliseconds between two successive writes to the upstream.
    #[field(between(0, 2_147_483_646))]
    send_timeout: Option<u64>,
    /// Milliseconds for connecting to the upstream.
    #[field(between(0, 2_147_483_646))]
    connect_timeout: Option<u64>,
}

impl Plugin for UpstreamTimeout {
    const NAME: &'static str = "upstream-timeout";
    const LISTING: Listing = Listing::TrafficControl("Timeouts of a route");
    const PRIORITY: i32 = 400;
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
        let Config {
            read_timeout,
            send_timeout,
            connect_timeout,
        } = self.0;
        let service = x.service.as_ref().map_or([None; 3], |service| {
            [
                service.connect_timeout,
                service.write_timeout,
                service.read_timeout,
            ]
        });
        let options = x.upstream.options.get_or_insert_default();
        // another plugin may have set them before
        let mut timeouts = options
            .timeouts
            .unwrap_or(service.map(|time| Duration::from_millis(time.unwrap_or(DEFAULT))));
        let configured = [connect_timeout, send_timeout, read_timeout];
        for (timeout, configured) in timeouts.iter_mut().zip(configured) {
            if let Some(time @ 1..) = configured {
                *timeout = Duration::from_millis(time);
            }
        }
        options.timeouts = Some(timeouts);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use schema::{Value, json};
    use troop_model::Service;
    use troop_plugin::testing::{exchange, plugin, row, run, via};

    use super::*;

    /// The timeouts for connecting, writing and reading, in milliseconds.
    fn timeouts(config: Value) -> [u128; 3] {
        let service = json!({"name": "s", "host": "h", "connect_timeout": 1, "write_timeout": 2});
        let mut x = exchange("GET", "/", &[]);
        x.service = Some(via(row::<Service>(service)));
        run(plugin::<UpstreamTimeout>(config).access(&mut x)).expect("no response");
        let options = x.upstream.options.expect("options");
        options
            .timeouts
            .expect("timeouts")
            .map(|time| time.as_millis())
    }

    #[test]
    fn timeouts_replace_those_of_the_service() {
        assert_eq!(timeouts(json!({})), [1, 2, 60_000]);
        assert_eq!(
            timeouts(json!({"send_timeout": 9, "connect_timeout": 0})),
            [1, 9, 60_000]
        );
        let all = json!({"read_timeout": 3, "send_timeout": 4, "connect_timeout": 5});
        assert_eq!(timeouts(all), [5, 4, 3]);
    }
}
