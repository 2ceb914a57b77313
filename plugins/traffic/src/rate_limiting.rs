//! Limits how many requests a client can make per second, minute, hour, day, month or year.
//!
//! ```sh
//! curl http://localhost:8001/plugins -d name=rate-limiting -d config.minute=5
//! ```
//!
//! The sixth request in the same minute is rejected:
//!
//! ```text
//! HTTP/1.1 429 Too Many Requests
//! X-RateLimit-Limit-Minute: 5
//! X-RateLimit-Remaining-Minute: 0
//! RateLimit-Limit: 5
//! RateLimit-Remaining: 0
//! RateLimit-Reset: 40
//! Retry-After: 40
//! ```
//!
//! In declarative configuration, with limits shared by all nodes of a cluster:
//!
//! ```yaml
//! plugins:
//!   - name: rate-limiting
//!     service: demo
//!     config:
//!       minute: 5
//!       hour: 100
//!       policy: cluster
//! ```
//!
//! # Counting
//! Windows are fixed and follow the UTC calendar. Rejected requests don't count, except with the
//! `redis` policy and no `sync_rate`. Changing a limit doesn't reset its counters, but you can
//! [read and reset a consumer's](../reference/traffic.md#quotas).
//!
//! Requests are counted per consumer, or per client IP address if there is no consumer. To count by
//! something else, set `limit_by`. Requests that lack it are also counted by IP address.
//!
//! Clients without credentials share the limit of the `anonymous` consumer. To count them by IP
//! address, add the plugin to this consumer, with `limit_by: ip`.
//!
//! IPv6 addresses with the same first 64 bits count as one client, because each client usually has
//! that many. With `limit_by: header`, clients can avoid the limit by changing the header, unless a
//! proxy in front of Troop sets it.
//!
//! Successful responses have the same headers. `X-RateLimit-*` covers each window, `RateLimit-*`
//! only the one with the fewest requests left.
//!
//! # Policies
//! | `policy` | Counters |
//! |---|---|
//! | `local` | In memory, separate on each node |
//! | `cluster` | Shared across a [cluster](../reference/cluster.md#rate-limits-across-nodes) |
//! | `redis` | In Redis, under Kong's keys, so Troop and Kong can share them |
//!
//! The default is `cluster` on the members of a cluster and on nodes with followers, and otherwise
//! `local`.
//!
//! With `cluster`, limits are exact while the nodes are connected. So are the `Remaining` headers,
//! unless a client is so fast that nodes get
//! [batches](../reference/cluster-limits.md#how-requests-are-counted) for it. With
//! `database = postgres`, nodes
//! [exchange their counts](../reference/postgres.md#limits) through the database every 200 ms. A
//! single node with the embedded store saves its counts every 5 to 60 seconds and when it stops.
//! With `database = off`, this policy works like `local`, whose counts end with a restart.
//!
//! With `redis`, each request takes one round trip. If you set `sync_rate`, nodes count locally and
//! sync at that interval. Between syncs, a node can exceed the limit by one request, plus whatever
//! other nodes let through. A client's first request in a window still waits for Redis. Its first
//! request after a pause waits too, but for at most 100 ms.
//!
//! If the counters are unavailable, each node allows its
//! [share of what a client has left](../reference/cluster-limits.md#outages), and adds that to the
//! counters afterward. Only the first requests of an outage wait for the timeout, which is
//! `redis.timeout`, or 500 ms with `cluster`. Set `fault_tolerant` to `false` to return 500
//! instead.
//!
//! # Scope
//! Global, service, route, consumer or consumer group. Two instances share counters if their
//! `route` and `service` fields are equal, such as a global one and one for a consumer.
//!
//! # Responses
//! | Status | Reason |
//! |---|---|
//! | `error_code` | The limit is reached |
//! | 500 | The counters are unavailable and `fault_tolerant` is `false` |

use std::time::Duration;

