//! Remembers valid signatures of tokens.
//!
//! Clients send the same token for minutes, and verifying its signature with a public key takes as
//! long as proxying a request. Only the signature is remembered: claims are checked each time.

use std::cell::RefCell;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};

use lru::LruCache;
use sha2::{Digest, Sha256};

/// Maximum number of signatures per worker. Each takes about 70 bytes.
const MAX_SIGNATURES: NonZeroUsize = NonZeroUsize::new(10_000).expect("not zero");

static KEYS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Digests of key, text and signature.
    static VALID: RefCell<LruCache<[u8; 32], (), ahash::RandomState>> =
        RefCell::new(LruCache::with_hasher(MAX_SIGNATURES, ahash::RandomState::new()));
}

/// A public key that verifies each signature only once. A key that is read again starts anew.
#[derive(Clone, Debug)]
pub struct CachingKey<K> {
    key: K,
    number: u64,
}

impl<K> CachingKey<K> {
    pub fn new(key: K) -> Self {
        let number = KEYS.fetch_add(1, Ordering::Relaxed);
        Self { key, number }
    }

    /// Whether the signature of this text is valid. Calls `verify` unless that is known.
    pub fn accepts(&self, signed: &[u8], signature: &[u8], verify: impl Fn(&K) -> bool) -> bool {
        let digest = Sha256::new()
            .chain_update(self.number.to_le_bytes())
            .chain_update(signed.len().to_le_bytes())
            .chain_update(signed)
            .chain_update(signature);
        let digest: [u8; 32] = digest.finalize().into();
        VALID.with_borrow_mut(|valid| {
            let found =
                valid.try_get_or_insert(digest, || verify(&self.key).then_some(()).ok_or(()));
            found.is_ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_valid_signature_of_the_same_key_is_remembered() {
        let (key, other) = (CachingKey::new(()), CachingKey::new(()));
        assert!(!key.accepts(b"ab", b"c", |()| false));
        assert!(key.accepts(b"ab", b"c", |()| true));
        assert!(key.accepts(b"ab", b"c", |()| false));
        assert!(!other.accepts(b"ab", b"c", |()| false));
        for (signed, signature) in [("a", "bc"), ("ab", "d"), ("ac", "c")] {
            assert!(!key.accepts(signed.as_bytes(), signature.as_bytes(), |()| false));
        }
    }
}
