//! Rows on the wire: one after the other, in bincode. A row's JSON text is sent as the catalog has
//! it, so a member parses and serializes nothing.

use std::sync::Arc;

use bincode::{BorrowDecode, Encode};
use troop_catalog::text::some_fields;
use troop_catalog::versions::{ADDITIVE, unknown_entity};
use troop_catalog::{Edit, Row};
use troop_plugin::entities;
use uuid::Uuid;

use crate::wire::WireError;

#[derive(Encode, BorrowDecode)]
struct WireRow<'a> {
    entity: &'a str,
    id: [u8; 16],
    /// In milliseconds since the Unix epoch.
    expires: Option<u64>,
    /// `None` if the row was deleted.
    text: Option<&'a str>,
}

/// Appends the new state of a row, or its deletion.
pub fn write(entity: &str, id: Uuid, row: Option<&Row>, output: &mut Vec<u8>) {
    let row = WireRow {
        entity,
        id: id.into_bytes(),
        expires: row.and_then(Row::expires),
        text: row.map(Row::text),
    };
    bincode::encode_into_std_write(row, output, bincode::config::standard())
        .expect("encoding into a vector cannot fail");
}

/// The rows that a follower has received.
#[derive(Debug, Default)]
pub struct ReceivedRows {
    /// In the order of their arrival.
    pub edits: Vec<Edit>,
    /// The first row that needs a later version of Troop. Such rows are not among the edits.
    pub unsupported: Option<String>,
}

impl ReceivedRows {
    /// Adds the rows in these bytes. Rows of the same build of Troop have exactly the fields that
    /// this node knows, which saves parsing them twice more.
    pub fn read(&mut self, mut bytes: &[u8], is_same_build: bool) -> Result<(), WireError> {
        while !bytes.is_empty() {
            // The texts are borrowed, so no length can make this allocate.
            let (row, length) =
                bincode::borrow_decode_from_slice(bytes, bincode::config::standard())
                    .map_err(|_| WireError::Malformed)?;
            bytes = &bytes[length..];
            self.add(&row, is_same_build)?;
        }
        Ok(())
    }

    fn add(&mut self, received: &WireRow<'_>, is_same_build: bool) -> Result<(), WireError> {
        let id = Uuid::from_bytes(received.id);
        let Some(entity) = entities::entity(received.entity) else {
            if received.text.is_some() && !received.entity.ends_with(ADDITIVE) {
                let what = unknown_entity(received.entity, id);
                self.unsupported.get_or_insert(what);
            }
            return Ok(());
        };
        let Some(text) = received.text else {
            self.edits.push(Edit::Remove(entity, id));
            return Ok(());
        };

        // Everything that uses a row relies on its text being a JSON object.
        some_fields(text, |_| false).ok_or(WireError::Malformed)?;
        let mut row = Row::from_text(entity, id, text.into()).expiring(received.expires);

        if !is_same_build {
            row = row.completed();
            if let Some(what) = row.unsupported() {
                self.unsupported.get_or_insert(what);
                return Ok(());
            }
        }
        self.edits.push(Edit::Put(Arc::new(row)));
        Ok(())
    }
}
