//! Inputs and outputs of the state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::error::DecodeError;
use bincode::{Decode, Encode};

use super::{OriginRules, OwnEntities};
use crate::clock::Stamp;
use crate::contact::{Refusal, RefusalCause, SeedSurvey, Vacancy};
use crate::id::{NodeId, RecordKey};
use crate::record::{Record, RecordBody, RecordVersion};
use crate::replica::{Digest, RecordChange};
use crate::wire::Message;

/// Both clocks, in milliseconds: wall time since 1970 for stamps, and a monotonic one for timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    pub wall: u64,
    pub mono: u64,
}

/// All times are in milliseconds.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    pub node: NodeId,
    /// Name of the node for users.
    pub name: String,
    /// Whether there are other nodes to look for.
    pub has_seeds: bool,
    /// Whether the seeds lead to every running node, so that members that aren't among them are
    /// gone.
    pub seeds_complete: bool,
    /// Whether the nodes are disposable, so that a member whose port has closed is gone.
    pub ephemeral: bool,
    /// Whether the node has a configuration of its own, which it will merge into the cluster's.
    pub has_configuration: bool,
    /// `None` if the node records no origin, and merges with any configuration.
    pub origin: Option<OriginRules>,
    pub gossip_interval: u64,
    /// Maximum time to wait for peers when a write has new unique values.
    pub claim_timeout: u64,
    /// Maximum offset of the median clock at which the node still accepts writes.
    pub max_clock_offset: u64,
    /// The age at which a tombstone is purged if all members have it.
    pub tombstone_life: u64,
    /// The age at which it is purged in any case.
    pub tombstone_max: u64,
    /// How long a new node looks for others before it starts its own cluster.
    pub alone_after: u64,
    /// Maximum time until nodes that know this one connect to it. A new node waits for them, so
    /// that a node that lost its disk does not start its own cluster.
    pub dialed_within: u64,
    /// How long a restarted node waits for others before it continues with its own records.
    pub restart_patience: u64,
    /// Removes members from the cluster that have been unreachable for this long; `None` for never.
    pub remove_absent_after: Option<u64>,
    /// How long the node serves without contact with a majority; `None` for no limit.
    pub max_isolation: Option<u64>,
    /// Maximum number of pending batches of peers and writers.
    pub max_queued: usize,
    pub quarantine: QuarantineRules,
    /// For random pauses.
    pub seed: u64,
}

/// What the engine can't know about records that may have crashed the node. By default, all can be
/// quarantined, and all previous versions can be used.
#[derive(Clone, Copy, Debug)]
pub struct QuarantineRules {
    /// Whether the record can be quarantined.
    pub applies_to: fn(&RecordKey) -> bool,
    /// Whether the current version, the first one, can be replaced by the previous version. This
    /// must not allow requests that the current version rejects.
    pub can_replace: fn(&Record, &Record) -> bool,
}

impl Default for QuarantineRules {
    fn default() -> Self {
        Self {
            applies_to: |_| true,
            can_replace: |_, _| true,
        }
    }
}

impl EngineConfig {
    pub fn new(node: NodeId, name: impl Into<String>) -> Self {
        Self {
            node,
            name: name.into(),
            has_seeds: true,
            seeds_complete: false,
            ephemeral: false,
            has_configuration: false,
            origin: None,
            gossip_interval: 500,
            claim_timeout: 250,
            max_clock_offset: 500,
            tombstone_life: 24 * 3_600_000,
            tombstone_max: 30 * 24 * 3_600_000,
            alone_after: 10_000,
            dialed_within: 2_000,
            restart_patience: 3_000,
            remove_absent_after: None,
            max_isolation: None,
            max_queued: 1_024,
            quarantine: QuarantineRules::default(),
            seed: 0,
        }
    }
}

/// A record that may have crashed the node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Suspect {
    pub key: RecordKey,
    pub version: RecordVersion,
    /// Number of crashes while it was a suspect.
    pub crashes: u32,
}

