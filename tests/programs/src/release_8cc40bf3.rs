//! Plugins for the release 8cc40bf3. This file is frozen.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use schema::types::{ForeignKey, Id, Tags};
use schema::{Entity, EntitySchema, EntityType, Record, Violations};
use serde::Deserialize;
use troop::http::Method;
use troop::kit::auth::{
    AuthFailure, AuthenticatedClient, already_authenticated, finish_authentication,
};
use troop::kit::cache::caching::{CacheHeaders, CachePolicy};
use troop::kit::cache::{Cache, CacheStorage, ResponseCaching};
use troop::kit::json::{canonical, quoted, unquoted};
use troop::kit::media_type::MediaType;
use troop::model::Consumer;
use troop::plugin::reply::FailureKind;
use troop::plugin::{
    Env, Exchange, PhaseResult, Phases, Plugin, PluginProperties, Purpose, Reply, Scopes, Services,
};
use troop::services::counters::{Moment, Period, Salt, TakeResult};

pub fn add_plugins() {
    troop::plugins::add::<Badge>();
    troop::plugins::add::<Limit>();
    troop::plugins::add::<Remember>();
    troop::plugins::add::<Sign>();
}

// Plugins keep these types in their state, or pass them to other threads.
const _: [fn(); 2] = [
    is_send_and_sync::<FailureKind>,
    is_send_and_sync::<PluginProperties>,
];

fn is_send_and_sync<T: Send + Sync>() {}

/// A badge that belongs to a consumer.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "badge_credentials",
    endpoint_key = "key",
    cache_key = &["key"],
    admin_name = "badges",
    nested_name = "badge",
    ttl,
)]
#[entity(noun = "badge")]
#[record(important(&["key"]))]
struct BadgeCredential {
    #[field(auto)]
    id: Id,
    #[field(auto, timestamp)]
    created_at: i64,
    #[field(parent("consumers"), cascade)]
    consumer: ForeignKey,
    #[field(optional, auto, unique, sensitive)]
    key: String,
    tags: Option<Tags>,
}

/// Authenticates the consumer whose stored badge or `custom_id` is in a header.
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
    const NAME: &'static str = "badge-8cc40bf3";
    const PRIORITY: i32 = 1243;
    const PHASES: Phases = Phases::ACCESS;
    const SCOPES: Scopes = Scopes::NO_CONSUMER;
    const PURPOSE: Purpose = Purpose::Authentication("badge");
    const ENTITIES: &'static [fn() -> &'static EntitySchema] = &[BadgeCredential::entity];
    const PROPERTIES: PluginProperties = PluginProperties::new()
        .copyable()
        .with_credential(BadgeCredential::entity, &["key"])
        .denying_no_groups();
    type Config = BadgeConfig;

    fn new(config: BadgeConfig, env: &Env) -> Result<Self, Violations> {
        Ok(Self {
            header: config.header,
            services: Arc::clone(&env.services),
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        if already_authenticated(x, None, &[]) {
            return Ok(());
        }

        let badge = x.request.headers.get_str(&self.header);
        let consumer =
            badge.and_then(
                |badge| match x.configuration.find::<BadgeCredential>("key", badge) {
                    Some(stored) => x.configuration.get::<Consumer>(stored.consumer.id),
                    None => x.configuration.find::<Consumer>("custom_id", badge),
                },
            );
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

/// Limits the requests of each consumer in a year.
struct Limit {
    requests: u32,
    services: Arc<Services>,
    salt: Salt,
}

#[derive(Clone, Debug, Deserialize, Record)]
struct LimitConfig {
    /// The number of requests that pass.
    requests: u32,
}

impl Plugin for Limit {
    const NAME: &'static str = "limit-8cc40bf3";
    const PRIORITY: i32 = 923;
    const PHASES: Phases = Phases::ACCESS;
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable();
    type Config = LimitConfig;

    fn new(config: LimitConfig, env: &Env) -> Result<Self, Violations> {
        Ok(Self {
            requests: config.requests,
            services: Arc::clone(&env.services),
            salt: Salt::new(&[env.id.as_bytes()]),
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let consumer = x
            .authenticated
            .consumer
            .as_ref()
            .map(|consumer| consumer.id);
        let key = self.salt.key(&[consumer.unwrap_or_default().as_bytes()]);
        let mut limits = [None; 6];
        limits[Period::Year as usize] = Some(f64::from(self.requests));

        let now = Moment::from(SystemTime::now());
        let TakeResult { before, counted } = self.services.counters.take(key, &limits, now);
        if !counted {
            let used = before[Period::Year as usize].to_string();
            return Err(Reply::error(429, "too many requests").header("X-Used", used));
        }
        Ok(())
    }
}

/// Caches text, with the code of `proxy-cache`.
struct Remember(ResponseCaching);

#[derive(Clone, Debug, Deserialize, Record)]
struct RememberConfig {
    /// How long a response is cached, in seconds.
    ttl: u64,
}

impl Plugin for Remember {
    const NAME: &'static str = "remember-8cc40bf3";
    const PRIORITY: i32 = 113;
    const PHASES: Phases = Phases::ACCESS
        .or(Phases::HEADER_FILTER)
        .or(Phases::BODY_FILTER);
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable();
    type Config = RememberConfig;

    fn new(config: RememberConfig, env: &Env) -> Result<Self, Violations> {
        let policy = CachePolicy {
            methods: vec![Method::Get],
            statuses: vec![200],
            content_types: MediaType::parse("text/plain").into_iter().collect(),
            ttl: config.ttl,
            storage_ttl: None,
            cache_control: false,
            ignored: Default::default(),
            bypass_on_error: true,
            is_cacheable_body: |_, _| true,
            key: Default::default(),
            shown: CacheHeaders {
                age: true,
                status: true,
                key: false,
            },
        };

        let storage = CacheStorage::Memory(Cache::of(&env.services));
        let caching = ResponseCaching::new(policy, storage, env);
        Ok(Self(
            caching.with_serve_stale(true).with_lock_timeout(Some(5000)),
        ))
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

/// Appends a text to successful responses, and says in a header if the upstream was unreachable.
struct Sign(SignConfig);

#[derive(Clone, Debug, Deserialize, Record)]
struct SignConfig {
    /// The text to append.
    text: String,
}

impl Plugin for Sign {
    const NAME: &'static str = "sign-8cc40bf3";
    const PRIORITY: i32 = 53;
    const PHASES: Phases = Phases::HEADER_FILTER.or(Phases::BODY_FILTER);
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable();
    type Config = SignConfig;

    fn new(config: SignConfig, _: &Env) -> Result<Self, Violations> {
        // The text stays the same on its way through JSON.
        let json = canonical(&quoted(&config.text)).unwrap_or_default();
        let text = unquoted(&json).unwrap_or_default().into_owned();
        Ok(Self(SignConfig { text }))
    }

    fn header_filter(&self, x: &mut Exchange) {
        if x.response.status == 200 {
            x.response.body_will_change();
        }
        if x.failure() == Some(FailureKind::Connect) {
            x.response.headers.set("X-Unreachable", "yes");
        }
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        if last && x.response.status == 200 {
            *chunk = Bytes::from([&chunk[..], self.0.text.as_bytes()].concat());
        }
    }
}