use schema::check::at;
use schema::types::{HeaderName, Path};
use schema::{Check, Object, Record, Violations};
use serde::Deserialize;
use serde_json::{Map, Value};
use troop_kit::limits::headers::LimitHeaderWriter;
use troop_kit::limits::limiter::{Cost, LimitWindows, Limiter, LimiterOptions, Taken};
use troop_kit::limits::store::CounterStore;
use troop_kit::limits::{self, CounterScope, Identifier};
use troop_kit::limits::{reasons, rejection, resets};
use troop_model::grouped;
use troop_plugin::limits::{LimitedClient, RequestLimits, WindowLimit};
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::quotas::{CountedConsumer, QuotaUse, QuotaUses};
use troop_plugin::{
    Env, Exchange, Instance, PhaseResult, Phases, Plugin, Purpose, Reply, RequestState,
};
use troop_runtime::services::counters::{Moment, Period, Periods};
use troop_runtime::services::redis::{self, RedisConfig};

/// Longer `sync_rate`s are reduced to this.
const MAX_SYNC_RATE: Duration = Duration::from_secs(366 * 24 * 3600);

const PERIOD_FIELDS: &[&str] = &[
    "config.second",
    "config.minute",
    "config.hour",
    "config.day",
    "config.month",
    "config.year",
];
const CHECKED_FIELDS: &[&str] = &[
    "config.second",
    "config.minute",
    "config.hour",
    "config.day",
    "config.month",
    "config.year",
    "config.policy",
    "config.sync_rate",
];

pub struct RateLimiting {
    config: Config,
    limits: Periods<Option<f64>>,
    state: RequestState<Usage>,
    limiter: Limiter,
    cost: Cost,
    /// See [`reasons::scope_of`].
    scope_name: String,
}

#[derive(Clone, Debug, Deserialize, Record)]
#[record(aliases(redis::shorthands()))]
#[record(group("Maximum requests", &Period::ALL.map(Period::name)))]
#[record(important(&["limit_by", "policy", "fault_tolerant"]))]
pub struct Config {
    /// Maximum requests per second.
    #[field(gt(0.0))]
    second: Option<f64>,
    /// Maximum requests per minute.
    #[field(gt(0.0))]
    minute: Option<f64>,
    /// Maximum requests per hour.
    #[field(gt(0.0))]
    hour: Option<f64>,
    /// Maximum requests per day.
    #[field(gt(0.0))]
    day: Option<f64>,
    /// Maximum requests per month.
    #[field(gt(0.0))]
    month: Option<f64>,
    /// Maximum requests per year.
    #[field(gt(0.0))]
    year: Option<f64>,
    /// What requests are counted by.
    #[field(default = "consumer", one_of(&["consumer", "credential", "ip", "service", "header",
        "path"]))]
    limit_by: Option<String>,
    /// Header for `limit_by: header`.
    header_name: Option<HeaderName>,
    /// Path for `limit_by: path`. Requests with other paths are counted by IP address.
    path: Option<Path>,
    /// Where counters are kept. In a cluster, the default is `cluster`.
    #[field(title = "Counter storage", default = "local", cluster_default("cluster"), len_min(0),
        one_of(&["local", "cluster", "redis"]))]
    policy: Option<String>,
    /// What happens when counters are unavailable. If true, each node allows its share of what is
    /// left. If false, requests get 500.
    #[field(title = "Fault tolerance", default = true)]
    fault_tolerant: bool,
    redis: RedisConfig,
    /// Omits the rate-limit headers.
    #[field(default = false)]
    hide_client_headers: bool,
    /// Status code of rejections.
    #[field(default = 429, gt(0.0), final_status)]
    error_code: Option<f64>,
    /// Message of rejections.
    #[field(default = "API rate limit exceeded")]
    error_message: Option<String>,
    /// Seconds between syncs with Redis, at least 0.02. -1 asks Redis for each request.
    #[field(default = -1)]
    sync_rate: f64,
}

impl Plugin for RateLimiting {
    const NAME: &'static str = "rate-limiting";
    const LISTING: Listing = Listing::TrafficControl("Limits per consumer, IP address or path");
    const KEYWORDS: &'static str = "quota throttle limiter redis";
    const PRIORITY: i32 = 910;
    const PHASES: Phases = Phases::ACCESS.or(Phases::HEADER_FILTER);
    const PURPOSE: Purpose = Purpose::RateLimit;
    const LIMITS: Option<fn(&Object) -> RequestLimits> = Some(request_limits);
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable().with_quotas(quotas);
    type Config = Config;