/// Data that is stored with each commit, in addition to the records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    pub horizon: u64,
    /// When the node was last synchronized, by the cluster's wall clock.
    pub synced_at_wall: u64,
    pub ever_ready: bool,
    pub suspects: Vec<Suspect>,
    /// Follows the other fields, where version 0.1.0 ignores it. That version doesn't write it.
    pub contact: Option<StoredContact>,
    /// The node's own entry in its version vector. After a wrong clock, that entry is later than
    /// the node's records and its clock. If it went back in a restart, peers would take new writes
    /// for known ones. It is only stored after `contact`, where earlier versions ignore it.
    pub last_write: Option<Stamp>,
    /// A time that has passed, whatever the wall clock shows after a restart, in milliseconds since
    /// 1970. It is only stored after `last_write`, where earlier versions ignore it.
    pub min_time: Option<u64>,
}

impl Meta {
    pub fn encode(&self) -> Vec<u8> {
        let config = bincode::config::standard();
        let fields = (
            self.horizon,
            self.synced_at_wall,
            self.ever_ready,
            &self.suspects,
        );
        let encoded = match (self.contact, self.last_write, self.min_time) {
            (Some(contact), Some(write), Some(time)) => {
                bincode::encode_to_vec((fields, contact, write, time), config)
            }
            (Some(contact), Some(write), None) => {
                bincode::encode_to_vec((fields, contact, write), config)
            }
            (Some(contact), None, _) => bincode::encode_to_vec((fields, contact), config),
            (None, ..) => bincode::encode_to_vec(fields, config),
        };
        encoded.expect("encoding into a vector cannot fail")
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        let (horizon, synced_at_wall, ever_ready, suspects) = take(&mut bytes)?;
        let contact = (!bytes.is_empty()).then(|| take(&mut bytes)).transpose()?;
        let last_write = (!bytes.is_empty()).then(|| take(&mut bytes)).transpose()?;
        let min_time = (!bytes.is_empty()).then(|| take(&mut bytes)).transpose()?;

        Ok(Self {
            horizon,
            synced_at_wall,
            ever_ready,
            suspects,
            contact,
            last_write,
            min_time,
        })
    }
}

/// Decodes the next value of the metadata, and removes its bytes.
fn take<T: Decode<()>>(bytes: &mut &[u8]) -> Result<T, DecodeError> {
    let config = bincode::config::standard().with_limit::<{ 8 * 1024 * 1024 }>();
    let (value, length) = bincode::decode_from_slice(bytes, config)?;
    *bytes = &bytes[length..];
    Ok(value)
}

/// What a node stores about its contact with the cluster, so that a restart doesn't open it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoredContact {
    /// When the node was last ready and in contact with a majority, by its own wall clock.
    pub majority_at_wall: u64,
    /// Why the cluster may have gone on without the node. It is cleared when the node is ready.
    pub absence: Option<Absence>,
}

/// How a node has lost its place in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Absence {
    /// It has stopped normally while other nodes kept running.
    Stopped,
    /// It has left the cluster, or was removed from it.
    Left,
    /// Other members have rejected it, or a follower has shown that it is missing changes.
    Rejected,
}

/// The stored state of a node.
#[derive(Clone, Debug, Default)]
pub struct StoredState {
    pub records: Vec<Record>,
    pub meta: Meta,
    /// The records stored in `Commit::before`.
    pub before: Vec<Record>,
    /// Whether the program crashed the last time, as opposed to being stopped or killed.
    pub crashed: bool,
}

impl StoredState {
    /// The members at the time when the node stopped.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.records
            .iter()
            .filter(|record| &*record.key.kind == super::MEMBER && record.is_alive())
            .filter_map(|record| record.key.id.parse().ok())
            .collect()
    }
}

/// Changes that are stored atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    pub put: Vec<Record>,
    /// Purged tombstones.
    pub removed: Vec<RecordKey>,
    pub meta: Meta,
    /// Previous versions, kept until the new ones are cleared; `None` to delete.
    pub before: BTreeMap<RecordKey, Option<Record>>,
    /// Every single version that this puts in place of another, in the order of arrival.
    pub updates: Vec<RecordUpdate>,
}

/// A version of a record, and the one that it replaces on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordUpdate {
    pub before: Option<Record>,
    /// `None` if the record disappeared, as other nodes no longer have it.
    pub after: Option<Record>,
}

/// A unique value of an entity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UniqueField {
    pub field: Arc<str>,
    pub value: Arc<str>,
    /// See [`crate::record::Claim::exclusive`].
    pub exclusive: bool,
}

