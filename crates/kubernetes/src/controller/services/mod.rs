//! Gives each Gateway a Service that leads to its ports in Troop's pods.
//!
//! A Service can only select pods of its own namespace, so all of them are in Troop's. They are
//! written with server-side apply, which keeps node ports and whatever other controllers add.
//!
//! A cloud releases the address of a load balancer with its Service. So a Service is only deleted
//! when its Gateway is gone, or belongs to another controller.

mod manifest;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::api::{ApiError, collection_path, metadata};
use super::leader::{CONCURRENT_REQUESTS, LeaderTerm};
use super::watch::{self, WatchEvent, WatchedCollection};
use crate::Kind;
use crate::translate::gateway::wanted::{ServiceState, WantedService};
pub use manifest::ServiceTemplate;
use manifest::{ExistingServices, PlannedService, contains, digest_of, gateway_of, state_of};

/// The pause between two rounds, each of which looks at all Services.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// How often to look without news, and how long a write has time to show up in the watch.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a write is repeated that was rejected, or that somebody else has undone.
const REPEAT_PAUSE: Duration = Duration::from_secs(60);

const NO_TEMPLATE: &str = "Gateways get no Services without the setting ingress_gateway_service";

/// Keeps the Services in line with the Gateways, and reports their states. It never returns.
pub async fn reconcile(term: &LeaderTerm<'_>) {
    let context = term.context;
    let (existing, is_listed) = (RefCell::new(ExistingServices::new()), Cell::new(false));
    let collection = collection_path("v1", &context.options.own_namespace, "services");

    let follow = async {
        let Some(template) = &context.gateway_services else {
            return is_listed.set(true);
        };

        // No Gateway gets a port before it is known which ports the existing Services lead to.
        let first_list = (Kind::Service, collection.clone());
        term.cache.borrow_mut().unlisted.insert(first_list.clone());

        let apply = |event: WatchEvent<'_>| {
            let (mut existing, mut cache) = (existing.borrow_mut(), term.cache.borrow_mut());
            remember(&mut existing, &event);
            match event {
                WatchEvent::Listed(_) => is_listed.set(true),
                WatchEvent::Interrupted | WatchEvent::Denied => is_listed.set(false),
                WatchEvent::Version(_) | WatchEvent::Changed(_) | WatchEvent::Deleted(_) => {}
            }
            if is_listed.get() {
                // A port that has become free may be the one that a Gateway waits for.
                let ports = template.ports_of(&existing);
                cache.revision += u64::from(ports.len() < cache.service_ports.len());
                cache.service_ports = ports;
                cache.unlisted.remove(&first_list);
                term.news.send_replace(());
            }
        };
        let watched = WatchedCollection {
            path: collection.clone(),
            ..WatchedCollection::default()
        };
        watch::follow(context, watched, &apply).await;
    };

    let mut writer = ServiceWriter {
        term,
        collection: &collection,
        attempts: BTreeMap::new(),
    };
    let rounds = async {
        let mut news = term.news.subscribe();
        loop {
            if is_listed.get() {
                let writes = writer.plan(&existing.borrow());
                writer.send_all(writes).await;
            }
            sleep(ROUND_PAUSE).await;
            // Both results mean that it is time to look.
            let _ = timeout(CHECK_INTERVAL, news.changed()).await;
        }
    };
    tokio::join!(follow, rounds);
}

fn remember(existing: &mut ExistingServices, event: &WatchEvent<'_>) {
    match event {
        WatchEvent::Changed(service) => {
            // The items of a list lack these two fields, which manifests have.
            let mut service = Value::clone(service);
            service["apiVersion"] = "v1".into();
            service["kind"] = "Service".into();
            existing.insert(metadata(&service, "name").to_owned(), service);
        }
        WatchEvent::Deleted(service) => {
            existing.remove(metadata(service, "name"));
        }
        WatchEvent::Listed(names) => {
            existing.retain(|_, service| names.contains(&watch::name_of(service)));
        }
        WatchEvent::Version(_) | WatchEvent::Interrupted | WatchEvent::Denied => {}
    }
}

struct ServiceWriter<'a> {
    term: &'a LeaderTerm<'a>,
    collection: &'a str,
    /// The last write of each Service, until it may be repeated.
    attempts: BTreeMap<String, WriteAttempt>,
}

struct ServiceWrite {
    name: String,
    action: ServiceAction,
    /// How long not to repeat it if it succeeds.
    pause: Duration,
}

#[derive(PartialEq)]
enum ServiceAction {
    Apply(Value),
    Delete { uid: String },
}

struct WriteAttempt {
    action: ServiceAction,
    error: Option<String>,
    again: Instant,
}

