//! GatewayClasses, Gateways and ListenerSets.

use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use ahash::{AHashMap, AHashSet};
use troop_model::Listener;

use super::attached::ClientCertificate;
use super::conflicts::{PortClaims, mark_overlaps, protect_holders};
use super::listeners::GatewayListener;
use super::pod_ports::PodPorts;
use super::status::{Condition, ConditionType, ListenersStatus, Objection, WantedStatus};
use super::wanted::{WantedPort, WantedService};
use crate::objects::Body;
use crate::objects::gateway::{
    FromNamespaces, GatewaySpec, ListenerSetSpec, ListenerSpec, ValidationMode,
};
use crate::problem::Fault;
use crate::translate::{Pass, oldest_first};
use crate::{Kind, Object, ObjectRef, Reason};

/// A Gateway or ListenerSet, as a parent of routes.
pub struct Parent<'a> {
    pub object: &'a Object,
    pub gateway: &'a ObjectRef,
    pub listeners: Vec<GatewayListener<'a>>,
    /// Why it is refused as a whole.
    pub refusal: Option<Objection>,
    pub client_certificate: ClientCertificate,
    /// Why a Gateway's client certificate can't be used.
    unresolved: Option<Objection>,
    attached_listener_sets: usize,
}

impl<'a> Parent<'a> {
    fn new(object: &'a Object, gateway: &'a ObjectRef, listeners: &'a [ListenerSpec]) -> Self {
        let listeners = listeners.iter().enumerate();
        let listeners = listeners.map(|(index, spec)| GatewayListener::new(object, index, spec));
        Self {
            object,
            gateway,
            listeners: listeners.collect(),
            refusal: None,
            client_certificate: ClientCertificate::None,
            unresolved: None,
            attached_listener_sets: 0,
        }
    }

    /// What its routes depend on, apart from the object itself.
    pub fn inputs_of_routes(&self) -> impl Hash {
        let served = Vec::from_iter(self.listeners.iter().map(|listener| listener.is_served));
        (served, self.refusal.is_some(), self.client_certificate)
    }

    fn serves_any(&self) -> bool {
        self.listeners.iter().any(|listener| listener.is_served)
    }

    fn conditions(&self) -> Vec<Condition> {
        const NOT_VALID: &str = "ListenersNotValid";

        let is_gateway = self.object.id.kind == Kind::Gateway;
        let unserved = self.listeners.iter().filter(|listener| !listener.is_served);
        let unserved = Vec::from_iter(unserved.map(|listener| listener.spec.name.as_str()));
        let message = format!("these listeners aren't served: {}", unserved.join(", "));

        // A Gateway that waits for a certificate is accepted, and has an address for the challenge.
        let mut listeners = self.listeners.iter();
        let is_waiting = is_gateway && listeners.any(|listener| listener.rejection().is_none());
        let accepted = match &self.refusal {
            Some(refusal) => ConditionType::Accepted.unless(Some(refusal)),
            None if !self.serves_any() && !is_waiting => {
                ConditionType::Accepted.false_because(NOT_VALID, message)
            }
            None if unserved.is_empty() => ConditionType::Accepted.fulfilled(),
            None => ConditionType::Accepted.true_because(NOT_VALID, message),
        };
        let programmed = if self.serves_any() {
            ConditionType::Programmed.fulfilled()
        } else {
            let reason = if is_gateway {
                "Invalid"
            } else {
                accepted.reason
            };
            ConditionType::Programmed.false_because(reason, accepted.message.clone())
        };

        let mut conditions = vec![accepted, programmed];
        if let Body::Gateway(spec) = &self.object.body {
            conditions.push(self.resolved_refs());
            conditions.extend(insecure_validation(spec));
        }
        conditions
    }

    fn resolved_refs(&self) -> Condition {
        let mut of_listeners = self
            .listeners
            .iter()
            .flat_map(|listener| &listener.unresolved);
        match (&self.unresolved, of_listeners.next()) {
            (None, Some(first)) => {
                ConditionType::ResolvedRefs.false_because("ListenersNotResolved", first.message())
            }
            (own, _) => ConditionType::ResolvedRefs.unless(own.as_ref()),
        }
    }
}

