//! Keeps the last state of the namespaces that Troop has no right to read.
//!
//! A new leader has never seen their objects, so that state is their rows in the present
//! configuration. The Gateways and routes of other namespaces that use these rows can't be
//! translated either, and keep their rows too.

use std::collections::BTreeSet;
use std::sync::Arc;

use ahash::AHashSet;
use schema::Value;
use troop_catalog::{Catalog, Row};
use troop_plugin::entities::ENTITIES;
use uuid::Uuid;

use super::Pass;
use super::gateway::namespace_of_listener;
use crate::objects::Body;
use crate::problem::Fault;
use crate::{Kind, Object, ObjectRef, Objects, Reason, owner_of};

/// The entities that the rows of several objects can share. They exist as long as one uses them.
const SHARED: [&str; 4] = ["services", "upstreams", "certificates", "ca_certificates"];

/// The objects that aren't translated.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Frozen {
    pub namespaces: BTreeSet<String>,
    /// The Gateways, ListenerSets and routes of other namespaces that depend on those.
    dependents: BTreeSet<ObjectRef>,
}

impl Frozen {
    pub fn contains(&self, id: &ObjectRef) -> bool {
        self.namespaces.contains(&id.namespace) || self.dependents.contains(id)
    }

    /// Whether a route or ListenerSet is attached to a frozen object, or a Gateway names one in
    /// its `spec.tls`.
    fn is_needed_by(&self, object: &Object) -> bool {
        match &object.body {
            Body::Route(spec) => (spec.parent_refs.iter())
                .filter_map(|parent| parent.target(&object.id))
                .any(|parent| self.contains(&parent)),
            Body::ListenerSet(spec) => {
                let parent = spec.parent_ref.target(&object.id, &[Kind::Gateway]);
                parent.is_some_and(|parent| self.contains(&parent))
            }
            Body::Gateway(spec) => {
                let frontend = &spec.tls.frontend;
                let ports = frontend.per_port.iter().map(|entry| &entry.tls);
                (ports.chain([&frontend.default]))
                    .flat_map(|tls| &tls.validation)
                    .flat_map(|validation| &validation.ca_certificate_refs)
                    .chain(&spec.tls.backend.client_certificate_ref)
                    .filter_map(|named| named.target(&object.id, &[Kind::Secret, Kind::ConfigMap]))
                    .any(|named| self.contains(&named))
            }
            _ => false,
        }
    }
}

/// The frozen objects, with their present rows.
#[derive(Default)]
pub struct FrozenState {
    pub objects: Frozen,
    /// Parents come before their children.
    rows: Vec<(ObjectRef, Arc<Row>)>,
    /// The listeners that frozen ListenerSets have added to other Gateways, with these Gateways.
    pub listeners: Vec<(ObjectRef, Arc<Row>)>,
}

impl FrozenState {
    /// Finds what is frozen because of the `denied` namespaces, and removes it from `objects`.
    pub fn split_off(denied: &BTreeSet<String>, objects: &mut Objects, present: &Catalog) -> Self {
        let mut state = Self::default();
        if denied.is_empty() {
            return state;
        }

        // Troop's rights go with a deleted namespace, but then it is known to have no objects.
        let knows_namespaces = objects.of_kind(Kind::Namespace).next().is_some();
        for name in denied {
            let namespace = objects.get(&ObjectRef::new(Kind::Namespace, "", name));
            if namespace.is_some() || !knows_namespaces {
                state.objects.namespaces.insert(name.clone());
            }
        }
        state.find_dependents_and_rows(objects, present);
        tracing::debug!(frozen = ?state.objects, "some objects keep their last state");

        let all = objects.clone();
        for object in Kind::ALL.iter().flat_map(|kind| all.of_kind(*kind)) {
            // A KongClusterPlugin can still use the last known version of a Secret.
            let is_data = object.id.kind.is_read_by_name() && !object.is_ca_certificate();
            let is_left_out = match state.objects.contains(&object.id) {
                true => !is_data,
                false => denied.contains(&object.id.namespace),
            };
            if is_left_out {
                objects.remove(&object.id);
            }
        }
        state
    }