impl ServiceWriter<'_> {
    /// Reports the state of each Gateway's Service, and returns the writes that are due.
    fn plan(&mut self, existing: &ExistingServices) -> Vec<ServiceWrite> {
        let context = self.term.context;
        // Before the first translation, every Service would look needless.
        let Some(applied) = self.term.cache.borrow().applied.clone() else {
            return Vec::new();
        };
        let now = Instant::now();
        self.attempts.retain(|_, attempt| now < attempt.again);

        let (mut states, mut writes) = (BTreeMap::new(), Vec::new());
        let (mut needed, mut claimed) = (BTreeSet::new(), Vec::new());
        for wanted in &applied.services {
            let state = match &context.gateway_services {
                Some(template) => {
                    let planned = template.plan(wanted, &context.options, existing, &mut claimed);
                    needed.insert(planned.name.clone());
                    self.compare(planned, wanted, existing, &mut writes)
                }
                None => Some(ServiceState::Pending(NO_TEMPLATE.to_owned())),
            };
            states.extend(state.map(|state| (wanted.gateway.clone(), (wanted.clone(), state))));
        }

        for (name, service) in existing {
            let template = context.gateway_services.as_ref();
            let is_own = template.is_some_and(|template| template.owns(service));
            if !is_own || needed.contains(name) || is_being_deleted(service) {
                continue;
            }

            let gateway = gateway_of(service);
            if !applied.idle_gateways.contains(&gateway) && !applied.frozen.contains(&gateway) {
                let uid = metadata(service, "uid").to_owned();
                writes.push(ServiceWrite {
                    name: name.clone(),
                    action: ServiceAction::Delete { uid },
                    pause: CHECK_INTERVAL,
                });
            }
        }

        let mut cache = self.term.cache.borrow_mut();
        if cache.service_states != states {
            cache.service_states = states;
            self.term.news.send_replace(());
        }
        writes.retain(|write| {
            let attempt = self.attempts.get(&write.name);
            attempt.is_none_or(|attempt| attempt.action != write.action)
        });
        writes
    }

    /// Returns the state of a Gateway's Service, and adds a write if it isn't as planned. A Service
    /// that is about to be updated has no state, so that its Gateway keeps its status meanwhile.
    fn compare(
        &self,
        planned: PlannedService,
        wanted: &WantedService,
        existing: &ExistingServices,
        writes: &mut Vec<ServiceWrite>,
    ) -> Option<ServiceState> {
        let name = planned.name;
        let present = existing.get(&name);

        let state = match (planned.manifest, present) {
            (_, Some(present)) if is_being_deleted(present) => Some(ServiceState::Pending(
                format!("the Service {name} is being deleted"),
            )),
            (Some(manifest), Some(present)) if contains(present, &manifest) => {
                let failure = self.port_failure(wanted);
                Some(failure.map_or_else(|| state_of(present, wanted), ServiceState::Pending))
            }
            (manifest, _) => {
                let attempt = self.attempts.get(&name);
                let progress = match attempt.and_then(|attempt| attempt.error.as_ref()) {
                    Some(error) => Some(format!("cannot write the Service {name}: {error}")),
                    None if present.is_some() => None,
                    None => Some(format!("the Service {name} is being created")),
                };
                writes.extend(manifest.map(|manifest| {
                    // Troop and another controller must not overwrite each other at full speed.
                    let was_undone = present.map(digest_of) == Some(digest_of(&manifest));
                    ServiceWrite {
                        name,
                        action: ServiceAction::Apply(manifest),
                        pause: if was_undone {
                            REPEAT_PAUSE
                        } else {
                            CHECK_INTERVAL
                        },
                    }
                }));
                progress.map(ServiceState::Pending)
            }
        };
        planned.objection.or(state)
    }

    /// Describes a port of the Gateway that this pod can't open.
    fn port_failure(&self, wanted: &WantedService) -> Option<String> {
        wanted.ports.iter().find_map(|port| {
            let error = (self.term.context.node.port_failure)(port.pod_port, port.is_udp)?;
            Some(format!(
                "cannot open port {} in the pod: {error}",
                port.pod_port
            ))
        })
    }

    async fn send_all(&mut self, writes: Vec<ServiceWrite>) {
        let (term, collection) = (self.term, self.collection);
        let mut results = stream::iter(writes)
            .map(|write| async move { (send(term, collection, &write).await, write) })
            .buffer_unordered(CONCURRENT_REQUESTS);

        while let Some((result, write)) = results.next().await {
            let pause = match &result {
                Ok(()) => write.pause,
                Err(error) => {
                    tracing::warn!(service = write.name, %error, "cannot write the Service of a \
                        Gateway; will retry");
                    match error.is_temporary() {
                        true => term.context.retry_pause(),
                        false => REPEAT_PAUSE,
                    }
                }
            };
            let attempt = WriteAttempt {
                action: write.action,
                error: result.err().map(|error| error.to_string()),
                again: Instant::now() + pause,
            };
            self.attempts.insert(write.name, attempt);
        }
    }
}

/// A load balancer's finalizer keeps a Service until the cloud has removed its part.
fn is_being_deleted(service: &Value) -> bool {
    !metadata(service, "deletionTimestamp").is_empty()
}

async fn send(
    term: &LeaderTerm<'_>,
    collection: &str,
    write: &ServiceWrite,
) -> Result<(), ApiError> {
    let (api, path) = (&term.context.api, format!("{collection}/{}", write.name));
    match &write.action {
        ServiceAction::Apply(manifest) => {
            tracing::info!(service = write.name, "writing the Service of a Gateway");
            api.apply(&path, manifest).await
        }
        ServiceAction::Delete { uid } => {
            tracing::info!(
                service = write.name,
                "deleting a Service that no Gateway needs"
            );
            let options = json!({"preconditions": {"uid": uid}});
            match api.write(Method::DELETE, &path, &options).await {
                Err(error) if error.status() != Some(404) => Err(error),
                _ => Ok(()),
            }
        }
    }
}
