//! Caches responses, like [proxy-cache](proxy-cache.md), with Kong Gateway Enterprise's options.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/plugins -d name=proxy-cache-advanced \
//!   -d config.strategy=memory -d config.cache_ttl=60 -d config.storage_ttl=3600 \
//!   -d config.cache_control=true
//! ```
//!
//! Cache keys, `X-Cache-Status` and stale responses work as in [proxy-cache](proxy-cache.md). Both
//! plugins share one cache.
//!
//! # Redis
//! With `strategy: redis`, all nodes share their responses:
//!
//! ```yaml
//! plugins:
//!   - name: proxy-cache-advanced
//!     service: demo
//!     config:
//!       strategy: redis
//!       bypass_on_err: true
//!       redis:
//!         sentinel_master: main
//!         sentinel_role: master
//!         sentinel_nodes:
//!           - {host: sentinel-1.example.com, port: 26379}
//!           - {host: sentinel-2.example.com, port: 26379}
//!           - {host: sentinel-3.example.com, port: 26379}
//! ```
//!
//! If Redis doesn't respond within 500 ms, requests fail unless you set `bypass_on_err`.
//!
//! # Purging
//! To clear the cache, send `DELETE /proxy-cache-advanced` to the Admin API. To remove one
//! response, use `DELETE /proxy-cache-advanced/KEY` with the value of `X-Cache-Key`. Both work
//! [as in `proxy-cache`](proxy-cache.md#memory).
//!
//! # Scope
//! Global, service, route, consumer or consumer group.
//!
//! # Responses
//! | Status | Reason |
//! |---|---|
//! | 304 | The client already has the cached response |
//! | 500 | Redis doesn't respond (without `bypass_on_err`) |
//! | 504 | Nothing is cached for a request with `only-if-cached` (with `cache_control`) |

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use schema::{Check, FieldType, RecordSchema, RecordType, Violations, json};
use serde::Deserialize;
use troop_cache::admin::{CachePaths, add_endpoints};
use troop_cache::config::CacheConfig;
use troop_cache::{self as cache, ResponseCaching};
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::{Env, Exchange, PhaseResult, Phases, Plugin, PluginEndpoints, Services};

pub struct ProxyCacheAdvanced(ResponseCaching);

/// The configuration of `proxy-cache`, and one more field.
#[derive(Clone, Debug, Deserialize)]
pub struct Config {
    #[serde(flatten)]
    cache: CacheConfig,
    bypass_on_err: Option<bool>,
}

impl RecordType for Config {
    fn record() -> &'static RecordSchema {
        static RECORD: LazyLock<RecordSchema> = LazyLock::new(|| {
            let bypass_on_err = bool::field()
                .nullable()
                .named("bypass_on_err")
                .doc("Sends requests to the upstream if Redis doesn't respond.")
                .default(json!(false));
            CacheConfig::record().clone().field(bypass_on_err)
        });
        &RECORD
    }
}

impl Plugin for ProxyCacheAdvanced {
    const NAME: &'static str = "proxy-cache-advanced";
    const LISTING: Listing = Listing::Caching("Cache responses, with more options");
    const KEYWORDS: &'static str = "redis";
    /// Right after `proxy-cache`.
    const PRIORITY: i32 = 99;
    const PHASES: Phases = Phases::ACCESS
        .or(Phases::HEADER_FILTER)
        .or(Phases::BODY_FILTER);
    const MESSAGES: Option<&'static str> = Some("proxy_cache_advanced_purges");
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable();
    type Config = Config;

    fn checks() -> Vec<Check> {
        CacheConfig::checks()
    }

    fn start(services: &Arc<Services>) {
        cache::start(services);
    }

    fn endpoints(endpoints: &mut PluginEndpoints) {
        let paths = CachePaths {
            all: "/proxy-cache-advanced",
            response: "/proxy-cache-advanced/{cache_key}",
            response_of_plugin: "/proxy-cache-advanced/{plugin_id}/caches/{cache_key}",
        };
        add_endpoints(endpoints, Self::NAME, &paths);
    }

    fn receive(services: &Services, key: Option<&str>) {
        cache::receive(services, key);
    }

    fn new(config: Config, env: &Env) -> Result<Self, Violations> {
        let bypass_on_error = config.bypass_on_err.unwrap_or(false);
        config.cache.caching(bypass_on_error, env).map(Self)
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        self.0.access(x).await
    }

    fn header_filter(&self, x: &mut Exchange) {
        self.0.header_filter(x);
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        self.0.body_filter(x, chunk, last);
    }
}

#[cfg(test)]
mod tests {
    use troop_plugin::testing::{env, exchange, plugin_with, rejected_config, run, values};

    use super::*;

    #[test]
    fn bypass_on_err_decides_what_happens_without_redis() {
        let mut env = env();
        env.services = Arc::new(Services::offline());
        for (bypass, status) in [(false, Some(500)), (true, None)] {
            let config = json!({"strategy": "redis", "bypass_on_err": bypass});
            let plugin: ProxyCacheAdvanced = plugin_with(config, &env);
            let mut x = exchange("GET", "/", &[]);
            let rejected = run(Plugin::access(&plugin, &mut x)).err();
            assert_eq!(rejected.map(|reply| reply.status), status);
            if bypass {
                plugin.header_filter(&mut x);
                assert_eq!(values(&x.response.headers, "x-cache-status"), ["Bypass"]);
            }
        }
    }

    #[test]
    fn a_strategy_is_required() {
        let violations = rejected_config::<ProxyCacheAdvanced>(json!({}));
        assert_eq!(
            violations,
            json!({"config": {"strategy": "required field missing"}})
        );
    }
}