fn insecure_validation(spec: &GatewaySpec) -> Option<Condition> {
    let frontend = &spec.tls.frontend;
    let all = frontend.per_port.iter().map(|entry| &entry.tls);
    let mut validations = all
        .chain([&frontend.default])
        .flat_map(|tls| &tls.validation);

    let is_insecure = validations.any(|each| each.mode == ValidationMode::AllowInsecureFallback);
    is_insecure.then(|| {
        let message = "clients without a valid certificate are allowed";
        ConditionType::InsecureFrontendValidationMode.true_because("ConfigurationChanged", message)
    })
}

/// The IP addresses that a Gateway asks for.
fn static_addresses(spec: &GatewaySpec) -> Result<Vec<IpAddr>, Objection> {
    let mut addresses = Vec::new();
    for (index, address) in spec.addresses.iter().enumerate() {
        let is_ip = address
            .r#type
            .as_deref()
            .is_none_or(|name| name == "IPAddress");
        match address.value.parse() {
            Ok(ip) if is_ip => addresses.push(ip),
            _ if is_ip && address.value.is_empty() => {}
            _ => {
                let field = format!("spec.addresses[{index}]");
                let fault = Fault::new(field, Reason::Unsupported, "must be an IP address");
                return Err(Objection::new("UnsupportedAddress", fault));
            }
        }
    }
    Ok(addresses)
}

fn unsupported_parameters(field: &str) -> Objection {
    let fault = Fault::new(field, Reason::Unsupported, "Troop reads no parameters");
    Objection::new("InvalidParameters", fault)
}

impl<'a> Pass<'a> {
    pub(super) fn add_gateways(&mut self, pod_ports: &mut PodPorts) {
        let objects = self.objects;
        let classes = self.read_gateway_classes();

        let mut sets_by_gateway: AHashMap<ObjectRef, Vec<_>> = AHashMap::new();
        for set in oldest_first(objects.of_kind(Kind::ListenerSet)) {
            if let Body::ListenerSet(spec) = &set.body
                && let Some(gateway) = spec.parent_ref.target(&set.id, &[Kind::Gateway])
            {
                sets_by_gateway
                    .entry(gateway)
                    .or_default()
                    .push((set, &**spec));
            }
        }

        for gateway in oldest_first(objects.of_kind(Kind::Gateway)) {
            let Body::Gateway(spec) = &gateway.body else {
                continue;
            };

            // A Gateway that has lost its class is still ours, so its status says what is wrong.
            let has_lost_class = !self.options.assumes_gateway_class
                && !self.has_foreign_class(spec)
                && pod_ports.published_ports(&gateway.id).next().is_some();
            let class = classes.get(spec.gateway_class_name.as_str()).copied();
            if let Some(is_class_accepted) = class.or(has_lost_class.then_some(false)) {
                let sets = sets_by_gateway.remove(&gateway.id).unwrap_or_default();
                self.add_gateway((gateway, spec), is_class_accepted, &sets, pod_ports);
            }
        }
    }

    /// Finds the Gateways that have no port, but aren't known to belong to another controller.
    pub(in crate::translate) fn find_idle_gateways(&mut self) {
        let served = AHashSet::from_iter(self.result.services.iter().map(|each| &each.gateway));
        for gateway in self.objects.of_kind(Kind::Gateway) {
            let is_foreign =
                matches!(&gateway.body, Body::Gateway(spec) if self.has_foreign_class(spec));
            if !is_foreign && !served.contains(&gateway.id) {
                tracing::debug!(gateway = %gateway.id, "a Gateway without ports keeps any Service");
                self.result.idle_gateways.insert(gateway.id.clone());
            }
        }
    }

    fn has_foreign_class(&self, spec: &GatewaySpec) -> bool {
        let id = ObjectRef::new(Kind::GatewayClass, "", &spec.gateway_class_name);
        self.objects
            .get(&id)
            .is_some_and(|class| self.is_foreign_class(class))
    }

    /// Whether a GatewayClass says that it belongs to another controller.
    fn is_foreign_class(&self, class: &Object) -> bool {
        let Body::GatewayClass(spec) = &class.body else {
            return false;
        };
        match self.options.controller.as_str() {
            "" => class.id.name != self.options.class,
            controller => spec.controller_name != controller,
        }
    }