    fn summary(config: &Object) -> Option<String> {
        let limits = Period::ALL.into_iter().filter_map(|period| {
            let limit = config.get(period.name()).filter(|limit| !limit.is_null())?;
            Some(format!("{}/{}", grouped(limit), period.unit()))
        });
        let limits: Vec<_> = limits.collect();
        let by = config.get("limit_by").and_then(Value::as_str);
        Some(format!(
            "{} per {}",
            limits.join(", "),
            by.unwrap_or("consumer").replace("ip", "IP")
        ))
    }

    fn checks() -> Vec<Check> {
        let [host, port, timeout] = limits::redis_checks();
        vec![
            Check::at_least_one_of(PERIOD_FIELDS),
            host,
            port,
            timeout,
            limits::needs("config.limit_by", "header", "config.header_name"),
            limits::needs("config.limit_by", "path", "config.path"),
            Check::custom(CHECKED_FIELDS, check_config),
        ]
    }

    fn new(config: Config, env: &Env) -> Result<Self, Violations> {
        let limits = [
            config.second,
            config.minute,
            config.hour,
            config.day,
            config.month,
            config.year,
        ];
        let sync_period = (config.sync_rate > 0.0).then(|| {
            Duration::try_from_secs_f64(config.sync_rate)
                .unwrap_or(Duration::MAX)
                .min(MAX_SYNC_RATE)
        });
        let (policy, servers) = (config.policy.as_deref(), || config.redis.servers());
        let store = CounterStore::new(policy, servers, sync_period, &env.services)?;
        let limiter = Limiter::new(LimiterOptions {
            windows: LimitWindows::Calendar(limits),
            scope: CounterScope::of(Self::NAME, env),
            name: None,
            store,
            redis_prefix: "ratelimit",
            is_fault_tolerant: config.fault_tolerant,
            has_estimates: false,
        });

        // As in Kong, Redis also counts rejected requests if it is asked about each one.
        let has_penalty = policy == Some("redis") && sync_period.is_none();
        Ok(Self {
            config,
            limits,
            state: RequestState::new(env.id),
            limiter,
            cost: Cost {
                amount: 1,
                has_penalty,
            },
            scope_name: reasons::scope_of(env),
        })
    }

    fn access_may_wait(&self) -> bool {
        self.limiter.may_wait()
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let now = Moment::from(x.timing.started_at);
        let Ok(taken) = self.limiter.take(&self.identifier(x), self.cost, now).await else {
            return Err(Reply::unexpected("the counters are unavailable"));
        };
        let usage = Usage::new(&self.limits, &taken, now);
        if !usage.exceeded {
            if !self.config.hide_client_headers {
                self.state.set(x, usage);
            }
            return Ok(());
        }

        let reply = rejection(self.config.error_code, self.config.error_message.as_deref());
        let mut reply = reply.because(self.reason(usage.tightest, now));
        if !self.config.hide_client_headers {
            usage.set_headers(
                &self.limits,
                LimitHeaderWriter::for_rejection(&mut reply.headers),
            );
            reply
                .headers
                .set("Retry-After", itoa::Buffer::new().format(usage.reset));
        }
        Err(reply)
    }

    fn header_filter(&self, x: &mut Exchange) {
        if let Some(usage) = self.state.take(x) {
            let remaining = usage.remaining[usage.tightest as usize];
            usage.set_headers(&self.limits, LimitHeaderWriter::for_response(x, remaining));
        }
    }
}

