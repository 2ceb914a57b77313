//! Services, upstreams and targets. Each port of a Service that a route uses gets one of each,
//! named as by Kong's controller.

use schema::{Value, json};
use troop_model::reserved_tags::ReservedTag;
use troop_routing::balancer::endpoints::PORT_BY_NAME;
use troop_snapshot::upstream_names::{DNS_NAME_TAG, SERVER_NAME_TAG, URI_TAG};
use uuid::Uuid;

use super::annotations::{self, HOST_HEADER, SERVICE_UPSTREAM, UPSTREAM_POLICY};
use super::gateway::attached::{ClientCertificate, VerifiedTls};
use super::isolation::{Address, Port, not_trusted};
use super::rows::row_id;
use super::{Pass, upstream_policy};
use crate::objects::Body;
use crate::objects::gateway::SubjectAltName;
use crate::objects::spec::{BackendPort, IngressBackend, ServicePort, ServiceSpec};
use crate::problem::{Checked, Fault, require_none};
use crate::{ENDPOINTS_TAG, Kind, Object, ObjectRef, Reason};

const EXTERNAL_NAME: &str = "ExternalName";

/// How many intermediate certificates a BackendTLSPolicy allows, unless an annotation says it.
const POLICY_VERIFY_DEPTH: u8 = 8;

/// What the names of the gateway's container ports start with, other than the proxy's.
const PROTECTED_PORT_NAMES: [&str; 4] = ["admin", "cluster", "manager", "status"];

/// How an Ingress wants to reach a Service, where that differs from the Service's annotations.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BackendVariant {
    pub protocol: Option<&'static str>,
    pub cookie: Option<SessionCookie>,
}

/// The cookie that keeps a client on its pod.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionCookie {
    pub name: String,
    pub path: String,
}

impl SessionCookie {
    /// Tells the upstream with this cookie from the Service's other upstreams.
    fn label(&self, service: &Object, port: &ServicePort) -> String {
        let hash = row_id(&service.id, &format!("{};{}", self.name, self.path));
        format!("sticky-{}-{:08x}", port.port, hash.as_fields().0)
    }
}

impl<'a> Pass<'a> {
    /// The ID of the service for a backend of `user`. The caller knows the field of a fault.
    pub(super) fn backend(
        &mut self,
        user: &Object,
        backend: &IngressBackend,
        variant: &BackendVariant,
    ) -> Result<Uuid, Fault> {
        let Some(backend) = &backend.service else {
            let message = "only a Service can be a backend";
            return Err(Fault::new("", Reason::Unsupported, message));
        };
        let id = ObjectRef::new(Kind::Service, &user.id.namespace, &backend.name);
        let Some(service) = self.objects.get(&id) else {
            return Err(Fault::not_found("", &id));
        };
        let Body::Service(spec) = &service.body else {
            return Err(Fault::depends_on("", &id, service.fault.as_slice()));
        };
        let port = match find_port(spec, &backend.port) {
            None if self.options.nginx_annotations => find_target_port(spec, &backend.port),
            port => port,
        };
        let port = port.ok_or_else(|| {
            let message = match backend.port.name.as_str() {
                "" => format!("{id} has no TCP port {}", backend.port.number),
                name => format!("{id} has no TCP port named '{name}'"),
            };
            Fault::new("", Reason::NotFound, message)
        })?;

        // The variants of a port share its upstream, and several Ingresses can share a variant.
        let allowed_repeats = std::mem::replace(&mut self.rows.allows_repeats, true);
        let key = (&service.id, port.port);
        let added = if *variant != BackendVariant::default() {
            self.add_ingress_variant(service, spec, &port, variant)
        } else if let Some(known) = self.backends.get(&key) {
            known.clone()
        } else {
            let fields = Value::Object(annotations::service_fields(service));
            let added = self.add_service_variant(service, spec, &port, "", fields);
            self.backends.insert(key, added.clone());
            added
        };
        self.rows.allows_repeats = allowed_repeats;

        added.map_err(|faults| Fault::depends_on("", &id, &faults))
    }

