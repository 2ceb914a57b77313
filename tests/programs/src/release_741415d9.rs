//! Plugins for the release 741415d9. This file is frozen.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use schema::{Record, Violations};
use serde::Deserialize;
use troop::http::Headers;
use troop::kit::auth::{AuthFailure, AuthenticatedClient, finish_authentication};
use troop::kit::cache::response::CacheStatus;
use troop::kit::cache::{Cache, CacheKey, CacheStorage, CachedResponse, FetchGuard, LockKey};
use troop::model::Consumer;
use troop::plugin::inner::{
    InnerError, InnerResult, InnerRouting, InnerSender, PluginRoute, RouteHandle,
};
use troop::plugin::{
    Env, Exchange, Instance, PhaseResult, Phases, Plugin, Reply, RequestState, Services,
};
use troop::services::counters::{Counters, Moment, Period, Salt};

pub fn add_plugins() {
    troop::plugins::add::<Badge>();
    troop::plugins::add::<Limit>();
    troop::plugins::add::<Remember>();
    troop::plugins::add::<Sign>();
}

/// Authenticates the consumer whose `custom_id` is in a header.
struct Badge {
    header: String,
    services: Arc<Services>,
}

#[derive(Clone, Debug, Deserialize, Record)]
struct BadgeConfig {
    /// The header with the badge.
    header: String,
}

impl Plugin for Badge {
    const NAME: &'static str = "badge-741415d9";
    const PRIORITY: i32 = 1241;
    const PHASES: Phases = Phases::ACCESS;
    type Config = BadgeConfig;

    fn new(config: BadgeConfig, env: &Env) -> Result<Self, Violations> {
        Ok(Self {
            header: config.header,
            services: Arc::clone(&env.services),
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let badge = x.request.headers.get_str(&self.header);
        let consumer = badge.and_then(|badge| x.configuration.find::<Consumer>("custom_id", badge));
        let outcome = match consumer {
            Some(consumer) => Ok(AuthenticatedClient::of(
                x,
                consumer.id,
                consumer.id,
                "badge",
            )?),
            None => Err(AuthFailure::Rejected(Reply::error(401, "no valid badge"))),
        };

        finish_authentication(x, &self.services, None, &Arc::default(), outcome)
    }
}

/// Limits the requests for each path in a year.
struct Limit {
    requests: u32,
    counters: Arc<Counters>,
    salt: Salt,
}

#[derive(Clone, Debug, Deserialize, Record)]
struct LimitConfig {
    /// The number of requests that pass.
    requests: u32,
}

impl Plugin for Limit {
    const NAME: &'static str = "limit-741415d9";
    const PRIORITY: i32 = 921;
    const PHASES: Phases = Phases::ACCESS;
    type Config = LimitConfig;

    fn new(config: LimitConfig, env: &Env) -> Result<Self, Violations> {
        Ok(Self {
            requests: config.requests,
            counters: Arc::clone(&env.services.counters),
            salt: Salt::new(&[env.id.as_bytes()]),
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let key = self.salt.key(&[x.path.as_bytes()]);
        let now = Moment::from(SystemTime::now());

        self.counters.add_to(key, Period::Year, 1, now);
        if self.counters.read(key, now)[Period::Year as usize] > i64::from(self.requests) {
            return Err(Reply::error(429, "too many requests"));
        }
        Ok(())
    }
}

/// Caches one successful response for all requests.
struct Remember {
    ttl: u64,
    key: LockKey,
    storage: CacheStorage,
    fetch: RequestState<(FetchGuard, Vec<u8>)>,
}

#[derive(Clone, Debug, Deserialize, Record)]
struct RememberConfig {
    /// How long a response is cached, in seconds.
    ttl: u64,
}

impl Plugin for Remember {
    const NAME: &'static str = "remember-741415d9";
    const PRIORITY: i32 = 111;
    const PHASES: Phases = Phases::ACCESS.or(Phases::BODY_FILTER);
    type Config = RememberConfig;

    fn new(config: RememberConfig, env: &Env) -> Result<Self, Violations> {
        let mut key = CacheKey([0; 32]);
        key.0[..16].copy_from_slice(env.id.as_bytes());

        Ok(Self {
            ttl: config.ttl,
            key: LockKey {
                plugin: env.id,
                response: key,
            },
            storage: CacheStorage::Memory(Cache::of(&env.services)),
            fetch: RequestState::new(env.id),
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let now = Moment::from(SystemTime::now());
        if let Ok(Some(hit)) = self.storage.find(&self.key.response, now).await {
            return Err(Reply::bytes(hit.status, "text/plain", hit.body.clone()));
        }

        let guard = self.storage.local().locks.unshared(self.key);
        self.fetch.set(x, (guard, Vec::new()));
        Ok(())
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        if let Some((_, body)) = self.fetch.get(x) {
            body.extend_from_slice(chunk);
        }

        if last && let Some(fetch) = self.fetch.take(x) {
            let (guard, body) = *fetch;
            let now = Moment::from(SystemTime::now());
            let response = CachedResponse {
                status: x.response.status,
                headers: Headers::new(),
                body: Bytes::from(body),
                stored: now,
                ttl: self.ttl,
                expires: Moment(now.0 + self.ttl * 1000),
                fetched_as: CacheStatus::Miss,
                vary: None,
            };
            if response.status != 200 {
                return guard.not_cacheable(now);
            }

            let key = self.key.response;
            self.storage.store(key, response, self.storage.epoch(&key));
            guard.done();
        }
    }
}

/// Appends a text to responses.
struct Sign(SignConfig);

#[derive(Clone, Debug, Deserialize, Record)]
struct SignConfig {
    /// The text to append.
    text: String,
}

impl Plugin for Sign {
    const NAME: &'static str = "sign-741415d9";
    const PRIORITY: i32 = 51;
    const PHASES: Phases = Phases::BODY_FILTER;
    const CHANGES_BODY: bool = true;
    type Config = SignConfig;

    fn new(config: SignConfig, _: &Env) -> Result<Self, Violations> {
        Ok(Self(config))
    }

    fn body_filter(&self, _: &mut Exchange, chunk: &mut Bytes, last: bool) {
        if last {
            *chunk = Bytes::from([&chunk[..], self.0.text.as_bytes()].concat());
        }
    }
}

/// An engine without routes, such as a program's unit tests would use.
#[allow(dead_code, reason = "it shows which methods a sender had to implement")]
struct NoRoutes;

impl InnerSender for NoRoutes {
    fn routes_with(&self, _: &Exchange, _: &str) -> Vec<PluginRoute> {
        Vec::new()
    }

    fn later_plugins(&self, _: &Exchange, _: &RouteHandle) -> Vec<Instance> {
        Vec::new()
    }

    fn prepare(&self, parent: &Exchange) -> Box<Exchange> {
        Box::new(Exchange::empty(Arc::clone(&parent.configuration)))
    }

    fn send<'a>(
        self: Rc<Self>,
        _: &'a Exchange,
        _: Box<Exchange>,
        _: &'a RouteHandle,
        _: InnerRouting,
    ) -> Pin<Box<dyn Future<Output = InnerResult> + 'a>> {
        Box::pin(async { Err(InnerError::OtherRoute) })
    }
}
