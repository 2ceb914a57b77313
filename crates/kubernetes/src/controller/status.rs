//! Writes the address of Ingresses, the condition `Programmed` of plugins, consumers and their
//! groups, and the status of the objects of Gateway API.
//!
//! A status is only written after the configuration, and only if it differs. It is left as it is
//! when the leader changes or stops.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ahash::RandomState;
use futures_util::{StreamExt, stream};
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::api::{ApiError, collection_path, items, object_path, with_version};
use super::barrier;
use super::cache::{AppliedObjects, ObjectCache, ObservedStatus};
use super::gateway_status::{Readiness, StatusMerger};
use super::leader::{CONCURRENT_REQUESTS, LeaderTerm};
use super::watch::{self, WatchEvent, WatchedCollection};
use crate::{Kind, ObjectRef};

/// The pause between two rounds, each of which looks at all objects.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The same status is written at most this often. Otherwise, Troop and another controller that
/// claims the object would overwrite each other as fast as they can.
const REPEAT_PAUSE: Duration = Duration::from_secs(60);
/// Maximum number of writes in a round. Preparing thousands at once would delay the configuration,
/// and they would be outdated before they are sent.
const MAX_ROUND: usize = 100;

/// Keeps the status of objects up to date. It never returns.
pub async fn report(term: &LeaderTerm<'_>) {
    let mut writer = StatusWriter::default();
    tokio::join!(
        follow_addresses(term),
        barrier::follow(term),
        writer.run(term)
    );
}

/// Finds the addresses that Ingresses show, and whether the proxy's Service hides those of clients.
async fn follow_addresses(term: &LeaderTerm<'_>) {
    let context = term.context;
    let publish = |addresses: Vec<&str>| {
        let entries = addresses
            .into_iter()
            .map(|address| match address.parse::<IpAddr>() {
                Ok(ip) => json!({"ip": ip}),
                Err(_) => json!({"hostname": address}),
            });
        term.cache.borrow_mut().addresses = Some(entries.collect());
        term.news.send_replace(());
    };

    if !context.publish_addresses.is_empty() {
        publish(
            context
                .publish_addresses
                .iter()
                .map(String::as_str)
                .collect(),
        );
    }
    let Some(name) = &context.publish_service else {
        return;
    };

    let collection = WatchedCollection {
        path: collection_path("v1", &context.options.own_namespace, "services"),
        field_selector: format!("metadata.name={name}"),
        ..WatchedCollection::default()
    };
    // Ingresses keep the last address while the Service is gone, as DNS records may depend on it.
    let apply = |event: WatchEvent<'_>| match event {
        WatchEvent::Changed(service) => {
            if context.publish_addresses.is_empty() {
                publish(addresses_of(service));
            }

            let hides = !context.options.has_trusted_ips && replaces_client_addresses(service);
            let mut cache = term.cache.borrow_mut();
            if std::mem::replace(&mut cache.hides_client_addresses, hides) != hides {
                cache.revision += 1;
                term.news.send_replace(());
            }
        }
        WatchEvent::Listed(names) if names.is_empty() => {
            tracing::warn!(service = name, "ingress_publish_service doesn't exist yet");
        }
        _ => {}
    };
    watch::follow(context, collection, &apply).await;
}

/// Whether kube-proxy gives the connections to a Service the address of a node as their source.
fn replaces_client_addresses(service: &Value) -> bool {
    let spec = &service["spec"];
    let is_external = spec["type"] == "LoadBalancer" || spec["type"] == "NodePort";
    is_external && spec["externalTrafficPolicy"] != "Local"
}

/// Where clients reach a Service. A load balancer has no address until it is provisioned.
pub fn addresses_of(service: &Value) -> Vec<&str> {
    let spec = &service["spec"];
    let balancers = items(&service["status"]["loadBalancer"]["ingress"]).iter();
    let mut addresses: Vec<&str> = balancers
        .filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str()))
        .collect();

    if addresses.is_empty() {
        addresses.extend(items(&spec["externalIPs"]).iter().filter_map(Value::as_str));
    }
    if addresses.is_empty() && spec["type"] != "LoadBalancer" {
        let cluster_ips = items(&spec["clusterIPs"]).iter().filter_map(Value::as_str);
        addresses.extend(cluster_ips.filter(|ip| *ip != "None"));
    }
    addresses
}

