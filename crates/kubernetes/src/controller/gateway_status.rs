//! Merges our part into the status of an object of Gateway API. This does no I/O.
//!
//! Other controllers write into the same lists. Their entries and conditions are kept as they are
//! and in their order, or two controllers would correct each other forever.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::api::items;
use crate::objects::gateway::{GROUP, ParentRef};
use crate::translate::gateway::status::{
    Condition, ConditionType, ListenersStatus, ParentStatus, SUPPORTED_FEATURES, WantedStatus,
};
use crate::translate::gateway::wanted::{ServiceState, WantedService};
use crate::{Kind, ObjectRef};

/// Maximum length of a condition's message, in bytes.
const MAX_MESSAGE: usize = 1_024;
/// The API server's limits for the entries of a route, and of a policy.
const MAX_PARENTS: usize = 32;
const MAX_ANCESTORS: usize = 16;
const MAX_ADDRESSES: usize = 16;

/// Whether clients can reach a Gateway's listeners.
#[derive(Clone, Copy, Hash)]
pub enum Readiness<'a> {
    /// The Gateway has no port. If it has a Service from before, that leads nowhere.
    WithoutService,
    /// The Service is being updated, or some nodes haven't confirmed the configuration.
    Unknown,
    Known(&'a ServiceState),
}

impl<'a> Readiness<'a> {
    pub fn of(
        gateway: Option<&ObjectRef>,
        services: &[WantedService],
        states: &'a BTreeMap<ObjectRef, (WantedService, ServiceState)>,
        is_confirmed: bool,
    ) -> Self {
        let find =
            |gateway: &ObjectRef| services.iter().find(|service| service.gateway == *gateway);
        let Some(wanted) = gateway.and_then(find) else {
            return Self::WithoutService;
        };
        match states.get(&wanted.gateway) {
            Some((service, state)) if service == wanted && is_confirmed => Self::Known(state),
            _ => Self::Unknown,
        }
    }
}

/// What the status of one object depends on, apart from its translation.
#[derive(Hash)]
pub struct StatusMerger<'a> {
    pub controller: &'a str,
    pub generation: Option<u64>,
    pub readiness: Readiness<'a>,
}

