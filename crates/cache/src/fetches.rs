//! The cache actor's decisions about which request fetches a response (RFC 9111, section 4).
//!
//! The first request for a key fetches it, and later ones wait. All of them are released together,
//! and look in the cache again: a response is never passed from one request to another.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use lru::LruCache;
use tokio::sync::watch;

use crate::locks::{
    CacheLock, CacheLocks, CacheMiss, FetchKind, FetchProgress, FetchReport, LockKey, LockReleased,
    LockWait,
};

/// Maximum number of requests that wait for one response.
const MAX_WAITERS: usize = 10_000;
/// How long requests don't wait after a response that couldn't be cached.
const NO_WAIT_FOR: Duration = Duration::from_secs(10);
/// Maximum number of such responses to remember.
const MAX_UNCACHEABLE: NonZeroUsize = NonZeroUsize::new(8192).expect("it isn't zero");

/// The responses that are being fetched. Dropping this releases all waiting requests.
pub struct Fetches {
    locks: Arc<CacheLocks>,
    running: HashMap<LockKey, RunningFetch, ahash::RandomState>,
    /// The requests whose last response couldn't be cached, and until when they don't wait.
    uncacheable: LruCache<(LockKey, FetchKind), Instant, ahash::RandomState>,
}

struct RunningFetch {
    progress: Arc<FetchProgress>,
    started: Instant,
    waiters: watch::Sender<LockReleased>,
}

impl RunningFetch {
    /// Whether another request should fetch the response too. A slow client can hold up the body,
    /// so such a fetch is replaced while the waiting requests still have time.
    fn is_overdue(&self, timeout: Duration, now: Instant) -> bool {
        let has_headers = self.progress.has_headers.load(Ordering::Relaxed);
        let allowed = if has_headers { timeout / 2 } else { timeout };
        now >= self.started + allowed
    }
}

impl Fetches {
    pub fn new(locks: Arc<CacheLocks>) -> Self {
        Self {
            locks,
            running: HashMap::default(),
            uncacheable: LruCache::with_hasher(MAX_UNCACHEABLE, ahash::RandomState::new()),
        }
    }

    /// Decides whether a request fetches its response or waits. `None` if a limit is reached.
    pub fn decide(&mut self, miss: CacheMiss, now: Instant) -> Option<CacheLock> {
        let key = miss.key.response;
        if self.is_uncacheable(miss, now) {
            tracing::debug!(%key, "request doesn't wait: the last response couldn't be cached");
            return self.locks.start_fetch(miss.key, None).map(CacheLock::Fetch);
        }

        if let Some(fetch) = self.running.get(&miss.key)
            && !fetch.is_overdue(miss.timeout, now)
        {
            if fetch.waiters.receiver_count() >= MAX_WAITERS {
                tracing::debug!(%key, "too many requests wait for one response");
                return None;
            }
            tracing::debug!(%key, "another request is already fetching the response");
            return Some(CacheLock::Wait(LockWait(fetch.waiters.subscribe())));
        }

        let replaced = self.running.get(&miss.key).map(|fetch| &*fetch.progress);
        let guard = self.locks.start_fetch(miss.key, replaced)?;
        let overdue = self.running.remove(&miss.key);
        let takes_over = overdue.is_some();
        tracing::debug!(%key, takes_over, "request fetches the response for the cache");

        let fetch = RunningFetch {
            progress: Arc::clone(&guard.progress),
            started: now,
            waiters: overdue.map(|fetch| fetch.waiters).unwrap_or_default(),
        };
        self.running.insert(miss.key, fetch);
        Some(CacheLock::Fetch(guard))
    }

    /// Releases the requests that wait for fetches that have ended.
    pub fn release_ended(&mut self, now: Instant) {
        while let Some(report) = self.locks.next_report() {
            self.remember(&report, now);
            self.release(&report);
        }
    }

    fn remember(&mut self, report: &FetchReport, now: Instant) {
        let whole = (report.fetch.key, FetchKind::Whole);
        let conditional = (report.fetch.key, FetchKind::Conditional);
        match report.outcome {
            LockReleased::Cached => {
                self.uncacheable.pop(&whole);
                self.uncacheable.pop(&conditional);
            }
            LockReleased::NotCacheable => {
                self.uncacheable.put(whole, now + NO_WAIT_FOR);
            }
            LockReleased::Conditional => {
                self.uncacheable.put(conditional, now + NO_WAIT_FOR);
            }
            LockReleased::Failed | LockReleased::Abandoned => {}
        }
    }

    fn release(&mut self, report: &FetchReport) {
        let (key, outcome) = (report.fetch.key, report.outcome);
        let Some(current) = self.running.get(&key) else {
            return;
        };

        // Any fetch can fill the cache, but only the current one can end the wait in another way.
        if outcome == LockReleased::Cached || Arc::ptr_eq(&current.progress, &report.fetch) {
            let waiters = current.waiters.receiver_count();
            tracing::debug!(key = %key.response, ?outcome, waiters, "fetch for the cache ended");
            current.waiters.send_replace(outcome);
            self.running.remove(&key);
        }
    }

