//! Cluster options from the settings.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ::cluster::id::NodeId;
use ::cluster::mesh::secret::certify;
use ::cluster::mesh::tls::Tls;
use ::cluster::mesh::{self, Security};
use futures_util::future::join_all;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;
use troop_plugin::entities::ENTITIES;
use troop_settings::{Settings, files};
use uuid::Uuid;

use crate::StartError;

/// What all nodes send in handshakes and gossip, beside `cluster_name`.
const NAME: &str = "troop";
/// The address with which the mesh listens on IPv4 alone. It takes `0.0.0.0` for both families.
const ALL_IPV4_ADDRESSES: Ipv6Addr = Ipv4Addr::UNSPECIFIED.to_ipv6_mapped();
/// In clusters with more nodes, each one gossips less often.
const SMALL_CLUSTER: u32 = 16;
/// Gossip interval in large clusters, in milliseconds.
const SLOW_GOSSIP_INTERVAL: u64 = 1_000;
/// How often a node issues itself a new certificate if it has the cluster's secret.
pub const RENEW_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// Timeout for resolving the seeds at the start.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// Reserved for documentation. They find the default routes, and nothing is sent there.
const ANYWHERE: [&str; 2] = ["192.0.2.1:9", "[2001:db8::1]:9"];

/// The node's certificate, if TLS is enabled, and its ID, which is part of the certificate.
pub struct ClusterIdentity {
    pub node: Uuid,
    pub tls: Option<Arc<Tls>>,
}

impl ClusterIdentity {
    /// Reads the certificate if `cluster = on`; `None` otherwise.
    pub fn of(settings: &Settings) -> Result<Option<Self>, StartError> {
        if !settings.cluster {
            return Ok(None);
        }
        if settings.cluster_insecure {
            let node = settings
                .persistent_node_id()
                .map_err(|error| StartError::prefix(settings, error))?;
            return Ok(Some(Self { node, tls: None }));
        }
        let [certificate, key, ca] = texts(settings)?;
        let tls = Tls::new(certificate.as_bytes(), key.as_bytes(), ca.as_bytes())
            .map_err(|error| unusable(&error.to_string()))?;
        let node = Uuid::from_u128(tls.node().0);
        if settings.node_id.is_some_and(|id| id != node) {
            return Err(StartError::Cluster(format!(
                "node_id does not match cluster_cert, which is for node {node}; remove node_id"
            )));
        }
        Ok(Some(Self {
            node,
            tls: Some(Arc::new(tls)),
        }))
    }

    /// The options for the cluster crate.
    pub async fn config(
        &self,
        settings: &Settings,
        hostname: &str,
        version: &str,
    ) -> ::cluster::ClusterConfig {
        let listen = settings
            .cluster_listen
            .first()
            .expect("the settings were checked: with cluster = on there is one")
            .address;
        let is_ipv4_only = settings.cluster_listen.has_ipv4_only_flag();

        let advertise = match &settings.cluster_advertise {
            Some(address) => with_brackets(address),
            None if !listen.ip().is_unspecified() => listen.to_string(),
            None => match own_address(&settings.cluster_seeds, is_ipv4_only).await {
                Some(address) => SocketAddr::new(address, listen.port()).to_string(),
                None => format!("{hostname}:{}", listen.port()),
            },
        };

        let listen = match is_ipv4_only && listen.ip().is_unspecified() {
            true => SocketAddr::new(ALL_IPV4_ADDRESSES.into(), listen.port()),
            false => listen,
        };
        let mesh = mesh::MeshConfig {
            node: NodeId(self.node.as_u128()),
            cluster: NAME.to_owned(),
            name: settings.cluster_name.clone(),
            listen,
            advertise,
            seeds: settings.cluster_seeds.clone(),
            security: self.tls.clone().map_or(Security::Plaintext, Security::Tls),
        };
        let mut config = ::cluster::ClusterConfig::new(
            mesh,
            settings.node_name.as_deref().unwrap_or(hostname),
            version,
        );
        config.commit = crate::commit::get().map(str::to_owned);
        let entities = ENTITIES.iter().filter(|entity| !entity.is_configuration());
        config.without_conflicts = entities.map(|entity| entity.name).collect();
        if settings.cluster_size_hint > SMALL_CLUSTER {
            config.engine.gossip_interval = SLOW_GOSSIP_INTERVAL;
        }
        config.engine.seeds_complete = settings.cluster_seeds_complete;
        config.engine.ephemeral = settings.cluster_ephemeral;
        let forget_after = settings.cluster_forget_after.0.as_millis() as u64;
        config.engine.remove_absent_after = (forget_after > 0).then_some(forget_after);
        let max_isolation = settings.cluster_max_isolation.0.as_millis() as u64;
        config.engine.max_isolation = (max_isolation > 0).then_some(max_isolation);
        config
    }
}

