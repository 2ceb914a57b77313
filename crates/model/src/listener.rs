//! Listeners: ports that the configuration opens, each with its own routes and certificates.

use schema::check::Condition;
use schema::types::{Id, Tags, UtfName};
use schema::{Check, Entity, Value};
use serde::Deserialize;
use uuid::Uuid;

/// The feature of nodes that can open listeners, named after the setting that enables it.
pub const LISTENERS: &str = "listener_ports";

/// A port, or one host name on it, that only serves the routes that name it in `listeners`.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "listeners", endpoint_key = "name")]
#[record(
    check(only_with(&["http", "https", "tls", "tls_passthrough"], "hostname")),
    check(only_with(&["https", "tls"], "certificates")),
    check(only_with(&["https", "tls"], "ca_certificates")),
    check(Check::conditional("protocol", Condition::eq("udp"), "proxy_protocol",
        Condition::eq(false))),
)]
#[record(important(&["name", "protocol", "port", "hostname", "certificates", "tags"]))]
pub struct Listener {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    /// The name by which routes refer to the listener.
    #[field(unique)]
    pub name: UtfName,
    /// How clients connect. `http` and `https` include HTTP/2 and gRPC. Listeners with `https`,
    /// `tls` and `tls_passthrough` can share a port.
    #[field(default = "http", one_of(&["http", "https", "tcp", "tls", "tls_passthrough", "udp"]))]
    pub protocol: String,
    /// The port to open on each node. It must be in the range of the setting `listener_ports`.
    #[field(between(1, 65535))]
    pub port: u16,
    /// The port that clients use, if a load balancer maps it to `port`.
    #[field(between(1, 65535))]
    pub external_port: Option<u16>,
    /// The host that the listener serves, such as `example.com`, or `*.example.com` for all hosts
    /// below it. Without one, it serves the hosts that no other listener of the port has.
    #[field(check("listener_hostname", check_hostname))]
    pub hostname: Option<String>,
    /// The certificates for clients, of which the first that fits is used. Without this field,
    /// the listener has the same as `proxy_listen`. With an empty list, all handshakes fail.
    #[field(elements(|id| id.names_entity("certificates")))]
    pub certificates: Option<Vec<Uuid>>,
    /// If set, clients need a certificate from one of these CAs.
    #[field(elements(|id| id.names_entity("ca_certificates")))]
    pub ca_certificates: Option<Vec<Uuid>>,
    /// Whether clients are only asked for a certificate from `ca_certificates`, and are also
    /// served with an invalid one or none.
    #[field(default = false)]
    pub allow_invalid_clients: bool,
    /// Whether connections start with a PROXY protocol header.
    #[field(default = false)]
    pub proxy_protocol: bool,
    pub tags: Option<Tags>,
}

impl Listener {
    /// Whether clients must have a valid certificate.
    pub fn verifies_clients(&self) -> bool {
        self.ca_certificates.is_some() && !self.allow_invalid_clients
    }
}

fn only_with(protocols: &[&'static str], field: &'static str) -> Check {
    Check::conditional(
        "protocol",
        Condition::not_one_of(protocols),
        field,
        Condition::Null,
    )
}

fn check_hostname(value: &Value) -> Result<(), String> {
    let hostname = value.as_str().unwrap_or_default();
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    let is_label = |label: &str| !label.is_empty() && label.chars().all(is_allowed);

    let name = hostname.strip_prefix("*.").unwrap_or(hostname);
    if hostname.len() <= 253 && name.split('.').all(is_label) {
        return Ok(());
    }
    Err("must be a host name in lower case and without a port; it may start with '*.'".to_owned())
}