    fn is_uncacheable(&mut self, miss: CacheMiss, now: Instant) -> bool {
        // Nobody waits for a revalidation, so there is no reason to start one for each request.
        if miss.kind == FetchKind::Revalidation {
            return false;
        }

        [FetchKind::Whole, miss.kind].into_iter().any(|kind| {
            let until = self.uncacheable.get(&(miss.key, kind));
            until.is_some_and(|until| *until > now)
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use uuid::Uuid;

    use super::*;
    use crate::locks::{LOCK_TIMEOUT, MAX_FETCHES};
    use crate::{CacheKey, FetchGuard};

    /// The actor's table with a clock that the test sets. Keys are numbers.
    struct TestFetches {
        fetches: Fetches,
        now: Instant,
    }

    impl TestFetches {
        fn new() -> Self {
            Self {
                fetches: Fetches::new(Arc::default()),
                now: Instant::now(),
            }
        }

        fn decide(&mut self, key: usize) -> Option<CacheLock> {
            let miss = CacheMiss {
                key: LockKey {
                    plugin: Uuid::from_u128(key as u128),
                    response: CacheKey([0; 32]),
                },
                kind: FetchKind::Whole,
                timeout: LOCK_TIMEOUT,
            };
            self.fetches.release_ended(self.now);
            self.fetches.decide(miss, self.now)
        }

        #[track_caller]
        fn expect_fetch(&mut self, key: usize) -> FetchGuard {
            match self.decide(key) {
                Some(CacheLock::Fetch(guard)) => guard,
                _ => panic!("the request should fetch"),
            }
        }

        #[track_caller]
        fn expect_wait(&mut self, key: usize) -> LockWait {
            match self.decide(key) {
                Some(CacheLock::Wait(wait)) => wait,
                _ => panic!("the request should wait"),
            }
        }

        fn outcome(&mut self, wait: LockWait) -> Option<LockReleased> {
            self.fetches.release_ended(self.now);
            wait.released().now_or_never()
        }
    }

    #[test]
    fn a_hanging_fetch_is_replaced_and_its_waiters_are_kept() {
        let mut table = TestFetches::new();
        let hanging = table.expect_fetch(1);
        table.now += LOCK_TIMEOUT / 2;
        let waiter = table.expect_wait(1);

        table.now += LOCK_TIMEOUT / 2;
        let replacement = table.expect_fetch(1);
        drop(hanging);
        table.expect_wait(1);

        replacement.release(LockReleased::Cached);
        assert_eq!(table.outcome(waiter), Some(LockReleased::Cached));
        assert!(table.fetches.running.is_empty());
    }

    #[test]
    fn a_slow_body_is_replaced_early_and_can_still_end_the_wait() {
        let mut table = TestFetches::new();
        let slow = table.expect_fetch(1);
        slow.headers_received();
        let waiter = table.expect_wait(1);

        table.now += LOCK_TIMEOUT / 2;
        let _replacement = table.expect_fetch(1);
        slow.release(LockReleased::Cached);
        assert_eq!(table.outcome(waiter), Some(LockReleased::Cached));
    }

    #[test]
    fn an_uncacheable_response_is_forgotten_in_time_or_when_one_is_cached() {
        let mut table = TestFetches::new();
        table.expect_fetch(1).release(LockReleased::NotCacheable);
        let (_first, second) = (table.expect_fetch(1), table.expect_fetch(1));
        second.release(LockReleased::Cached);
        let third = table.expect_fetch(1);
        table.expect_wait(1);

        third.release(LockReleased::NotCacheable);
        let _both = (table.expect_fetch(1), table.expect_fetch(1));
        table.now += NO_WAIT_FOR;
        let _fetch = table.expect_fetch(1);
        table.expect_wait(1);
    }

    #[test]
    fn waiters_are_limited_for_each_key() {
        let mut table = TestFetches::new();
        let _fetches = (table.expect_fetch(1), table.expect_fetch(2));
        let mut waiters: Vec<_> = (0..MAX_WAITERS).map(|_| table.expect_wait(1)).collect();
        assert!(table.decide(1).is_none());
        table.expect_wait(2);

        waiters.pop();
        table.expect_wait(1);
    }

    #[test]
    fn fetches_and_remembered_keys_are_limited() {
        let mut table = TestFetches::new();
        let guards: Vec<_> = (0..MAX_FETCHES).map(|n| table.expect_fetch(n)).collect();
        assert!(table.decide(MAX_FETCHES).is_none());

        for guard in guards {
            guard.release(LockReleased::NotCacheable);
        }
        table.expect_fetch(MAX_FETCHES);
        assert_eq!(table.fetches.running.len(), 1);
        assert_eq!(table.fetches.uncacheable.len(), MAX_UNCACHEABLE.get());
    }
}
