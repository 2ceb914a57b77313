//! Asks the name servers in the order in which they are listed, as Kong and the C library do.
//!
//! The first server that responds decides, also that a name doesn't exist. Spare servers often
//! don't know internal names, so being faster must not let them win.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError as ServerError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use troop_routing::balancer::dns::DnsError;

use super::failed;

/// How long a server may be silent before the next one is asked. This is Kong's timeout.
const PATIENCE: Duration = Duration::from_secs(2);
/// The same for a server that seems to be down. It is still asked, as it may only have been silent
/// about one name.
const SHORT_PATIENCE: Duration = Duration::from_millis(250);
/// How long a timeout or a response says something about a server.
const MEMORY: Duration = Duration::from_secs(30);

pub struct NameServers(Vec<NameServer>);

struct NameServer {
    address: IpAddr,
    client: TokioResolver,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// When a query has last had a response.
    response: Option<Instant>,
    /// When a query has last had none in the full time.
    timeout: Option<Instant>,
}

impl History {
    fn seems_down(&self) -> bool {
        let is_recent = |time: Option<Instant>| time.is_some_and(|at| at.elapsed() < MEMORY);
        is_recent(self.timeout) && !is_recent(self.response)
    }
}

impl NameServers {
    pub fn new(servers: Vec<NameServerConfig>, mut options: ResolverOpts) -> Self {
        // The resolver actor has the search domains, the hosts file and the cache.
        options.cache_size = 0;
        options.use_hosts_file = ResolveHosts::Never;

        let servers = servers.into_iter();
        Self(Vec::from_iter(
            servers.filter_map(|server| NameServer::new(server, &options)),
        ))
    }

    /// The response of the first server that has one.
    pub async fn ask(&self, name: &Name, kind: RecordType) -> Result<Lookup, DnsError> {
        let Some((last, earlier)) = self.0.split_last() else {
            return Err(failed("no DNS client"));
        };

        for server in earlier {
            match server.ask_briefly(name, kind).await {
                Err(error) if error.is_failure() => {
                    let server = server.address;
                    tracing::debug!(%name, %server, %error, "asking the next name server");
                }
                response => return response,
            }
        }

        // No other server could take over, so the last one gets all the time of `resolv.conf`.
        let response = last.client.lookup(name.clone(), kind).await;
        response.map_err(converted)
    }
}

impl NameServer {
    fn new(server: NameServerConfig, options: &ResolverOpts) -> Option<Self> {
        let address = server.ip;
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let runtime = TokioRuntimeProvider::default();
        let mut builder = TokioResolver::builder_with_config(config, runtime);
        *builder.options_mut() = options.clone();

        let client = builder
            .build()
            .inspect_err(|error| tracing::error!(%error, "cannot start the DNS client"))
            .ok()?;
        Some(Self {
            address,
            client,
            history: Mutex::default(),
        })
    }

    /// Sends a query, and remembers whether the server has responded in time.
    async fn ask_briefly(&self, name: &Name, kind: RecordType) -> Result<Lookup, DnsError> {
        let seems_down = self.history.lock().seems_down();
        let patience = if seems_down { SHORT_PATIENCE } else { PATIENCE };
        let query = self.client.lookup(name.clone(), kind);
        let response = tokio::time::timeout(patience, query).await;
        let response = response.unwrap_or(Err(NetError::Timeout));

        let mut history = self.history.lock();
        if !matches!(response, Err(NetError::Timeout)) {
            history.response = Some(Instant::now());
        } else if !seems_down {
            history.timeout = Some(Instant::now());
            tracing::warn!(server = %self.address, %name, "a name server doesn't respond");
        }
        response.map_err(converted)
    }
}

/// A server of `dns_resolver`, which can have any port.
pub fn at(address: &SocketAddr) -> NameServerConfig {
    let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
        connection.port = address.port();
        connection
    });
    let mut config = NameServerConfig::udp_and_tcp(address.ip());
    config.connections = connections.into();
    config
}

fn converted(error: NetError) -> DnsError {
    match error {
        NetError::Dns(ServerError::NoRecordsFound(none)) => match none.response_code {
            ResponseCode::NXDomain => DnsError::NameError,
            ResponseCode::NoError => DnsError::Empty,
            code => failed(&format!("dns server error: {} {code}", u16::from(code))),
        },
        error => failed(&format!("dns client error: {error}")),
    }
}
