//! The rows in the table of commands.

use serde::{Deserialize, Serialize};
use serde_json::json;
use uuid::Uuid;

/// The column `node` of these rows has their kind instead of their sender, so that SQL can find
/// them without reading their text.
pub(super) const QUERY_ROWS: Uuid = Uuid::from_u128(1);
pub(super) const PARKED_ROWS: Uuid = Uuid::from_u128(2);
const TAKEN_ROWS: Uuid = Uuid::from_u128(3);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum TableMessage {
    Query {
        query: Uuid,
        sender: Uuid,
        topic: String,
        /// It is encrypted like the configuration, and in Base64.
        body: String,
    },
    Response {
        query: Uuid,
        sender: Uuid,
        /// It is in Base64.
        body: String,
    },
    /// The JSON of the counts that a stopping node has left.
    Parked(String),
    /// What remains of parked counts, as the next row must get a higher number.
    Taken,
}

/// The layout in which 0.4.0 has stored parked counts, and which it expects of queries.
#[derive(Serialize, Deserialize)]
struct TableRow {
    message: TableEnvelope,
}

#[derive(Serialize, Deserialize)]
struct TableEnvelope {
    /// This is always empty.
    plugin: String,
    content: TableMessage,
}

impl TableMessage {
    /// Returns `None` for a command of 0.4.0, such as a purge.
    pub fn parse(text: &str) -> Option<Self> {
        let row: TableRow = serde_json::from_str(text).ok()?;
        Some(row.message.content)
    }

    /// The values of the columns `node` and `command`.
    pub fn into_row(self) -> (Uuid, String) {
        let kind = match self {
            Self::Query { .. } | Self::Response { .. } => QUERY_ROWS,
            Self::Parked(_) => PARKED_ROWS,
            Self::Taken => TAKEN_ROWS,
        };
        let message = TableEnvelope {
            plugin: String::new(),
            content: self,
        };
        (kind, json!(TableRow { message }).to_string())
    }
}