impl RateLimiting {
    fn identifier<'a>(&self, x: &'a Exchange) -> Identifier<'a> {
        let found = match self.config.limit_by.as_deref() {
            Some("credential") => resets::counted_credential(x),
            Some("ip") => None,
            Some("service") => x.service.as_ref().map(|service| Identifier::Id(service.id)),
            Some("header") => {
                let name = self.config.header_name.as_deref().unwrap_or_default();
                x.request.headers.get_str(name).map(Identifier::Text)
            }
            Some("path") => self
                .config
                .path
                .as_deref()
                .is_some_and(|path| path == x.path)
                .then_some(Identifier::Text(&x.path)),
            _ => return resets::counted_client(x),
        };
        found.unwrap_or_else(|| limits::address(x))
    }

    /// Why a request is rejected whose window of this period has nothing left.
    fn reason(&self, period: Period, now: Moment) -> String {
        let limit = self.limits[period as usize].unwrap_or_default();
        reasons::limit_reached(&self.scope_name, limit, period.name(), now.end(period))
    }
}

fn quotas<'a>(instance: &'a Instance, consumer: CountedConsumer<'a>, now: Moment) -> QuotaUses<'a> {
    Box::pin(async move {
        let Some(plugin) = instance.plugin::<RateLimiting>() else {
            return Vec::new();
        };
        let limit_by = plugin.config.limit_by.as_deref();
        let Some(identifier) = resets::asked_client(consumer, limit_by) else {
            return Vec::new();
        };

        let (counts, mut quotas) = (plugin.limiter.read(&identifier, now).await, Vec::new());
        for (period, limit) in Period::ALL.into_iter().zip(plugin.limits) {
            let Some(limit) = limit else { continue };
            quotas.push(QuotaUse {
                window: period.seconds(),
                limit,
                used: counts.map(|counts| counts[period as usize].used as f64),
                reset: now.reset(period),
            });
        }
        quotas
    })
}

/// The remaining requests in each window.
#[derive(Debug, PartialEq)]
struct Usage {
    exceeded: bool,
    remaining: Periods<f64>,
    /// The window with the fewest remaining requests; if equal, the longer one.
    tightest: Period,
    /// Seconds until this window ends.
    reset: u64,
}

impl Usage {
    fn new(limits: &Periods<Option<f64>>, taken: &Taken, now: Moment) -> Self {
        let this = if taken.is_allowed { 1.0 } else { 0.0 };
        let mut remaining = [f64::INFINITY; 6];
        let mut tightest = Period::Second;
        for period in Period::ALL {
            let n = period as usize;
            let Some(limit) = limits[n] else { continue };
            remaining[n] = (limit - taken.counts[n].unavailable() as f64 - this).max(0.0);
            if remaining[n] <= remaining[tightest as usize] {
                tightest = period;
            }
        }
        Self {
            exceeded: !taken.is_allowed,
            remaining,
            tightest,
            reset: now.reset(tightest),
        }
    }

    /// Adds Kong's rate-limit headers.
    fn set_headers(&self, limits: &Periods<Option<f64>>, mut headers: LimitHeaderWriter<'_>) {
        const LIMIT: Periods<&str> = [
            "X-RateLimit-Limit-Second",
            "X-RateLimit-Limit-Minute",
            "X-RateLimit-Limit-Hour",
            "X-RateLimit-Limit-Day",
            "X-RateLimit-Limit-Month",
            "X-RateLimit-Limit-Year",
        ];
        const REMAINING: Periods<&str> = [
            "X-RateLimit-Remaining-Second",
            "X-RateLimit-Remaining-Minute",
            "X-RateLimit-Remaining-Hour",
            "X-RateLimit-Remaining-Day",
            "X-RateLimit-Remaining-Month",
            "X-RateLimit-Remaining-Year",
        ];
        for (n, limit) in limits.iter().enumerate() {
            if let Some(limit) = limit {
                headers.set(LIMIT[n], *limit);
                headers.set(REMAINING[n], self.remaining[n]);
            }
        }
        let n = self.tightest as usize;
        headers.set_general(
            limits[n].unwrap_or(0.0),
            self.remaining[n],
            self.reset as f64,
        );
    }
}

