//! The other nodes that use the database, and the notifications that they send each other.
//!
//! Each node reports which version it has in effect, so that a change can wait for the others. It
//! also repeats short announcements, such as which followers it has. Nothing is stored, so a node
//! that connects asks all others to report again.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::Acquire;
use sqlx::postgres::PgListener;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use uuid::Uuid;

use super::server::PostgresServer;
use super::watch::{CHECK_INTERVAL, RECONNECT_DELAY, require_writable, subscribe};
use super::{PostgresError, PostgresHealth, log};
use crate::embedded::position::Position;

const VERSIONS_CHANNEL: &str = "troop_versions";
const ANNOUNCEMENTS_CHANNEL: &str = "troop_announcements";
/// Maximum size of an announcement, in bytes. A notification has room for 8,000, including the
/// prefix.
pub const MAX_ANNOUNCEMENT: usize = 7_900;

/// Maximum number of nodes to wait for.
const MAX_NODES: usize = 1_024;
/// A node that owes a report for this long is forgotten until its next one. It can take a node that
/// long to replace a connection that was dropped silently.
const MAX_SILENCE: Duration = Duration::from_secs(20);
/// How long nodes that aren't known yet get to report, as there is no list of them.
const DISCOVERY_TIME: Duration = Duration::from_millis(250);
/// The same for a command, including the time to connect.
const COMMAND_DISCOVERY_TIME: Duration = Duration::from_secs(1);
/// How long a call waits for the discovery, for which this node may have to connect again.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The version that a command and a node that stops report, so that no node waits for them.
const LEFT: i64 = i64::MAX;

#[derive(Clone, Serialize, Deserialize)]
struct VersionNotice {
    /// All schemas share the channel.
    database: Uuid,
    /// Identifies the process. During an upgrade, a node has two.
    node: Uuid,
    version: i64,
    /// Asks the others for their versions.
    is_first: bool,
    /// Troop's version, which nodes of the previous release check before some changes.
    release: Option<String>,
    /// The node's ID and name, once it responds to queries.
    label: Option<(Uuid, String)>,
}

/// Another node, as it has last reported.
#[derive(Clone)]
pub struct PeerNode {
    notice: VersionNotice,
    reported_at: Instant,
    /// Since when this node expects another report.
    silent_since: Option<Instant>,
}

impl PeerNode {
    /// The node's ID, or that of its process if it hasn't said it.
    pub fn id(&self) -> Uuid {
        let label = self.notice.label.as_ref();
        label.map_or(self.notice.node, |(id, _)| *id)
    }

    pub fn name(&self) -> &str {
        let label = self.notice.label.as_ref();
        label.map_or("a node with the same database", |(_, name)| name)
    }

    /// The process that responds to queries, if the node does that.
    pub(super) fn responder(&self) -> Option<Uuid> {
        self.notice.label.as_ref().map(|_| self.notice.node)
    }

    fn is_silent_for(&self, limit: Duration) -> bool {
        self.silent_since.is_some_and(|at| at.elapsed() >= limit)
    }
}

type ReceiveAnnouncement = Box<dyn Fn(&str) + Send + Sync>;

/// The other nodes that use the database.
pub struct PeerRoster {
    server: PostgresServer,
    health: Arc<PostgresHealth>,
    pub(super) process: Uuid,
    label: OnceLock<(Uuid, String)>,
    has_left: AtomicBool,
    /// The nodes by their processes.
    nodes: watch::Sender<HashMap<Uuid, PeerNode>>,
    /// Makes this node report, and ask the others to do the same.
    roll_call: Notify,
    /// Whether the others have had the time to report since this node has connected.
    is_discovered: watch::Sender<bool>,
    /// The announcements to send next, and the function that gets those of all nodes.
    pub(super) outgoing: watch::Sender<Vec<String>>,
    pub(super) receive: OnceLock<ReceiveAnnouncement>,
}

impl PeerRoster {
    pub(super) fn new(server: PostgresServer, health: Arc<PostgresHealth>) -> Self {
        Self {
            server,
            health,
            process: Uuid::new_v4(),
            label: OnceLock::new(),
            has_left: AtomicBool::new(false),
            nodes: watch::Sender::default(),
            roll_call: Notify::new(),
            is_discovered: watch::Sender::default(),
            outgoing: watch::Sender::default(),
            receive: OnceLock::new(),
        }
    }

    /// Whether no other node is known.
    pub fn is_empty(&self) -> bool {
        self.nodes.borrow().is_empty()
    }

    /// The known nodes, including those that have recently fallen silent.
    pub fn known(&self) -> Vec<PeerNode> {
        self.nodes.borrow().values().cloned().collect()
    }

