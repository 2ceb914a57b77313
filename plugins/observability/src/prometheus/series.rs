//! Counters with labels that are not shared between threads.
//!
//! Each thread has its own table and updates its counters with plain loads and stores. When a
//! thread uses a label set for the first time, it is added to a common list, with a lock. A scrape
//! reads this list, and removes label sets whose route or service was deleted. Threads drop them
//! the next time they count.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ahash::AHashMap;
use parking_lot::Mutex;
use uuid::Uuid;

use super::latency;

/// Maximum number of label sets. Additional ones are not counted separately.
pub const LIMIT: usize = 50_000;

/// Identifies a label set. Uses IDs, so that counters continue after an entity is renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SeriesKey {
    /// Nil if routes are not distinguished.
    pub route: Uuid,
    /// Nil for a route without a service.
    pub service: Uuid,
    /// Nil if consumers are not distinguished.
    pub consumer: Uuid,
    pub kind: SeriesKind,
}

impl SeriesKey {
    /// For requests whose own label set is above the limit.
    fn overflow(what: SeriesKind) -> Self {
        Self {
            route: Uuid::nil(),
            service: Uuid::nil(),
            consumer: Uuid::nil(),
            kind: what,
        }
    }

    fn is_overflow(&self) -> bool {
        self.service.is_nil() && self.route.is_nil()
    }
}

/// What is counted. Determines the number of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SeriesKind {
    /// One value: requests with this status.
    Requests { status: u16, upstream: bool },
    /// One value: TCP, TLS and UDP sessions with this status.
    Sessions { status: u16, upstream: bool },
    /// The buckets and the sum of their durations.
    SessionDuration,
    /// Two values: received and sent bytes.
    Bandwidth,
    /// The buckets and sums of the latency histograms of a route.
    Latency,
    /// The same for a service.
    ServiceLatency,
}

impl SeriesKind {
    fn width(self) -> usize {
        match self {
            Self::Requests { .. } | Self::Sessions { .. } => 1,
            Self::Bandwidth => 2,
            Self::Latency | Self::ServiceLatency | Self::SessionDuration => latency::WIDTH,
        }
    }
}

/// The counters of all label sets.
pub struct Series {
    /// Identifies this object in the tables of threads.
    id: u64,
    limit: usize,
    known: Mutex<AHashMap<SeriesKey, Vec<Arc<SeriesCounters>>>>,
    /// Incremented when label sets are removed.
    epoch: AtomicU64,
    not_counted: AtomicU64,
}

/// The counters of one thread for one label set.
pub struct SeriesCounters {
    retired: AtomicBool,
    values: Box<[AtomicU64]>,
}

impl SeriesCounters {
    /// Adds to a value. Must only be called by the thread that owns the cell.
    pub fn add(&self, at: usize, n: u64) {
        if let Some(value) = self.values.get(at) {
            value.store(
                value.load(Ordering::Relaxed).wrapping_add(n),
                Ordering::Relaxed,
            );
        }
    }
}

/// A thread's cells; `None` for label sets above the limit.
struct ThreadSeries {
    of: u64,
    epoch: u64,
    cells: AHashMap<SeriesKey, Option<Arc<SeriesCounters>>>,
}

thread_local! {
    /// The table of this thread.
    static LOCAL: RefCell<Option<ThreadSeries>> = const { RefCell::new(None) };
}

impl Default for Series {
    fn default() -> Self {
        Self::new(LIMIT)
    }
}

