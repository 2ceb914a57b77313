//! Decides which objects may refer to each other, and finds the backends and CAs that they name.

use uuid::Uuid;

use super::attached::{BackendTls, ResolvedBackend, RouteFault, RouteReason};
use super::status::Objection;
use crate::objects::Body;
use crate::objects::gateway::{
    AllowedNamespaces, BackendRef, FromNamespaces, LabelSelector, Reference,
};
use crate::objects::spec::{ServicePort, ServiceSpec};
use crate::problem::Fault;
use crate::translate::Pass;
use crate::{Kind, Object, ObjectRef, Reason};

/// The label with its own name that Kubernetes gives each namespace.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

impl<'a> Pass<'a> {
    /// Whether an object may refer to another: within its namespace, or with a ReferenceGrant.
    pub(in crate::translate) fn is_granted(&self, from: &ObjectRef, to: &ObjectRef) -> bool {
        if from.namespace == to.namespace {
            return true;
        }

        let is_kind =
            |kind: Kind, group: &str, name: &str| kind.group() == group && kind.name() == name;
        let grants = self
            .objects
            .in_namespace(Kind::ReferenceGrant, &to.namespace);
        grants.into_iter().any(|grant| {
            let (Body::ReferenceGrant(spec), None) = (&grant.body, &grant.fault) else {
                return false;
            };
            let names_user = spec.from.iter().any(|entry| {
                is_kind(from.kind, &entry.group, &entry.kind) && entry.namespace == from.namespace
            });
            let names_target = spec.to.iter().any(|entry| {
                is_kind(to.kind, &entry.group, &entry.kind)
                    && entry.name.as_ref().is_none_or(|name| *name == to.name)
            });
            names_user && names_target
        })
    }

    /// Whether an object in the namespace `home` lets those of `namespace` attach to it.
    pub(super) fn allows_namespace(
        &self,
        allowed: &AllowedNamespaces,
        default: FromNamespaces,
        home: &str,
        namespace: &str,
    ) -> bool {
        match allowed.from.unwrap_or(default) {
            FromNamespaces::All => true,
            FromNamespaces::None => false,
            FromNamespaces::Same => namespace == home,
            FromNamespaces::Selector => {
                let selector = allowed.selector.as_ref();
                selector.is_some_and(|selector| self.selects(selector, namespace))
            }
        }
    }

    /// If the Namespace isn't known, only requirements on its name can be met.
    fn selects(&self, selector: &LabelSelector, namespace: &str) -> bool {
        let object = self
            .objects
            .get(&ObjectRef::new(Kind::Namespace, "", namespace));
        let meets = |key: &str, is_met: &dyn Fn(Option<&str>) -> bool| match object
            .map(|object| &object.body)
        {
            _ if key == NAME_LABEL => is_met(Some(namespace)),
            Some(Body::Namespace(labels)) => is_met(labels.get(key).map(String::as_str)),
            _ => false,
        };

        let mut labels = selector.match_labels.iter();
        let has_labels = labels.all(|(key, wanted)| meets(key, &|value| value == Some(wanted)));
        has_labels
            && selector.match_expressions.iter().all(|requirement| {
                meets(&requirement.key, &|value| {
                    let mut values = requirement.values.iter();
                    let is_listed = values.any(|listed| value == Some(listed));
                    match requirement.operator.as_str() {
                        "In" => is_listed,
                        "NotIn" => !is_listed,
                        "Exists" => value.is_some(),
                        "DoesNotExist" => value.is_none(),
                        _ => false,
                    }
                })
            })
    }

    /// The object that a field of `user` names, if `user` may use it. `wrong_kind` is the reason if
    /// it isn't of one of these kinds. Nothing is looked up without a grant, so that a status
    /// doesn't reveal what another namespace has.
    pub(super) fn permitted_target(
        &self,
        user: &Object,
        field: &str,
        reference: &Reference,
        kinds: &[Kind],
        wrong_kind: &'static str,
    ) -> Result<ObjectRef, Objection> {
        let Some(id) = reference.target(&user.id, kinds) else {
            let names = Vec::from_iter(kinds.iter().map(|kind| kind.name()));
            let message = format!("must name a {} of the core group", names.join(" or "));
            let fault = Fault::new(field, Reason::Unsupported, message);
            return Err(Objection::new(wrong_kind, fault));
        };
        match self.is_granted(&user.id, &id) {
            true => Ok(id),
            false => Err(Objection::new("RefNotPermitted", not_granted(field, &id))),
        }
    }

