//! The services of backends, with their protocols and TLS options.
//!
//! A port of a Service usually has the service that Ingresses use too. It gets another one for each
//! way in which Gateway API changes how it is reached. All of them share one upstream.

use schema::Value;
use troop_model::reserved_tags::HTTP2;
use troop_plugin::listing::Listing;
use troop_plugin::registry;
use uuid::Uuid;

use super::{RuleSource, unresolved};
use crate::objects::gateway::BackendRef;
use crate::problem::Fault;
use crate::translate::backends::{apply_tls_policy, replace_tags};
use crate::translate::gateway::attached::{
    BackendTls, ClientCertificate, ResolvedBackend, RouteFault, RouteReason,
};
use crate::translate::{Pass, annotations};
use crate::{Object, Reason};

/// What a port's `appProtocol` says.
#[derive(Clone, Copy, PartialEq)]
enum AppProtocol {
    /// WebSockets need nothing else.
    Http,
    Https,
    Http2,
}

impl AppProtocol {
    /// `None` for a name that Kubernetes has defined and that Troop doesn't know. Other names are
    /// only hints, and often meant for other programs.
    fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "kubernetes.io/h2c" | "h2c" | "http2" | "grpc" => Some(Self::Http2),
            "kubernetes.io/wss" | "wss" | "https" => Some(Self::Https),
            "kubernetes.io/ws" => Some(Self::Http),
            name if name.starts_with("kubernetes.io/") => None,
            _ => Some(Self::Http),
        }
    }
}

impl<'a> Pass<'a> {
    /// Finds a backend that can take HTTP requests.
    pub(super) fn resolve_http_backend(
        &mut self,
        source: &RuleSource<'a>,
        field: &str,
        reference: &BackendRef,
    ) -> Result<ResolvedBackend<'a>, RouteFault> {
        let backend = self.resolve_backend(source.object, field, reference)?;
        let protocol = &backend.port.app_protocol;
        if AppProtocol::named(protocol).is_none() {
            let message = format!("the appProtocol '{protocol}' is not supported");
            let fault = Fault::new(field, Reason::Unsupported, message);
            return Err(RouteReason::UnsupportedProtocol.with(fault));
        }
        Ok(backend)
    }

    /// Fails if a mirror's Service has plugins that may protect it, as copies pass no plugins.
    pub(super) fn require_no_guards(
        &mut self,
        field: &str,
        service: &'a Object,
    ) -> Result<(), RouteFault> {
        // A plugin that is missing makes the Service itself fail later.
        for plugin in self.plugins_of(service, &mut Vec::new()) {
            let listing = registry::plugin(&plugin.spec.plugin).map(|plugin| plugin.listing);
            if !plugin.spec.disabled && !matches!(listing, Some(Listing::Observability(_))) {
                let message = format!(
                    "copies would reach {} without {}; mirror to a Service that has no plugins",
                    service.id, plugin.object.id
                );
                return Err(unresolved(Fault::new(field, Reason::Unsupported, message)));
            }
        }
        Ok(())
    }

    /// Adds the service of a backend, and returns its ID. `None` if TLS is required but can't be
    /// set up, which the status of the policy or of the Gateway says.
    pub(super) fn add_backend_service(
        &mut self,
        source: &RuleSource<'a>,
        field: &str,
        backend: &ResolvedBackend<'a>,
        client_certificate: ClientCertificate,
    ) -> Result<Option<Uuid>, RouteFault> {
        let ResolvedBackend {
            service,
            spec,
            port,
            ..
        } = backend;
        let policy = match (&backend.tls, client_certificate) {
            (BackendTls::None, _) => None,
            (BackendTls::Invalid, _) | (_, ClientCertificate::Invalid) => {
                tracing::debug!(service = %service.id, "backend is unusable for lack of TLS");
                return Ok(None);
            }
            (BackendTls::Required(policy), _) => Some(policy),
        };

        let annotated = Value::Object(annotations::service_fields(service));
        let mut fields = annotated.clone();
        choose_protocol(&mut fields, backend, source.is_grpc());

        let mut variant = match source.is_grpc() {
            true => ".grpc".to_owned(),
            false => ".http".to_owned(),
        };
        if let Some(policy) = policy {
            apply_tls_policy(&mut fields, policy, client_certificate);
            if let ClientCertificate::Valid(id) = client_certificate {
                variant = format!("{variant}.{}", id.simple());
            }
        }
        if fields == annotated {
            variant.clear();
        }

        let added = self.add_service_variant(service, spec, port, &variant, fields);
        let added = added.map_err(|faults| Fault::depends_on(field, &service.id, &faults));
        added.map(Some).map_err(unresolved)
    }
}

/// Sets the protocol of a service. The annotation `konghq.com/protocol` overrides `appProtocol`.
fn choose_protocol(fields: &mut Value, backend: &ResolvedBackend, is_grpc_route: bool) {
    let app_protocol = AppProtocol::named(&backend.port.app_protocol);
    let (is_grpc, is_tls) = match fields["protocol"].as_str() {
        None => (false, app_protocol == Some(AppProtocol::Https)),
        Some("http") => (false, false),
        Some("https") => (false, true),
        Some("grpc") => (true, false),
        Some("grpcs") => (true, true),
        // The Service will be refused for it.
        Some(_) => return,
    };
    let is_grpc = is_grpc || is_grpc_route;
    let is_tls = is_tls || matches!(backend.tls, BackendTls::Required(_));

    match (is_grpc, is_tls) {
        (false, false) => {}
        (false, true) => fields["protocol"] = "https".into(),
        (true, false) => fields["protocol"] = "grpc".into(),
        (true, true) => fields["protocol"] = "grpcs".into(),
    }

    if is_grpc && let Value::Object(fields) = fields {
        fields.remove("path");
    } else if app_protocol == Some(AppProtocol::Http2) {
        replace_tags(fields, &[HTTP2.start], vec![HTTP2.start.to_owned()]);
    }
}
