//! Accepts followers on a member, and keeps their connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::server::Acceptor;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use troop_catalog::row::now;

use crate::configuration::feed::Feed;
use crate::configuration::transfer::{self, Transfers};
use crate::configuration::{CHANGES, COMPARE, ConfigurationSource, Coverage, ROWS};
use crate::connection::{Connection, ConnectionEnd, SendLimits, tune};
use crate::credentials::{FollowerRights, HandshakeError, MemberCredentials, VerifiedFollower};
use crate::followers::{
    ConnectedFollower, FollowerProgress, FollowerReceiver, FollowerStatus, Followers,
};
use crate::greeting::{
    self, FollowerGreeting, MAX_GREETING, MemberGreeting, NodeDescription, ProtocolVersions,
};
use crate::wire::{MAX_BODY, MAX_HEAD, MessageReader};

/// The maximum number of connections whose credentials aren't known yet, and how long they have.
const MAX_HANDSHAKES: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest body that a read-only follower may send, in bytes.
const MAX_READ_ONLY_BODY: usize = 8 << 20;
/// A follower is disconnected if this many bytes of large messages wait for it.
const MAX_QUEUED: usize = 16 << 20;
/// How long a follower keeps writes that a majority of the cluster lacks. The node that has them
/// may only be restarting. After that, getting later changes matters more.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(30);
/// A member that may be outdated sends its followers away after this time, and then at this
/// interval. It takes them back once they have tried the other members for a moment, as it is
/// better than none.
const OUTDATED_GRACE: Duration = Duration::from_secs(3);
const OUTDATED_INTERVAL: Duration = Duration::from_secs(30);
const OUTDATED_SEARCH: Duration = Duration::from_secs(1);
const MAY_BE_OUTDATED: &str = "the member can't read its database, so others are tried first";
/// How often the member checks its own readiness and the transfers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often it checks whether the certificates of connected followers have expired.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(30);
/// How long a member that stops waits for its connections to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Where the connections of followers arrive.
pub enum Entrance {
    Listener(TcpListener),
    /// The mesh of a cluster has the port, and passes on what isn't from other members.
    Mesh(mpsc::Receiver<(StartHandshake<TcpStream>, SocketAddr)>),
}

enum Arrival {
    Unread(TcpStream),
    Started(Box<StartHandshake<TcpStream>>),
}

