//! Plugins for the release 008ec616. This file is frozen.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use schema::{Record, Violations};
use serde::Deserialize;
use troop::http::Headers;
use troop::kit::auth::{AuthenticatedClient, authenticate};
use troop::kit::cache::response::CacheStatus;
use troop::kit::cache::{Cache, CacheKey, CachedResponse};
use troop::model::Consumer;
use troop::plugin::{Env, Exchange, PhaseResult, Phases, Plugin, Reply, RequestState};
use troop::services::counters::Moment;

pub fn add_plugins() {
    troop::plugins::add::<Badge>();
    troop::plugins::add::<Limit>();
    troop::plugins::add::<Remember>();
    troop::plugins::add::<Sign>();
}

/// Authenticates the consumer whose `custom_id` is in a header.
struct Badge {
    header: String,
}

#[derive(Clone, Debug, Deserialize, Record)]
struct BadgeConfig {
    /// The header with the badge.
    header: String,
}

impl Plugin for Badge {
    const NAME: &'static str = "badge-008ec616";
    const PRIORITY: i32 = 1240;
    const PHASES: Phases = Phases::ACCESS;
    type Config = BadgeConfig;

    fn new(config: BadgeConfig, _: &Env) -> Result<Self, Violations> {
        Ok(Self {
            header: config.header,
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let badge = x.request.headers.get_str(&self.header);
        let consumer = badge.and_then(|badge| x.configuration.find::<Consumer>("custom_id", badge));
        let consumer = consumer.ok_or_else(|| Reply::error(401, "no valid badge"))?;

        let client = AuthenticatedClient::of(x, consumer.id, consumer.id, "badge")?;
        authenticate(x, client);
        Ok(())
    }
}

/// Limits the total number of requests.
struct Limit {
    requests: u32,
    seen: AtomicU32,
}

#[derive(Clone, Debug, Deserialize, Record)]
struct LimitConfig {
    /// The number of requests that pass.
    requests: u32,
}

impl Plugin for Limit {
    const NAME: &'static str = "limit-008ec616";
    const PRIORITY: i32 = 920;
    const PHASES: Phases = Phases::ACCESS;
    type Config = LimitConfig;

    fn new(config: LimitConfig, _: &Env) -> Result<Self, Violations> {
        Ok(Self {
            requests: config.requests,
            seen: AtomicU32::new(0),
        })
    }

    async fn access(&self, _: &mut Exchange) -> PhaseResult {
        if self.seen.fetch_add(1, Ordering::Relaxed) >= self.requests {
            return Err(Reply::error(429, "too many requests"));
        }
        Ok(())
    }
}

/// Caches one response for all requests.
struct Remember {
    ttl: u64,
    key: CacheKey,
    cache: Arc<Cache>,
    body: RequestState<Vec<u8>>,
}

#[derive(Clone, Debug, Deserialize, Record)]
struct RememberConfig {
    /// How long a response is cached, in seconds.
    ttl: u64,
}

impl Plugin for Remember {
    const NAME: &'static str = "remember-008ec616";
    const PRIORITY: i32 = 110;
    const PHASES: Phases = Phases::ACCESS.or(Phases::BODY_FILTER);
    type Config = RememberConfig;

    fn new(config: RememberConfig, env: &Env) -> Result<Self, Violations> {
        let mut key = CacheKey([0; 32]);
        key.0[..16].copy_from_slice(env.id.as_bytes());

        Ok(Self {
            ttl: config.ttl,
            key,
            cache: Cache::of(&env.services),
            body: RequestState::new(env.id),
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        if let Some(hit) = self.cache.memory.find(&self.key, SystemTime::now().into()) {
            return Err(Reply::bytes(hit.status, "text/plain", hit.body.clone()));
        }

        self.body.set(x, Vec::new());
        Ok(())
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        if let Some(body) = self.body.get(x) {
            body.extend_from_slice(chunk);
        }

        if last && let Some(body) = self.body.take(x) {
            let now = Moment::from(SystemTime::now());
            let response = CachedResponse {
                status: x.response.status,
                headers: Headers::new(),
                body: Bytes::from(*body),
                stored: now,
                ttl: self.ttl,
                expires: Moment(now.0 + self.ttl * 1000),
                fetched_as: CacheStatus::Miss,
                vary: None,
            };
            let memory = &self.cache.memory;
            memory.store(self.key, Arc::new(response), memory.epoch(&self.key));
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
    const NAME: &'static str = "sign-008ec616";
    const PRIORITY: i32 = 50;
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
