//! The protocol and TLS options of health checks, which reach a target as a request would.

use std::sync::Arc;

use ahash::AHashMap;
use troop_catalog::Catalog;
use troop_model::{Active, Service, Upstream};
use uuid::Uuid;

use crate::service::tls_options;
use crate::upstream_names::UpstreamNames;
use crate::upstream_tls::TlsConfigCache;
use crate::{Certificates, ServiceDefaults, UpstreamTls};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckProtocol {
    /// Only opens a connection.
    Tcp,
    Http,
    /// With TLS, only if the server agrees.
    Http2,
    /// `grpc.health.v1`
    Grpc,
    /// Has nothing that every server responds to.
    Udp,
}

/// How the checks of an upstream reach its targets.
#[derive(Clone, PartialEq)]
pub struct CheckTransport {
    pub protocol: CheckProtocol,
    pub tls: Option<Arc<UpstreamTls>>,
}

/// For each upstream with health checks, by its ID.
pub type CheckTransports = AHashMap<Uuid, CheckTransport>;

impl CheckProtocol {
    /// For the type of a check, or the protocol of a service.
    fn of(name: &str) -> Self {
        match name {
            "tcp" | "tls" | "tls_passthrough" => Self::Tcp,
            "grpc" | "grpcs" => Self::Grpc,
            "udp" => Self::Udp,
            _ => Self::Http,
        }
    }
}

impl CheckTransport {
    /// For a type of check, without TLS.
    pub fn plain(kind: &str) -> Self {
        Self {
            protocol: CheckProtocol::of(kind),
            tls: None,
        }
    }
}

pub(super) fn build(
    catalog: &Catalog,
    certificates: &Certificates,
    defaults: &ServiceDefaults,
    in_use: &mut TlsConfigCache,
) -> CheckTransports {
    let mut all = CheckTransports::new();
    for (upstream, services) in checked_upstreams(catalog) {
        let active = &upstream.healthchecks.active;
        let kind = check_type(active, &services);
        let mut transport = CheckTransport::plain(kind);
        if transport.protocol == CheckProtocol::Http
            && services
                .iter()
                .any(|each| each.protocol == kind && each.uses_http2())
        {
            transport.protocol = CheckProtocol::Http2;
        }
        if matches!(kind, "https" | "grpcs") {
            let client = upstream.client_certificate.map(|parent| parent.id);
            let service = with_certificates(&services);
            let mut options = tls_options(service, client, catalog, certificates, defaults);
            let names = accepted_names(&services);
            if !options.verify && !names.has_alternatives() {
                // then requests accept chains of any length and authority
                options.trusts_system = true;
                options.depth = usize::MAX;
            }
            if kind == active.r#type {
                options.verify = active.https_verify_certificate;
            }

            let tls = in_use.get_named(options, names);
            transport.tls = Some(tls.unwrap_or_else(|error| {
                tracing::error!(upstream = %upstream.id, %error, "invalid TLS configuration of an \
                    upstream; its health checks will fail");
                UpstreamTls::unusable()
            }));
        }
        all.insert(upstream.id, transport);
    }
    all
}

/// The configured type, unless it is the default and the services show that it can't work.
fn check_type<'a>(active: &'a Active, services: &'a [Arc<Service>]) -> &'a str {
    let protocols = || services.iter().map(|service| &*service.protocol);
    let protocol = match protocols().min() {
        Some(first) if active.r#type == "http" => first,
        _ => return &active.r#type,
    };
    let is_stream = |name: &str| {
        matches!(
            CheckProtocol::of(name),
            CheckProtocol::Tcp | CheckProtocol::Udp
        )
    };
    let only_recovers = active.healthy.interval == 0.0 && active.unhealthy.interval == 0.0;
    match protocols().all(is_stream) || only_recovers && protocols().all(|name| name == protocol) {
        true => protocol,
        false => &active.r#type,
    }
}

/// The upstreams with health checks, each with its enabled services.
fn checked_upstreams(catalog: &Catalog) -> Vec<(Arc<Upstream>, Vec<Arc<Service>>)> {
    let upstreams = catalog
        .rows("upstreams")
        .filter_map(|row| row.typed::<Upstream>());
    let mut by_name: AHashMap<String, _> = upstreams
        .filter(|upstream| upstream.healthchecks.is_enabled())
        .map(|upstream| (upstream.name.clone(), (upstream, Vec::new())))
        .collect();
    if !by_name.is_empty() {
        let services = catalog
            .rows("services")
            .filter_map(|row| row.typed::<Service>());
        for service in services.filter(|service| service.enabled) {
            let host: &str = &service.host;
            if let Some((_, own)) = by_name.get_mut(host) {
                own.push(service);
            }
        }
    }
    by_name.into_values().collect()
}

/// The names that any of the services accepts, as a target that one rejects may be right for
/// another. The oldest decides which name is sent, so that a new service can't fail the checks.
fn accepted_names(services: &[Arc<Service>]) -> UpstreamNames {
    let mut with_tls = Vec::from_iter(services.iter().filter(|service| service.uses_tls()));
    with_tls.sort_by_key(|service| (service.created_at, service.id));

    let names = with_tls.iter().map(|service| UpstreamNames::of(service));
    names.reduce(UpstreamNames::or).unwrap_or_default()
}

/// A service that uses TLS: if possible one with its own certificates, and the same on all nodes.
fn with_certificates(services: &[Arc<Service>]) -> Option<&Service> {
    let services = services.iter().map(|service| &**service);
    services
        .filter(|service| service.uses_tls())
        .max_by_key(|service| {
            (
                service.ca_certificates.is_some(),
                service.client_certificate.is_some(),
                service.id,
            )
        })
}
