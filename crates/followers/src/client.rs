//! Connects a follower to one of its members, and to another one when that connection ends.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use rand::seq::SliceRandom;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;
use troop_authority::replication::local_catalog::LocalCatalog;
use troop_base::backoff::Backoff;
use troop_base::log_throttle::LogThrottle;
use troop_store::{EmbeddedStore, StoreError};

use crate::configuration::copy::DiskCopy;
use crate::configuration::mirror::Mirror;
use crate::connection::{Connection, ConnectionEnd, SendLimits, shortened, tune};
use crate::credentials::{FollowerCredential, HandshakeError};
use crate::greeting::{
    self, FollowerGreeting, MAX_GREETING, MemberGreeting, NodeDescription, ProtocolVersions,
};
use crate::member_link::{ConnectedMember, MemberLink};
use crate::wire::{MAX_BODY, MAX_HEAD, MessageReader};

/// How long a follower that starts waits for a member before it serves its copy, which may have
/// keys that were revoked since. It doesn't wait once all addresses have failed.
const COPY_DELAY: Duration = Duration::from_secs(3);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Includes the time in which a member catches up with this follower.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// The pauses between two rounds through all addresses.
const REDIAL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(4));
/// After a connection that has lasted this long, the pauses begin at the shortest again.
const STABLE_AFTER: Duration = Duration::from_secs(2);
/// How many addresses are named when none of them works.
const NAMED_PROBLEMS: usize = 3;
/// Further large calls fail while this many bytes of them wait to be sent.
const MAX_QUEUED: usize = 64 << 20;
/// How long a follower that stops waits for its goodbye to be sent.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// Describes a plugin of the configuration that this node can't use, if there is one.
pub type FindUnusablePlugin = dyn Fn() -> Option<String> + Send + Sync;

pub struct ClientOptions {
    pub node: NodeDescription,
    /// Members or load balancers, each as `host:port`.
    pub addresses: Vec<String>,
    pub credential: FollowerCredential,
    pub max_isolation: Option<Duration>,
    pub unusable_plugin: Arc<FindUnusablePlugin>,
}

/// Follows members until it is stopped.
pub struct FollowerClient {
    link: Arc<MemberLink>,
    options: Arc<ClientOptions>,
    copy: Arc<DiskCopy>,
    connecting: JoinSet<()>,
    saving: JoinSet<()>,
}

impl FollowerClient {
    /// Starts on the current runtime. `local` must have been loaded from `store`. Handlers should
    /// be registered before.
    pub async fn start(
        link: Arc<MemberLink>,
        options: ClientOptions,
        local: Arc<dyn LocalCatalog>,
        store: Arc<EmbeddedStore>,
    ) -> Result<Self, StoreError> {
        let (copy, note) = DiskCopy::open(store, local.catalog())?;
        let (copy, options) = (Arc::new(copy), Arc::new(options));
        let stored = (Arc::clone(&copy), note);
        let mirror = Mirror::new(Arc::clone(&link), local, stored, &options).await;
        let open_copy = mirror.copy_opener();

        let dialer = Dialer {
            link: Arc::clone(&link),
            options: Arc::clone(&options),
            mirror,
            searching_since: Instant::now(),
            last_member: None,
            last_problem: None,
            problem_log: LogThrottle::every(Duration::from_secs(60)),
        };
        let (mut connecting, mut saving) = (JoinSet::new(), JoinSet::new());
        connecting.spawn(dialer.run());
        connecting.spawn(sleep(COPY_DELAY).map(|()| open_copy()));
        saving.spawn(Arc::clone(&copy).keep_saving());
        Ok(Self {
            link,
            options,
            copy,
            connecting,
            saving,
        })
    }

    pub fn credential(&self) -> &FollowerCredential {
        &self.options.credential
    }

    /// Whether the follower has started with a read-only credential.
    pub fn is_read_only(&self) -> bool {
        self.link.is_read_only()
    }

    /// Brings the copy on disk up to date, and leaves it alone from then on.
    pub async fn stop_saving(&mut self) {
        if !self.saving.is_empty() {
            self.saving.shutdown().await;
            self.copy.save_now().await;
        }
    }

