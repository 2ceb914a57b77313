//! Keeps objects within their namespace, and away from the gateway's own ports.
//!
//! Addresses are judged without resolving them. Where a name in public DNS or the IP address of a
//! pod leads is unknown here, which is why protected ports are refused on all hosts.

use std::net::IpAddr;

use schema::host::HostPort;
use schema::url::Url;
use schema::{Reach, Value};
use troop_snapshot::references::{ReachingValue, named_rows, upstreams_named};
use uuid::Uuid;

use super::Pass;
use crate::objects::{Body, SHARED_AUTH};
use crate::problem::Fault;
use crate::{Kind, ObjectRef, Reason, owner_of};

/// Parts of the names of options whose URLs are sent to clients or compared, but never called.
const NOT_CALLED: &[&str] = &[
    "audience",
    "authorization_endpoint",
    "authorization_servers",
    "body",
    "end_session_endpoint",
    "issuers_allowed",
    "location",
    "message",
    "origins",
    "redirect",
    "resource",
];

/// Somewhere that an object makes the gateway connect to.
pub struct Address {
    pub field: String,
    pub host: Option<String>,
    pub port: Option<Port>,
}

#[derive(Clone, Copy)]
pub enum Port {
    Number(u16),
    /// Each request decides.
    Template,
}

/// Where a host is, as far as its name tells.
enum Location<'h> {
    /// The gateway's own pod, or the link of its node, where clouds have their metadata service.
    Local,
    Namespace(&'h str),
    /// Neither a name nor a valid IP address, such as `127.1`, which some resolvers accept.
    Ambiguous,
    Unknown,
}

