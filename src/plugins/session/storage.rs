//! Stores sessions with the configuration (`storage = kong`).
//!
//! Sessions start when response headers are sent, which can't wait for a write. Therefore, new
//! sessions are kept in memory until a background task has written them.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use schema::types::Id;
use schema::{Entity, EntityType, Object, Value, json};
use serde::Deserialize;
use tokio::sync::Notify;
use uuid::Uuid;

use super::SessionIdentity;
use crate::plugin::{Exchange, Reply, Services};
use crate::services::entities::{EntityChange, EntityError};

/// Maximum number of sessions that are not written yet.
const MAX_PENDING: usize = 10_000;
/// Maximum number of sessions that a credential starts on a node within their lifetime.
pub const MAX_STARTED: u32 = 1000;
/// Maximum number of credentials whose sessions are counted.
const MAX_CREDENTIALS: NonZeroUsize = NonZeroUsize::new(100_000).expect("not zero");

/// A session of a browser.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "sessions",
    endpoint_key = "session_id",
    cache_key = &["session_id"],
    ttl,
    not_exported,
)]
pub struct StoredSession {
    #[field(auto)]
    pub id: Id,
    #[field(unique)]
    pub session_id: String,
    /// Unix timestamp in seconds.
    pub expires: Option<i64>,
    /// Encrypted.
    pub data: Option<String>,
    #[field(auto, timestamp)]
    pub created_at: i64,
}

/// A session to be written.
#[derive(Clone, Debug)]
pub struct NewSession {
    pub data: String,
    /// Unix time.
    pub now: Duration,
    /// In seconds.
    pub ttl: f64,
    /// ID of the session that this one replaces, and for how many seconds that is still accepted.
    pub replaces: Option<(String, f64)>,
}

/// New sessions, by ID. Shared by all configurations of the plugin.
pub struct PendingSessions {
    sessions: Mutex<HashMap<String, NewSession>>,
    added: Notify,
    /// By consumer and credential: until when sessions are counted, and how many have started.
    started: Mutex<LruCache<(Uuid, String), (Duration, u32)>>,
}

impl PendingSessions {
    pub fn of(services: &Services) -> Arc<Self> {
        services.shared.get(|| Self {
            sessions: Mutex::default(),
            added: Notify::new(),
            started: Mutex::new(LruCache::sparse(MAX_CREDENTIALS)),
        })
    }

    /// Counts a new session. `false` if the credential has started too many: a client that ignores
    /// cookies would fill the store.
    pub(super) fn admit(
        &self,
        identity: &SessionIdentity,
        now: Duration,
        lifetime: Duration,
    ) -> bool {
        let key = (identity.consumer, identity.credential.clone());
        let mut started = self.started.lock();
        let (end, count) = started.get_or_insert_mut(key, || (now + lifetime, 0));
        if now >= *end {
            (*end, *count) = (now + lifetime, 0);
        }
        *count = count.saturating_add(1);
        let count = *count;
        drop(started);
        if count == MAX_STARTED + 1 {
            tracing::warn!(
                consumer = %identity.consumer,
                limit = MAX_STARTED,
                "no more sessions for a credential that has started too many"
            );
        }
        count <= MAX_STARTED
    }

    pub fn add(&self, id: String, session: NewSession) {
        let mut sessions = self.sessions.lock();
        if sessions.len() >= MAX_PENDING {
            drop(sessions);
            tracing::warn!("session not stored: too many sessions are waiting to be written");
            return;
        }
        sessions.insert(id, session);
        drop(sessions);
        self.added.notify_one();
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.sessions.lock().is_empty()
    }

    /// The data of a session.
    pub fn find(&self, x: &Exchange, id: &str) -> Option<String> {
        match x.configuration.find::<StoredSession>("session_id", id) {
            Some(stored) => stored.data.clone(),
            None => Some(self.sessions.lock().get(id)?.data.clone()),
        }
    }

    /// Whether a session exists now, not only when a request has started.
    pub fn exists(&self, services: &Services, id: &str) -> bool {
        // in this order, as it may just have been written
        let is_pending = self.sessions.lock().contains_key(id);
        is_pending
            || services.configuration.load().is_some_and(|configuration| {
                configuration
                    .find::<StoredSession>("session_id", id)
                    .is_some()
            })
    }