    /// The IDs of the CA certificates in the ConfigMaps or Secrets that a field of `user` names,
    /// and an objection for each reference that is invalid.
    pub(super) fn named_authorities(
        &mut self,
        user: &Object,
        field: &str,
        references: &[Reference],
        wrong_kind: &'static str,
    ) -> (Vec<Uuid>, Vec<Objection>) {
        let (mut ids, mut objections) = (Vec::new(), Vec::new());
        for (index, reference) in references.iter().enumerate() {
            let field = format!("{field}[{index}]");
            match self.authorities_at(user, &field, reference, wrong_kind) {
                Ok(found) => ids.extend(found),
                Err(objection) => objections.push(objection),
            }
        }
        ids.sort_unstable();
        ids.dedup();
        (ids, objections)
    }

    fn authorities_at(
        &mut self,
        user: &Object,
        field: &str,
        reference: &Reference,
        wrong_kind: &'static str,
    ) -> Result<Vec<Uuid>, Objection> {
        const INVALID: &str = "InvalidCACertificateRef";

        let kinds = [Kind::ConfigMap, Kind::Secret];
        let id = self.permitted_target(user, field, reference, &kinds, wrong_kind)?;
        match self.named_data(user, field, id) {
            Ok(Some(data)) => self
                .authorities_in(data, field)
                .map_err(|faults| Objection::first_of(INVALID, faults)),
            Ok(None) => Ok(Vec::new()),
            Err(fault) => Err(Objection::new(INVALID, fault)),
        }
    }

    /// Finds the backend that a field of a route names, with its BackendTLSPolicy.
    pub(in crate::translate) fn resolve_backend(
        &mut self,
        route: &'a Object,
        field: &str,
        backend: &BackendRef,
    ) -> Result<ResolvedBackend<'a>, RouteFault> {
        let mut resolved = self.resolve_plain_backend(route, field, backend)?;
        resolved.tls = self.backend_tls(resolved.service, &resolved.port);
        Ok(resolved)
    }

    /// Like [`Self::resolve_backend`], for connections that BackendTLSPolicies don't apply to.
    pub(super) fn resolve_plain_backend(
        &self,
        route: &Object,
        field: &str,
        backend: &BackendRef,
    ) -> Result<ResolvedBackend<'a>, RouteFault> {
        let Some(id) = backend.target(&route.id) else {
            let fault = Fault::new(
                field,
                Reason::Unsupported,
                "only a Service can be a backend",
            );
            return Err(RouteReason::InvalidKind.with(fault));
        };
        if !self.is_granted(&route.id, &id) {
            return Err(RouteReason::RefNotPermitted.with(not_granted(field, &id)));
        }

        let not_found = |fault| RouteReason::BackendNotFound.with(fault);
        let service = self.objects.get(&id);
        let service = service.ok_or_else(|| not_found(Fault::not_found(field, &id)))?;
        let (Body::Service(spec), None) = (&service.body, &service.fault) else {
            return Err(not_found(Fault::depends_on(
                field,
                &id,
                service.fault.as_slice(),
            )));
        };

        let Some(number) = backend.port else {
            return Err(not_found(Fault::invalid(
                format!("{field}.port"),
                "is required",
            )));
        };
        let protocol = match route.id.kind {
            Kind::UdpRoute => "UDP",
            _ => "TCP",
        };
        let port = service_port(spec, number, protocol).ok_or_else(|| {
            let message = format!("{id} has no {protocol} port {number}");
            not_found(Fault::new(field, Reason::NotFound, message))
        })?;

        Ok(ResolvedBackend {
            service,
            spec,
            port,
            tls: BackendTls::None,
        })
    }
}

fn service_port(spec: &ServiceSpec, number: u16, protocol: &str) -> Option<ServicePort> {
    let listed = spec.ports.iter().find(|port| {
        let own_protocol = Some(port.protocol.as_str()).filter(|name| !name.is_empty());
        port.port == number && own_protocol.unwrap_or("TCP") == protocol
    });

    // An ExternalName needn't list its ports.
    let unlisted = (!spec.external_name.is_empty()).then(|| ServicePort {
        port: number,
        ..ServicePort::default()
    });
    listed.cloned().or(unlisted)
}

fn not_granted(field: &str, target: &ObjectRef) -> Fault {
    let message = format!(
        "no ReferenceGrant in the namespace '{}' allows the use of {target}",
        target.namespace
    );
    Fault::new(field, Reason::NotAllowed, message)
}