    /// The names of our GatewayClasses, and whether each is accepted.
    fn read_gateway_classes(&mut self) -> AHashMap<&'a str, bool> {
        let (objects, options) = (self.objects, self.options);
        let mut classes = AHashMap::new();
        if options.assumes_gateway_class {
            classes.insert(options.class.as_str(), true);
        }

        for class in objects.of_kind(Kind::GatewayClass) {
            let Body::GatewayClass(spec) = &class.body else {
                continue;
            };
            if self.is_foreign_class(class) {
                classes.remove(class.id.name.as_str());
                continue;
            }

            let parameters = spec.parameters_ref.as_ref();
            let refusal = self.begin_parent(class);
            let refusal =
                refusal.or(parameters.map(|_| unsupported_parameters("spec.parametersRef")));
            let accepted = ConditionType::Accepted.unless(refusal.as_ref());
            let unsupported = self.version_problem.map(|problem| {
                Objection::new(
                    "UnsupportedVersion",
                    Fault::new("", Reason::Unsupported, problem),
                )
            });
            let version = ConditionType::SupportedVersion.unless(unsupported.as_ref());
            self.report(class, unsupported.map(|objection| objection.fault));

            let status = WantedStatus::Class(vec![accepted, version]);
            self.result
                .statuses
                .insert(class.id.clone(), Arc::new(status));
            classes.insert(class.id.name.as_str(), refusal.is_none());
            self.report(class, refusal.map(|refusal| refusal.fault));
        }
        classes
    }

    /// Begins to translate an object. Returns why it is refused, whatever its fields mean.
    fn begin_parent(&mut self, object: &Object) -> Option<Objection> {
        let first = self.begin(object).into_iter().next();
        first.map(|fault| Objection::new("Invalid", fault))
    }

    fn add_gateway(
        &mut self,
        (object, spec): (&'a Object, &'a GatewaySpec),
        is_class_accepted: bool,
        sets: &[(&'a Object, &'a ListenerSetSpec)],
        pod_ports: &mut PodPorts,
    ) {
        let addresses = self.check_gateway(object, spec, is_class_accepted);
        let mut gateway = Parent::new(object, &object.id, &spec.listeners);
        gateway.refusal = addresses.as_ref().err().cloned();
        self.read_client_certificate(&mut gateway, spec);

        let read_sets = sets
            .iter()
            .map(|set| self.read_listener_set(*set, &gateway, spec));
        let mut parents = Vec::from_iter(read_sets);
        protect_holders(
            parents.iter_mut().flat_map(|set| &mut set.listeners),
            self.rows.present,
        );
        parents.insert(0, gateway);

        let (mut claims, mut ports) = (PortClaims::default(), Vec::new());
        for parent in parents.iter_mut().filter(|parent| parent.refusal.is_none()) {
            claims.settle(&mut parent.listeners);
            for listener in &mut parent.listeners {
                ports.extend(self.add_listener((object, spec), listener, pod_ports));
            }
        }
        let listeners = parents.iter_mut().flat_map(|parent| &mut parent.listeners);
        mark_overlaps(listeners.filter(|listener| listener.is_served));
        parents[0].attached_listener_sets =
            parents[1..].iter().filter(|set| set.serves_any()).count();

        if addresses.is_ok() {
            ports.extend(self.keep_frozen_listeners(&object.id));
        }
        // The port of a refused listener stays in the Service, or it would lose its node port.
        let of_sets = sets.iter().flat_map(|(_, set)| &set.listeners);
        let written = spec.listeners.iter().chain(of_sets);
        ports.extend(pod_ports.published_ports(&object.id).filter(|port| {
            let mut listeners = written.clone();
            listeners.any(|each| each.port == port.port && (each.protocol == "UDP") == port.is_udp)
        }));

        ports.sort_by_key(|wanted| (wanted.port, wanted.is_udp));
        ports.dedup();
        if let Ok(addresses) = addresses
            && !ports.is_empty()
        {
            self.result.services.push(WantedService {
                gateway: object.id.clone(),
                gateway_uid: object.uid.clone(),
                ports,
                addresses,
                labels: spec.infrastructure.labels.clone(),
                annotations: spec.infrastructure.annotations.clone(),
            });
        }

        for parent in parents {
            let own = parent.refusal.iter().chain(&parent.unresolved);
            let own = own.map(|objection| objection.fault.clone());
            let of_listeners = parent.listeners.iter().flat_map(GatewayListener::faults);
            self.report(parent.object, own.chain(of_listeners));
            self.gateways.parents.insert(&parent.object.id, parent);
        }
    }

    /// Keeps the listeners that frozen ListenerSets have added to a Gateway. Returns their ports.
    fn keep_frozen_listeners(&mut self, gateway: &ObjectRef) -> Vec<WantedPort> {
        let mut ports = Vec::new();
        for (owner, row) in &self.frozen.listeners {
            if owner == gateway
                && let Some(listener) = row.typed::<Listener>()
                && self.rows.keep(row).is_ok()
            {
                ports.extend(listener.external_port.map(|port| WantedPort {
                    port,
                    is_udp: listener.protocol == "udp",
                    pod_port: listener.port,
                }));
            }
        }
        ports
    }

    /// Returns the addresses that a Gateway asks for, or why it is refused as a whole.
    fn check_gateway(
        &mut self,
        gateway: &Object,
        spec: &GatewaySpec,
        is_class_accepted: bool,
    ) -> Result<Vec<IpAddr>, Objection> {
        if let Some(refusal) = self.begin_parent(gateway) {
            return Err(refusal);
        }
        if !is_class_accepted {
            let message = "the GatewayClass doesn't exist, or isn't accepted";
            let fault = Fault::invalid("spec.gatewayClassName", message);
            return Err(Objection::new("InvalidParameters", fault));
        }
        if spec.infrastructure.parameters_ref.is_some() {
            return Err(unsupported_parameters("spec.infrastructure.parametersRef"));
        }
        static_addresses(spec)
    }

    fn read_client_certificate(&mut self, gateway: &mut Parent<'a>, spec: &GatewaySpec) {
        let Some(reference) = &spec.tls.backend.client_certificate_ref else {
            return;
        };

        let field = "spec.tls.backend.clientCertificateRef";
        let invalid = "InvalidClientCertificateRef";
        match self.named_certificate(gateway.object, field, reference, invalid) {
            Ok(Some(id)) => gateway.client_certificate = ClientCertificate::Valid(id),
            Ok(None) => {}
            Err(objection) => {
                gateway.client_certificate = ClientCertificate::Invalid;
                gateway.unresolved = Some(objection);
            }
        }
    }

    fn read_listener_set(
        &mut self,
        (object, spec): (&'a Object, &'a ListenerSetSpec),
        gateway: &Parent<'a>,
        gateway_spec: &GatewaySpec,
    ) -> Parent<'a> {
        let id = gateway.gateway;
        let allowed = &gateway_spec.allowed_listeners.namespaces;
        let namespace = &object.id.namespace;

        let own_refusal = self.begin_parent(object);
        let refusal = if gateway.refusal.is_some() {
            let fault = Fault::invalid("spec.parentRef", format!("{id} isn't accepted"));
            Some(Objection::new("ParentNotAccepted", fault))
        } else if !self.allows_namespace(allowed, FromNamespaces::None, &id.namespace, namespace) {
            let message = format!("the allowedListeners of {id} don't include this namespace");
            let fault = Fault::new("spec.parentRef", Reason::NotAllowed, message);
            Some(Objection::new("NotAllowed", fault))
        } else {
            own_refusal
        };

        // The listeners of a refused ListenerSet aren't looked at, so they get no status.
        let listeners: &[ListenerSpec] = match refusal {
            Some(_) => &[],
            None => &spec.listeners,
        };
        Parent {
            refusal,
            client_certificate: gateway.client_certificate,
            ..Parent::new(object, id, listeners)
        }
    }

    /// Adds the statuses of Gateways and ListenerSets, after their routes have been counted.
    pub(super) fn add_gateway_statuses(&mut self) {
        for (&id, parent) in &self.gateways.parents {
            let listeners = parent.listeners.iter().map(|listener| {
                let attached = self.gateways.attached_routes.get(&listener.id);
                listener.status(attached.copied().unwrap_or(0))
            });
            let status = WantedStatus::Listeners(Box::new(ListenersStatus {
                gateway: parent.gateway.clone(),
                conditions: parent.conditions(),
                listeners: listeners.collect(),
                attached_listener_sets: parent.attached_listener_sets,
            }));
            self.result.statuses.insert(id.clone(), Arc::new(status));
        }
    }
}