fn request_limits(config: &Object) -> RequestLimits {
    let windows = Period::ALL.into_iter().filter_map(|period| {
        Some(WindowLimit {
            requests: config.get(period.name())?.as_f64()?,
            seconds: period.seconds(),
        })
    });
    let policy = at(config, "policy");
    let is_synced = at(config, "sync_rate").as_f64() > Some(0.0);
    RequestLimits {
        windows: windows.collect(),
        per: LimitedClient::named(at(config, "limit_by").as_str()),
        namespace: None,
        is_shared: policy == "redis" || policy == "cluster",
        is_sliding: false,
        has_penalty: policy == "redis" && !is_synced,
        throttles: false,
    }
}

fn check_config(row: &Map<String, Value>) -> Result<(), Violations> {
    let Some(Value::Object(config)) = row.get("config") else {
        return Ok(());
    };
    limits::check_order(config, "The").map_err(|text| Violations::field("config", text))?;
    let sync_rate = config
        .get("sync_rate")
        .and_then(Value::as_f64)
        .unwrap_or(-1.0);
    let redis = config.get("policy").and_then(Value::as_str) == Some("redis");
    let wrong = match redis {
        false if sync_rate != -1.0 => "sync_rate can only be used with the redis policy",
        true if (0.0..0.02).contains(&sync_rate) => {
            "sync_rate must be greater than 0.02, or -1 to disable"
        }
        _ => return Ok(()),
    };
    Err(Violations::field("config", wrong))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use serde_json::json;
    use troop_http::Headers;
    use troop_plugin::testing::{consumer, exchange, plugin, rejected_config, run, values};

    use super::*;

    /// A quarter past noon, 2024-03-01.
    fn moment() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_709_295_300)
    }

    fn at(seconds: u64, headers: &[(&str, &str)]) -> Exchange {
        let mut x = exchange("GET", "/here", headers);
        x.timing.started_at = moment() + Duration::from_secs(seconds);
        x
    }

    fn ask(plugin: &RateLimiting, x: &mut Exchange) -> Result<Headers, Reply> {
        run(Plugin::access(plugin, x))?;
        plugin.header_filter(x);
        Ok(x.response.headers.clone())
    }

    fn told(headers: &Headers) -> Vec<String> {
        headers
            .iter()
            .map(|(n, v)| {
                format!(
                    "{}: {}",
                    String::from_utf8_lossy(n),
                    String::from_utf8_lossy(v)
                )
            })
            .collect()
    }

    #[test]
    fn passes_up_to_the_limit_and_tells_what_is_left() {
        let plugin: RateLimiting = plugin(json!({"minute": 2, "hour": 100}));
        let headers = ask(&plugin, &mut at(18, &[])).unwrap();
        assert_eq!(
            told(&headers),
            [
                "X-RateLimit-Limit-Minute: 2",
                "X-RateLimit-Remaining-Minute: 1",
                "X-RateLimit-Limit-Hour: 100",
                "X-RateLimit-Remaining-Hour: 99",
                "RateLimit-Limit: 2",
                "RateLimit-Remaining: 1",
                "RateLimit-Reset: 42"
            ]
        );
        ask(&plugin, &mut at(18, &[])).unwrap();
        let reply = ask(&plugin, &mut at(20, &[])).unwrap_err();
        assert_eq!(reply.status, 429);
        assert_eq!(
            reply.body,
            troop_plugin::reply::ReplyBody::Message("API rate limit exceeded".to_owned())
        );
        assert_eq!(
            told(&reply.headers),
            [
                "X-RateLimit-Limit-Minute: 2",
                "X-RateLimit-Remaining-Minute: 0",
                "X-RateLimit-Limit-Hour: 100",
                "X-RateLimit-Remaining-Hour: 98",
                "RateLimit-Limit: 2",
                "RateLimit-Remaining: 0",
                "RateLimit-Reset: 40",
                "Retry-After: 40"
            ]
        );
        let headers = ask(&plugin, &mut at(60, &[])).unwrap();
        assert_eq!(values(&headers, "X-RateLimit-Remaining-Hour"), ["97"]);
    }

    #[test]
    fn of_two_windows_with_as_much_left_the_longer_is_told() {
        let plugin: RateLimiting = plugin(json!({"second": 2, "minute": 2}));
        let headers = ask(&plugin, &mut at(0, &[])).unwrap();
        assert_eq!(values(&headers, "RateLimit-Reset"), ["60"]);
    }

    #[test]
    fn answers_as_configured_and_hides_headers() {
        let config = json!({"minute": 1, "error_code": 403, "error_message": "enough",
            "hide_client_headers": true});
        let plugin: RateLimiting = plugin(config);
        assert!(ask(&plugin, &mut at(0, &[])).unwrap().is_empty());
        let reply = ask(&plugin, &mut at(0, &[])).unwrap_err();
        assert_eq!((reply.status, reply.headers.len()), (403, 0));
    }

    #[test]
    fn counts_by_what_limit_by_says() {
        for (limit_by, changed, remaining) in [
            ("header", "header", "8"),
            ("header", "address", "7"),
            ("ip", "address", "8"),
            ("ip", "header", "7"),
            ("path", "path", "8"),
            ("path", "address", "7"),
            ("consumer", "consumer", "8"),
            ("credential", "consumer", "7"),
        ] {
            let config = json!({"minute": 9, "limit_by": limit_by, "header_name": "x-who",
                "path": "/here"});
            let plugin: RateLimiting = plugin(config);
            ask(&plugin, &mut at(0, &[("X-Who", "a")])).unwrap();
            let mut x = at(0, &[("X-Who", "a")]);
            match changed {
                "header" => x.request.headers.set("x-who", "b"),
                "address" => x.client.ip = [10, 0, 0, 1].into(),
                "path" => x.path = "/there".to_owned(),
                _ => x.authenticated.consumer = Some(Arc::new(consumer("bob"))),
            }
            assert_eq!(
                values(&ask(&plugin, &mut x).unwrap(), "RateLimit-Remaining"),
                [remaining],
                "limited by {limit_by}, another {changed}"
            );
        }
    }

    #[test]
    fn a_network_of_ipv6_has_one_limit() {
        let plugin: RateLimiting = plugin(json!({"minute": 9}));
        for (address, remaining) in [
            ("2001:db8::1", "8"),
            ("2001:db8::2:0:0:1", "7"),
            ("2001:db8:0:1::1", "8"),
            ("192.0.2.1", "8"),
            ("::ffff:192.0.2.1", "7"),
            ("192.0.2.2", "8"),
        ] {
            let mut x = at(0, &[]);
            x.client.ip = address.parse().expect("an address");
            let headers = ask(&plugin, &mut x).unwrap();
            assert_eq!(
                values(&headers, "RateLimit-Remaining"),
                [remaining],
                "{address}"
            );
        }
    }

    #[test]
    fn refuses_configurations_in_kongs_words() {
        assert_eq!(
            rejected_config::<RateLimiting>(json!({})),
            json!({"@entity": ["at least one of these fields must be non-empty: 'config.second', \
                'config.minute', 'config.hour', 'config.day', 'config.month', 'config.year'"]})
        );
        assert_eq!(
            rejected_config::<RateLimiting>(json!({"second": 10, "minute": 5})),
            json!({"config": "The limit for minute(5.0) cannot be lower than the limit for \
                second(10.0)"})
        );
        assert_eq!(
            rejected_config::<RateLimiting>(json!({"minute": 5, "limit_by": "header"})),
            json!({"@entity": ["failed conditional validation given value of field \
                'config.limit_by'"], "config": {"header_name": "required field missing"}})
        );
        assert_eq!(
            rejected_config::<RateLimiting>(json!({"minute": 5, "policy": "redis"})),
            json!({"@entity": ["failed conditional validation given value of field \
                'config.policy'"], "config": {"redis": {"host": "required field missing"}}})
        );
        assert_eq!(
            rejected_config::<RateLimiting>(json!({"minute": 5, "sync_rate": 1})),
            json!({"config": "sync_rate can only be used with the redis policy"})
        );
        assert_eq!(
            rejected_config::<RateLimiting>(json!({"minute": 0})),
            json!({"config": {"minute": "value must be greater than 0"}})
        );
    }
}
