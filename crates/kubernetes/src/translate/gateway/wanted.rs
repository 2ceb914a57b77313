//! The Services that Gateways need, and the addresses that these get.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::ObjectRef;

/// The Service that leads to a Gateway's ports in the pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedService {
    pub gateway: ObjectRef,
    pub gateway_uid: String,
    /// Never empty. A port stays while a listener on it lacks its certificate, so that the Gateway
    /// keeps its address.
    pub ports: Vec<WantedPort>,
    /// The addresses that the Gateway asks for. Empty if the load balancer may choose.
    pub addresses: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedPort {
    /// The port that clients connect to.
    pub port: u16,
    pub is_udp: bool,
    pub pod_port: u16,
}

/// What has become of a [`WantedService`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ServiceState {
    /// The Service has all wanted ports, and clients reach it at these IP addresses or host names.
    Ready(Vec<String>),
    /// The Service is yet to be written, or to get an address. The text says what is missing.
    Pending(String),
    /// The Service lacks an address that the Gateway asks for. The text says why.
    AddressNotUsable(String),
}