/// An entity as a writer wants it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    pub key: RecordKey,
    pub parents: Vec<RecordKey>,
    pub unique: Vec<UniqueField>,
    /// `None` to delete it.
    pub body: Option<RecordBody>,
    /// The version that the writer has seen. The write is rejected if it has changed. A deletion
    /// that expects [`RecordVersion::NONE`] also applies to records of members that are not live.
    pub expect: Option<RecordVersion>,
    /// Whether live peers must confirm `expect`, like a new unique value. Of concurrent writes that
    /// claim the same version, only one succeeds.
    pub claims_version: bool,
    /// Whether a new record loses against every edit and deletion of the same key, also earlier
    /// ones that only arrive later. See [`RecordVersion::DEFAULT_LIFE`].
    pub is_default: bool,
}

impl Draft {
    /// Deletes a record, whatever its version.
    pub fn deletion(key: RecordKey) -> Self {
        Self {
            key,
            parents: Vec::new(),
            unique: Vec::new(),
            body: None,
            expect: None,
            claims_version: false,
            is_default: false,
        }
    }
}

/// On how many nodes, including this one, a write must be in effect before the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    None,
    Nodes(usize),
    /// Of the live nodes.
    Majority,
    All,
    /// A majority of all members must confirm that no other record has the write's unique value. Of
    /// such writes for one value, at most one succeeds while their records exist. The write must
    /// create one record, whose first unique value counts.
    Exclusive,
}

/// The state that a node publishes through gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeState {
    pub ready: bool,
    /// Whether the node is still merging its configuration into a new cluster. Nodes without a
    /// configuration wait for it.
    pub merging: bool,
    /// Whether the node is new, and one of its seeds hasn't responded. Other new nodes then don't
    /// found a cluster either.
    pub awaits_seeds: bool,
    pub digest: Digest,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// Must be sent about every 50 ms, or every 250 ms if the engine is at rest.
    Tick,
    Write {
        ticket: u64,
        drafts: Vec<Draft>,
        /// Who makes the change, see [`crate::record::RecordFields::origin`].
        origin: Option<Arc<str>>,
        acks: Acks,
        timeout: u64,
    },
    /// The commit with this number is durable.
    Committed {
        commit: u64,
    },
    CommitFailed {
        commit: u64,
        reason: String,
    },
    /// The changes of the commit are in effect, except for the rejected ones.
    Applied {
        commit: u64,
        rejected: Vec<(RecordKey, String)>,
    },
    Message {
        from: NodeId,
        message: Message,
    },
    /// A node was connected, whose state is unknown.
    Connected(NodeId),
    /// The seeds were contacted, with another result than before.
    Seeds(SeedSurvey),
    /// All nodes that currently don't accept this one.
    Refusals(BTreeMap<NodeId, Refusal>),
    /// Opens a node that is closed or waits for seeds, with the records that it has.
    Resume {
        ticket: u64,
    },
    /// A node has sent something that can't be decoded, or has no protocol version in common.
    Undecodable(NodeId),
    /// A node is alive and connected.
    PeerUp(NodeId),
    PeerDown(NodeId),
    /// A node is about to stop normally.
    Stopping(NodeId),
    /// All peers that have left the address where they used to respond.
    Vacancies(BTreeMap<NodeId, Vacancy>),
    PeerState {
        node: NodeId,
        state: NodeState,
    },
    /// How far the peer's clock is ahead of this one.
    ClockOffset {
        node: NodeId,
        millis: i64,
    },
    /// Waits until the other nodes have what this node has.
    Barrier {
        ticket: u64,
        timeout: u64,
    },
    /// Waits until this node has what the other nodes have.
    CatchUp {
        ticket: u64,
        timeout: u64,
        /// After this time, nodes that haven't responded at all are left out if they are a
        /// minority of the live ones.
        patience: Option<u64>,
    },
    /// Removes a node from the cluster. Only removes live nodes if `force` is true.
    Forget {
        ticket: u64,
        node: NodeId,
        force: bool,
    },
    /// Removes this node from the cluster, until it is started again.
    Leave {
        ticket: u64,
    },
    /// Releases one or all records from quarantine.
    Release {
        ticket: u64,
        key: Option<RecordKey>,
    },
    /// Puts the current state of these records into effect again.
    Reapply(Vec<RecordKey>),
    /// Whether this node's certificate is revoked, because another node removed it from the
    /// cluster.
    Removed(bool),
    /// The node's own configuration is in the cluster now.
    Merged,
    /// See [`Handle::replace_until`](crate::Handle::replace_until).
    ReplaceUntil(u64),
    /// See [`Handle::succeed`](crate::Handle::succeed).
    Succeed(NodeId),
    /// See [`Handle::report_outdated`](crate::Handle::report_outdated).
    Outdated,
    /// An earlier node has this node's ID.
    Duplicate,
    /// The node is about to stop normally.
    Stop,
}

