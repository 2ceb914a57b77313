//! The copy that a follower keeps because its member has another configuration or an earlier one,
//! as after the loss of a disk or a restore. The member refuses such a follower until an operator
//! takes the copy over or discards it.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use troop_catalog::row::now;
use troop_catalog::{Catalog, Edit, Row};
use uuid::Uuid;

use super::checksums::all_rows;
use super::feed::Audience;
use super::rows::{self, ReceivedRows};
use crate::followers::{FollowerStatus, Followers};
use crate::greeting::FollowerGreeting;

/// The topic of the message with which a refused follower sends its rows.
pub(crate) const COPY: &str = "configuration.copy";

/// A follower that was refused longer ago than this has stopped retrying, in milliseconds.
pub const RETRIES_WITHIN: u64 = 30_000;
/// Followers that lose their member at the same moment differ by less than this in their last
/// contact, in milliseconds.
const SAME_CONTACT: u64 = 10_000;
/// How long a follower may take to retry, and to send its copy.
const FETCH_TIMEOUT: Duration = Duration::from_secs(120);

/// What a follower says about the copy that it keeps.
#[derive(Clone, Copy, Debug)]
pub struct KeptCopy {
    /// What an operator decides about. It stands for all states of another configuration, but only
    /// for one state of the member's own, so that a later restore needs a new decision.
    pub id: Uuid,
    /// Whether it is a later state of the member's own configuration.
    pub is_own: bool,
    pub has_users: bool,
    /// When a member last confirmed it, in milliseconds since the Unix epoch.
    pub last_contact: u64,
    latest_write: u64,
    digest: Option<u128>,
    can_be_sent: bool,
}

impl KeptCopy {
    pub(crate) fn of(follower: &FollowerGreeting, is_own: bool) -> Self {
        let latest = follower.writes.0.iter().max_by_key(|(_, stamp)| *stamp);
        let (writer, latest_write) = latest.copied().unwrap_or_default();
        let id = if is_own {
            let state = follower.digest.unwrap_or(0) ^ u128::from(latest_write);
            Uuid::from_u128(writer.as_u128() ^ state)
        } else {
            follower.origin.unwrap_or(writer)
        };

        Self {
            id,
            is_own,
            has_users: follower.has_users,
            last_contact: follower.last_contact,
            latest_write,
            digest: follower.digest,
            can_be_sent: follower.revision >= 1,
        }
    }
}

/// The followers with the copy that an operator waits for. The first one that connects sends it.
pub(crate) struct WantedCopy {
    pub followers: Vec<Uuid>,
    /// Gets the name of that follower, and its rows.
    pub rows: oneshot::Sender<(String, Bytes)>,
}

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(
        "no follower that keeps a copy is trying to connect to this node; run the command on the \
         member that `troop cluster status` lists for such a follower"
    )]
    NoFollower,
    #[error(
        "the followers' version of troop can't send a copy; upgrade one of them, or run `troop \
         config db_export` there and import the file here"
    )]
    EarlierVersion,
    #[error("follower {0} didn't send a readable copy; try again")]
    NotReceived(String),
    #[error("the copy needs a later version of troop: {0}")]
    Unsupported(String),
}

/// The rows that a follower has sent.
pub struct ReceivedCopy {
    /// The follower's name.
    pub follower: String,
    pub kept: KeptCopy,
    pub catalog: Catalog,
    audience: Audience,
}

impl ReceivedCopy {
    /// Whether the follower would have this row if its member had had it.
    pub fn would_have(&self, row: &Row) -> bool {
        self.audience.gets(row)
    }
}

/// Gets the newest copy that a refused follower keeps.
pub async fn fetch(followers: &Followers) -> Result<ReceivedCopy, FetchError> {
    let (kept, chosen) = newest(followers.list())?;
    let audience = Audience::of(chosen.is_read_only);

    // The chosen follower may have ended since its last attempt, so one with the same rows will do.
    let equals = followers.list().into_iter().filter(|other| {
        let is_same = |copy: KeptCopy| {
            let has_same_rows = copy.digest.is_some() && copy.digest == kept.digest;
            copy.can_be_sent && copy.id == kept.id && has_same_rows
        };
        other.is_read_only == chosen.is_read_only && other.kept_copy.is_some_and(is_same)
    });
    let (rows, arriving) = oneshot::channel();
    *followers.wanted_copy.lock() = Some(WantedCopy {
        followers: equals
            .map(|other| other.node.id)
            .chain([chosen.node.id])
            .collect(),
        rows,
    });

    let Ok(Ok((name, bytes))) = timeout(FETCH_TIMEOUT, arriving).await else {
        return Err(FetchError::NotReceived(chosen.node.name.clone()));
    };
    let not_received = || FetchError::NotReceived(name.clone());

    let reading = spawn_blocking(move || {
        let mut received = ReceivedRows::default();
        received.read(&bytes, false).ok()?;

        // A read-only follower was never sent the Admin API's users, so it must not supply any.
        let rows = received.edits.into_iter().filter_map(|edit| match edit {
            Edit::Put(row) if audience.gets(&row) => Some(row),
            _ => None,
        });
        Some((Catalog::of(rows), received.unsupported))
    });
    match reading.await.ok().flatten().ok_or_else(not_received)? {
        (_, Some(what)) => Err(FetchError::Unsupported(what)),
        (catalog, None) => Ok(ReceivedCopy {
            follower: name,
            kept,
            catalog,
            audience,
        }),
    }
}

/// Chooses the follower with the newest copy, as an older one may lack a revocation. Among equals,
/// one that isn't read-only is better, because it also has the users.
fn newest(listed: Vec<FollowerStatus>) -> Result<(KeptCopy, FollowerStatus), FetchError> {
    let mut offers: Vec<(KeptCopy, FollowerStatus)> = listed
        .into_iter()
        .filter(|follower| now().saturating_sub(follower.last_seen) < RETRIES_WITHIN)
        .filter_map(|follower| Some((follower.kept_copy?, follower)))
        .collect();
    if offers.is_empty() {
        return Err(FetchError::NoFollower);
    }
    offers.retain(|(copy, _)| copy.can_be_sent);

    let contacts = offers.iter().map(|(copy, _)| copy.last_contact);
    let last_contact = contacts.max().unwrap_or(0);
    let best = offers.into_iter().max_by_key(|(copy, follower)| {
        let is_recent = last_contact - copy.last_contact < SAME_CONTACT;
        let has_users = !follower.is_read_only;
        (is_recent, copy.latest_write, has_users, copy.last_contact)
    });
    best.ok_or(FetchError::EarlierVersion)
}

/// The body of the message with the topic [`COPY`].
pub(crate) fn encode(catalog: &Catalog) -> Bytes {
    let mut encoded = Vec::new();
    for row in all_rows(catalog) {
        rows::write(row.schema.name, row.id, Some(row), &mut encoded);
    }
    encoded.into()
}
