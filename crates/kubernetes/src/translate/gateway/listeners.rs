//! Checks a listener of a Gateway or ListenerSet, and adds its row.

use std::rc::Rc;

use schema::{Value, json};
use uuid::Uuid;

use super::attached::ListenerProtocol;
use super::pod_ports::PodPorts;
use super::status::{ConditionType, ListenerStatus, Objection};
use super::wanted::WantedPort;
use crate::objects::gateway::{
    ClientValidation, GROUP, GatewaySpec, ListenerSpec, Reference, TlsMode, ValidationMode,
};
use crate::problem::Fault;
use crate::translate::Pass;
use crate::translate::rows::row_id;
use crate::{Kind, Object, ObjectRef, Reason};

/// A listener, and what has become of it.
pub struct GatewayListener<'a> {
    /// The Gateway or ListenerSet that has it.
    pub owner: &'a Object,
    pub spec: &'a ListenerSpec,
    /// Where it is in its owner, such as `spec.listeners[0]`.
    pub field: String,
    /// The ID and the name of its row, whether or not it gets one.
    pub id: Uuid,
    pub row_name: Rc<str>,
    /// `None` if the protocol isn't supported.
    pub protocol: Option<ListenerProtocol>,
    /// The kinds of routes that can attach to it.
    pub kinds: Vec<Kind>,
    pub conflict: Option<Objection>,
    /// Whether another HTTPS listener on its port has some of its hosts.
    pub overlaps: bool,
    /// Why it isn't accepted, apart from a conflict.
    pub refusal: Option<Objection>,
    /// The references that can't be resolved.
    pub unresolved: Vec<Objection>,
    /// Whether its routes get traffic.
    pub is_served: bool,
}

impl<'a> GatewayListener<'a> {
    /// Checks what doesn't depend on other objects.
    pub fn new(owner: &'a Object, index: usize, spec: &'a ListenerSpec) -> Self {
        // Kubernetes allows no underscore in these names, so the result is unique.
        let ObjectRef {
            kind,
            namespace,
            name,
        } = &owner.id;
        let row_name = match kind {
            Kind::Gateway => format!("{namespace}.{name}_{}", spec.name),
            _ => format!("{namespace}.{name}_set_{}", spec.name),
        };

        let mut listener = Self {
            owner,
            spec,
            field: format!("spec.listeners[{index}]"),
            id: row_id(&owner.id, &format!("listener/{}", spec.name)),
            row_name: row_name.into(),
            protocol: protocol_of(spec),
            kinds: Vec::new(),
            conflict: None,
            overlaps: false,
            refusal: None,
            unresolved: Vec::new(),
            is_served: false,
        };
        match listener.protocol {
            Some(protocol) => listener.read_kinds(protocol),
            None => {
                let field = format!("{}.protocol", listener.field);
                let message = "expected one of: HTTP, HTTPS, TLS, TCP, UDP";
                let fault = Fault::new(field, Reason::Unsupported, message);
                listener.refusal = Some(Objection::new("UnsupportedProtocol", fault));
            }
        }
        listener
    }

    fn read_kinds(&mut self, protocol: ListenerProtocol) {
        let possible: &[Kind] = match protocol {
            ListenerProtocol::Http | ListenerProtocol::Https => &[Kind::HttpRoute, Kind::GrpcRoute],
            ListenerProtocol::TlsTerminate | ListenerProtocol::TlsPassthrough => &[Kind::TlsRoute],
            ListenerProtocol::Tcp => &[Kind::TcpRoute],
            ListenerProtocol::Udp => &[Kind::UdpRoute],
        };
        let listed = &self.spec.allowed_routes.kinds;
        if listed.is_empty() {
            self.kinds = possible.to_vec();
        }

        for (index, named) in listed.iter().enumerate() {
            let is_standard = named.group.as_deref().is_none_or(|group| group == GROUP);
            match possible.iter().find(|kind| kind.name() == named.kind) {
                Some(kind) if is_standard => self.kinds.push(*kind),
                _ => {
                    let field = format!("{}.allowedRoutes.kinds[{index}]", self.field);
                    let message = format!(
                        "{} is not supported for the protocol {}",
                        named.kind, self.spec.protocol
                    );
                    let fault = Fault::new(field, Reason::Unsupported, message);
                    self.unresolved
                        .push(Objection::new("InvalidRouteKinds", fault));
                }
            }
        }
    }