    /// Adds a service for the Ingresses that ask for a variant, so that others aren't affected.
    fn add_ingress_variant(
        &mut self,
        service: &'a Object,
        spec: &ServiceSpec,
        port: &ServicePort,
        variant: &BackendVariant,
    ) -> Checked<Uuid> {
        let mut fields = annotations::service_fields(service);
        let mut suffix = String::new();

        let annotated = fields
            .get("protocol")
            .and_then(Value::as_str)
            .unwrap_or("http");
        if let Some(protocol) = variant.protocol.filter(|protocol| *protocol != annotated) {
            suffix = format!(".as-{protocol}");
            fields.insert("protocol".to_owned(), protocol.into());
        }

        if let Some(cookie) = &variant.cookie {
            suffix += &format!(".{}", cookie.label(service, port));
            let upstream = self.add_upstream_with(service, spec, port, Some(cookie))?;
            fields.insert("host".to_owned(), upstream.into());
        }
        self.add_service_variant(service, spec, port, &suffix, Value::Object(fields))
    }

    /// Adds a service with these fields for a Service's port, or else reports the Service's faults.
    /// `variant` is the end of its name, and is empty if the fields are those of the annotations.
    pub(super) fn add_service_variant(
        &mut self,
        service: &'a Object,
        spec: &ServiceSpec,
        port: &ServicePort,
        variant: &str,
        fields: Value,
    ) -> Checked<Uuid> {
        let checkpoint = self.rows.checkpoint();
        let added = self.add_service(service, spec, port, variant, fields);
        if let Err(faults) = &added {
            self.rows.roll_back(checkpoint);
            self.report(service, faults.clone());
        }
        added
    }

    fn add_service(
        &mut self,
        service: &'a Object,
        spec: &ServiceSpec,
        port: &ServicePort,
        variant: &str,
        mut fields: Value,
    ) -> Checked<Uuid> {
        let ObjectRef {
            namespace, name, ..
        } = &service.id;
        let number = port.port;
        let mut faults = self.begin(service);
        let plugins = self.plugins_of(service, &mut faults);

        // A variant may have an upstream of its own.
        if fields["host"].is_null() {
            match self.add_upstream(service, spec, port) {
                Ok(upstream) => fields["host"] = upstream.into(),
                Err(found) => faults.extend(found),
            }
        }

        // The certificates that a variant has chosen come before those of the annotations.
        let mut certificates = json!({});
        let added = self.add_service_certificates(service, &mut certificates);
        faults.extend(added.err().unwrap_or_default());
        for (field, value) in certificates.as_object().into_iter().flatten() {
            if fields.get(field).is_none() {
                fields[field] = value.clone();
            }
        }

        if fields["retries"].is_null()
            && let Some(retries) = self.nginx_retries(&service.id)
        {
            fields["retries"] = retries.into();
        }

        fields["name"] = format!("{namespace}.{name}.{number}{variant}").into();
        let protocol = fields["protocol"].as_str().unwrap_or("http");
        if !matches!(protocol, "http" | "https" | "grpc" | "grpcs") {
            let message = "expected one of: http, https, grpc, grpcs";
            faults.push(Fault::invalid(annotations::field_for("protocol"), message));
        }
        require_none(faults)?;
        verify_external_name(&mut fields, spec);

        let id = row_id(&service.id, &format!("service/{number}{variant}"));
        let added = self.rows.add(&service.id, "services", id, fields);
        added.map_err(|rejection| {
            rejection.faults(|field| match field {
                "name" | "host" => "metadata.name".to_owned(),
                field => annotations::field_for(field),
            })
        })?;
        self.attach_to_traffic(service, &plugins, ("service", id))?;
        Ok(id)
    }

    /// Adds the upstream for a Service's port, and returns its name.
    pub(super) fn add_upstream(
        &mut self,
        service: &Object,
        spec: &ServiceSpec,
        port: &ServicePort,
    ) -> Checked<String> {
        self.add_upstream_with(service, spec, port, None)
    }

