//! Reports the problems of objects as Events, and in the log.
//!
//! An Event's name derives from its problem. So when a new leader reports a problem again, the API
//! server rejects the Event as a duplicate.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::api::collection_path;
use super::cache::AppliedObjects;
use super::leader::{CONCURRENT_REQUESTS, LeaderTerm};
use crate::Problem;

/// How long a problem must last to be reported. While a manifest is applied, an Ingress often
/// arrives just before its Service.
const GRACE: Duration = Duration::from_secs(1);
/// When a lasting problem is reported again. By default, Kubernetes deletes Events after an hour.
const REPEAT_AFTER: Duration = Duration::from_secs(65 * 60);
/// Maximum length of a message, in bytes.
const MAX_MESSAGE: usize = 1_024;

/// Problems with the UID of their object, and when each is reported next.
type EventSchedule = BTreeMap<(Problem, String), Instant>;

/// Reports problems as they appear. It never returns.
pub async fn report(term: &LeaderTerm<'_>) {
    let mut news = term.news.subscribe();
    let mut schedule = EventSchedule::new();
    let mut scheduled: Option<Rc<AppliedObjects>> = None;

    loop {
        // The sender lives as long as the term, and both results mean that it is time to look.
        let _ = match schedule.values().min() {
            Some(due) => timeout_at(*due, news.changed()).await,
            None => Ok(news.changed().await),
        };

        let applied = term.cache.borrow().applied.clone();
        if let Some(applied) = applied
            && scheduled
                .as_ref()
                .is_none_or(|known| !Rc::ptr_eq(known, &applied))
        {
            schedule = reschedule(term, &applied.problems, &schedule);
            scheduled = Some(applied);
        }

        let now = Instant::now();
        let due = schedule.iter_mut().filter(|(_, due)| **due <= now);
        let sent =
            stream::iter(due).for_each_concurrent(CONCURRENT_REQUESTS, |(key, due)| async move {
                let pause = send(term, &key.0, &key.1).await;
                *due = Instant::now() + pause;
            });
        sent.await;
    }
}

/// The schedule of the current problems. Those that are known keep their times.
fn reschedule(term: &LeaderTerm<'_>, problems: &[Problem], known: &EventSchedule) -> EventSchedule {
    let cache = term.cache.borrow();
    let first_report = Instant::now() + GRACE;

    let entries = problems.iter().map(|problem| {
        let uid = cache
            .objects
            .get(&problem.object)
            .map(|object| object.uid.clone());
        let key = (problem.clone(), uid.unwrap_or_default());
        let due = known.get(&key).copied().unwrap_or(first_report);
        (key, due)
    });
    entries.collect()
}

/// Creates the Event of a problem. Returns when to do so again.
async fn send(term: &LeaderTerm<'_>, problem: &Problem, uid: &str) -> Duration {
    let (context, object) = (term.context, &problem.object);
    let reason = problem.reason.name();
    tracing::warn!(%object, reason, %problem, "problem in a Kubernetes object");

    // Kubernetes expects the Events of cluster-wide objects in this namespace.
    let namespace = if object.namespace.is_empty() {
        "default"
    } else {
        &object.namespace
    };
    let path = collection_path("v1", namespace, "events");
    let event = event(problem, uid, &context.options.controller);

    match context.api.write(Method::POST, &path, &event).await {
        Err(error) if error.status() != Some(409) => {
            tracing::warn!(%object, %error, "cannot create an Event; will retry");
            if error.is_temporary() {
                context.retry_pause()
            } else {
                REPEAT_AFTER
            }
        }
        _ => REPEAT_AFTER,
    }
}

fn event(problem: &Problem, uid: &str, controller: &str) -> Value {
    let (object, now) = (&problem.object, Time(Timestamp::now()));
    let mut message = problem.to_string();
    let identity = format!("{controller} {object} {uid} {message}");
    let name = format!(
        "troop.{}",
        Uuid::new_v5(&Uuid::NAMESPACE_OID, identity.as_bytes())
    );
    message.truncate(message.floor_char_boundary(MAX_MESSAGE));

    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name},
        "involvedObject": {
            "apiVersion": object.kind.api_version(),
            "kind": object.kind.name(),
            "namespace": object.namespace,
            "name": object.name,
            "uid": uid,
        },
        "type": "Warning",
        "reason": problem.reason.name(),
        "message": message,
        "source": {"component": "troop"},
        "reportingComponent": controller,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    })
}