impl Pass<'_> {
    /// Fails if objects of a namespace may not connect to an address.
    pub(super) fn check_address(&self, namespace: &str, address: &Address) -> Result<(), Fault> {
        if self.options.trusts(namespace) {
            return Ok(());
        }
        match self.objection_to(namespace, address) {
            Some(objection) => Err(not_trusted(&address.field, &objection, namespace)),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_address`], but also allows the Services that other namespaces share.
    pub(super) fn check_auth_server(
        &self,
        namespace: &str,
        address: &Address,
    ) -> Result<(), Fault> {
        let Err(fault) = self.check_address(namespace, address) else {
            return Ok(());
        };
        let service = address
            .host
            .as_deref()
            .and_then(|host| self.service_at(host));
        let service = service.filter(|id| self.objection_to(&id.namespace, address).is_none());
        let Some(id) = service else {
            return Err(fault);
        };

        let service = self.objects.get(&id);
        if service.is_some_and(|service| service.annotation(SHARED_AUTH) == Some("true")) {
            return Ok(());
        }
        let message = format!(
            "is an address in another namespace; to allow it, give {id} the annotation \
             {SHARED_AUTH}: \"true\", and let Troop watch its namespace"
        );
        Err(Fault { message, ..fault })
    }

    /// The Service that a host such as `login.auth` or `login.auth.svc.cluster.local` stands for.
    fn service_at(&self, host: &str) -> Option<ObjectRef> {
        let host = host.to_ascii_lowercase();
        let labels: Vec<_> = host.trim_end_matches('.').split('.').collect();
        let (&[name, namespace] | &[name, namespace, "svc", ..]) = labels.as_slice() else {
            return None;
        };

        let mut domain = labels.iter().skip(3);
        let is_service = !domain.any(|label| matches!(*label, "svc" | "pod"))
            && matches!(self.locate(&host), Location::Namespace(home) if home == namespace);
        is_service.then(|| ObjectRef::new(Kind::Service, namespace, name))
    }

    /// Why objects of a namespace that isn't trusted may not connect to an address.
    fn objection_to(&self, namespace: &str, address: &Address) -> Option<String> {
        let host = address.host.as_deref().map(str::to_ascii_lowercase);
        let location = host.as_deref().map(|host| self.locate(host));

        let objection = match (location, address.port) {
            (_, Some(Port::Number(port))) if self.options.protected_ports.contains(&port) => {
                format!("port {port} may lead to the gateway's own APIs")
            }
            (_, Some(Port::Template)) => {
                "may result in a port of the gateway's own APIs".to_owned()
            }
            (Some(Location::Local), _) => "is a loopback or link-local address".to_owned(),
            (Some(Location::Ambiguous), _) => {
                "ends with a number, but is not an IP address in its usual form".to_owned()
            }
            (Some(Location::Namespace(other)), _) if other != namespace => {
                "is an address in another namespace".to_owned()
            }
            (Some(Location::Namespace(_)), _)
                if self.names_detour(namespace, host.as_deref().unwrap_or_default()) =>
            {
                "names a Service that may lead out of the namespace".to_owned()
            }
            _ => return None,
        };
        Some(objection)
    }

    /// Whether a host names a Service of the namespace that is refused or is an ExternalName.
    fn names_detour(&self, namespace: &str, host: &str) -> bool {
        host.split('.').any(|label| {
            let service = self
                .objects
                .get(&ObjectRef::new(Kind::Service, namespace, label));
            service.is_some_and(|service| match &service.body {
                Body::Service(spec) => service.fault.is_some() || !spec.external_name.is_empty(),
                _ => true,
            })
        })
    }

    fn locate<'h>(&'h self, host: &'h str) -> Location<'h> {
        let host = host.trim_end_matches('.');
        if let Some(ip) = ip_address(host) {
            let is_local = match ip.to_canonical() {
                IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.octets()[0] == 0,
                IpAddr::V6(ip) => {
                    ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified()
                }
            };
            return match is_local {
                true => Location::Local,
                false => Location::Unknown,
            };
        }

        let labels = Vec::from_iter(host.split('.'));
        if labels.last().copied().is_some_and(is_number) {
            return Location::Ambiguous;
        }
        if let Some(at) = labels
            .iter()
            .rposition(|label| matches!(*label, "svc" | "pod"))
        {
            return match labels[..at] {
                // The name of an upstream has the Service's port after the namespace.
                [_, namespace, port] if port.parse::<u16>().is_ok() => {
                    Location::Namespace(namespace)
                }
                [.., _, namespace] => Location::Namespace(namespace),
                // The resolver completes `web.svc` with the gateway's namespace.
                _ if at + 1 == labels.len() => Location::Namespace(&self.options.own_namespace),
                _ => Location::Unknown,
            };
        }

        // The resolver also completes these short names with the cluster's domains.
        match labels[..] {
            [.., "localhost"] => Location::Local,
            [_] => Location::Namespace(&self.options.own_namespace),
            [.., service, namespace] => {
                let id = ObjectRef::new(Kind::Service, namespace, service);
                match self.objects.get(&id).is_some() || namespace == self.options.own_namespace {
                    true => Location::Namespace(namespace),
                    false => Location::Unknown,
                }
            }
            [] => Location::Unknown,
        }
    }

    /// Fails if a plugin of a namespace may not have a value whose effect reaches beyond it.
    pub(super) fn check_reach(&self, namespace: &str, found: &ReachingValue) -> Result<(), Fault> {
        if self.options.trusts(namespace) {
            return Ok(());
        }

        // The verdict on a name depends on the rows that there are.
        if matches!(found.reach, Some(Reach::Upstream | Reach::Entity(_))) {
            self.objects.note_other_input();
        }

        let text = found.value.as_str().unwrap_or_default();
        let objection = match found.reach {
            None => "refers to a vault",
            Some(Reach::Node) => "gives access to the gateway's files or credentials",
            Some(Reach::AllServices) if found.value.is_null() => {
                "is unset, so the plugin uses what all namespaces share"
            }
            Some(Reach::AllServices) => "runs Lua code, or otherwise reaches other namespaces",
            Some(Reach::AnyConsumer(_)) => "lets the plugin act as consumers of other namespaces",
            // `plugin_config` has made the name unique to the namespace.
            Some(Reach::SharedName) => return Ok(()),
            // The name of a Service's upstream is judged as an address.
            Some(Reach::Upstream) if text.ends_with(".svc") => return Ok(()),
            Some(Reach::Upstream) => {
                let mut named = upstreams_named(text, self.rows.present);
                if named.next().is_none() {
                    return Ok(());
                }
                "names an upstream outside of the namespace"
            }
            Some(Reach::Entity(entity)) if self.may_name(namespace, entity, text) => return Ok(()),
            Some(Reach::Entity(_)) => "names an entity outside of the namespace",
        };
        Err(not_trusted(&found.field, objection, namespace))
    }

    /// Whether an object of an untrusted namespace may refer to an entity by this name or ID.
    pub(super) fn may_name(&self, namespace: &str, entity: &'static str, name: &str) -> bool {
        let id = Uuid::try_parse(name).ok();
        match entity {
            // Anybody may trust an authority, but no other tenant may supply it.
            "ca_certificates" => {
                let row = id.and_then(|id| self.rows.get(entity, id));
                row.and_then(|row| owner_of(row)).is_none_or(|owner| {
                    owner.namespace == namespace || self.options.trusts(&owner.namespace)
                })
            }
            "consumers" if id.is_none() => {
                let mut present = named_rows(entity, name, self.rows.present);
                let home = self.consumer_namespaces.get(name);
                present.all(|consumer| owner_of(consumer).is_some())
                    && home.is_none_or(|home| *home == namespace)
            }
            "upstreams" => {
                name.ends_with(".svc")
                    && matches!(self.locate(name), Location::Namespace(home) if home == namespace)
            }
            _ => false,
        }
    }
}

/// Reads an IP address with the parser of targets and services, which allows leading zeros.
fn ip_address(host: &str) -> Option<IpAddr> {
    HostPort::parse(host).ok()?.host.parse().ok()
}

/// Whether a label in lower case is a decimal or hexadecimal number.
fn is_number(label: &str) -> bool {
    let (digits, radix) = label
        .strip_prefix("0x")
        .map_or((label, 10), |hex| (hex, 16));
    !label.is_empty() && digits.chars().all(|digit| digit.is_digit(radix))
}

pub fn not_trusted(field: &str, objection: &str, namespace: &str) -> Fault {
    let message = format!(
        "{objection}; to allow it, add '{namespace}' to the setting ingress_trusted_namespaces"
    );
    Fault::new(field, Reason::NotAllowed, message)
}

/// Finds the addresses in the options of any plugin, by their form and their names.
pub fn find_addresses(field: &str, options: &Value, found: &mut Vec<Address>) {
    let Value::Object(options) = options else {
        return;
    };

    for (name, value) in options {
        if NOT_CALLED.iter().any(|part| name.contains(part)) && !value.is_object() {
            continue;
        }
        let field = format!("{field}.{name}");
        let is_host = name.ends_with("host") || name.ends_with("_addresses") || name == "ip";

        let items = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        for item in items {
            let (host, port) = match item {
                Value::String(text) if is_host => match HostPort::parse(text) {
                    Ok(parsed) => (Some(parsed.host), parsed.port.map(Port::Number)),
                    Err(_) => host_and_port_of_url(text),
                },
                Value::String(text) if name == "port" => {
                    let port = text.trim().parse().map_or(Port::Template, Port::Number);
                    (None, Some(port))
                }
                Value::String(text) => host_and_port_of_url(text),
                // A port can also apply to a default host, or to that of the service.
                Value::Number(number) if name.ends_with("port") => {
                    let port = number.as_u64().and_then(|port| port.try_into().ok());
                    (None, port.map(Port::Number))
                }
                nested => {
                    find_addresses(&field, nested, found);
                    continue;
                }
            };
            if host.is_some() || port.is_some() {
                let field = field.clone();
                found.push(Address { field, host, port });
            }
        }
    }
}

fn host_and_port_of_url(text: &str) -> (Option<String>, Option<Port>) {
    let url = Url::parse(text.trim());
    let Some(host) = url.host.filter(|_| url.scheme.is_some()) else {
        return (None, None);
    };
    let port = url.port.and_then(|port| port.parse().ok());
    (Some(host.to_owned()), port.map(Port::Number))
}
