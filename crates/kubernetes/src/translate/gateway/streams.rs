//! The rules of TLSRoutes, TCPRoutes and UDPRoutes.
//!
//! Each backend gets a route with its weight. The route of an invalid backend has no service, so
//! that its share of the connections is closed.

use std::collections::BTreeMap;
use std::rc::Rc;

use schema::{Value, json};
use troop_snapshot::weighted_routes::{SPLIT_TAG, WEIGHT_TAG};
use uuid::Uuid;

use super::attached::{
    AttachedRoute, BackendTls, ClientCertificate, ListenerProtocol, ResolvedBackend, RouteFault,
    RouteReason, RulesOutcome,
};
use super::hostnames;
use crate::objects::gateway::{BackendRef, StreamRule};
use crate::problem::{Checked, Fault, require_none};
use crate::translate::backends::{apply_tls_policy, verify_external_name};
use crate::translate::claims::Evidence;
use crate::translate::plugin_config::PluginConfig;
use crate::translate::present_routes::PresentRoute;
use crate::translate::rows::row_id;
use crate::translate::{Pass, annotations};
use crate::{Kind, Object};

/// How long a TCP connection may be idle, in milliseconds. With the usual minute, the pooled
/// connections of databases would be closed all the time.
const IDLE_TIMEOUT: u64 = 3_600_000;
/// The priority of a route for one host. Wildcards have their length, which is at most 253.
const EXACT_HOST_PRIORITY: usize = 1_000;

/// The connections that a route treats alike.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Traffic<'a> {
    /// Empty for all connections.
    hostname: &'a str,
    protocol: ListenerProtocol,
    client_certificate: ClientCertificate,
}

impl Traffic<'_> {
    fn expression_and_priority(&self) -> (String, usize) {
        match self.hostname.strip_prefix('*') {
            Some(suffix) => (format!("lower(tls.sni) =^ {}", json!(suffix)), suffix.len()),
            None if self.hostname.is_empty() => ("net.dst.port > 0".to_owned(), 0),
            None => {
                let expression = format!("lower(tls.sni) == {}", json!(self.hostname));
                (expression, EXACT_HOST_PRIORITY)
            }
        }
    }

    /// The fields of a route that decide which connections it gets.
    fn conditions(&self, listeners: &[Rc<str>]) -> Value {
        let (expression, priority) = self.expression_and_priority();
        json!({
            "protocols": [self.protocol.name()],
            "listeners": Vec::from_iter(listeners.iter().map(|name| &**name)),
            "expression": expression,
            "priority": priority,
        })
    }
}

impl<'a> Pass<'a> {
    pub(super) fn add_stream_rules(
        &mut self,
        route: &AttachedRoute<'a>,
        route_hostnames: &'a [String],
        rules: &'a [StreamRule],
    ) -> RulesOutcome {
        // Other routes decide which connections are left for this one.
        self.objects.note_other_input();

        let mut plugin_faults = Vec::new();
        let plugins = self.plugins_of(route.object, &mut plugin_faults);
        plugin_faults.extend(self.plugins.global_fault.clone());
        let mut is_open = !route.is_refused && plugin_faults.is_empty();
        let mut faults = Vec::from_iter(plugin_faults.into_iter().map(unusable));

        // All backends are checked, also those that get no connections.
        let mut backends = Vec::new();
        for (rule_index, rule) in rules.iter().enumerate() {
            for (index, backend) in rule.backend_refs.iter().enumerate() {
                let field = format!("spec.rules[{rule_index}].backendRefs[{index}]");
                match self.resolve_plain_backend(route.object, &field, backend) {
                    Ok(ResolvedBackend { service, .. }) => {
                        let kept =
                            self.require_no_override(route.object, &plugins, &field, service);
                        if let Err(fault) = kept {
                            faults.push(RouteReason::RefNotPermitted.with(fault));
                            is_open = false;
                        }
                    }
                    Err(fault) => faults.push(fault),
                }
                if backend.weight != Some(0) {
                    backends.push((field, backend));
                }
            }
        }
        if !is_open {
            backends.clear();
        }

        for (traffic, listeners) in self.claim_traffic(route, route_hostnames) {
            let conditions = traffic.conditions(&listeners);
            let mut shares = Vec::new();
            for (field, backend) in &backends {
                let service = self.stream_service(route.object, field, backend, traffic);
                let service = service.unwrap_or_else(|fault| {
                    faults.push(fault);
                    None
                });
                shares.push((service, backend.weight.unwrap_or(1)));
            }

            let checkpoint = self.rows.checkpoint();
            if let Err(found) = self.add_stream_routes(route.object, &conditions, &shares, &plugins)
            {
                faults.extend(found.into_iter().map(unusable));
                self.rows.roll_back(checkpoint);
                // This only fails for an invalid host name, which no connection has.
                let _ = self.add_stream_routes(route.object, &conditions, &[], &[]);
            }
        }
        RulesOutcome {
            faults,
            valid_rules: rules.len(),
        }
    }