impl StatusMerger<'_> {
    /// The fields of the status that must change, if any. `wanted` is `None` for an object that
    /// isn't ours.
    pub fn changes(
        &self,
        kind: Kind,
        wanted: Option<&WantedStatus>,
        shown: &Value,
    ) -> Option<Value> {
        let mut fields = match wanted {
            Some(WantedStatus::Class(conditions)) => {
                let features = SUPPORTED_FEATURES.iter().map(|name| json!({"name": name}));
                json!({
                    "conditions": self.conditions(kind, conditions, shown),
                    "supportedFeatures": Value::from_iter(features),
                })
            }
            Some(WantedStatus::Listeners(status)) => self.listener_fields(kind, status, shown),
            Some(WantedStatus::Parents(entries)) => self.parent_fields(kind, entries, shown),
            None if kind.is_route() || kind == Kind::BackendTlsPolicy => {
                self.parent_fields(kind, &[], shown)
            }
            None => return None,
        };

        // A missing field says the same as an empty one. Older CRDs also lack some fields.
        let changed = fields.as_object_mut()?;
        changed.retain(|name, value| match &shown[name] {
            Value::Null => *value != json!([]) && *value != 0,
            before => before != value,
        });
        (!changed.is_empty()).then_some(fields)
    }

    fn listener_fields(&self, kind: Kind, status: &ListenersStatus, shown: &Value) -> Value {
        let listeners = status.listeners.iter().map(|listener| {
            let mut before = items(&shown["listeners"]).iter();
            let before = before.find(|entry| entry["name"] == listener.name);
            let before = before.unwrap_or(&Value::Null);

            let kinds = listener.supported_kinds.iter();
            let kinds = kinds.map(|kind| json!({"group": GROUP, "kind": kind.name()}));
            json!({
                "name": listener.name,
                "supportedKinds": Value::from_iter(kinds),
                "attachedRoutes": listener.attached_routes,
                "conditions": self.conditions(Kind::ListenerSet, &listener.conditions, before),
            })
        });
        let mut fields = json!({
            "conditions": self.conditions(kind, &status.conditions, shown),
            "listeners": Value::from_iter(listeners),
        });
        if kind != Kind::Gateway {
            return fields;
        }

        fields["attachedListenerSets"] = status.attached_listener_sets.into();
        fields["addresses"] = match self.readiness {
            Readiness::Known(ServiceState::Ready(addresses)) => addresses
                .iter()
                .take(MAX_ADDRESSES)
                .map(|value| address(value))
                .collect(),
            // DNS records may depend on the addresses, so they stay while the Service changes,
            // and while the Gateway is refused.
            Readiness::Unknown
            | Readiness::WithoutService
            | Readiness::Known(ServiceState::Pending(_)) => items(&shown["addresses"]).into(),
            Readiness::Known(ServiceState::AddressNotUsable(_)) => {
                json!([])
            }
        };
        fields
    }

    /// The list of a route's parents or of a policy's ancestors, in which ours are these.
    fn parent_fields(&self, kind: Kind, ours: &[ParentStatus], shown: &Value) -> Value {
        let (list, key, limit) = match kind {
            Kind::BackendTlsPolicy => ("ancestors", "ancestorRef", MAX_ANCESTORS),
            _ => ("parents", "parentRef", MAX_PARENTS),
        };
        let render = |(reference, wanted): (Value, &ParentStatus), before: &Value| {
            json!({
                key: reference,
                "controllerName": self.controller,
                "conditions": self.conditions(kind, &wanted.conditions, before),
            })
        };

        let mut missing = Vec::from_iter(ours.iter().map(|each| (reference(&each.parent), each)));
        let mut entries = Vec::new();
        for entry in items(&shown[list]) {
            if entry["controllerName"] != self.controller {
                entries.push(entry.clone());
            } else if let Some(at) = missing.iter().position(|(named, _)| *named == entry[key]) {
                entries.push(render(missing.remove(at), entry));
            }
        }

        let room = limit.saturating_sub(entries.len());
        let added = missing.into_iter().take(room);
        entries.extend(added.map(|wanted| render(wanted, &Value::Null)));
        json!({list: entries})
    }

    /// The list of conditions of `before`, in which those of our types are these.
    fn conditions(&self, kind: Kind, ours: &[Condition], before: &Value) -> Vec<Value> {
        let mut missing = Vec::from_iter(ours);
        let mut conditions = Vec::new();
        for shown in items(&before["conditions"]) {
            let is_of = |r#type: ConditionType| shown["type"] == r#type.name();
            if let Some(at) = missing.iter().position(|wanted| is_of(wanted.r#type)) {
                conditions.push(self.condition(kind, missing.remove(at), shown));
            } else if !ConditionType::ALL.into_iter().any(is_of) {
                conditions.push(shown.clone());
            }
        }

        let added = missing.into_iter();
        conditions.extend(added.map(|wanted| self.condition(kind, wanted, &Value::Null)));
        conditions
    }

    fn condition(&self, kind: Kind, wanted: &Condition, shown: &Value) -> Value {
        let obstacle = match wanted.r#type {
            ConditionType::Programmed if wanted.is_true => self.obstacle(kind, shown),
            _ => None,
        };
        let condition = obstacle.as_ref().unwrap_or(wanted);

        let status = if condition.is_true { "True" } else { "False" };
        let since = match shown["status"] == status {
            true => shown["lastTransitionTime"].clone(),
            false => json!(Time(Timestamp::now())),
        };
        let message = &condition.message;
        json!({
            "type": condition.r#type.name(),
            "status": status,
            "reason": condition.reason,
            "message": message[..message.floor_char_boundary(MAX_MESSAGE)],
            "observedGeneration": self.generation,
            "lastTransitionTime": since,
        })
    }

    /// Why something that has its rows isn't programmed yet. Only a Gateway has reasons for
    /// addresses.
    fn obstacle(&self, kind: Kind, shown: &Value) -> Option<Condition> {
        let (reason, message) = match self.readiness {
            Readiness::Known(ServiceState::Ready(_)) => return None,
            // A new leader, or a slow node, doesn't undo what is already in effect.
            Readiness::Unknown
                if shown["status"] == "True"
                    && shown["observedGeneration"].as_u64() == self.generation =>
            {
                return None;
            }
            Readiness::Unknown | Readiness::WithoutService => (
                "Pending",
                "waiting for the Service, and for all pods to get the configuration",
            ),
            Readiness::Known(ServiceState::Pending(cause)) => ("AddressNotAssigned", &**cause),
            Readiness::Known(ServiceState::AddressNotUsable(cause)) => {
                ("AddressNotUsable", &**cause)
            }
        };

        let reason = if kind == Kind::Gateway {
            reason
        } else {
            "Pending"
        };
        Some(ConditionType::Programmed.false_because(reason, message.to_owned()))
    }
}

