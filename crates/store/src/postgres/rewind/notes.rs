//! What nodes tell each other about lost changes. Notes are part of the origin of a change in the
//! log, where earlier versions ignore them.

use serde::{Deserialize, Serialize};
use serde_json::json;
use troop_catalog::history::ChangedRow;
use troop_catalog::{Edit, StoredChange, row};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::merge::{self, RowName};
use crate::embedded::position::Position;

/// Maximum number of rows that one change discards.
const MAX_DISCARDED: usize = 10_000;

/// Says that a node has dealt with the versions after `fork`, up to `until`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RecoveryNote {
    /// The database that has had these versions.
    pub database: Uuid,
    pub fork: i64,
    pub until: i64,
    /// Whether somebody has given up the nodes' whole configuration.
    #[serde(default)]
    pub discards_all: bool,
}

impl RecoveryNote {
    /// Whether it is about the changes that a node at this position has lost.
    pub fn concerns(&self, own: Position) -> bool {
        self.database == own.database && self.fork < own.version
    }

    /// A change with this note. The history lists it as an import.
    pub fn change(self, edits: Vec<Edit>) -> StoredChange {
        let (id, at) = (Uuid::new_v4(), row::now());
        let origin = json!({"id": id, "source": "import", "at": at, "recovery": self});
        StoredChange {
            origin: origin.to_string().into(),
            edits,
        }
    }
}

/// A change without a note, which the history lists as an import.
pub fn import(edits: Vec<Edit>) -> StoredChange {
    let origin = json!({"id": Uuid::new_v4(), "source": "import", "at": row::now()});
    StoredChange {
        origin: origin.to_string().into(),
        edits,
    }
}

/// The notes in an origin.
#[derive(Default, Deserialize)]
pub struct OriginNotes {
    #[serde(default)]
    pub recovery: Option<RecoveryNote>,
    /// The [`discard_mark`] of each lost row that somebody has discarded, or that a node knows to
    /// have been revoked later.
    #[serde(default)]
    pub discards: Vec<u64>,
}

impl OriginNotes {
    pub fn of(origin: &str) -> Self {
        serde_json::from_str(origin).unwrap_or_default()
    }
}

/// Identifies a lost row. If only one node knows of a row's deletion, it keeps that when the change
/// before it is discarded on another.
pub fn discard_mark(row: &ChangedRow) -> u64 {
    mark(merge::name(row), row.after.is_none())
}

/// The [`discard_mark`] of a lost change that has created or edited this row.
pub fn creation_mark(row: RowName) -> u64 {
    mark(row, false)
}

fn mark((entity, id): RowName, is_deleted: bool) -> u64 {
    xxh3_64(format!("{entity} {id} {is_deleted}").as_bytes())
}

/// Changes without edits, which make all nodes forget the lost rows with these marks. The history
/// leaves them out.
pub fn discarding(marks: impl IntoIterator<Item = u64>) -> Vec<StoredChange> {
    let marks = Vec::from_iter(marks);
    let changes = marks.chunks(MAX_DISCARDED).map(|marks| {
        let origin = json!({"id": Uuid::new_v4(), "source": "copy", "discards": marks});
        StoredChange {
            origin: origin.to_string().into(),
            edits: Vec::new(),
        }
    });
    changes.collect()
}