    /// Deletes a session. `Err` is the response if that fails.
    pub async fn delete(&self, x: &Exchange, services: &Services, id: &str) -> Result<(), Reply> {
        self.sessions.lock().remove(id);
        let Some(stored) = x.configuration.find::<StoredSession>("session_id", id) else {
            return Ok(());
        };
        let deleted = delete(services, &stored).await;
        deleted.map_err(|_| not_ended())
    }

    /// Stores that a login has ended, for `ttl` seconds. `Err` is the response if that fails.
    pub async fn add_logout(
        &self,
        x: &Exchange,
        services: &Services,
        id: &str,
        ttl: f64,
    ) -> Result<(), Reply> {
        let mut fields = lifetime(x.timing.unix_time(), ttl);
        fields.insert("session_id".to_owned(), id.into());
        let change = EntityChange::Create {
            entity: StoredSession::entity(),
            fields,
        };
        match services.entities.change(vec![change], None).await {
            // another request can have done it at the same time
            Err(error) if !self.exists(services, id) => {
                tracing::error!(%error, "cannot store logout");
                Err(not_ended())
            }
            _ => Ok(()),
        }
    }
}

fn not_ended() -> Reply {
    Reply::error(503, "The session can't be ended at the moment")
}

async fn delete(services: &Services, session: &StoredSession) -> Result<(), EntityError> {
    let change = EntityChange::Delete {
        entity: StoredSession::entity(),
        id: session.id,
    };
    match services.entities.change(vec![change], None).await {
        Ok(()) | Err(EntityError::Missing) => Ok(()),
        Err(error) => {
            tracing::error!(%error, "cannot delete session");
            Err(error)
        }
    }
}

/// Writes new sessions, many at once.
pub async fn write_sessions(services: Arc<Services>) {
    let pending = PendingSessions::of(&services);
    loop {
        pending.added.notified().await;
        let batch: Vec<_> = pending
            .sessions
            .lock()
            .iter()
            .map(|(id, session)| (id.clone(), session.clone()))
            .collect();
        if !batch.is_empty() {
            write_batch(&services, &pending, batch).await;
        }
    }
}

async fn write_batch(
    services: &Services,
    pending: &PendingSessions,
    batch: Vec<(String, NewSession)>,
) {
    let changes = batch
        .iter()
        .map(|(id, session)| EntityChange::Create {
            entity: StoredSession::entity(),
            fields: fields(id, session),
        })
        .collect();
    let written = services.entities.change(changes, None).await;
    if let Err(error) = &written {
        tracing::error!(%error, sessions = batch.len(), "cannot store sessions");
    }
    for (id, session) in batch {
        let was_ended = pending.sessions.lock().remove(&id).is_none();
        if written.is_err() {
            continue;
        }
        if was_ended {
            // the client has logged out meanwhile
            end(services, &id, 0.0, session.now).await;
        }
        if let Some((old, ttl)) = session.replaces {
            end(services, &old, ttl, session.now).await;
        }
    }
}

fn fields(id: &str, session: &NewSession) -> Object {
    let mut fields = lifetime(session.now, session.ttl);
    fields.insert("session_id".to_owned(), id.into());
    fields.insert("data".to_owned(), session.data.as_str().into());
    fields
}

/// Fields with the end of a session. 0 is unlimited.
fn lifetime(now: Duration, ttl: f64) -> Object {
    let end = (now.as_secs_f64() + ttl) as i64;
    let expires = if ttl > 0.0 { json!(end) } else { Value::Null };
    Object::from_iter([
        ("expires".to_owned(), expires),
        ("ttl".to_owned(), ttl.into()),
    ])
}

/// Ends a session after `ttl` seconds.
async fn end(services: &Services, id: &str, ttl: f64, now: Duration) {
    let configuration = services.configuration.load();
    let found = configuration
        .as_ref()
        .and_then(|configuration| configuration.find::<StoredSession>("session_id", id));
    let Some(session) = found else { return };
    if ttl <= 0.0 {
        // an error was logged
        let _ = delete(services, &session).await;
        return;
    }
    let change = EntityChange::Update {
        entity: StoredSession::entity(),
        id: session.id,
        fields: lifetime(now, ttl),
    };
    match services.entities.change(vec![change], None).await {
        Ok(()) | Err(EntityError::Missing) => {}
        Err(error) => tracing::error!(%error, "cannot shorten session"),
    }
}