#[derive(Default)]
struct StatusWriter {
    /// The objects that show Troop's address or condition. It is removed if they move to another
    /// class, or if nothing uses a plugin anymore.
    published: BTreeSet<ObjectRef>,
    /// The hash of what was last sent for the object with this UID, and when it may be sent again.
    sent: BTreeMap<Box<str>, (u64, Instant)>,
    hasher: RandomState,
}

struct StatusUpdate {
    id: ObjectRef,
    uid: Box<str>,
    /// The hash of our part of the status, without its times.
    wanted: u64,
    patch: Value,
}

impl StatusWriter {
    async fn run(&mut self, term: &LeaderTerm<'_>) {
        let mut news = term.news.subscribe();
        loop {
            let controller = &term.context.options.controller;
            let updates = self.due_updates(&term.cache.borrow(), controller);
            let has_more = updates.len() == MAX_ROUND;
            let mut results = stream::iter(updates)
                .map(|update| async move { (send(term, &update).await, update) })
                .buffer_unordered(CONCURRENT_REQUESTS);

            while let Some((result, update)) = results.next().await {
                let pause = match result {
                    Ok(()) => REPEAT_PAUSE,
                    // The object has changed or is gone, which its watch is about to report.
                    Err(error) if matches!(error.status(), Some(404 | 409)) => ROUND_PAUSE * 5,
                    Err(error) => {
                        tracing::warn!(object = %update.id, %error, "cannot write the status; \
                            will retry");
                        if error.is_temporary() {
                            term.context.retry_pause()
                        } else {
                            REPEAT_PAUSE
                        }
                    }
                };
                self.sent
                    .insert(update.uid, (update.wanted, Instant::now() + pause));
            }

            if has_more {
                continue;
            }
            sleep(ROUND_PAUSE).await;
            // The sender lives as long as the term, and both results mean that it is time to look.
            let _ = match self.sent.values().map(|(_, again)| *again).min() {
                Some(again) => timeout_at(again, news.changed()).await,
                None => Ok(news.changed().await),
            };
        }
    }

    fn due_updates(&mut self, cache: &ObjectCache, controller: &str) -> Vec<StatusUpdate> {
        let now = Instant::now();
        self.sent.retain(|_, (_, again)| now < *again);
        self.published.retain(|id| cache.statuses.contains_key(id));
        let Some(applied) = &cache.applied else {
            return Vec::new();
        };

        let mut updates = Vec::new();
        for (id, observed) in &cache.statuses {
            // An object that has changed since the last update gets its status after the next.
            if observed.revision > applied.revision || applied.frozen.contains(id) {
                continue;
            }
            let change = match id.kind {
                Kind::Ingress => {
                    let addresses = cache.addresses.as_ref();
                    let change = self.address_change(id, observed, applied, addresses);
                    change.map(|change| self.hashed(change))
                }
                Kind::KongPlugin
                | Kind::KongClusterPlugin
                | Kind::KongConsumer
                | Kind::KongConsumerGroup => {
                    let change = self.programmed_change(id, observed, applied);
                    change.map(|change| self.hashed(change))
                }
                _ => self.gateway_change(id, observed, (cache, applied), controller),
            };
            let Some((wanted, status)) = change else {
                continue;
            };

            if self
                .sent
                .get(&observed.uid)
                .is_none_or(|(sent, _)| *sent != wanted)
            {
                // With the version, the patch fails if the object has just moved to another class.
                let metadata = json!({"resourceVersion": observed.resource_version});
                let patch = json!({"metadata": metadata, "status": status});
                updates.push(StatusUpdate {
                    id: id.clone(),
                    uid: observed.uid.clone(),
                    wanted,
                    patch,
                });
            }
            if updates.len() == MAX_ROUND {
                break;
            }
        }
        updates
    }

    fn hashed(&self, (wanted, status): (impl Hash, Value)) -> (u64, Value) {
        (self.hasher.hash_one(wanted), status)
    }

