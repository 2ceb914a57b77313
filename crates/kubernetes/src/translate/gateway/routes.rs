//! Attaches routes to listeners, and works out their status.

use std::rc::Rc;
use std::sync::Arc;

use uuid::Uuid;

use super::attached::{
    AttachedRoute, Attachment, ClientCertificate, ListenerProtocol, RouteReason, RulesOutcome,
};
use super::gateways::Parent;
use super::hostnames;
use super::status::{Condition, ConditionType, Objection, ParentStatus, WantedStatus};
use crate::objects::Body;
use crate::objects::gateway::{FromNamespaces, ParentRef, RouteRules, RouteSpec};
use crate::problem::Fault;
use crate::translate::Pass;
use crate::{Kind, Object, ObjectRef, Reason};

/// What a route means for the status of itself and of other objects.
pub struct RouteVerdict {
    pub status: Arc<WantedStatus>,
    /// The IDs of the listeners that count it as attached.
    listeners: Box<[Uuid]>,
    /// The BackendTLSPolicies of its backends, each with a Gateway and its conditions there.
    policies: Box<[(ObjectRef, ObjectRef, Vec<Condition>)]>,
}

/// The listeners of one parent that take a route.
struct Binding<'a> {
    /// `None` if the parent is only assumed to exist.
    gateway: Option<&'a ObjectRef>,
    listeners: Vec<Uuid>,
    /// Those of the listeners that are served.
    attachments: Vec<Attachment<'a>>,
}

impl<'a> Binding<'a> {
    /// The binding to an unknown parent that has a listener for all hosts.
    fn assumed(parent: &ObjectRef, reference: &ParentRef, kind: Kind, spec: &'a RouteSpec) -> Self {
        let port = reference.port.map(|port| port.to_string());
        let section = reference.section_name.clone().or(port);
        let protocol = match kind {
            Kind::TlsRoute => ListenerProtocol::TlsPassthrough,
            Kind::TcpRoute => ListenerProtocol::Tcp,
            Kind::UdpRoute => ListenerProtocol::Udp,
            _ => ListenerProtocol::Http,
        };
        let section = section.as_deref().unwrap_or(protocol.name());

        let attachment = Attachment {
            listener: format!("{}.{}_{section}", parent.namespace, parent.name).into(),
            protocol,
            hostnames: spec.hostnames.iter().map(String::as_str).collect(),
            client_certificate: ClientCertificate::None,
        };
        Self {
            gateway: None,
            listeners: Vec::new(),
            attachments: vec![attachment],
        }
    }
}

impl<'a> Pass<'a> {
    /// Translates a route. Returns `None` if it names none of our Gateways or ListenerSets.
    pub(super) fn add_gateway_route(&mut self, object: &'a Object) -> Option<RouteVerdict> {
        let Body::Route(spec) = &object.body else {
            return None;
        };

        let mut bindings = Vec::new();
        for (index, reference) in spec.parent_refs.iter().enumerate() {
            let Some(id) = reference.target(&object.id) else {
                continue;
            };
            let field = format!("spec.parentRefs[{index}]");

            // The lookup also has the route translated again when its parent appears or changes.
            if self.objects.get(&id).is_none() && self.assumes_gateways {
                let message =
                    format!("{id} isn't among the manifests, so it is assumed to take the route");
                self.warn(object, &field, message);
                bindings.push((
                    reference,
                    Ok(Binding::assumed(&id, reference, object.id.kind, spec)),
                ));
            } else if let Some(parent) = self.gateways.parents.get(&id) {
                bindings.push((
                    reference,
                    self.bind((object, spec), reference, &field, parent),
                ));
            }
        }
        if bindings.is_empty() {
            return None;
        }

        // Two references can select the same listener.
        let bound = || {
            bindings
                .iter()
                .filter_map(|(_, binding)| binding.as_ref().ok())
        };
        let mut attachments = Vec::from_iter(bound().flat_map(|each| each.attachments.clone()));
        attachments.sort_by(|one, other| one.listener.cmp(&other.listener));
        attachments.dedup_by(|one, other| one.listener == other.listener);
        tracing::debug!(route = %object.id, listeners = attachments.len(), "translating a route");

        let outcome = self.add_rules(object, spec, attachments);
        let (rejection, shared_conditions) = judge_rules(&outcome);
        self.report(object, outcome.faults.into_iter().map(|each| each.fault));

        let mut listeners = Vec::new();
        if rejection.is_none() {
            listeners.extend(bound().flat_map(|binding| &binding.listeners));
            listeners.sort_unstable();
            listeners.dedup();
        }
        let mut policies = Vec::new();
        for (policy, conditions) in std::mem::take(&mut self.gateways.met_policies) {
            let gateways = bound().filter_map(|binding| binding.gateway.cloned());
            policies.extend(gateways.map(|gateway| (policy.clone(), gateway, conditions.clone())));
        }

        let mut parents = Vec::with_capacity(bindings.len());
        for (reference, binding) in bindings {
            let accepted = match &binding {
                Ok(binding) if binding.attachments.is_empty() && rejection.is_none() => {
                    let message = "the route gets no traffic, as its listeners aren't programmed";
                    ConditionType::Accepted.true_because("Accepted", message)
                }
                _ => ConditionType::Accepted.unless(binding.as_ref().err().or(rejection.as_ref())),
            };
            self.report(object, binding.err().map(|objection| objection.fault));
            parents.push(ParentStatus {
                parent: reference.clone(),
                conditions: [&[accepted], &shared_conditions[..]].concat(),
            });
        }

        Some(RouteVerdict {
            status: Arc::new(WantedStatus::Parents(parents)),
            listeners: listeners.into(),
            policies: policies.into(),
        })
    }