impl Entrance {
    /// Returns `None` when the mesh has stopped.
    async fn next(&mut self) -> Option<(Arrival, SocketAddr)> {
        let listener = match self {
            Self::Listener(listener) => listener,
            Self::Mesh(passed) => {
                let (start, address) = passed.recv().await?;
                return Some((Arrival::Started(Box::new(start)), address));
            }
        };

        loop {
            match listener.accept().await {
                Ok((socket, from)) => {
                    let address = SocketAddr::new(from.ip().to_canonical(), from.port());
                    return Some((Arrival::Unread(socket), address));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept the connection of a follower");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }
}

pub struct ServerOptions {
    pub node: NodeDescription,
    pub credentials: MemberCredentials,
    pub max_followers: usize,
    /// See [`MemberGreeting::requires_tokens`].
    pub requires_tokens: Option<bool>,
    pub source: Arc<dyn ConfigurationSource>,
    /// Changes whenever another catalog takes effect.
    pub catalog_changes: watch::Receiver<()>,
}

/// Accepts followers until it is stopped.
pub struct FollowerServer {
    state: Arc<ServerState>,
    tasks: JoinSet<()>,
}

struct ServerState {
    options: ServerOptions,
    followers: Arc<Followers>,
    feed: Arc<Feed>,
    last_number: AtomicU64,
    is_stopping: AtomicBool,
}

impl FollowerServer {
    /// Starts on the current runtime. Handlers of other topics should be registered before.
    pub fn start(followers: Arc<Followers>, entrance: Entrance, options: ServerOptions) -> Self {
        let source = Arc::clone(&options.source);
        let feed = Arc::new(Feed::new(source, Arc::clone(&followers)));
        let _ = followers.feed.set(Arc::downgrade(&feed));
        serve_configuration(&followers, &feed);

        let state = Arc::new(ServerState {
            options,
            followers,
            feed,
            last_number: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&state).accept(entrance));
        tasks.spawn(Arc::clone(&state).follow_catalog());
        Self { state, tasks }
    }

    pub fn credentials(&self) -> &MemberCredentials {
        &self.state.options.credentials
    }

    /// Disconnects the followers whose credentials are no longer accepted.
    pub fn check_credentials(&self) {
        self.state.check_credentials();
    }

    /// Closes the port, and tells all followers to go to another member.
    pub async fn stop(mut self) {
        self.state.is_stopping.store(true, Ordering::Relaxed);
        self.tasks.shutdown().await;

        let followers = &self.state.followers;
        self.state.disconnect_all("the member is stopping");
        let ended = async {
            while followers.connected_count() > 0 {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let _ = timeout(STOP_TIMEOUT, ended).await;
        followers.clear_handlers();
    }
}

fn serve_configuration(followers: &Followers, feed: &Arc<Feed>) {
    let transfers = Arc::new(Transfers::new(Arc::clone(feed)));
    followers.on_call(COMPARE, move |follower, body| {
        let (transfers, follower) = (Arc::clone(&transfers), Arc::clone(follower));
        async move { transfers.compare(&follower, body).await }
    });
    followers.on_call(ROWS, |follower, _| {
        std::future::ready(Ok(transfer::next_page(follower)))
    });

    let feed = Arc::clone(feed);
    followers.on_call(CHANGES, move |follower, body| {
        let (feed, follower) = (Arc::clone(&feed), Arc::clone(follower));
        async move { feed.changes(&follower, body).await }
    });
}

impl ServerState {
    /// Passes each change on to the feed. A member that isn't ready sends its followers away, so
    /// that they find one that is.
    async fn follow_catalog(self: Arc<Self>) {
        let mut changes = self.options.catalog_changes.clone();
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut credentials_checked = Instant::now();
        let mut send_away_at = Instant::now() + OUTDATED_GRACE;

        loop {
            tokio::select! {
                Ok(()) = changes.changed() => {}
                _ = checks.tick() => {
                    for follower in self.followers.connected() {
                        transfer::check_progress(&follower);
                    }
                }
            }

            if let Err(obstacle) = self.feed.refresh().await {
                self.disconnect_all(&format!("the member isn't ready: {obstacle}"));
            }
            if !self.options.source.may_be_outdated() {
                send_away_at = Instant::now() + OUTDATED_GRACE;
            } else if Instant::now() >= send_away_at {
                send_away_at = Instant::now() + OUTDATED_INTERVAL;
                self.disconnect_all(MAY_BE_OUTDATED);
            }

            if credentials_checked.elapsed() >= CREDENTIALS_INTERVAL {
                credentials_checked = Instant::now();
                self.check_credentials();
            }
        }
    }

    fn disconnect_all(&self, reason: &str) {
        for follower in self.followers.connected() {
            follower.disconnect(reason);
        }
    }

    fn check_credentials(&self) {
        for follower in self.followers.connected() {
            if !self.options.credentials.still_accepts(&follower.credential) {
                follower.disconnect("the member no longer accepts the follower's credential");
            }
        }
    }

    async fn accept(self: Arc<Self>, mut entrance: Entrance) {
        let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
        // Further connections wait in the system's queue.
        while let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await
            && let Some((arrival, address)) = entrance.next().await
        {
            tokio::spawn(Arc::clone(&self).serve(arrival, address, permit));
        }
    }

    async fn serve(
        self: Arc<Self>,
        arrival: Arrival,
        address: SocketAddr,
        permit: OwnedSemaphorePermit,
    ) {
        // The box keeps the handshake's large state out of the task, which lasts much longer.
        let admitted = Box::pin(self.admit(arrival, address)).await;
        drop(permit);
        let Some((stream, reader, follower)) = admitted else {
            return;
        };

        let (id, name) = (follower.node.id, follower.node.name.as_str());
        tracing::info!(%id, name, %address, read_only = follower.is_read_only,
            "follower connected");
        let mut listed = ListedFollower {
            followers: &self.followers,
            follower: &follower,
            reason: "handling its messages has failed unexpectedly".to_owned(),
        };
        self.followers.add(&follower);

        let receiver = FollowerReceiver {
            followers: &self.followers,
            follower: &follower,
        };
        let end = follower.connection.run(stream, reader, &receiver).await;
        listed.reason = end.to_string();
        match end {
            ConnectionEnd::Goodbye(reason) | ConnectionEnd::Closed(reason) => {
                tracing::info!(%id, name, %address, reason, "follower disconnected");
            }
            error => tracing::warn!(%id, name, %address, %error, "lost a follower's connection"),
        }
    }

    /// Checks a connection's credential and greeting. Refusals are logged.
    async fn admit(
        &self,
        arrival: Arrival,
        address: SocketAddr,
    ) -> Option<(TlsStream<TcpStream>, MessageReader, Arc<ConnectedFollower>)> {
        let mut reader = MessageReader::new(MAX_GREETING);
        let handshake = timeout(HANDSHAKE_TIMEOUT, self.handshake(arrival, &mut reader)).await;
        let (mut stream, credential, mut greeting) = match handshake {
            Ok(Ok(shaken)) => shaken,
            Ok(Err(HandshakeError::Rejected(reason))) => {
                tracing::warn!(%address, reason, "follower rejected");
                return None;
            }
            // Load balancers connect like this to see whether the port is open.
            Ok(Err(HandshakeError::Connection(error))) => {
                tracing::debug!(%address, %error, "the handshake of a follower has failed");
                return None;
            }
            Err(_) => {
                tracing::debug!(%address, "the handshake of a follower has timed out");
                return None;
            }
        };

        greeting.node.clean();
        let refusal = self.refusal(&greeting).await;
        let follower = self.new_follower(greeting.node, address, credential);
        let max_body = match follower.is_read_only {
            true => MAX_READ_ONLY_BODY,
            false => MAX_BODY,
        };
        reader.max_message = max_body + MAX_HEAD;

        let response = MemberGreeting {
            protocol: ProtocolVersions::OWN,
            node: self.options.node.clone(),
            refusal,
            is_read_only: follower.is_read_only,
            requires_tokens: self.options.requires_tokens,
            max_body,
        };
        let sent = timeout(HANDSHAKE_TIMEOUT, greeting::send(&mut stream, &response)).await;
        let Some(reason) = response.refusal else {
            return matches!(sent, Ok(Ok(()))).then_some((stream, reader, follower));
        };

        let (id, name) = (follower.node.id, follower.node.name.as_str());
        tracing::warn!(%id, name, %address, reason, "follower rejected");
        self.followers.add_departed(FollowerStatus {
            is_connected: false,
            problem: Some(reason),
            ..follower.status()
        });
        let _ = timeout(HANDSHAKE_TIMEOUT, stream.shutdown()).await;
        None
    }

    async fn handshake(
        &self,
        arrival: Arrival,
        reader: &mut MessageReader,
    ) -> Result<(TlsStream<TcpStream>, VerifiedFollower, FollowerGreeting), HandshakeError> {
        let start = match arrival {
            Arrival::Started(start) => *start,
            Arrival::Unread(socket) => LazyConfigAcceptor::new(Acceptor::default(), socket)
                .await
                .map_err(HandshakeError::Connection)?,
        };
        let (mut stream, credential) = self.options.credentials.accept(start).await?;
        tune(stream.get_ref().0);

        let greeting = greeting::receive(&mut stream, reader).await;
        let greeting = greeting.map_err(|error| HandshakeError::Rejected(error.to_string()))?;
        Ok((stream, credential, greeting))
    }

    /// Why this follower must not follow this member, at least for now.
    async fn refusal(&self, follower: &FollowerGreeting) -> Option<String> {
        let (own, its) = (ProtocolVersions::OWN, follower.protocol);
        if its.oldest > own.newest || its.newest < own.oldest {
            let older = if its.newest < own.oldest {
                "follower"
            } else {
                "member"
            };
            return Some(format!(
                "the follower has Troop {} and the member has {}, which have no version of the \
                 protocol in common; upgrade the {older}",
                follower.node.version, self.options.node.version
            ));
        }

        let source = &self.options.source;
        let not_ready = |obstacle: String| format!("the member isn't ready: {obstacle}");
        if let Some(obstacle) = source.obstacle() {
            return Some(not_ready(obstacle));
        }
        let coverage = source.coverage(&follower.writes).await;
        if let Err(obstacle) = self.feed.refresh().await {
            return Some(not_ready(obstacle));
        }
        let is_configured = self.feed.current().0.catalog.is_configured();
        if let Some(reason) = setback(follower, coverage, is_configured) {
            return Some(reason.to_owned());
        }
        let has_searched = Duration::from_millis(follower.waiting_for) >= OUTDATED_SEARCH;
        if source.may_be_outdated() && !has_searched {
            return Some(MAY_BE_OUTDATED.to_owned());
        }

        let limit = self.options.max_followers;
        if self.followers.connected_count() >= limit {
            return Some(format!(
                "the member has its maximum of {limit} followers; add members, or raise its limit \
                 of file descriptors"
            ));
        }
        let is_stopping = self.is_stopping.load(Ordering::Relaxed);
        is_stopping.then(|| "the member is stopping".to_owned())
    }

    fn new_follower(
        &self,
        node: NodeDescription,
        address: SocketAddr,
        credential: VerifiedFollower,
    ) -> Arc<ConnectedFollower> {
        let position = self.feed.current().0.position;
        Arc::new(ConnectedFollower {
            number: self.last_number.fetch_add(1, Ordering::Relaxed) + 1,
            node: Arc::new(node),
            address,
            is_read_only: credential.rights == FollowerRights::ReadOnly,
            connected_at: now(),
            credential,
            connection: Connection::new(SendLimits {
                max_body: MAX_BODY,
                max_queued: MAX_QUEUED,
            }),
            transfer: transfer::FollowerTransfer::default(),
            progress: Mutex::new(FollowerProgress {
                lacking: Some((position, Instant::now())),
                ..FollowerProgress::default()
            }),
        })
    }
}

/// Why a member's configuration would take a follower back, unless it wouldn't or has to.
fn setback(
    follower: &FollowerGreeting,
    coverage: Coverage,
    is_configured: bool,
) -> Option<&'static str> {
    let has_waited = Duration::from_millis(follower.waiting_for) >= MAJORITY_PATIENCE;
    match coverage {
        Coverage::Complete => None,
        Coverage::Behind => Some(
            "the follower has changes that the member lacks, and the member can't reach its \
             database or a majority of its cluster",
        ),
        Coverage::MissingInMajority if !has_waited => Some(
            "the follower has changes that the member lacks; a node of the cluster that is down \
             may still bring them",
        ),
        // A member that has lost its disk looks like this, and would take away all routes.
        _ if follower.is_configured && !is_configured => Some(
            "the member has no configuration, and the follower has one from elsewhere; it follows \
             once you have given the member a configuration",
        ),
        Coverage::MissingInMajority | Coverage::Superseded => {
            tracing::warn!(id = %follower.node.id, name = follower.node.name,
                "a follower has changes that this member lacks, as after a restore; it gets this \
                 member's configuration instead");
            None
        }
    }
}

/// Takes a follower off the list when its task ends, also after a panic.
struct ListedFollower<'a> {
    followers: &'a Followers,
    follower: &'a Arc<ConnectedFollower>,
    reason: String,
}

impl Drop for ListedFollower<'_> {
    fn drop(&mut self) {
        transfer::abandon(self.follower);
        let reason = std::mem::take(&mut self.reason);
        self.followers.remove(self.follower, reason);
    }
}