    fn add_upstream_with(
        &mut self,
        service: &Object,
        spec: &ServiceSpec,
        port: &ServicePort,
        cookie: Option<&SessionCookie>,
    ) -> Checked<String> {
        // A Service can have the same number for TCP and for UDP.
        let ObjectRef {
            namespace, name, ..
        } = &service.id;
        let (label, name) = match (cookie, port.protocol.as_str(), port.port) {
            (Some(cookie), ..) => {
                let label = cookie.label(service, port);
                let name = format!("{label}.{name}.{namespace}.svc");
                (label, name)
            }
            (None, "UDP", number) => (
                format!("udp-{number}"),
                format!("udp-{number}.{name}.{namespace}.svc"),
            ),
            (None, _, number) => (
                number.to_string(),
                format!("{name}.{namespace}.{number}.svc"),
            ),
        };

        let mut target = self.target(service, spec, port)?;
        let policy = self.upstream_policy(service)?;

        let mut upstream = json!({});
        if let Some((_, fields)) = &policy {
            upstream = Value::Object(fields.clone());
        }
        upstream["name"] = name.as_str().into();
        if let Some(cookie) = cookie {
            upstream["algorithm"] = "sticky-sessions".into();
            upstream["sticky_sessions_cookie"] = cookie.name.as_str().into();
            upstream["sticky_sessions_cookie_path"] = cookie.path.as_str().into();
        }

        // The Service's tags are also those of its services, where the reserved ones belong.
        let mut tags = annotations::tags(service);
        tags.retain(|tag| ReservedTag::of(tag).is_none_or(|known| known.applies_to("upstreams")));
        upstream["tags"] = tags.into();
        if let Some(host) = service
            .annotation(HOST_HEADER)
            .filter(|host| !host.is_empty())
        {
            upstream["host_header"] = host.into();
        }

        let id = row_id(&service.id, &format!("upstream/{label}"));
        if let Err(rejection) = self.rows.add(&service.id, "upstreams", id, upstream) {
            let faults = rejection.faults(|field| match field {
                "name" => "metadata.name".to_owned(),
                "host_header" => annotations::field(HOST_HEADER),
                "sticky_sessions_cookie" | "sticky_sessions_cookie_path" if cookie.is_some() => {
                    "the Ingress's session-cookie-name or session-cookie-path".to_owned()
                }
                field => upstream_policy::field_for(field),
            });
            let is_of_policy = |fault: &Fault| fault.field.starts_with("spec");
            return Err(match policy {
                Some((policy, _)) if faults.iter().all(is_of_policy) => {
                    self.refuse_policy(policy, faults).into()
                }
                _ => faults,
            });
        }

        target["upstream"] = json!({"id": id});
        let id = row_id(&service.id, &format!("target/{label}"));
        let added = self.rows.add(&service.id, "targets", id, target);
        added.map_err(|rejection| rejection.faults(|_| "spec".to_owned()))?;
        Ok(name)
    }

    /// The only target of a Service's port. Its name is in DNS, so that a node that doesn't know
    /// the Service's endpoints can use its cluster IP.
    fn target(
        &self,
        service: &Object,
        spec: &ServiceSpec,
        port: &ServicePort,
    ) -> Result<Value, Fault> {
        let ObjectRef {
            namespace, name, ..
        } = &service.id;

        if spec.r#type == EXTERNAL_NAME {
            let number = port.target_number().unwrap_or(port.port);
            let address = Address {
                field: "spec.externalName".to_owned(),
                host: Some(spec.external_name.clone()),
                port: Some(Port::Number(number)),
            };
            self.check_address(namespace, &address)?;
            return Ok(json!({"target": format!("{}:{number}", spec.external_name)}));
        }

        let is_trusted = self.options.trusts(namespace);
        if !is_trusted && *namespace == self.options.own_namespace && self.is_protected(port) {
            let message = format!("port {} may lead to the gateway's own APIs", port.port);
            return Err(not_trusted("spec.ports", &message, namespace));
        }

        // The name of a headless Service leads straight to its pods, so nothing maps its ports.
        // Without a selector, Kubernetes ignores `targetPort`, and the endpoints have the number.
        let number = match spec.cluster_ip.as_str() {
            "None" => port.target_number().filter(|_| !spec.selector.is_empty()),
            _ => Some(port.port),
        };
        let target = format!("{name}.{namespace}.svc:{}", number.unwrap_or(PORT_BY_NAME));
        if number.is_none() || service.annotation(SERVICE_UPSTREAM) != Some("true") {
            return Ok(
                json!({"target": target, "tags": [format!("{ENDPOINTS_TAG}{}", port.name)]}),
            );
        }
        if spec.selector.is_empty() && !is_trusted {
            let message = "needs a Service with a selector, as other endpoints could be anywhere";
            let field = annotations::field(SERVICE_UPSTREAM);
            return Err(not_trusted(&field, message, namespace));
        }
        Ok(json!({"target": target}))
    }

    /// Whether a port of a Service in the gateway's namespace looks like one that it protects.
    fn is_protected(&self, port: &ServicePort) -> bool {
        match &port.target_port {
            Value::String(name) => PROTECTED_PORT_NAMES
                .iter()
                .any(|start| name.starts_with(start)),
            number => {
                let number = number.as_u64().unwrap_or(port.port.into());
                let mut protected = self.options.protected_ports.iter();
                protected.any(|protected| u64::from(*protected) == number)
            }
        }
    }

    /// The KongUpstreamPolicy that a Service names, and the fields that it gives an upstream.
    fn upstream_policy(
        &mut self,
        service: &Object,
    ) -> Result<Option<(&'a Object, schema::Object)>, Fault> {
        let Some(name) = service.annotation(UPSTREAM_POLICY) else {
            return Ok(None);
        };
        let id = ObjectRef::new(Kind::KongUpstreamPolicy, &service.id.namespace, name);
        let Some(policy) = self.objects.get(&id) else {
            return Err(Fault::not_found(annotations::field(UPSTREAM_POLICY), &id));
        };

        let faults = self.begin(policy);
        let fields = match &policy.body {
            Body::UpstreamPolicy(spec) if faults.is_empty() => upstream_policy::fields(spec),
            _ => Err(faults),
        };
        match fields {
            Ok(fields) => Ok(Some((policy, fields))),
            Err(faults) => Err(self.refuse_policy(policy, faults)),
        }
    }

    /// Reports the faults of a policy, and returns that of a Service that names it.
    fn refuse_policy(&mut self, policy: &Object, faults: Vec<Fault>) -> Fault {
        let fault = Fault::depends_on(annotations::field(UPSTREAM_POLICY), &policy.id, &faults);
        self.report(policy, faults);
        fault
    }
}

