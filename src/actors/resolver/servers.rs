//! Asks the name servers in the order in which they are listed, as Kong and the C library do.
//!
//! The first server that responds decides, also that a name doesn't exist. Spare servers often
//! don't know internal names, so being faster must not let them win.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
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
/// How long a silent server is passed over, unless it responds meanwhile.
const SILENCE_MEMORY: Duration = Duration::from_secs(10);

pub struct NameServers(Vec<Arc<NameServer>>);

struct NameServer {
    address: IpAddr,
    client: TokioResolver,
    silence: Mutex<Silence>,
}

#[derive(Default)]
struct Silence {
    /// When a query has last timed out, if none has had a response since.
    noticed: Option<Instant>,
    /// Whether a query in the background is finding out if the server is back.
    is_checked: bool,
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
            if server.is_silent() {
                server.check_in_background(name, kind);
                continue;
            }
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
    fn new(server: NameServerConfig, options: &ResolverOpts) -> Option<Arc<Self>> {
        let address = server.ip;
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let runtime = TokioRuntimeProvider::default();
        let mut builder = TokioResolver::builder_with_config(config, runtime);
        *builder.options_mut() = options.clone();

        let client = builder
            .build()
            .inspect_err(|error| tracing::error!(%error, "cannot start the DNS client"))
            .ok()?;
        Some(Arc::new(Self {
            address,
            client,
            silence: Mutex::default(),
        }))
    }

    fn is_silent(&self) -> bool {
        let noticed = self.silence.lock().noticed;
        noticed.is_some_and(|at| at.elapsed() < SILENCE_MEMORY)
    }

    /// Sends a query, and remembers whether the server has responded in time.
    async fn ask_briefly(&self, name: &Name, kind: RecordType) -> Result<Lookup, DnsError> {
        let query = self.client.lookup(name.clone(), kind);
        let response = tokio::time::timeout(PATIENCE, query).await;
        let response = response.unwrap_or(Err(NetError::Timeout));

        let is_silent = matches!(response, Err(NetError::Timeout));
        let noticed = is_silent.then(Instant::now);
        let before = std::mem::replace(&mut self.silence.lock().noticed, noticed);
        let server = self.address;
        match (before.is_some(), is_silent) {
            (false, true) => tracing::warn!(%server, "a name server doesn't respond"),
            (true, false) => tracing::info!(%server, "a name server responds again"),
            _ => {}
        }
        response.map_err(converted)
    }

    /// Finds out whether a silent server is back, with one query at a time.
    fn check_in_background(self: &Arc<Self>, name: &Name, kind: RecordType) {
        if std::mem::replace(&mut self.silence.lock().is_checked, true) {
            return;
        }
        let (server, name) = (Arc::clone(self), name.clone());
        actix_rt::spawn(async move {
            // Only the silence counts, as the lookup has gone on without this server.
            let _ = server.ask_briefly(&name, kind).await;
            server.silence.lock().is_checked = false;
        });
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