    /// The hash of what an object of Gateway API should say and its new status, unless it already
    /// says that.
    fn gateway_change(
        &self,
        id: &ObjectRef,
        observed: &ObservedStatus,
        (cache, applied): (&ObjectCache, &AppliedObjects),
        controller: &str,
    ) -> Option<(u64, Value)> {
        let wanted = applied.statuses.get(id);
        // An object that is no longer ours may still have our entries.
        if wanted.is_none() && !observed.text.contains(controller) {
            return None;
        }

        let gateway = wanted.and_then(|wanted| wanted.gateway());
        let merger = StatusMerger {
            controller,
            generation: observed.generation,
            readiness: Readiness::of(
                gateway,
                &applied.services,
                &cache.service_states,
                gateway.is_some() && cache.is_confirmed(id),
            ),
        };
        let hash = self.hasher.hash_one((wanted, &merger));
        if observed.agrees_with.get() == Some(hash) {
            return None;
        }

        let status = merger.changes(id.kind, wanted.map(Arc::as_ref), &observed.status());
        if status.is_none() {
            observed.agrees_with.set(Some(hash));
        }
        Some((hash, status?))
    }

    /// Like [`condition_change`], but removes the condition from an object that is no longer ours.
    fn programmed_change(
        &mut self,
        id: &ObjectRef,
        observed: &ObservedStatus,
        applied: &AppliedObjects,
    ) -> Option<(Value, Value)> {
        if applied.ours.contains(id) {
            if !self.published.contains(id) {
                self.published.insert(id.clone());
            }
            return condition_change(id, observed, applied);
        }
        if !self.published.contains(id) {
            return None;
        }

        let mut conditions = items(&observed.status()["conditions"]).to_vec();
        let Some(at) = conditions
            .iter()
            .position(|each| each["type"] == "Programmed")
        else {
            self.published.remove(id);
            return None;
        };
        conditions.remove(at);
        Some((Value::Null, json!({"conditions": conditions})))
    }

    /// The addresses that an Ingress should show and its new status, unless it already has them.
    fn address_change(
        &mut self,
        id: &ObjectRef,
        observed: &ObservedStatus,
        applied: &AppliedObjects,
        addresses: Option<&Value>,
    ) -> Option<(Value, Value)> {
        let addresses = items(addresses?);
        let status = observed.status();
        let shown = items(&status["loadBalancer"]["ingress"]);

        // A refused Ingress gets the address too. It may be waiting for a certificate, whose
        // challenge needs a DNS record.
        let wanted = if applied.ours.contains(id) {
            if !self.published.contains(id) {
                self.published.insert(id.clone());
            }
            addresses
        } else if shown == addresses && self.published.contains(id) {
            &[]
        } else {
            self.published.remove(id);
            return None;
        };
        (shown != wanted).then(|| (json!(wanted), json!({"loadBalancer": {"ingress": wanted}})))
    }
}

/// The condition that an object should have and its new status, unless it already has it.
fn condition_change(
    id: &ObjectRef,
    observed: &ObservedStatus,
    applied: &AppliedObjects,
) -> Option<(Value, Value)> {
    let (status, reason, message) = match applied.accepted.contains(id) {
        true => ("True", "Programmed", "The object is in effect"),
        false => (
            "False",
            "Invalid",
            "The object is not in effect; its Events say why",
        ),
    };
    let wanted = json!({
        "type": "Programmed",
        "status": status,
        "reason": reason,
        "message": message,
        "observedGeneration": observed.generation,
    });

    let (own, mut conditions): (Vec<Value>, Vec<Value>) = items(&observed.status()["conditions"])
        .iter()
        .cloned()
        .partition(|condition| condition["type"] == "Programmed");
    let unchanged = own
        .first()
        .filter(|condition| condition["status"] == status);
    if unchanged
        .is_some_and(|condition| condition["observedGeneration"].as_u64() == observed.generation)
    {
        return None;
    }

    let mut condition = wanted.clone();
    condition["lastTransitionTime"] = match unchanged {
        Some(before) => before["lastTransitionTime"].clone(),
        None => json!(Time(Timestamp::now())),
    };
    conditions.push(condition);
    Some((wanted, json!({"conditions": conditions})))
}

async fn send(term: &LeaderTerm<'_>, update: &StatusUpdate) -> Result<(), ApiError> {
    let Some(path) = object_path(&update.id) else {
        return Ok(());
    };
    tracing::debug!(object = %update.id, status = %update.patch["status"], "writing the status");

    let kind = update.id.kind;
    let path = with_version(&path, kind, term.cache.borrow().version_of(kind));
    let path = format!("{path}/status");
    term.context
        .api
        .write(Method::PATCH, &path, &update.patch)
        .await
        .map(drop)
}