/// Makes a service verify an external name, unless an annotation says otherwise. Unlike the address
/// of a pod, it is a name that a certificate can have.
pub fn verify_external_name(fields: &mut Value, spec: &ServiceSpec) {
    let uses_tls = matches!(fields["protocol"].as_str(), Some("https" | "grpcs" | "tls"));
    if spec.r#type == EXTERNAL_NAME && uses_tls && fields["tls_verify"].is_null() {
        fields["tls_verify"] = true.into();
    }
}

/// Makes a service verify its server as a BackendTLSPolicy says, whatever its annotations say.
pub fn apply_tls_policy(fields: &mut Value, policy: &VerifiedTls, client: ClientCertificate) {
    if let ClientCertificate::Valid(id) = client {
        fields["client_certificate"] = json!({"id": id});
    }
    fields["tls_verify"] = true.into();
    fields["ca_certificates"] = json!(Some(&policy.authorities).filter(|ids| !ids.is_empty()));
    if fields["tls_verify_depth"].is_null() {
        fields["tls_verify_depth"] = POLICY_VERIFY_DEPTH.into();
    }

    let mut tags = vec![format!("{SERVER_NAME_TAG}{}", policy.hostname)];
    for name in policy.subject_alt_names {
        tags.push(match name {
            SubjectAltName::Hostname { hostname } => format!("{DNS_NAME_TAG}{hostname}"),
            SubjectAltName::Uri { uri } => {
                let encoded = uri.replace('%', "%25").replace('/', "%2F");
                format!("{URI_TAG}{}", encoded.replace(',', "%2C"))
            }
        });
    }
    replace_tags(fields, &[SERVER_NAME_TAG, DNS_NAME_TAG, URI_TAG], tags);
}

/// Removes the tags that begin with one of `starts`, and adds others.
pub fn replace_tags(fields: &mut Value, starts: &[&str], added: Vec<String>) {
    let before = fields["tags"].as_array().into_iter().flatten();
    let mut tags = Vec::from_iter(before.filter_map(Value::as_str).map(str::to_owned));
    tags.retain(|tag| !starts.iter().any(|start| tag.starts_with(start)));

    for tag in added {
        if !tags.contains(&tag) {
            tags.push(tag);
        }
    }
    fields["tags"] = tags.into();
}

fn tcp_ports(spec: &ServiceSpec) -> impl Iterator<Item = &ServicePort> {
    let ports = spec.ports.iter();
    ports.filter(|port| matches!(port.protocol.as_str(), "" | "TCP"))
}

/// ingress-nginx also accepts the number or name of the pods' port.
fn find_target_port(spec: &ServiceSpec, wanted: &BackendPort) -> Option<ServicePort> {
    let found = tcp_ports(spec).find(|port| match wanted.name.as_str() {
        "" => port.target_number() == Some(wanted.number),
        name => port.target_port == name,
    });
    found.cloned()
}

fn find_port(spec: &ServiceSpec, wanted: &BackendPort) -> Option<ServicePort> {
    let listed = tcp_ports(spec).find(|port| match wanted.name.as_str() {
        "" => port.port == wanted.number,
        name => port.name == name,
    });

    // An ExternalName needn't list its ports.
    let is_external = spec.r#type == EXTERNAL_NAME && wanted.number != 0;
    let unlisted = is_external.then(|| ServicePort {
        port: wanted.number,
        ..ServicePort::default()
    });
    listed.cloned().or(unlisted)
}