    /// The connections of a route that no other route gets, with the names of their listeners.
    fn claim_traffic(
        &mut self,
        route: &AttachedRoute<'a>,
        route_hostnames: &'a [String],
    ) -> BTreeMap<Traffic<'a>, Vec<Rc<str>>> {
        let mut names = Vec::from_iter(route_hostnames.iter().map(String::as_str));
        if names.is_empty() || route.object.id.kind != Kind::TlsRoute {
            names = vec![""];
        }
        names.sort_unstable();
        names.dedup();

        let mut claimed: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for attachment in &route.attachments {
            let is_on_listener = |name: &&str| {
                let mut served = attachment.hostnames.iter();
                name.is_empty() || served.any(|host| hostnames::intersection(name, host).is_some())
            };
            for hostname in names.iter().copied().filter(is_on_listener) {
                let traffic = Traffic {
                    hostname,
                    protocol: attachment.protocol,
                    client_certificate: attachment.client_certificate,
                };
                let (id, listener) = (&route.object.id, &attachment.listener);
                let (expression, priority) = traffic.expression_and_priority();
                let evidence = |present: &PresentRoute| {
                    let found = present.expression_on(listener, priority as u64);
                    Evidence::exactly_if(found == Some(&expression))
                };

                // Within a namespace the oldest route wins, as Gateway API prescribes.
                let key = self.claims.key(("stream", listener, hostname));
                let rival = self.claims.rival(key, id, &evidence);
                if let Some(winner) = rival.or_else(|| self.claims.take(key, id).err()) {
                    let message = format!("{winner} already gets these connections");
                    self.warn(route.object, "spec.parentRefs", message);
                    continue;
                }

                claimed
                    .entry(traffic)
                    .or_default()
                    .push(Rc::clone(&attachment.listener));
            }
        }
        claimed
    }

    /// Adds a route for each service and weight. Without any, one route closes all connections.
    fn add_stream_routes(
        &mut self,
        object: &'a Object,
        conditions: &Value,
        shares: &[(Option<Uuid>, u32)],
        plugins: &[Rc<PluginConfig<'a>>],
    ) -> Checked<()> {
        let owner = &object.id;
        let split = row_id(owner, &format!("split/{conditions}"));
        let shares = if shares.is_empty() {
            &[(None, 1)]
        } else {
            shares
        };

        for (index, (service, weight)) in shares.iter().enumerate() {
            let id = row_id(owner, &format!("route/{split}/{index}"));
            let mut tags = Vec::from_iter(annotations::tags(object).into_iter().map(str::to_owned));
            if shares.len() > 1 {
                tags.extend([
                    format!("{WEIGHT_TAG}{weight}"),
                    format!("{SPLIT_TAG}{split}"),
                ]);
            }

            let (kind, hash) = (owner.kind.name().to_lowercase(), id.as_fields().0);
            let mut route = conditions.clone();
            route["name"] = format!("{kind}.{}.{}.{hash:08x}", owner.namespace, owner.name).into();
            route["service"] = json!(service.map(|id| json!({"id": id})));
            route["tags"] = tags.into();

            let added = self.rows.add(owner, "routes", id, route);
            added.map_err(|rejection| rejection.faults(|_| "spec".to_owned()))?;
            self.attach_to_stream(object, plugins, ("route", id))?;
        }
        Ok(())
    }

    /// The ID of the service for a backend. `None` if its BackendTLSPolicy can't be applied.
    fn stream_service(
        &mut self,
        route: &'a Object,
        field: &str,
        backend: &BackendRef,
        traffic: Traffic<'a>,
    ) -> Result<Option<Uuid>, RouteFault> {
        // Only what the Gateway has decrypted can be encrypted again.
        let backend = match traffic.protocol {
            ListenerProtocol::TlsTerminate => self.resolve_backend(route, field, backend)?,
            _ => self.resolve_plain_backend(route, field, backend)?,
        };
        if let (BackendTls::Invalid, _) | (BackendTls::Required(_), ClientCertificate::Invalid) =
            (&backend.tls, traffic.client_certificate)
        {
            return Ok(None);
        }

        let checkpoint = self.rows.checkpoint();
        let added = self.add_stream_service(&backend, traffic);
        added.map(Some).map_err(|faults| {
            self.rows.roll_back(checkpoint);
            let fault = Fault::depends_on(field, &backend.service.id, &faults);
            self.report(backend.service, faults);
            unusable(fault)
        })
    }

    fn add_stream_service(
        &mut self,
        backend: &ResolvedBackend<'a>,
        traffic: Traffic<'a>,
    ) -> Checked<Uuid> {
        let service = backend.service;
        let (namespace, name, port) = (&service.id.namespace, &service.id.name, backend.port.port);
        let mut faults = self.begin(service);
        let plugins = self.plugins_of(service, &mut faults);
        require_none(faults)?;

        let mut fields = Value::Object(annotations::service_fields(service));
        let protocol = match traffic.protocol {
            ListenerProtocol::Udp => "udp",
            ListenerProtocol::TlsPassthrough => "tcp",
            _ if fields["protocol"] == "tls" => "tls",
            _ => "tcp",
        };
        fields["protocol"] = protocol.into();
        fields["path"] = Value::Null;
        for timeout in ["read_timeout", "write_timeout"] {
            if protocol != "udp" && fields.get(timeout).is_none() {
                fields[timeout] = IDLE_TIMEOUT.into();
            }
        }
        if protocol == "tls" {
            self.add_service_certificates(service, &mut fields)?;
        } else {
            fields["tls_verify"] = Value::Null;
            fields["tls_verify_depth"] = Value::Null;
        }

        // Gateways with different client certificates need services of their own.
        let mut variant = protocol.to_owned();
        if let BackendTls::Required(tls) = &backend.tls {
            fields["protocol"] = "tls".into();
            apply_tls_policy(&mut fields, tls, traffic.client_certificate);
            variant = match traffic.client_certificate {
                ClientCertificate::Valid(id) => format!("verified-{}", id.simple()),
                _ => "verified".to_owned(),
            };
        }

        verify_external_name(&mut fields, backend.spec);
        fields["host"] = self
            .add_upstream(service, backend.spec, &backend.port)?
            .into();
        fields["name"] = format!("{namespace}.{name}.{port}.stream-{variant}").into();
        let id = row_id(&service.id, &format!("service/{port}/stream-{variant}"));
        let added = self.rows.add(&service.id, "services", id, fields);
        added.map_err(|rejection| rejection.faults(annotations::field_for))?;
        self.attach_to_stream(service, &plugins, ("service", id))?;
        Ok(id)
    }
}

/// The fault of a backend or plugin that exists, but can't be used.
fn unusable(fault: Fault) -> RouteFault {
    RouteReason::BackendNotFound.with(fault)
}
