//! Generates the IDs of new entities.
//!
//! Stores keep rows in the order of their IDs. With wholly random ones, each row of a batch would
//! rewrite another page, so a batch would take longer the more rows there are already. IDs that are
//! generated at about the same time therefore share their first byte. The other 114 bits of a
//! version 4 UUID stay random.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use uuid::Uuid;

/// How long a first byte is used. Short, so that all IDs together are still spread evenly.
const PERIOD: Duration = Duration::from_millis(50);

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

pub fn new_id() -> Uuid {
    new_id_at(UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn new_id_at(time: Duration) -> Uuid {
    let mut bytes = Uuid::new_v4().into_bytes();
    bytes[0] = HASHER.hash_one(time.as_millis() / PERIOD.as_millis()) as u8;
    Uuid::from_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_ids_of_one_period_are_close() {
        for (interval, first_bytes) in [(PERIOD / 10_000, 1), (PERIOD, 256)] {
            let ids = BTreeSet::from_iter((0..10_000).map(|nth| new_id_at(interval * nth)));
            assert_eq!(ids.len(), 10_000);
            assert!(ids.iter().all(|id| id.get_version_num() == 4));
            let found = BTreeSet::from_iter(ids.iter().map(|id| id.as_bytes()[0]));
            assert_eq!(found.len(), first_bytes);
        }
    }
}