    /// Tells the member that this follower leaves, and saves the copy.
    pub async fn stop(mut self) {
        if let Some(member) = self.link.member() {
            let mut connections = self.link.connections();
            member.connection.close("the follower is stopping");
            let _ = timeout(GOODBYE_TIMEOUT, connections.changed()).await;
        }

        self.connecting.shutdown().await;
        self.link.member.send_replace(None);
        self.link.clear_handlers();
        self.stop_saving().await;
    }
}

/// A connection on which a member has accepted the follower.
struct AcceptedConnection {
    stream: TlsStream<TcpStream>,
    reader: MessageReader,
    greeting: MemberGreeting,
    address: SocketAddr,
}

struct Dialer {
    link: Arc<MemberLink>,
    options: Arc<ClientOptions>,
    mirror: Mirror,
    /// Since when the follower has had no connection.
    searching_since: Instant,
    /// The address of the last connection.
    last_member: Option<SocketAddr>,
    /// Why no member was found in the last round, and whether the follower was cut off then.
    last_problem: Option<(String, bool)>,
    problem_log: LogThrottle,
}

impl Dialer {
    async fn run(mut self) {
        let mut backoff = REDIAL_BACKOFF;
        loop {
            let expiry = self.options.credential.certificate_expiry();
            self.link.status.lock().certificate_expiry = expiry;

            match self.find_member().await {
                Ok(connection) => {
                    let connected = Instant::now();
                    self.last_member = Some(connection.address);
                    self.use_connection(connection).await;
                    self.searching_since = Instant::now();
                    if connected.elapsed() >= STABLE_AFTER {
                        backoff.reset();
                    }
                }
                Err(problem) => self.report(problem),
            }

            sleep(backoff.next_delay()).await;
        }
    }

    /// Tries all addresses in random order. Names are resolved anew each time.
    async fn find_member(&self) -> Result<AcceptedConnection, String> {
        let names = &self.options.addresses;
        let lookups = join_all(names.iter().map(|name| resolve(name))).await;
        let (mut candidates, mut problems) = (Vec::new(), Vec::new());
        for (name, lookup) in names.iter().zip(lookups) {
            match lookup {
                Ok(found) => candidates.extend(found.into_iter().map(|address| (name, address))),
                Err(problem) => problems.push(format!("{name}: {problem}")),
            }
        }

        // The member that was just lost may hang, and would keep the follower waiting again.
        candidates.shuffle(&mut rand::rng());
        candidates.sort_by_key(|(_, address)| Some(*address) == self.last_member);
        for (name, address) in candidates {
            match self.connect(name, address).await {
                Ok(connection) => return Ok(connection),
                Err(problem) => {
                    tracing::debug!(name, %address, problem, "cannot follow this member");
                    problems.push(format!("{address}: {problem}"));
                }
            }
        }

        // The same problems must give the same text, so that they are logged once.
        problems.sort();
        problems.truncate(NAMED_PROBLEMS);
        Err(problems.join("; "))
    }

    async fn connect(&self, name: &str, address: SocketAddr) -> Result<AcceptedConnection, String> {
        let socket = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => socket,
            Ok(Err(error)) => return Err(format!("cannot connect: {error}")),
            Err(_) => return Err("cannot connect: timed out".to_owned()),
        };
        tune(&socket);