/// A reference with the defaults that the API server would add.
fn reference(parent: &ParentRef) -> Value {
    let mut fields = json!({
        "group": parent.group.as_deref().unwrap_or(GROUP),
        "kind": parent.kind.as_deref().unwrap_or(Kind::Gateway.name()),
        "name": parent.name,
        "namespace": parent.namespace,
        "sectionName": parent.section_name,
        "port": parent.port,
    });
    if let Value::Object(fields) = &mut fields {
        fields.retain(|_, value| !value.is_null());
    }
    fields
}

fn address(value: &str) -> Value {
    match value.parse::<IpAddr>() {
        Ok(_) => json!({"type": "IPAddress", "value": value}),
        Err(_) => json!({"type": "Hostname", "value": value}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merger(readiness: Readiness<'_>) -> StatusMerger<'_> {
        StatusMerger {
            controller: "troop.test/ingress",
            generation: Some(1),
            readiness,
        }
    }

    /// Applies the changes as the API server does. Also checks that no second write follows.
    fn write(merger: &StatusMerger, kind: Kind, wanted: Option<&WantedStatus>, shown: &mut Value) {
        let changes = merger.changes(kind, wanted, shown).expect("a change");
        for (name, value) in changes.as_object().unwrap() {
            shown[name] = value.clone();
        }
        assert_eq!(merger.changes(kind, wanted, shown), None);
    }

    fn accepted_by(gateways: &[&str]) -> WantedStatus {
        let entries = gateways.iter().map(|name| ParentStatus {
            parent: ParentRef {
                name: (*name).to_owned(),
                ..ParentRef::default()
            },
            conditions: vec![ConditionType::Accepted.fulfilled()],
        });
        WantedStatus::Parents(entries.collect())
    }

    fn gateway_with_rows() -> WantedStatus {
        WantedStatus::Listeners(Box::new(ListenersStatus {
            gateway: ObjectRef::new(Kind::Gateway, "shop", "web"),
            conditions: vec![ConditionType::Programmed.fulfilled()],
            listeners: Vec::new(),
            attached_listener_sets: 0,
        }))
    }

    fn parent_names(status: &Value) -> Vec<&str> {
        let entries = items(&status["parents"]).iter();
        entries
            .map(|entry| entry["parentRef"]["name"].as_str().unwrap())
            .collect()
    }

    #[test]
    fn entries_of_other_controllers_keep_their_content_and_place() {
        let merger = merger(Readiness::WithoutService);
        let foreign = json!({"controllerName": "other.test/x", "parentRef": {"name": "theirs"}});
        let mut status = json!({"parents": [foreign]});

        write(
            &merger,
            Kind::HttpRoute,
            Some(&accepted_by(&["a", "b"])),
            &mut status,
        );
        assert_eq!(parent_names(&status), ["theirs", "a", "b"]);
        assert_eq!(status["parents"][0], foreign);

        // The other controller prefers another order, which is no reason to write.
        status["parents"].as_array_mut().unwrap().reverse();
        let wanted = accepted_by(&["a", "b"]);
        assert_eq!(
            merger.changes(Kind::HttpRoute, Some(&wanted), &status),
            None
        );
    }

    #[test]
    fn our_entries_go_when_the_route_leaves_their_parents() {
        let merger = merger(Readiness::WithoutService);
        let mut status = Value::Null;
        assert_eq!(merger.changes(Kind::TcpRoute, None, &status), None);

        write(
            &merger,
            Kind::TcpRoute,
            Some(&accepted_by(&["a", "b"])),
            &mut status,
        );
        write(
            &merger,
            Kind::TcpRoute,
            Some(&accepted_by(&["b", "c"])),
            &mut status,
        );
        assert_eq!(parent_names(&status), ["b", "c"]);
        write(&merger, Kind::TcpRoute, None, &mut status);
        assert_eq!(status, json!({"parents": []}));
    }

    #[test]
    fn a_duplicate_of_our_entry_is_removed() {
        let (merger, wanted) = (merger(Readiness::WithoutService), accepted_by(&["a"]));
        let mut status = Value::Null;
        write(&merger, Kind::HttpRoute, Some(&wanted), &mut status);

        status["parents"] = json!([status["parents"][0], status["parents"][0]]);
        write(&merger, Kind::HttpRoute, Some(&wanted), &mut status);
        assert_eq!(parent_names(&status), ["a"]);
    }

    #[test]
    fn a_new_generation_keeps_the_time_and_the_conditions_of_others() {
        let ready = ServiceState::Ready(vec!["192.0.2.1".to_owned()]);
        let foreign = json!({"type": "dns.test/Published", "status": "True"});
        let old = json!({"type": "Programmed", "status": "True", "observedGeneration": 0,
            "lastTransitionTime": "2020-01-01T00:00:00Z"});
        let outdated = json!({"type": "InsecureFrontendValidationMode", "status": "True"});
        let mut status = json!({"conditions": [foreign, outdated, old]});

        let merger = merger(Readiness::Known(&ready));
        write(
            &merger,
            Kind::Gateway,
            Some(&gateway_with_rows()),
            &mut status,
        );
        let [kept, programmed] = items(&status["conditions"]) else {
            panic!("{status}");
        };
        assert_eq!(*kept, foreign);
        assert_eq!(programmed["observedGeneration"], 1);
        assert_eq!(programmed["lastTransitionTime"], old["lastTransitionTime"]);
    }

    #[test]
    fn a_gateway_is_programmed_once_it_is_reachable_and_stays_so_under_a_new_leader() {
        let wanted = gateway_with_rows();
        let mut status = Value::Null;
        let pending = ServiceState::Pending("no address yet".to_owned());
        let ready = ServiceState::Ready(vec!["lb.test".to_owned()]);

        for (readiness, reason) in [
            (Readiness::Unknown, "Pending"),
            (Readiness::Known(&pending), "AddressNotAssigned"),
            (Readiness::Known(&ready), "Programmed"),
        ] {
            write(
                &merger(readiness),
                Kind::Gateway,
                Some(&wanted),
                &mut status,
            );
            assert_eq!(status["conditions"][0]["reason"], reason);
        }
        assert_eq!(
            status["addresses"],
            json!([{"type": "Hostname", "value": "lb.test"}])
        );

        let new_leader = merger(Readiness::Unknown);
        assert_eq!(
            new_leader.changes(Kind::Gateway, Some(&wanted), &status),
            None
        );
    }

    #[test]
    fn features_are_sorted_as_the_api_requires() {
        assert!(SUPPORTED_FEATURES.is_sorted());
    }
}
