//! Responses that workers have offered to the cache actor, which decides whether they are stored.
//!
//! A client's next request can arrive before the actor has decided, or before Redis has the
//! response. Lookups therefore find a response for as long as it is on offer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::locks::CatchUp;
use crate::{Cache, CacheKey, CacheStorage, CachedResponse};

/// A response that waits for the actor. Dropping it withdraws the offer.
#[derive(Debug)]
pub struct Offer {
    pub storage: CacheStorage,
    pub key: CacheKey,
    pub response: Arc<CachedResponse>,
    /// The purge counter of the key from before the response was fetched.
    pub epoch: u32,
}

impl CacheStorage {
    /// Offers a response to the cache actor. The actor rejects it if it is too large, or if the key
    /// was purged since `epoch`.
    pub fn store(&self, key: CacheKey, entry: CachedResponse, epoch: u32) {
        let cache = self.local();
        let size = entry.size();
        let receiving = cache.receiving.fetch_add(size, Ordering::Relaxed) + size;
        let offer = Offer {
            storage: self.clone(),
            key,
            response: Arc::new(entry),
            epoch,
        };
        if receiving > cache.max_receiving {
            tracing::debug!(%key, "response not cached: too many are being received");
            return;
        }

        // With the lock held, the offer that lookups find is also the last one that the actor gets.
        let mut offers = cache.offers.lock();
        cache.memory.show_offer(key, &offer.response, epoch);
        offers.push(offer);
        drop(offers);
        cache.locks.catch_up.notify(CatchUp);
    }
}

impl Cache {
    /// Takes the responses that wait for the actor, oldest first.
    pub fn take_offers(&self) -> Vec<Offer> {
        std::mem::take(&mut self.offers.lock())
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        let cache = self.storage.local();
        cache.memory.withdraw_offer(&self.key, &self.response);
        let size = self.response.size();
        cache.receiving.fetch_sub(size, Ordering::Relaxed);
    }
}
