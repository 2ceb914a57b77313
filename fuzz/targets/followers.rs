//! What followers and members send each other.

use troop_followers::configuration::rows::ReceivedRows;
use troop_followers::wire::MessageReader;

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget::new("follower_frames", frames),
    FuzzTarget::new("follower_rows", rows),
];

/// The bytes of a connection, which must end with a whole frame.
fn frames(bytes: &[u8]) -> bool {
    let mut reader = MessageReader::new(1 << 20);
    reader.input.extend_from_slice(bytes);

    loop {
        match reader.next_message() {
            Ok(Some(_)) => {}
            Ok(None) => return reader.input.is_empty(),
            Err(_) => return false,
        }
    }
}

/// A page of rows from a member of another version.
fn rows(bytes: &[u8]) -> bool {
    let mut received = ReceivedRows::default();
    let is_read = received.read(bytes, false).is_ok();

    // The catalog indexes whatever is accepted.
    troop_catalog::Catalog::default().edited(&received.edits);
    is_read
}
