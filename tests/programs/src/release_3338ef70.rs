//! Plugins for the release 3338ef70. This file is frozen.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use schema::types::{ForeignKey, Id, Tags};
use schema::{Check, Entity, EntityType, Record, RecordType, Violations};
use serde::Deserialize;
use troop::http::Method;
use troop::kit::auth::{
    AuthFailure, AuthenticatedClient, already_authenticated, finish_authentication,
};
use troop::kit::cache::caching::{CacheHeaders, CachePolicy};
use troop::kit::cache::{Cache, CacheStorage, ResponseCaching};
use troop::kit::media_type::MediaType;
use troop::model::{Consumer, Route, Service};
use troop::plugin::{Env, Exchange, PhaseResult, Phases, Plugin, Purpose, Reply, Scopes, Services};
use troop::services::counters::{Moment, Period, Salt, TakeResult};
use troop::settings::Settings;
use troop::snapshot::Snapshot;

pub fn add_plugins() {
    troop::plugins::add::<Badge>();
    troop::plugins::add::<Limit>();
    troop::plugins::add::<Remember>();
    troop::plugins::add::<Sign>();

    // Building a schema runs the code that its attributes stand for.
    let _ = BadgeCredential::entity();
    let _ = ReaderConfig::record();
}

// Plugins keep these types in their state, or pass them to other threads.
const _: [fn(); 10] = [
    is_send_and_sync::<Consumer>,
    is_send_and_sync::<Env>,
    is_send_and_sync::<ResponseCaching>,
    is_send_and_sync::<Route>,
    is_send_and_sync::<Salt>,
    is_send_and_sync::<Service>,
    is_send_and_sync::<Services>,
    is_send_and_sync::<Settings>,
    is_send_and_sync::<Snapshot>,
    is_send_and_sync::<Violations>,
];

fn is_send_and_sync<T: Send + Sync>() {}

/// A credential, with the common attributes of entities.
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

/// A configuration, with the common attributes of records.
#[derive(Clone, Debug, Deserialize, Record)]
#[record(check(Check::mutually_required(&["username", "password"])))]
#[record(important(&["username"]))]
#[allow(dead_code, reason = "only the schema is used")]
struct ReaderConfig {
    /// The user of the badge reader.
    #[field(len_min(1))]
    username: Option<String>,
    /// The password of that user.
    #[field(referenceable, encrypted)]
    password: Option<String>,
    /// How long to wait, in milliseconds.
    #[field(default = 5000, between(0, 2147483646))]
    timeout: u32,
    /// How attempts are counted.
    #[field(default = "sliding", one_of(&["fixed", "sliding"]))]
    window_type: String,
    /// The methods that need no badge.
    #[field(optional, default = [], elements(|method| method.one_of(&["GET", "HEAD"])))]
    open_methods: Vec<String>,
    /// Whether to remove the badge from requests.
    #[field(default = false)]
    hide_credentials: bool,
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
    const NAME: &'static str = "badge-3338ef70";
    const PRIORITY: i32 = 1242;
    const PHASES: Phases = Phases::ACCESS;
    const SCOPES: Scopes = Scopes::NO_CONSUMER;
    const PURPOSE: Purpose = Purpose::Authentication("badge");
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
    const NAME: &'static str = "limit-3338ef70";
    const PRIORITY: i32 = 922;
    const PHASES: Phases = Phases::ACCESS;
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
    const NAME: &'static str = "remember-3338ef70";
    const PRIORITY: i32 = 112;
    const PHASES: Phases = Phases::ACCESS
        .or(Phases::HEADER_FILTER)
        .or(Phases::BODY_FILTER);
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

/// Appends a text to successful responses.
struct Sign(SignConfig);

#[derive(Clone, Debug, Deserialize, Record)]
struct SignConfig {
    /// The text to append.
    text: String,
}

impl Plugin for Sign {
    const NAME: &'static str = "sign-3338ef70";
    const PRIORITY: i32 = 52;
    const PHASES: Phases = Phases::HEADER_FILTER.or(Phases::BODY_FILTER);
    type Config = SignConfig;

    fn new(config: SignConfig, _: &Env) -> Result<Self, Violations> {
        Ok(Self(config))
    }

    fn header_filter(&self, x: &mut Exchange) {
        if x.response.status == 200 {
            x.response.body_will_change();
        }
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
        if last && x.response.status == 200 {
            *chunk = Bytes::from([&chunk[..], self.0.text.as_bytes()].concat());
        }
    }
}
