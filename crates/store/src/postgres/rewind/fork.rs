//! Finds the last version that a node and its database have in common, and decides whether the
//! later ones were lost in a failover.

use std::collections::HashSet;

use crate::embedded::journal::JournalEntry;

/// How long before a failure the oldest lost change may have been made, in milliseconds.
const MAX_LAG: u64 = 60_000;
/// How long a failover may take, in milliseconds. After a longer outage, somebody may have restored
/// the server's disk on purpose.
const MAX_OUTAGE: u64 = 600_000;

/// A change in the database's log.
#[derive(Clone, Debug)]
pub struct LoggedChange {
    pub version: i64,
    pub commit: u128,
    /// See [`change_mark`](crate::embedded::journal::change_mark).
    pub mark: u128,
    /// In milliseconds since the Unix epoch.
    pub at: u64,
    pub origin: String,
    /// False if it is too large for the log to have its edits.
    pub has_edits: bool,
}

/// The last version of the log that the node has had too; `None` if it has had none of them.
pub fn last_common(journal: &[JournalEntry], log: &[LoggedChange]) -> Option<i64> {
    let marks: HashSet<u128> = journal.iter().map(|entry| entry.mark).collect();
    let is_marked =
        |change: &LoggedChange| marks.contains(&change.mark) || marks.contains(&change.commit);
    let certain = log.iter().rposition(is_marked).map_or(0, |last| last + 1);

    // The journal lacks old versions, and those that the node has skipped by reading all entities.
    // The node has had such a change if it was made before the node got a later version.
    let is_skipped = |change: &&LoggedChange| {
        let next = journal.partition_point(|entry| entry.version < change.version);
        let next = journal.get(next);
        next.is_some_and(|next| next.version > change.version && change.at <= next.at)
    };
    let skipped = log[certain..].iter().take_while(is_skipped).count();
    log[..certain + skipped].last().map(|change| change.version)
}

/// Whether all versions after `fork` are so recent that a standby may just not have had them yet.
/// `contact` is when the node last knew that the database had them; `None` if it has started since.
pub fn is_within_lag(journal: &[JournalEntry], fork: i64, contact: Option<u64>, now: u64) -> bool {
    let (common, lost) = journal.split_at(journal.partition_point(|entry| entry.version <= fork));
    let oldest = match (common.last(), lost.first()) {
        (Some(_), Some(first)) if first.is_change => first.at,
        // The node has skipped the first lost change, which was made after the version before.
        (Some(before), Some(_)) => before.at,
        _ => return false,
    };

    let contact = contact.unwrap_or(now);
    contact.saturating_sub(oldest) <= MAX_LAG && now.saturating_sub(contact) <= MAX_OUTAGE
}

#[cfg(test)]
mod tests {
    use super::*;

    fn followed(version: i64, at: u64) -> JournalEntry {
        JournalEntry {
            version,
            mark: 100 + version as u128,
            at,
            is_change: true,
        }
    }

    fn read_whole(version: i64, at: u64) -> JournalEntry {
        JournalEntry {
            mark: 900 + version as u128,
            is_change: false,
            ..followed(version, at)
        }
    }

    /// A change that the node may have had.
    fn old(version: i64, at: u64) -> LoggedChange {
        LoggedChange {
            version,
            commit: 900 + version as u128,
            mark: 100 + version as u128,
            at,
            origin: String::new(),
            has_edits: true,
        }
    }

    /// A change that the database has got after it went back in time.
    fn new(version: i64, at: u64) -> LoggedChange {
        LoggedChange {
            commit: 1,
            mark: 2,
            ..old(version, at)
        }
    }

    #[test]
    fn a_version_that_was_used_again_is_not_in_common_whatever_the_clocks_say() {
        let journal = [read_whole(1, 10), followed(2, 20), followed(3, 30)];
        let log = [old(1, 5), old(2, 20), new(3, 0), new(4, 0)];
        assert_eq!(last_common(&journal, &log), Some(2));
        assert_eq!(last_common(&journal, &log[..1]), Some(1));
        assert_eq!(last_common(&journal, &log[2..]), None);
    }

    #[test]
    fn the_time_decides_about_versions_that_the_journal_lacks() {
        let journal = [read_whole(9, 50)];
        let log = [old(1, 10), old(2, 20), new(3, 70), new(4, 40)];
        assert_eq!(last_common(&journal, &log), Some(2));
    }

    #[test]
    fn only_the_last_minute_counts_as_the_lag_of_a_standby() {
        let journal = [read_whole(1, 0), followed(2, 1_000), followed(3, 100_000)];
        let failure = Some(110_000);
        assert!(is_within_lag(&journal, 2, failure, 230_000));
        assert!(!is_within_lag(&journal, 1, failure, 111_000));
        assert!(!is_within_lag(&journal, 2, failure, 800_000), "too late");
        assert!(
            !is_within_lag(&journal[2..], 1, failure, 111_000),
            "unknown"
        );
    }

    #[test]
    fn a_node_that_has_started_since_counts_from_now() {
        let journal = [read_whole(1, 0), followed(2, 100_000)];
        assert!(is_within_lag(&journal, 1, None, 150_000));
        assert!(!is_within_lag(&journal, 1, None, 170_000));
    }

    #[test]
    fn skipped_changes_may_be_as_old_as_the_version_before() {
        let journal = [followed(1, 0), read_whole(5, 100_000)];
        assert!(!is_within_lag(&journal, 1, Some(101_000), 102_000));
    }
}