    /// Empty for all hosts, and for protocols without host names.
    pub fn hostname(&self) -> &'a str {
        match self.protocol {
            Some(ListenerProtocol::Tcp | ListenerProtocol::Udp) => "",
            _ => &self.spec.hostname,
        }
    }

    /// Why it isn't accepted.
    pub fn rejection(&self) -> Option<&Objection> {
        self.conflict.as_ref().or(self.refusal.as_ref())
    }

    pub fn faults(&self) -> impl Iterator<Item = Fault> {
        let objections = self.rejection().into_iter().chain(&self.unresolved);
        objections.map(|objection| objection.fault.clone())
    }

    pub fn status(&self, attached_routes: usize) -> ListenerStatus {
        let programmed = match (&self.conflict, self.rejection().or(self.unresolved.last())) {
            _ if self.is_served => ConditionType::Programmed.fulfilled(),
            (Some(conflict), _) => ConditionType::Programmed.unless(Some(conflict)),
            (None, cause) => {
                let message = cause.map_or("the Gateway isn't accepted".into(), Objection::message);
                ConditionType::Programmed.false_because("Invalid", message)
            }
        };
        let conflicted = match &self.conflict {
            Some(cause) => ConditionType::Conflicted.true_because(cause.reason, cause.message()),
            None => ConditionType::Conflicted.false_because("NoConflicts", ""),
        };

        let mut conditions = vec![
            ConditionType::Accepted.unless(self.rejection()),
            programmed,
            ConditionType::ResolvedRefs.unless(self.unresolved.last()),
            conflicted,
        ];
        if self.overlaps {
            let message = "another listener on this port has some of the same hosts; requests that \
                           reuse a connection to the other listener get 421";
            let overlapping = ConditionType::OverlappingTlsConfig;
            conditions.push(overlapping.true_because("OverlappingHostnames", message));
        }
        ListenerStatus {
            name: self.spec.name.clone(),
            supported_kinds: self.kinds.clone(),
            attached_routes,
            conditions,
        }
    }
}

/// The namespace of the Gateway or ListenerSet that has the listener with this name of a row.
pub fn namespace_of_listener(row_name: &str) -> &str {
    row_name.split('.').next().unwrap_or_default()
}

fn protocol_of(spec: &ListenerSpec) -> Option<ListenerProtocol> {
    Some(match (spec.protocol.as_str(), spec.tls.mode) {
        ("HTTP", _) => ListenerProtocol::Http,
        ("HTTPS", TlsMode::Terminate) => ListenerProtocol::Https,
        ("TLS", TlsMode::Terminate) => ListenerProtocol::TlsTerminate,
        ("TLS", TlsMode::Passthrough) => ListenerProtocol::TlsPassthrough,
        ("TCP", _) => ListenerProtocol::Tcp,
        ("UDP", _) => ListenerProtocol::Udp,
        _ => return None,
    })
}

/// How a Gateway validates the clients of its HTTPS listeners on a port, and in which field.
fn client_validation(spec: &GatewaySpec, port: u16) -> Option<(String, &ClientValidation)> {
    let frontend = &spec.tls.frontend;
    let mut per_port = frontend.per_port.iter().enumerate();
    let (field, tls) = match per_port.find(|(_, entry)| entry.port == port) {
        Some((index, entry)) => (format!("perPort[{index}].tls"), &entry.tls),
        None => ("default".to_owned(), &frontend.default),
    };
    let field = format!("spec.tls.frontend.{field}.validation.caCertificateRefs");
    Some((field, tls.validation.as_ref()?))
}

impl<'a> Pass<'a> {
    /// Adds the row of a listener that isn't rejected. Returns the port that must lead to it.
    pub(super) fn add_listener(
        &mut self,
        (gateway, spec): (&'a Object, &'a GatewaySpec),
        listener: &mut GatewayListener<'a>,
        pod_ports: &mut PodPorts,
    ) -> Option<WantedPort> {
        let protocol = listener.protocol.filter(|_| listener.conflict.is_none())?;
        let (port, is_udp) = (listener.spec.port, protocol == ListenerProtocol::Udp);
        let Some(pod_port) = pod_ports.port_for(&gateway.id, port, is_udp) else {
            let message = "all ports in the setting listener_ports are taken";
            let fault = Fault::new(
                format!("{}.port", listener.field),
                Reason::Conflict,
                message,
            );
            listener.refusal = Some(Objection::new("PortUnavailable", fault));
            return None;
        };

        let mut row = json!({
            "name": &*listener.row_name,
            "protocol": protocol.name(),
            "port": pod_port,
            "external_port": port,
            "hostname": Some(listener.hostname()).filter(|name| !name.is_empty()),
            "proxy_protocol": self.options.gateway_proxy_protocol && !is_udp,
        });
        let mut is_complete = true;
        if matches!(
            protocol,
            ListenerProtocol::Https | ListenerProtocol::TlsTerminate
        ) {
            // A listener that lacks a certificate still gets a row, whose handshakes all fail.
            // Otherwise, a listener with a wildcard would serve its hosts.
            row["certificates"] = json!([]);
            is_complete = self.set_certificates((gateway, spec), listener, &mut row);
        }

        // The Gateway also owns the rows of its ListenerSets, as their ports are its own.
        if let Err(rejection) = self.rows.add(&gateway.id, "listeners", listener.id, row) {
            let faults = rejection.faults(|_| listener.field.clone());
            listener.refusal = Some(Objection::first_of("UnsupportedValue", faults));
            return None;
        }
        listener.is_served = is_complete;
        Some(WantedPort {
            port,
            is_udp,
            pod_port,
        })
    }