    /// Whether the nodes that are connected have had the time to report.
    pub fn is_discovered(&self) -> bool {
        *self.is_discovered.borrow()
    }

    /// Waits until the nodes that are connected have had the time to report. Returns whether they
    /// have.
    pub async fn discover(&self) -> bool {
        let mut is_discovered = self.is_discovered.subscribe();
        let waiting = timeout(DISCOVERY_TIMEOUT, is_discovered.wait_for(|it| *it));
        waiting.await.is_ok()
    }

    /// Waits until the known nodes have this node's version, and returns those that don't.
    pub async fn behind(&self, limit: Duration) -> Vec<PeerNode> {
        let version = self.health.position().map_or(0, |own| own.version);
        self.wait(limit, |node| node.notice.version >= version)
            .await
    }

    /// Asks all nodes to report, and returns those that do. The others have crashed or are cut off.
    pub async fn connected(&self, limit: Duration) -> Vec<PeerNode> {
        let asked = Instant::now();
        let has_reported = |node: &PeerNode| node.reported_at >= asked;
        self.roll_call.notify_one();
        self.wait(limit, has_reported).await;

        let nodes = self.nodes.borrow();
        let connected = nodes.values().filter(|node| has_reported(node));
        connected.cloned().collect()
    }

    /// Tells the others not to wait for this node anymore. Call it after the last request.
    pub async fn leave(&self) {
        self.has_left.store(true, Ordering::Relaxed);
        if !self.is_empty() && self.health.is_reachable() {
            self.connected(DISCOVERY_TIME).await;
        }
    }

    /// Tells the others who this node is, and that it responds to queries.
    pub(super) fn set_label(&self, id: Uuid, name: String) {
        self.label.get_or_init(|| (id, name));
        self.roll_call.notify_one();
    }

    /// For commands: returns whether all nodes get what the command has written.
    pub(super) async fn confirm(&self) -> bool {
        self.has_left.store(true, Ordering::Relaxed);
        let waiting = async {
            sleep(COMMAND_DISCOVERY_TIME).await;
            self.discover().await && self.behind(self.server.timeout).await.is_empty()
        };

        let mut outgoing = self.outgoing.subscribe();
        tokio::select! {
            _ = self.exchange(&mut outgoing) => false,
            is_confirmed = waiting => is_confirmed,
        }
    }

    /// Waits until all nodes are done, and returns those that aren't. The `limit` counts from when
    /// a node fell silent, so one that has crashed doesn't delay each call.
    async fn wait(&self, limit: Duration, is_done: impl Fn(&PeerNode) -> bool) -> Vec<PeerNode> {
        let limit = limit.min(MAX_SILENCE);
        if let Some(silent_since) = self.expect_reports(&is_done) {
            let mut nodes = self.nodes.subscribe();
            let is_over = |node: &PeerNode| is_done(node) || node.is_silent_for(limit);
            let waiting = nodes.wait_for(|nodes| nodes.values().all(is_over));
            let _ = timeout_at(silent_since + limit, waiting).await;
        }

        let nodes = self.nodes.borrow();
        let is_missing = |node: &&PeerNode| !is_done(node) && !node.is_silent_for(MAX_SILENCE);
        nodes.values().filter(is_missing).cloned().collect()
    }

    /// Notes that the nodes which aren't done owe a report. Returns when the last one fell silent.
    fn expect_reports(&self, is_done: impl Fn(&PeerNode) -> bool) -> Option<Instant> {
        let mut last = None;
        self.nodes.send_modify(|nodes| {
            for (_, node) in nodes.extract_if(|_, node| node.is_silent_for(MAX_SILENCE)) {
                tracing::warn!(
                    id = %node.id(),
                    name = node.name(),
                    "another node doesn't confirm changes; it has crashed or is cut off"
                );
            }

            let missing = nodes.values_mut().filter(|node| !is_done(node));
            last = missing
                .map(|node| *node.silent_since.get_or_insert_with(Instant::now))
                .max();
        });
        last
    }

    /// Keeps the nodes, but not their versions, which a failover or a restore may have lost.
    pub(super) fn forget_versions(&self) {
        self.nodes.send_modify(|nodes| {
            nodes.retain(|_, node| !node.is_silent_for(MAX_SILENCE));
            for node in nodes.values_mut() {
                (node.notice.version, node.silent_since) = (0, None);
            }
        });
        self.roll_call.notify_one();
    }