impl Event {
    /// The number that identifies the response, if one is expected.
    pub fn ticket(&self) -> Option<u64> {
        match self {
            Self::Write { ticket, .. }
            | Self::Barrier { ticket, .. }
            | Self::CatchUp { ticket, .. }
            | Self::Forget { ticket, .. }
            | Self::Leave { ticket }
            | Self::Resume { ticket }
            | Self::Release { ticket, .. } => Some(*ticket),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Send {
        to: NodeId,
        message: Message,
    },
    /// Followed by `Committed` or `CommitFailed`.
    Commit {
        commit: u64,
        changes: Commit,
    },
    /// Followed by `Applied`.
    Apply {
        commit: u64,
        changes: Vec<RecordChange>,
    },
    Respond {
        ticket: u64,
        response: EngineResponse,
    },
    /// Publish this state through gossip.
    Publish(NodeState),
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineResponse {
    /// Durable and in effect on this node, and on `applied` of `members` nodes.
    Written {
        versions: Vec<(RecordKey, RecordVersion)>,
        applied: usize,
        members: usize,
        /// See [`WriteReceipt`](crate::cluster::WriteReceipt).
        silent_peers: usize,
        pending: Vec<NodeId>,
    },
    /// Another entity has the unique value.
    Taken {
        key: RecordKey,
        field: Arc<str>,
        value: Arc<str>,
    },
    Rejected(Rejection),
    /// The live nodes that may not have everything that this node has, or the other way round;
    /// empty if the barrier is complete.
    Barrier {
        missing: Vec<NodeId>,
    },
    Released {
        records: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the node has not received the cluster's configuration yet")]
    NotReady,
    #[error(transparent)]
    Closed(Closure),
    #[error("the node isn't closed for lack of contact with its cluster; see `troop health`")]
    NotClosed,
    #[error("the node was removed from the cluster")]
    Removed,
    /// How far the cluster's clock is ahead of the node's, in milliseconds.
    #[error("the node's clock is {} the cluster's", clock_difference(*.0))]
    WrongClock(i64),
    /// How far half of the clocks are ahead of the other half, in milliseconds.
    #[error("the nodes' clocks differ by {} s; check the time on each node", seconds(*.0))]
    ClocksDiffer(u64),
    #[error("a majority of the cluster's members is unreachable")]
    NoMajority,
    #[error("too many pending changes")]
    Busy,
    #[error("{0} was changed by someone else")]
    Conflict(RecordKey),
    #[error("{0}")]
    Invalid(String),
    /// Exceeds the size of a message or record.
    #[error("too many {what}: {has}, the maximum is {max}")]
    TooLarge {
        what: String,
        has: usize,
        max: usize,
    },
    #[error("cannot store the change: {0}")]
    Storage(String),
    #[error("the node is running: use `troop cluster leave` on it, stop it, or use force")]
    Alive,
    #[error("not found")]
    Unknown,
}

/// Why a node isn't ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unready {
    #[error(transparent)]
    Closed(Closure),
    /// The same for a new node, which has nothing that it could serve instead.
    #[error(transparent)]
    CannotJoin(Closure),
    #[error("changes of other nodes cannot be stored; the log has the reason")]
    NotStored,
    #[error("waiting for the cluster's configuration")]
    Joining,
    #[error("a node has not finished merging its configuration into the cluster")]
    Merging,
    #[error(
        "the node has entities of its own, and the cluster already has a configuration; start the \
            node with an empty data directory, or add its entities with cluster_allow_merge = on"
    )]
    ForeignEntities,
    #[error(
        "the node has no configuration yet and can't reach any other node: check cluster_seeds and \
            the network"
    )]
    Unreachable,
    #[error(
        "the node has no configuration yet, and only starts a new cluster when all cluster_seeds \
            respond; to start an empty one without them, run `troop cluster resume`"
    )]
    SeedsMissing,
    #[error("changes of another node cannot be decoded; run the same version on all nodes")]
    Undecodable,
    #[error(
        "the node was removed from the cluster: to add it again, renew its certificate and run \
            `troop reload`"
    )]
    Removed,
}