impl Series {
    pub fn new(limit: usize) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        Self {
            id,
            limit,
            known: Mutex::default(),
            epoch: AtomicU64::new(0),
            not_counted: AtomicU64::new(0),
        }
    }

    /// Counts for a label set.
    pub fn count(&self, key: SeriesKey, count: impl FnOnce(&SeriesCounters)) {
        LOCAL.with_borrow_mut(|local| {
            let local = self.local(local);
            if let Some(Some(cell)) = local.cells.get(&key) {
                count(cell);
            } else if let Some(cell) = self.new_cell(local, key) {
                count(&cell);
            }
        });
    }

    /// The cell for a label set that has none in this thread.
    #[cold]
    fn new_cell(&self, local: &mut ThreadSeries, key: SeriesKey) -> Option<Arc<SeriesCounters>> {
        // rejected label sets are stored too, so that they do not need the lock each time
        if local.cells.len() < 2 * self.limit
            && let Some(cell) = local.cells.entry(key).or_insert_with(|| self.enter(key))
        {
            return Some(Arc::clone(cell));
        }
        self.not_counted.fetch_add(1, Ordering::Relaxed);
        let key = SeriesKey::overflow(key.kind);
        local
            .cells
            .entry(key)
            .or_insert_with(|| self.enter(key))
            .clone()
    }

    fn local<'t>(&self, local: &'t mut Option<ThreadSeries>) -> &'t mut ThreadSeries {
        let epoch = self.epoch.load(Ordering::Acquire);
        let local = local.get_or_insert_with(|| ThreadSeries {
            of: self.id,
            epoch,
            cells: AHashMap::new(),
        });
        if local.of != self.id {
            *local = ThreadSeries {
                of: self.id,
                epoch,
                cells: AHashMap::new(),
            };
        } else if local.epoch != epoch {
            local.epoch = epoch;
            local.cells.retain(|_, cell| {
                cell.as_ref()
                    .is_some_and(|cell| !cell.retired.load(Ordering::Relaxed))
            });
        }
        local
    }

    /// Creates a cell for this thread; `None` if there are too many label sets.
    fn enter(&self, key: SeriesKey) -> Option<Arc<SeriesCounters>> {
        let mut known = self.known.lock();
        if !known.contains_key(&key) && known.len() >= self.limit && !key.is_overflow() {
            return None;
        }
        let values = (0..key.kind.width()).map(|_| AtomicU64::new(0)).collect();
        let cell = Arc::new(SeriesCounters {
            retired: AtomicBool::new(false),
            values,
        });
        known.entry(key).or_default().push(Arc::clone(&cell));
        Some(cell)
    }

    /// The totals of all threads, for each label set.
    pub fn sums(&self) -> Vec<(SeriesKey, Vec<u64>)> {
        let cells: Vec<_> = self
            .known
            .lock()
            .iter()
            .map(|(key, cells)| (*key, cells.clone()))
            .collect();
        cells
            .into_iter()
            .map(|(key, cells)| (key, sum(key, &cells)))
            .collect()
    }

    /// Removes label sets.
    pub fn retire(&self, deleted: &[SeriesKey]) {
        if deleted.is_empty() {
            return;
        }
        let mut known = self.known.lock();
        for cell in deleted.iter().filter_map(|key| known.remove(key)).flatten() {
            cell.retired.store(true, Ordering::Relaxed);
        }
        self.epoch.fetch_add(1, Ordering::Release);
    }

    /// Number of label sets.
    pub fn len(&self) -> usize {
        self.known.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Approximate memory used by the counters, in bytes.
    pub fn bytes(&self) -> usize {
        self.known
            .lock()
            .iter()
            .map(|(key, cells)| {
                size_of::<SeriesKey>()
                    + cells.len() * (size_of::<SeriesCounters>() + 8 * key.kind.width())
            })
            .sum()
    }

    /// Approximate maximum memory used by the counters of one thread, in bytes.
    pub fn max_bytes(&self) -> usize {
        self.limit
            * (size_of::<SeriesKey>()
                + size_of::<SeriesCounters>()
                + 8 * SeriesKind::Latency.width())
    }

    /// How often something was not counted separately because there were too many label sets.
    pub fn not_counted(&self) -> u64 {
        self.not_counted.load(Ordering::Relaxed)
    }
}

fn sum(key: SeriesKey, cells: &[Arc<SeriesCounters>]) -> Vec<u64> {
    let mut sums = vec![0_u64; key.kind.width()];
    for (sum, at) in sums.iter_mut().zip(0..) {
        *sum = cells
            .iter()
            .filter_map(|cell| cell.values.get(at))
            .fold(0, |all, value| {
                all.wrapping_add(value.load(Ordering::Relaxed))
            });
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u128) -> SeriesKey {
        SeriesKey {
            route: Uuid::from_u128(n),
            service: Uuid::max(),
            consumer: Uuid::nil(),
            kind: SeriesKind::Bandwidth,
        }
    }

    /// Numbers of routes, and what was counted for each.
    fn sorted(sums: Vec<(SeriesKey, Vec<u64>)>) -> Vec<(u128, Vec<u64>)> {
        let mut sums: Vec<_> = sums
            .into_iter()
            .map(|(key, sums)| (key.route.as_u128(), sums))
            .collect();
        sums.sort_unstable();
        sums
    }

    #[test]
    fn threads_count_by_themselves() {
        let series = Series::default();
        std::thread::scope(|threads| {
            for thread in 0..4 {
                let series = &series;
                threads.spawn(move || {
                    for n in 0..1000 {
                        series.count(key(n % 2), |cell| {
                            cell.add(0, 1);
                            cell.add(1, thread);
                        });
                    }
                });
            }
        });
        assert_eq!(
            sorted(series.sums()),
            [(0, vec![2000, 3000]), (1, vec![2000, 3000])]
        );
    }

    #[test]
    fn tables_of_two_are_not_mixed() {
        let (one, two) = (Series::default(), Series::default());
        for _ in 0..3 {
            one.count(key(1), |cell| cell.add(0, 1));
            two.count(key(1), |cell| cell.add(0, 10));
        }
        assert_eq!(
            (sorted(one.sums()), sorted(two.sums())),
            (vec![(1, vec![3, 0])], vec![(1, vec![30, 0])])
        );
    }

    fn count(series: &Series, n: u128) {
        series.count(key(n), |cell| cell.add(0, 1));
    }

    #[test]
    fn what_is_retired_starts_anew() {
        let series = Series::default();
        count(&series, 1);
        count(&series, 1);
        count(&series, 2);
        series.retire(&[key(1)]);
        assert_eq!(series.len(), 1);
        count(&series, 1);
        count(&series, 2);
        assert_eq!(sorted(series.sums()), [(1, vec![1, 0]), (2, vec![2, 0])]);
    }

    #[test]
    fn the_number_of_label_sets_is_bounded() {
        let series = Series::new(2);
        for _ in 0..100 {
            for n in 1..=10 {
                count(&series, n);
            }
        }
        assert_eq!(series.len(), 3);
        assert_eq!(series.not_counted(), 800);
        series.retire(&[key(1), key(2)]);
        count(&series, 7);
        assert_eq!(sorted(series.sums()), [(0, vec![800, 0]), (7, vec![1, 0])]);
    }
}
