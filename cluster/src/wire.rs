//! Messages between nodes about records, encoded with bincode. Records have their own format.

use bincode::{Decode, Encode};

use crate::clock::Stamp;
use crate::id::RecordKey;
use crate::record::{MAX_RECORD, Record, RecordError, RecordVersion};
use crate::replica::Digest;

/// Maximum size of a message in bytes: the largest record and its overhead.
pub const MAX_MESSAGE: usize = MAX_RECORD + 64 * 1024;
/// Maximum size of the records in a message, in bytes, unless there is only one. Small, so that
/// other messages are not delayed.
pub const CHUNK: usize = 256 * 1024;

/// An encoded record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EncodedRecord(pub Vec<u8>);

impl EncodedRecord {
    pub fn of(record: &Record) -> Self {
        Self(record.encode())
    }

    pub fn decode(&self) -> Result<Record, RecordError> {
        Record::decode(&self.0)
    }
}

/// A unique value that a node is about to use.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WantedValue {
    pub key: RecordKey,
    pub field: std::sync::Arc<str>,
    pub value: std::sync::Arc<str>,
}

/// A unique value that is already used.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TakenValue {
    /// Index of the wanted value.
    pub at: u32,
    /// The record that has or will have the value.
    pub by: RecordKey,
    /// The version of this record, as far as the sender knows; `RecordVersion::NONE` if it is not
    /// written yet.
    pub version: RecordVersion,
}

/// A summary of a record, for comparing versions.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecordSummary {
    pub key: RecordKey,
    pub version: RecordVersion,
    /// The lower half of the record's hash, which distinguishes records with the same version.
    pub hash: u64,
}

impl RecordSummary {
    pub fn of(record: &Record) -> Self {
        Self {
            key: record.key.clone(),
            version: record.version,
            hash: record.hash() as u64,
        }
    }

    /// Whether the record may replace the other one (see [`Record::beats`]). If their versions are
    /// equal, only the complete hashes can tell.
    pub fn may_beat(&self, other: &Self) -> bool {
        self.version > other.version || self.version == other.version && self.hash != other.hash
    }

    /// Maximum encoded size, in bytes.
    pub fn size(&self) -> usize {
        self.key.size() + 60
    }
}

/// A bucket of a peer: its sum, and a summary of each record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BucketSummary {
    pub bucket: u16,
    pub sum: u128,
    pub records: Vec<RecordSummary>,
}

/// The position of a push in its group. A group takes effect atomically, and only if the receiver
/// has everything that the sender had.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PushPart {
    pub group: u64,
    pub part: u32,
    pub of: u32,
    /// The sender's version vector before this group.
    pub after: Vec<Stamp>,
    /// The sender's last write in this group.
    pub until: Stamp,
}

/// The position in a snapshot: after this key in this bucket.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Cursor {
    pub bucket: u16,
    pub after: Option<RecordKey>,
}

impl Cursor {
    pub const START: Self = Self {
        bucket: 0,
        after: None,
    };
}

/// A message between nodes. Types are encoded by position, so new ones are added at the end, with
/// a new [`PROTOCOL`](crate::mesh::frame::PROTOCOL). Older nodes report peers that send them.
///
/// `session` is the number of a request in an anti-entropy session. The response repeats it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Message {
    /// Records for the receiver, which responds with `Ack` when they are in effect.
    Push {
        seq: u64,
        part: PushPart,
        records: Vec<EncodedRecord>,
    },
    /// The records of the push, or newer ones, are durable and in effect, except for `rejected`
    /// ones.
    Ack { seq: u64, rejected: u32 },
    /// Asks whether unique values are available. The stamp determines which of two concurrent
    /// requests was first.
    Claim {
        round: u64,
        stamp: Stamp,
        wanted: Vec<WantedValue>,
    },
    /// The values that are not available.
    ClaimResult { round: u64, taken: Vec<TakenValue> },
    /// Contains the sums of the sender's buckets. Requests the buckets that differ.
    Compare { session: u64, sums: Vec<u128> },
    /// The buckets with other sums, and all of their records at this point in time. `records` is
    /// `None` if they do not fit into a message.
    Compared {
        session: u64,
        digest: Digest,
        ready: bool,
        /// The sender's version vector.
        seen: Vec<Stamp>,
        buckets: Vec<u16>,
        records: Option<Vec<EncodedRecord>>,
    },
    /// Requests summaries of buckets. The response may contain fewer, but at least one.
    GetSummaries { session: u64, buckets: Vec<u16> },
    Summaries {
        session: u64,
        summaries: Vec<BucketSummary>,
    },
    /// Requests records. The response contains the first `covered` keys.
    GetRecords { session: u64, keys: Vec<RecordKey> },
    Records {
        session: u64,
        covered: u32,
        records: Vec<EncodedRecord>,
    },
    /// Requests the next part of a snapshot, starting at the cursor.
    GetSnapshot { session: u64, from: Cursor },
    Snapshot {
        session: u64,
        records: Vec<EncodedRecord>,
        next: Option<Cursor>,
    },
    /// The receiver has records from before the horizon. They may have been deleted, and their
    /// tombstones purged, so it needs a snapshot.
    Stale { horizon: u64 },
    /// Asks what is in effect on the receiver. `seen` is the sender's version vector.
    GetProgress { round: u64, seen: Vec<Stamp> },
    /// The digest and version vector of what is in effect on the sender.
    Progress {
        round: u64,
        digest: Digest,
        seen: Vec<Stamp>,
    },
    /// The sender is about to stop. The numbers mean nothing, but belong to the protocol.
    Stopping((u8, u64, u8)),
    /// The write that claimed values with this stamp has failed.
    ReleaseClaim { stamp: Stamp },
    /// Asks the program on the receiver about a topic.
    Query {
        ticket: u64,
        topic: String,
        body: Vec<u8>,
    },
    /// The response to a query; `None` if there is none.
    QueryResult { ticket: u64, body: Option<Vec<u8>> },
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<{ MAX_MESSAGE * 2 }>()
}

impl Message {
    pub const STOPPING: Self = Self::Stopping((8, 0, 0));

    pub fn encode(&self) -> Vec<u8> {
        bincode::encode_to_vec(self, bincode::config::standard())
            .expect("encoding into a vector cannot fail")
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, bincode::error::DecodeError> {
        if bytes.len() > MAX_MESSAGE {
            return Err(bincode::error::DecodeError::LimitExceeded);
        }
        bincode::decode_from_slice(bytes, config()).map(|(message, _)| message)
    }
}

/// Divides records into chunks of at most `CHUNK` bytes, or a single larger record.
pub fn chunks(records: impl IntoIterator<Item = Record>) -> Vec<Vec<Record>> {
    let mut chunks = Vec::new();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for record in records {
        if bytes + record.size() > CHUNK && !chunk.is_empty() {
            chunks.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
        bytes += record.size();
        chunk.push(record);
    }
    if !chunk.is_empty() {
        chunks.push(chunk);
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    #[test]
    fn chunks_are_bounded_and_complete() {
        let records = (0..7).map(|n| {
            let version = RecordVersion {
                life: 1,
                stamp: Stamp::new(5, 0, NodeId(1)),
            };
            let body = Some(vec![0; 100_000].into());
            Record::new(
                RecordKey::new("k", format!("{n}")),
                version,
                RecordVersion::NONE,
                version.stamp,
                vec![],
                vec![],
                body,
            )
            .expect("a record")
        });
        let chunks = chunks(records);
        assert_eq!(
            chunks.iter().map(Vec::len).collect::<Vec<_>>(),
            [2, 2, 2, 1]
        );
    }
}