impl Unready {
    /// Whether an operator should look at the node, as waiting may not help.
    pub fn is_lasting(&self) -> bool {
        !matches!(self, Self::Joining | Self::Merging)
    }
}

/// Why a node doesn't serve the records that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closure {
    #[error("other members reject this node: {0}")]
    Rejected(RefusalCause),
    #[error(
        "the node left a running cluster, was rejected by it or is missing changes that a follower \
            has, and has not caught up since; if the other nodes are gone for good, run `troop \
            cluster resume`"
    )]
    Behind,
    #[error("the node has had no contact with a majority within cluster_max_isolation")]
    Isolated,
    #[error(
        "an earlier node has the same ID; start this one with an empty data directory, and don't \
            copy a node_id or cluster certificate"
    )]
    Duplicate,
}

/// Counters since the node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineCounters {
    pub messages: u64,
    pub writes: u64,
    pub commits: u64,
    pub commits_failed: u64,
    /// New records received from peers.
    pub received: u64,
    /// Received records that could not be parsed.
    pub unreadable: u64,
    /// Received records from before the horizon.
    pub too_old: u64,
    /// Received pushes that were dropped because the queue was full, and skipped pushes to slow
    /// peers.
    pub dropped: u64,
    pub sessions: u64,
    pub sessions_failed: u64,
    pub snapshots: u64,
    pub purged: u64,
    pub scrubs_wrong: u64,
}

/// A peer, as seen by this node.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    pub node: NodeId,
    pub live: bool,
    /// How often it has stopped being live, which reveals an interruption between two statuses.
    pub times_lost: u64,
    pub state: Option<NodeState>,
    /// For how long its records have been different, in milliseconds.
    pub differs_for: Option<u64>,
    /// Whether pushes were recently skipped because it acknowledges too slowly.
    pub skipped: bool,
    /// How far its clock is ahead of this one.
    pub clock_offset: Option<i64>,
}

/// The status of this node.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub ready: bool,
    /// Why the node isn't ready.
    pub unready: Option<Unready>,
    pub own_entities: OwnEntities,
    /// Whether there are other members, but none is reachable.
    pub alone: bool,
    pub digest: Digest,
    pub alive: u64,
    pub members: BTreeSet<NodeId>,
    /// How far the median of all clocks is ahead of this one, in milliseconds.
    pub clock_offset: i64,
    /// The offset by which this node must correct its times; 0 unless its clock is wrong.
    pub applied_offset: i64,
    /// The time for deleting expired data, in milliseconds since 1970; `None` if it is uncertain.
    pub agreed_time: Option<u64>,
    pub accepts_writes: bool,
    /// Why the node rejects writes without trying to store them.
    pub rejection: Option<Rejection>,
    pub repairing: Option<NodeId>,
    pub queued: usize,
    /// Whether received pushes were recently dropped because the queue was full.
    pub overloaded: bool,
    pub conflicts: u64,
    pub quarantined: Vec<RecordKey>,
    /// Records that this node cannot use, with reasons.
    pub unusable: Vec<(RecordKey, String)>,
    pub peers: Vec<PeerStatus>,
    /// The members that are running, but don't accept this node.
    pub refused_by: BTreeMap<NodeId, RefusalCause>,
    /// The peers that have recently sent something that can't be decoded.
    pub undecodable_peers: BTreeSet<NodeId>,
    pub counters: EngineCounters,
}

/// `2.5 s behind` for a clock that is 2500 milliseconds behind, `2.5 s ahead of` for -2500.
fn clock_difference(behind: i64) -> String {
    let direction = if behind < 0 { "ahead of" } else { "behind" };
    format!("{} s {direction}", seconds(behind.unsigned_abs()))
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}