/// Puts an IPv6 address before a port in brackets. A template such as `$(POD_IP):8005` has none.
fn with_brackets(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((host, port)) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
        _ => address.to_owned(),
    }
}

/// The address from which this node reaches the others, in a family on which it listens.
async fn own_address(seeds: &[String], is_ipv4_only: bool) -> Option<IpAddr> {
    let seeds = seeds.iter().map(String::as_str).chain(ANYWHERE);
    // together, so that a node without DNS only waits once
    let lookups = join_all(seeds.map(|seed| timeout(LOOKUP_TIMEOUT, lookup_host(seed)))).await;
    let addresses = lookups.into_iter().flatten().flatten().flatten();
    for address in addresses.filter(|address| address.is_ipv4() || !is_ipv4_only) {
        match source_address(address).await {
            // the seed is this node
            Ok(own) if own.is_loopback() => {}
            // Other nodes could only use such an address together with an interface.
            Ok(IpAddr::V6(own)) if own.is_unicast_link_local() => {}
            Ok(own) => return Some(own),
            Err(error) => tracing::debug!(%address, %error, "no route to a seed"),
        }
    }
    None
}

/// The local address of connections to this one. Sends nothing.
async fn source_address(to: SocketAddr) -> std::io::Result<IpAddr> {
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(to).await?;
    Ok(socket.local_addr()?.ip())
}

/// Reads or issues the certificate, key and authorities, and checks whether this node can use
/// them.
pub fn next(tls: &Tls, settings: &Settings) -> Result<[String; 3], StartError> {
    let [certificate, key, ca] = texts(settings)?;
    let next = Tls::new(certificate.as_bytes(), key.as_bytes(), ca.as_bytes())
        .map_err(|error| unusable(&error.to_string()))?;
    if next.node() != tls.node() {
        return Err(unusable(&format!(
            "they belong to node {}, but this is node {}",
            next.node(),
            tls.node()
        )));
    }
    Ok([certificate, key, ca])
}

/// Uses another certificate for new connections to peers.
pub fn replace(tls: &Tls, certificate: &str, key: &str, ca: &str) -> Result<(), StartError> {
    tls.reload(certificate.as_bytes(), key.as_bytes(), ca.as_bytes())
        .map_err(|error| unusable(&error.to_string()))
}

fn unusable(error: &str) -> StartError {
    StartError::Cluster(format!("invalid cluster certificates: {error}"))
}

/// The node's certificate, its key, and the trusted authorities.
fn texts(settings: &Settings) -> Result<[String; 3], StartError> {
    let secrets = settings.cluster_secrets().map_err(StartError::Cluster)?;
    if !secrets.is_empty() {
        let node = settings
            .persistent_node_id()
            .map_err(|error| StartError::prefix(settings, error))?;
        let own = certify(&secrets, NodeId(node.as_u128()))
            .map_err(|error| StartError::Cluster(format!("cluster_secret: {error}")))?;
        return Ok([own.pair.certificate, own.pair.key, own.ca]);
    }
    Ok([
        read("cluster_cert", settings.cluster_cert.as_deref())?,
        read("cluster_cert_key", settings.cluster_cert_key.as_deref())?,
        read("cluster_ca_cert", settings.cluster_ca_cert.as_deref())?,
    ])
}

fn read(setting: &str, entry: Option<&str>) -> Result<String, StartError> {
    files::pem(entry.unwrap_or_default())
        .map_err(|error| StartError::Cluster(format!("{setting}: {error}")))
}