    /// Adds a route to the status of itself, of its listeners and of its policies.
    pub(super) fn apply_verdict(&mut self, route: &ObjectRef, verdict: &RouteVerdict) {
        self.result
            .statuses
            .insert(route.clone(), Arc::clone(&verdict.status));
        for listener in &verdict.listeners {
            *self.gateways.attached_routes.entry(*listener).or_default() += 1;
        }
        for (policy, gateway, conditions) in &verdict.policies {
            self.add_policy_ancestor(policy, gateway, conditions);
        }
    }

    /// Finds the listeners that a reference selects, and that allow the route.
    fn bind(
        &self,
        (route, spec): (&Object, &'a RouteSpec),
        reference: &ParentRef,
        field: &str,
        parent: &Parent<'a>,
    ) -> Result<Binding<'a>, Objection> {
        let id = &parent.object.id;
        let objection = |name, reason, predicate: &str| {
            Objection::new(name, Fault::new(field, reason, format!("{id} {predicate}")))
        };
        if parent.refusal.is_some() {
            return Err(objection(
                "NoMatchingParent",
                Reason::Invalid,
                "isn't accepted",
            ));
        }

        let mut listeners = Vec::from_iter(parent.listeners.iter().filter(|listener| {
            let section = reference.section_name.as_ref();
            section.is_none_or(|name| *name == listener.spec.name)
                && reference.port.is_none_or(|port| port == listener.spec.port)
        }));
        if listeners.is_empty() {
            let predicate = "has no listener with this sectionName and port";
            return Err(objection("NoMatchingParent", Reason::NotFound, predicate));
        }

        listeners.retain(|listener| {
            let allowed = &listener.spec.allowed_routes.namespaces;
            let namespace = &route.id.namespace;
            listener.kinds.contains(&route.id.kind)
                && self.allows_namespace(allowed, FromNamespaces::Same, &id.namespace, namespace)
        });
        if listeners.is_empty() {
            let predicate = "has no listener that allows routes of this kind and namespace";
            return Err(objection(
                "NotAllowedByListeners",
                Reason::NotAllowed,
                predicate,
            ));
        }

        let mut binding = Binding {
            gateway: Some(parent.gateway),
            listeners: Vec::new(),
            attachments: Vec::new(),
        };
        for listener in listeners {
            let Some(hostnames) = hostnames::on_listener(&spec.hostnames, listener.hostname())
            else {
                continue;
            };
            binding.listeners.push(listener.id);
            if let Some(protocol) = listener.protocol.filter(|_| listener.is_served) {
                binding.attachments.push(Attachment {
                    listener: Rc::clone(&listener.row_name),
                    protocol,
                    hostnames,
                    client_certificate: parent.client_certificate,
                });
            }
        }
        if binding.listeners.is_empty() {
            let predicate = "has no listener for any of the route's host names";
            return Err(objection(
                "NoMatchingListenerHostname",
                Reason::NotFound,
                predicate,
            ));
        }
        Ok(binding)
    }

    fn add_rules(
        &mut self,
        object: &'a Object,
        spec: &'a RouteSpec,
        attachments: Vec<Attachment<'a>>,
    ) -> RulesOutcome {
        // What earlier routes have left in these caches must be looked up for this route too.
        self.backends.clear();
        self.plugins.forget_configs();

        let faults = self.begin(object);
        let route = AttachedRoute {
            object,
            attachments,
            is_refused: !faults.is_empty(),
        };
        let mut outcome = match &spec.rules {
            RouteRules::Http(rules) => self.add_http_rules(&route, rules),
            RouteRules::Grpc(rules) => self.add_grpc_rules(&route, rules),
            RouteRules::Stream(rules) => self.add_stream_rules(&route, &spec.hostnames, rules),
            RouteRules::Unreadable => match object.id.kind {
                Kind::HttpRoute | Kind::GrpcRoute => {
                    self.refuse_unreadable_rules(&route);
                    RulesOutcome::default()
                }
                _ => self.add_stream_rules(&route, &spec.hostnames, &[]),
            },
        };

        if route.is_refused {
            let faults = faults.into_iter();
            let faults = faults.map(|fault| RouteReason::UnsupportedValue.with(fault));
            outcome.faults.splice(..0, faults);
            outcome.valid_rules = 0;
        }
        outcome
    }
}

/// Why no parent accepts a route, if so, and its other conditions, which all parents share.
fn judge_rules(outcome: &RulesOutcome) -> (Option<Objection>, Vec<Condition>) {
    let first = |is_about_reference: bool| {
        let mut faults = outcome.faults.iter();
        let found = faults.find(|each| each.reason.is_about_reference() == is_about_reference)?;
        Some(Objection::new(found.reason.name(), found.fault.clone()))
    };
    let mut conditions = vec![ConditionType::ResolvedRefs.unless(first(true).as_ref())];

    match first(false) {
        Some(invalid) if outcome.valid_rules > 0 => {
            // Gateway API prescribes how this message starts.
            let message = format!("Dropped Rule: {}", invalid.message());
            conditions.push(ConditionType::PartiallyInvalid.true_because(invalid.reason, message));
            (None, conditions)
        }
        rejection => (rejection, conditions),
    }
}