    /// Sets the fields of a listener's row for TLS. Returns false, and sets none, if it lacks a
    /// certificate.
    fn set_certificates(
        &mut self,
        (gateway, spec): (&'a Object, &'a GatewaySpec),
        listener: &mut GatewayListener<'a>,
        row: &mut Value,
    ) -> bool {
        if !listener.spec.tls.options.is_empty() {
            let field = format!("{}.tls.options", listener.field);
            self.warn(listener.owner, &field, "Troop reads no options");
        }

        let certificates = self.listener_certificates(listener);
        let validation = client_validation(spec, listener.spec.port)
            .filter(|_| listener.protocol == Some(ListenerProtocol::Https));
        let authorities = match &validation {
            Some((field, validation)) => {
                self.client_authorities(gateway, field, validation, listener)
            }
            None => Some(Vec::new()),
        };
        let (Some(certificates), Some(authorities)) = (certificates, authorities) else {
            return false;
        };

        row["certificates"] = json!(certificates);
        if let Some((_, validation)) = validation {
            row["ca_certificates"] = json!(authorities);
            row["allow_invalid_clients"] =
                (validation.mode == ValidationMode::AllowInsecureFallback).into();
        }
        true
    }

    /// The IDs of a listener's certificates, unless one of them can't be used.
    fn listener_certificates(&mut self, listener: &mut GatewayListener<'a>) -> Option<Vec<Uuid>> {
        const INVALID: &str = "InvalidCertificateRef";

        let field = format!("{}.tls.certificateRefs", listener.field);
        let references = &listener.spec.tls.certificate_refs;
        let mut objections = Vec::new();
        if references.is_empty() {
            let fault = Fault::invalid(&field, "must name a Secret");
            objections.push(Objection::new(INVALID, fault));
        }

        let mut ids = Vec::new();
        for (index, reference) in references.iter().enumerate() {
            let field = format!("{field}[{index}]");
            match self.named_certificate(listener.owner, &field, reference, INVALID) {
                Ok(id) => ids.extend(id.filter(|id| !ids.contains(id))),
                Err(objection) => objections.push(objection),
            }
        }

        let is_complete = objections.is_empty();
        listener.unresolved.extend(objections);
        is_complete.then_some(ids)
    }

    /// The ID of the certificate in the Secret that a field of `user` names. `invalid` is the
    /// reason for all faults but a missing grant.
    pub(super) fn named_certificate(
        &mut self,
        user: &Object,
        field: &str,
        reference: &Reference,
        invalid: &'static str,
    ) -> Result<Option<Uuid>, Objection> {
        let id = self.permitted_target(user, field, reference, &[Kind::Secret], invalid)?;
        let certificate = self.certificate(user, field, &id.namespace, &id.name);
        certificate.map_err(|faults| Objection::first_of(invalid, faults))
    }

    /// The IDs of the CA certificates that a listener trusts. An invalid reference only narrows the
    /// trust, but the listener is refused if there is no valid one.
    fn client_authorities(
        &mut self,
        gateway: &Object,
        field: &str,
        validation: &ClientValidation,
        listener: &mut GatewayListener<'a>,
    ) -> Option<Vec<Uuid>> {
        let references = &validation.ca_certificate_refs;
        let (ids, objections) =
            self.named_authorities(gateway, field, references, "InvalidCACertificateKind");

        if objections.len() == references.len() {
            let message = "the Gateway has no valid CA certificate for the clients of this port";
            let fault = Fault::invalid(&listener.field, message);
            listener.refusal = Some(Objection::new("NoValidCACertificate", fault));
        }
        listener.unresolved.extend(objections);
        listener.refusal.is_none().then_some(ids)
    }
}