    fn find_dependents_and_rows(&mut self, objects: &Objects, present: &Catalog) {
        let frozen = &mut self.objects;
        let rows = ENTITIES.iter().flat_map(|entity| present.rows(entity.name));
        let owned = Vec::from_iter(rows.filter_map(|row| Some((owner_of(row)?, Arc::clone(row)))));

        // Equal CA certificates share a row, whose users needn't depend on its owner.
        let unreadable = owned.iter().filter(|(owner, row)| {
            frozen.contains(owner) && matches!(row.schema.name, "services" | "certificates")
        });
        let unreadable = AHashSet::from_iter(unreadable.map(|(_, row)| row.id));

        for (owner, row) in &owned {
            let can_depend = owner.kind == Kind::Gateway || owner.kind.is_route();
            if !can_depend || frozen.contains(owner) || objects.get(owner).is_none() {
                continue;
            }

            let listener = (owner.kind == Kind::Gateway).then(|| row.name()).flatten();
            if listener.is_some_and(|name| frozen.namespaces.contains(namespace_of_listener(&name)))
            {
                self.listeners.push((owner.clone(), Arc::clone(row)));
            } else if named_ids(row).any(|id| unreadable.contains(&id)) {
                frozen.dependents.insert(owner.clone());
            }
        }

        // In this order of kinds, parents come before what is attached to them.
        for object in Kind::ALL.iter().flat_map(|kind| objects.of_kind(*kind)) {
            if !frozen.contains(&object.id) && frozen.is_needed_by(object) {
                frozen.dependents.insert(object.id.clone());
            }
        }
        self.rows = owned;
        self.rows.retain(|(owner, _)| frozen.contains(owner));
    }
}

/// The IDs in a row. Apart from foreign keys, lists of certificates and plugins have some.
fn named_ids(row: &Row) -> impl Iterator<Item = Uuid> {
    let texts = row.text().split('"');
    texts.filter_map(|text| Uuid::try_parse(text).ok())
}

/// The rows of shared entities that a row needs.
fn shared_rows_of<'c>(row: &Row, present: &'c Catalog) -> Vec<&'c Arc<Row>> {
    let mut needed = Vec::new();
    for id in named_ids(row).filter(|id| *id != row.id) {
        needed.extend(SHARED.iter().filter_map(|entity| present.get(entity, &id)));
    }

    if row.schema.name == "services"
        && let Some(Value::String(host)) = row.object().get("host")
    {
        needed.extend(present.find("upstreams", "name", host));
    }
    needed
}

impl Pass<'_> {
    /// Keeps the rows of frozen objects. This comes first, so that they keep their names and keys.
    pub(super) fn keep_frozen_rows(&mut self) {
        let frozen = self.frozen;
        for (owner, row) in &frozen.rows {
            // Rows that exist together can't be in conflict.
            let _ = self.rows.keep(row);
            if row.schema.name == "routes" {
                self.claims.add_frozen_route(owner, row);
            }
        }

        for dependent in &frozen.objects.dependents {
            let message = "depends on a namespace that Troop can't read, so its changes wait";
            let fault = Fault::new("", Reason::NotFound, message);
            self.result.problems.push(fault.of(dependent));
        }
    }

    /// Keeps the rows of other objects that only exist because of the frozen ones, such as those of
    /// a KongClusterPlugin on a frozen route.
    pub(super) fn keep_rows_for_frozen(&mut self) {
        let (frozen, present) = (self.frozen, self.rows.present);
        let rows = frozen.rows.iter().chain(&frozen.listeners);
        let mut kept = Vec::from_iter(rows.map(|(_, row)| row));

        while let Some(row) = kept.pop() {
            for shared in shared_rows_of(row, present) {
                if owner_of(shared).is_some() && self.rows.keep(shared).is_ok() {
                    kept.push(shared);
                }
            }

            // A plugin for a route and a consumer goes if that consumer is deleted.
            for child in present.referring_to(row.schema, row.id) {
                let mut parents = child.parents().into_iter();
                if matches!(child.schema.name, "plugins" | "targets")
                    && owner_of(child).is_some()
                    && parents.all(|(entity, id)| self.rows.get(entity, id).is_some())
                    && self.rows.keep(child).is_ok()
                {
                    kept.push(child);
                }
            }
        }
    }
}