        let handshake = timeout(HANDSHAKE_TIMEOUT, self.handshake(name, address, socket)).await;
        handshake.unwrap_or_else(|_| Err("the handshake has timed out".to_owned()))
    }

    async fn handshake(
        &self,
        name: &str,
        address: SocketAddr,
        socket: TcpStream,
    ) -> Result<AcceptedConnection, String> {
        let secured = self.options.credential.connect(name, socket).await;
        let mut stream = secured.map_err(|error| match error {
            HandshakeError::Rejected(reason) => reason,
            error => format!("{error}; the member may be starting, or accept no followers"),
        })?;

        let own = FollowerGreeting {
            protocol: ProtocolVersions::OWN,
            node: self.options.node.clone(),
            writes: self.mirror.writes(),
            is_configured: self.mirror.is_configured(),
            waiting_for: self.searching_since.elapsed().as_millis() as u64,
        };
        let mut reader = MessageReader::new(MAX_GREETING);
        let exchange = async {
            greeting::send(&mut stream, &own).await?;
            greeting::receive::<MemberGreeting>(&mut stream, &mut reader).await
        };
        let mut greeting = exchange.await.map_err(|error| error.to_string())?;
        if let Some(refusal) = &greeting.refusal {
            return Err(shortened(refusal.as_bytes()));
        }

        greeting.node.clean();
        reader.max_message = MAX_BODY + MAX_HEAD;
        Ok(AcceptedConnection {
            stream,
            reader,
            greeting,
            address,
        })
    }

    /// Follows the member until the connection ends.
    async fn use_connection(&mut self, accepted: AcceptedConnection) {
        let (address, greeting, own) = (accepted.address, accepted.greeting, &self.options.node);
        let is_same_build =
            greeting.node.version == own.version && greeting.node.commit == own.commit;
        let member = Arc::new(ConnectedMember {
            node: greeting.node,
            address,
            is_read_only: greeting.is_read_only,
            requires_tokens: match greeting.is_read_only {
                true => Some(true),
                false => greeting.requires_tokens,
            },
            connection: Connection::new(SendLimits {
                max_body: greeting.max_body,
                max_queued: MAX_QUEUED,
            }),
            position: watch::Sender::new(0),
        });

        let (link, mirror) = (&*self.link, &mut self.mirror);
        tracing::info!(%address, name = member.node.name, "connected to a member");
        {
            let mut status = link.status.lock();
            status.connections += 1;
            status.problem = None;
        }
        link.member.send_replace(Some(Arc::clone(&member)));

        // When either of these ends, the other one soon does too.
        let running = async {
            let run = member
                .connection
                .run(accepted.stream, accepted.reader, link);
            let end = AssertUnwindSafe(run).catch_unwind().await;
            let end = end.unwrap_or_else(|_| {
                ConnectionEnd::Closed("handling a message has failed unexpectedly".to_owned())
            });
            link.status.lock().problem = Some(format!("{address}: {end}"));
            link.member.send_replace(None);
            end
        };
        let following = async {
            let Err(error) = mirror.follow(&member, is_same_build).await;
            member.connection.close(&error.to_string());
        };
        let (end, ()) = tokio::join!(running, following);
        member.position.send_replace(ConnectedMember::ENDED);

        self.last_problem = None;
        match end {
            ConnectionEnd::Goodbye(reason) | ConnectionEnd::Closed(reason) => {
                tracing::info!(%address, reason, "disconnected from the member");
            }
            error => tracing::warn!(%address, %error, "lost the connection to the member"),
        }
    }

    /// Falls back to the copy, and shows why no member was found. That is logged unless the log has
    /// just said the same.
    fn report(&mut self, problem: String) {
        let open_copy = self.mirror.copy_opener();
        open_copy();

        let has_configuration = {
            let mut status = self.link.status.lock();
            status.problem = Some(problem.clone());
            status.has_configuration
        };

        let is_cut_off = self.link.is_cut_off();
        let current = Some((problem.clone(), is_cut_off));
        if self.last_problem != current {
            self.last_problem = current;
            self.problem_log.reset();
        }
        if self.problem_log.allow().is_none() {
            return;
        }

        let consequence = match (has_configuration, is_cut_off) {
            (false, _) => "requests are rejected until there is a configuration",
            (true, true) => "requests are rejected, as cluster_max_isolation has passed",
            (true, false) => "requests are served with the last configuration",
        };
        tracing::warn!(problem, consequence, "cannot follow any member; will retry");
    }
}

async fn resolve(name: &str) -> Result<Vec<SocketAddr>, String> {
    match timeout(LOOKUP_TIMEOUT, lookup_host(name)).await {
        Ok(Ok(addresses)) => Ok(addresses.collect()),
        Ok(Err(error)) => Err(format!("cannot resolve the name: {error}")),
        Err(_) => Err("cannot resolve the name: timed out".to_owned()),
    }
}
