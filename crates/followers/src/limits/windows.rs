//! What a follower remembers about the windows that it has asked about. Plugins only have a key
//! when they correct a cost, and a client whose limit is used up shouldn't cause many questions.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use parking_lot::Mutex;
use troop_base::eviction::{self, EvictionCandidate};
use troop_runtime::services::counters::{CounterKey, KeyHasher, Moment};

use super::messages::NamedWindow;

/// The number of shards, which is enough to avoid contention.
const SHARDS: usize = 64;
/// The maximum number of windows in a shard.
const MAX_WINDOWS: usize = 1_024;
/// For how long a window that is used up rejects requests without a question, in milliseconds. A
/// client that keeps sending then costs the member little, and returned quota is soon noticed.
const REJECTS_FOR: u64 = 100;

type WindowShard = HashMap<CounterKey, KnownWindow, BuildHasherDefault<KeyHasher>>;

#[derive(Clone, Copy)]
pub(super) struct KnownWindow {
    pub window: NamedWindow,
    /// What was left at the last response, with this node's charges since.
    pub left: i64,
    pub asked_at: Moment,
    /// Whether the member has then said that nothing at all is left.
    pub was_used_up: bool,
    /// When the exact count was last read, and what was left then.
    pub last_read: Option<(Moment, i64)>,
}

impl KnownWindow {
    pub fn new(window: NamedWindow, left: i64, asked_at: Moment) -> Self {
        Self {
            window,
            left,
            asked_at,
            was_used_up: false,
            last_read: None,
        }
    }

    pub fn rejects(&self, now: Moment) -> bool {
        self.was_used_up && self.left < 1 && now.0.abs_diff(self.asked_at.0) < REJECTS_FOR
    }
}

pub(super) struct KnownWindows(Box<[Mutex<WindowShard>]>);

impl Default for KnownWindows {
    fn default() -> Self {
        Self((0..SHARDS).map(|_| Mutex::default()).collect())
    }
}

impl KnownWindows {
    fn shard(&self, key: CounterKey) -> &Mutex<WindowShard> {
        &self.0[key.shard_of(SHARDS)]
    }

    pub fn get(&self, key: CounterKey) -> Option<KnownWindow> {
        self.shard(key).lock().get(&key).copied()
    }

    /// Returns `None` also if the limit has changed since the last question.
    pub fn with_limit(&self, key: CounterKey, limit: u64) -> Option<KnownWindow> {
        self.get(key).filter(|known| known.window.limit == limit)
    }

    /// Notes a response. It keeps the last exact count unless it has a newer one.
    pub fn set(&self, key: CounterKey, mut known: KnownWindow) {
        let mut shard = self.shard(key).lock();
        match shard.get(&key) {
            Some(earlier) if earlier.window == known.window => {
                known.last_read = known.last_read.or(earlier.last_read);
            }
            Some(_) => {}
            None => make_room(&mut shard, known.asked_at),
        }
        shard.insert(key, known);
    }

    pub fn forget(&self, key: CounterKey) {
        self.shard(key).lock().remove(&key);
    }

    /// Subtracts a cost from what is left. Returns the window if it is known.
    pub fn charge(&self, key: CounterKey, cost: i64) -> Option<KnownWindow> {
        let mut shard = self.shard(key).lock();
        let known = shard.get_mut(&key)?;
        known.left = known.left.saturating_sub(cost);
        Some(*known)
    }
}

/// Before a shard grows, it drops the windows that have ended. If it is still full, the limit with
/// the most windows loses those that were asked about longest ago.
fn make_room(shard: &mut WindowShard, now: Moment) {
    if shard.len() < shard.capacity().min(MAX_WINDOWS) {
        return;
    }
    shard.retain(|_, known| known.window.until > now.0);

    let candidates = shard.iter().map(|(key, known)| EvictionCandidate {
        key: *key,
        group: key.group(),
        weight: known.asked_at.0 as i64,
    });
    let excess = eviction::excess(shard.len(), MAX_WINDOWS);
    if excess > 0 {
        for key in eviction::choose(candidates, excess) {
            shard.remove(&key);
        }
    }
    shard.reserve(shard.len() / 8);
}

#[cfg(test)]
mod tests {
    use troop_runtime::services::counters::Salt;

    use super::*;

    fn known(asked_at: u64) -> KnownWindow {
        let window = NamedWindow {
            name: 1,
            group: 2,
            client: None,
            limit: 10,
            since: 0,
            until: u64::MAX,
        };
        KnownWindow {
            window,
            left: 0,
            asked_at: Moment(asked_at),
            was_used_up: true,
            last_read: None,
        }
    }

    #[test]
    fn a_flood_of_clients_only_displaces_windows_of_its_own_limit() {
        let (windows, quiet) = (KnownWindows::default(), Salt::new(&[b"a"]).key(&[b"anna"]));
        windows.set(quiet, known(1));

        let flooded = Salt::new(&[b"b"]);
        let keys = (0..u32::MAX).map(|client| flooded.key(&[&client.to_le_bytes()]));
        let neighbors = keys.filter(|key| key.shard_of(SHARDS) == quiet.shard_of(SHARDS));
        for key in neighbors.take(2 * MAX_WINDOWS) {
            windows.set(key, known(2));
        }

        assert!(windows.shard(quiet).lock().len() <= MAX_WINDOWS);
        assert!(windows.get(quiet).is_some());
    }

    #[test]
    fn a_used_up_window_only_rejects_for_a_moment_or_until_a_refund() {
        let (windows, key) = (KnownWindows::default(), Salt::new(&[]).key(&[]));
        let rejects = |at| windows.get(key).is_some_and(|it| it.rejects(Moment(at)));
        windows.set(key, known(1_000));
        assert_eq!([1_050, 1_100].map(rejects), [true, false]);

        windows.charge(key, -1);
        assert!(!rejects(1_050));
    }
}
