//! What the leader knows about the cluster. It exists for one term, and its watches fill it.
//!
//! Secrets are only watched by their metadata. Those that an object names, and those that are
//! labelled as CA certificates, are then fetched one by one. So other people's Secrets are neither
//! read nor kept. The same goes for ConfigMaps, which count as Secrets here.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use serde_json::Value;

use super::api::metadata;
use super::barrier::Confirmation;
use super::watch::{ObjectName, WatchEvent, covers};
use crate::interner::Interner;
use crate::translate::gateway::status::WantedStatuses;
use crate::translate::gateway::wanted::{ServiceState, WantedPort, WantedService};
use crate::{Kind, Object, ObjectRef, Objects, Problem};

/// The kinds whose status the controller writes, apart from routes.
const WITH_STATUS: [Kind; 7] = [
    Kind::Ingress,
    Kind::KongConsumer,
    Kind::KongConsumerGroup,
    Kind::GatewayClass,
    Kind::Gateway,
    Kind::ListenerSet,
    Kind::BackendTlsPolicy,
];

#[derive(Default)]
pub struct ObjectCache {
    pub objects: Objects,
    /// Counts the changes of objects other than Secrets.
    pub revision: u64,
    /// The kinds and namespaces whose objects may be incomplete or outdated.
    pub unlisted: BTreeSet<(Kind, String)>,
    pub statuses: BTreeMap<ObjectRef, ObservedStatus>,
    /// The addresses that Ingresses should show, once they are known.
    pub addresses: Option<Value>,
    /// What the last update of the configuration has put into effect.
    pub applied: Option<Rc<AppliedObjects>>,
    /// Counts the writes that some node of the cluster hasn't confirmed in time.
    pub unconfirmed_writes: u64,
    /// The latest translation that all nodes are known to have.
    pub confirmation: Option<Confirmation>,
    /// For each Gateway, the Service that was last worked on, and what has become of it.
    pub service_states: BTreeMap<ObjectRef, (WantedService, ServiceState)>,
    /// The ports that the existing Services of Gateways have, also those that are being deleted.
    pub service_ports: Vec<(ObjectRef, WantedPort)>,
    secrets: BTreeMap<ObjectRef, NamedSecret>,
    /// Routes of a Gateway that got their status in the same second usually have the same text.
    status_texts: Interner<str>,
}

/// The status of an object, as the API server has it.
pub struct ObservedStatus {
    /// JSON, which takes a tenth of the memory as text.
    pub text: Arc<str>,
    pub uid: Box<str>,
    pub resource_version: Box<str>,
    pub generation: Option<u64>,
    /// The [`ObjectCache::revision`] that has the object's last change.
    pub revision: u64,
    /// The hash of what this status was last found to agree with, which saves comparing again.
    pub agrees_with: Cell<Option<u64>>,
}

impl ObservedStatus {
    pub fn status(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }
}

/// The result of a translation whose rows have been written.
pub struct AppliedObjects {
    /// The [`ObjectCache::revision`] that was translated.
    pub revision: u64,
    pub problems: Vec<Problem>,
    /// This and `ours` lack the routes of Gateways, for which `statuses` says it all.
    pub accepted: BTreeSet<ObjectRef>,
    pub ours: BTreeSet<ObjectRef>,
    pub services: Vec<WantedService>,
    pub statuses: WantedStatuses,
}

struct NamedSecret {
    /// `None` if the Secret doesn't exist, or hasn't been fetched yet.
    resource_version: Option<String>,
    needs_fetch: bool,
}

fn id_of(kind: Kind, object: &Value) -> ObjectRef {
    ObjectRef::new(
        kind,
        metadata(object, "namespace"),
        metadata(object, "name"),
    )
}

impl ObjectCache {
    /// Applies an event of the watch of a kind in the namespace `scope`. Returns whether there is
    /// anything new for the leader.
    pub fn apply(&mut self, kind: Kind, scope: &str, event: WatchEvent<'_>) -> bool {
        match event {
            WatchEvent::Changed(object) if kind.is_read_by_name() => {
                let secret = Object::read(kind, object);
                let is_new = secret.is_ca_certificate() && self.add_secret(&secret.id);
                let version = metadata(object, "resourceVersion");
                self.notice_secret(&secret.id, Some(version)) || is_new
            }
            WatchEvent::Changed(object) => self.insert(kind, object),
            WatchEvent::Deleted(object) => self.remove(&id_of(kind, object)),
            WatchEvent::Listed(names) => {
                let has_removed = self.keep_only(kind, scope, names);
                self.unlisted.remove(&(kind, scope.to_owned())) || has_removed
            }
            // Kinds that are never served can't make the configuration wrong.
            WatchEvent::Interrupted => {
                kind.is_supported() && self.unlisted.insert((kind, scope.to_owned()))
            }
        }
    }