    /// Exchanges notifications until the node stops.
    pub(super) async fn run(self: Arc<Self>) {
        let mut outgoing = self.outgoing.subscribe();
        loop {
            // The other connections report outages.
            if let Err(error) = self.exchange(&mut outgoing).await {
                tracing::debug!(%error, "cannot exchange notifications with other nodes");
            }
            self.is_discovered.send_replace(false);
            self.forget_versions();
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Exchanges notifications until the connection is lost.
    async fn exchange(
        &self,
        outgoing: &mut watch::Receiver<Vec<String>>,
    ) -> Result<(), PostgresError> {
        let server = &self.server;
        let mut listener = subscribe(server, VERSIONS_CHANNEL).await?;
        server
            .within(listener.listen(ANNOUNCEMENTS_CHANNEL))
            .await?;

        let mut positions = self.health.positions();
        self.report_checked(&mut listener, true).await?;
        let mut next_check = Instant::now() + DISCOVERY_TIME;
        loop {
            tokio::select! {
                _ = positions.changed() => {
                    let Some(own) = self.health.position() else { continue };
                    self.expect_reports(|node| node.notice.version >= own.version);
                    self.report(&mut listener, own, false).await?;
                }
                () = self.roll_call.notified() => self.report_checked(&mut listener, true).await?,
                _ = outgoing.changed() => {
                    let texts = outgoing.borrow_and_update().clone();
                    self.announce(&mut listener, texts).await?;
                }
                // The network can drop an idle connection silently, and the server can be demoted.
                () = sleep_until(next_check) => {
                    require_writable(server, &mut listener).await?;
                    self.is_discovered.send_replace(true);
                    next_check = Instant::now() + CHECK_INTERVAL;
                }
                received = listener.try_recv() => {
                    let Some(message) = received.map_err(|error| server.error(&error))? else {
                        return Ok(());
                    };
                    if message.channel() == ANNOUNCEMENTS_CHANNEL {
                        self.pass_on(message.payload());
                    } else if self.record(message.payload()) {
                        self.report_checked(&mut listener, false).await?;
                    }
                }
            }
        }
    }

    /// Reports this node's version, or 0 if the database has lost it. Its number may then be that
    /// of another change, which the node doesn't have.
    async fn report_checked(
        &self,
        listener: &mut PgListener,
        asks_others: bool,
    ) -> Result<(), PostgresError> {
        let (server, Some(mut own)) = (&self.server, self.health.position()) else {
            return Ok(());
        };

        let connection = server.within(listener.acquire()).await?;
        let latest = log::state(server, connection, false).await?.position;
        if log::commit_at(server, connection, own, latest).await? != Some(own.commit) {
            own.version = 0;
        }
        self.report(listener, own, asks_others).await
    }

    async fn report(
        &self,
        listener: &mut PgListener,
        own: Position,
        asks_others: bool,
    ) -> Result<(), PostgresError> {
        let has_left = self.has_left.load(Ordering::Relaxed);
        let notice = VersionNotice {
            database: own.database,
            node: self.process,
            version: if has_left { LEFT } else { own.version },
            is_first: asks_others,
            release: Some(env!("CARGO_PKG_VERSION").to_owned()),
            label: self.label.get().cloned(),
        };

        let query = sqlx::query("SELECT pg_notify($1, $2)").bind(VERSIONS_CHANNEL);
        let query = query.bind(json!(notice).to_string());
        self.server.within(query.execute(listener)).await.map(drop)
    }

    /// Records another node's report. Returns whether it asks for this node's.
    fn record(&self, payload: &str) -> bool {
        let Ok(notice) = serde_json::from_str::<VersionNotice>(payload) else {
            return false;
        };
        if Some(notice.database) != self.database() || notice.node == self.process {
            return false;
        }

        let (process, is_first) = (notice.node, notice.is_first);
        self.nodes.send_modify(|nodes| {
            nodes.remove(&process);
            if notice.version != LEFT && nodes.len() < MAX_NODES {
                let node = PeerNode {
                    notice,
                    reported_at: Instant::now(),
                    silent_since: None,
                };
                nodes.insert(process, node);
            }
        });
        is_first
    }

    /// All schemas share the channel, so each text starts with the ID of its gateway's database.
    async fn announce(
        &self,
        listener: &mut PgListener,
        texts: Vec<String>,
    ) -> Result<(), PostgresError> {
        let prefix = self.database().unwrap_or_default().to_string();
        let query = sqlx::query("SELECT pg_notify($1, $2 || part) FROM unnest($3) AS part");
        let query = query.bind(ANNOUNCEMENTS_CHANNEL).bind(prefix).bind(texts);
        self.server.within(query.execute(listener)).await.map(drop)
    }

    fn pass_on(&self, announcement: &str) {
        if let (Some(database), Some(receive)) = (self.database(), self.receive.get())
            && let Some(text) = announcement.strip_prefix(&database.to_string())
        {
            receive(text);
        }
    }

    fn database(&self) -> Option<Uuid> {
        self.health.position().map(|own| own.database)
    }
}