    fn insert(&mut self, kind: Kind, object: &Value) -> bool {
        let has_changed = self.objects.insert(Object::read(kind, object));
        self.revision += u64::from(has_changed);
        if !WITH_STATUS.contains(&kind) && !kind.is_route() {
            return has_changed;
        }

        let id = id_of(kind, object);
        let known = self.statuses.get(&id).filter(|_| !has_changed);
        let text = object["status"].to_string();
        let status = ObservedStatus {
            text: self.status_texts.intern(text.into()),
            uid: metadata(object, "uid").into(),
            resource_version: metadata(object, "resourceVersion").into(),
            generation: object["metadata"]["generation"].as_u64(),
            revision: known.map_or(self.revision, |known| known.revision),
            agrees_with: Cell::default(),
        };
        self.statuses.insert(id, status);
        true
    }

    fn remove(&mut self, id: &ObjectRef) -> bool {
        // A Secret may have been created again, and fetched, before this event arrives.
        if id.kind.is_read_by_name() {
            return self.notice_secret(id, None);
        }

        self.statuses.remove(id);
        let has_changed = self.objects.remove(id);
        self.revision += u64::from(has_changed);
        has_changed
    }

    /// Removes the objects that were deleted while their watch was interrupted.
    fn keep_only(&mut self, kind: Kind, scope: &str, names: &HashSet<ObjectName>) -> bool {
        let known = self.objects.of_kind(kind).map(|object| &object.id);
        let gone = known.filter(|id| {
            covers(scope, &id.namespace)
                && !names.contains(&(id.namespace.clone(), id.name.clone()))
        });

        let gone = Vec::from_iter(gone.cloned());
        for id in &gone {
            self.remove(id);
        }
        !gone.is_empty()
    }

    /// Has a Secret fetched again if an object names it, and if it may have changed.
    fn notice_secret(&mut self, id: &ObjectRef, version: Option<&str>) -> bool {
        let Some(secret) = self.secrets.get_mut(id) else {
            return false;
        };
        if version.is_some() && version == secret.resource_version.as_deref() {
            return false;
        }

        secret.needs_fetch = true;
        true
    }

    /// Adds Secrets that objects name. Returns whether any of them is new, and must be fetched.
    pub fn add_secrets(&mut self, named: &BTreeSet<ObjectRef>) -> bool {
        let mut has_new = false;
        for id in named {
            has_new |= self.add_secret(id);
        }
        has_new
    }

    fn add_secret(&mut self, id: &ObjectRef) -> bool {
        let is_new = !self.secrets.contains_key(id);
        if is_new {
            let secret = NamedSecret {
                resource_version: None,
                needs_fetch: true,
            };
            self.secrets.insert(id.clone(), secret);
        }
        is_new
    }

    /// Forgets the Secrets that no object names anymore.
    pub fn keep_secrets(&mut self, named: &BTreeSet<ObjectRef>) {
        self.secrets.retain(|id, secret| {
            let is_authority = self.objects.get(id).is_some_and(Object::is_ca_certificate);
            let is_needed = named.contains(id) || is_authority || secret.needs_fetch;
            if !is_needed {
                self.objects.remove(id);
            }
            is_needed
        });
    }

    /// The Secrets to fetch. One that changes during its fetch is returned again the next time.
    pub fn take_secrets_to_fetch(&mut self) -> Vec<ObjectRef> {
        let mut due = Vec::new();
        for (id, secret) in &mut self.secrets {
            if std::mem::take(&mut secret.needs_fetch) {
                due.push(id.clone());
            }
        }
        due
    }

    /// Puts back a Secret that couldn't be fetched.
    pub fn fetch_secret_again(&mut self, id: &ObjectRef) {
        self.notice_secret(id, None);
    }

    /// Stores a fetched Secret, or that it doesn't exist.
    pub fn set_secret(&mut self, id: &ObjectRef, fetched: Option<&Value>) {
        if let Some(secret) = self.secrets.get_mut(id) {
            let version = fetched.map(|object| metadata(object, "resourceVersion"));
            secret.resource_version = version.map(str::to_owned);
        }
        match fetched {
            Some(object) => self.objects.insert(Object::read(id.kind, object)),
            None => self.objects.remove(id),
        };
    }

    /// Whether a Secret is known to have changed since it was fetched.
    pub fn has_secrets_to_fetch(&self) -> bool {
        self.secrets.values().any(|secret| secret.needs_fetch)
    }
}
