//! Remembers the compressed form of cached bodies, so that a popular one is only compressed once.

use std::sync::LazyLock;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;

/// Maximum size of all remembered bodies in both forms, in bytes.
const MAX_SIZE: usize = 16 << 20;
/// What an entry takes besides its bodies, in bytes.
const OVERHEAD: usize = 128;

static RECENT: LazyLock<Mutex<CompressedBodies>> = LazyLock::new(Mutex::default);

/// The address and length of a body, and the level of compression.
type BodyKey = (usize, usize, u32);

struct CompressedBodies {
    /// An entry keeps the original, so that no other body can get its address.
    entries: LruCache<BodyKey, [Bytes; 2]>,
    size: usize,
}

impl Default for CompressedBodies {
    fn default() -> Self {
        Self {
            entries: LruCache::unbounded(),
            size: 0,
        }
    }
}

impl CompressedBodies {
    fn insert(&mut self, key: BodyKey, forms: [Bytes; 2]) {
        let size_of = |forms: &[Bytes; 2]| OVERHEAD + forms[0].len() + forms[1].len();
        if size_of(&forms) > MAX_SIZE / 2 {
            return;
        }

        self.size += size_of(&forms);
        self.size -= self.entries.put(key, forms).as_ref().map_or(0, size_of);
        while self.size > MAX_SIZE
            && let Some((_, oldest)) = self.entries.pop_lru()
        {
            self.size -= size_of(&oldest);
        }
    }
}

/// The remembered result of `compress` for this body, or else a new one.
pub(super) fn get(body: &Bytes, level: u32, compress: impl FnOnce() -> Bytes) -> Bytes {
    let key = (body.as_ptr().addr(), body.len(), level);
    if let Some([_, compressed]) = RECENT.lock().entries.get(&key) {
        return compressed.clone();
    }

    // The copy has no spare capacity, which wouldn't be counted.
    let compressed = Bytes::copy_from_slice(&compress());
    let forms = [body.clone(), compressed.clone()];
    RECENT.lock().insert(key, forms);
    compressed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_body_gets_a_remembered_result() {
        let (body, other) = (Bytes::from(vec![1; 9]), Bytes::from(vec![2; 9]));
        let result = |body: &Bytes, level, new: &'static str| get(body, level, || new.into());

        assert_eq!(result(&body, 1, "first"), "first");
        assert_eq!(result(&body.clone(), 1, "again"), "first");
        assert_eq!(result(&body, 2, "level"), "level");
        assert_eq!(result(&body.slice(..5), 1, "part"), "part");
        assert_eq!(result(&other, 1, "other"), "other");
    }

    #[test]
    fn the_oldest_bodies_make_room() {
        let (mut bodies, megabyte) = (CompressedBodies::default(), Bytes::from(vec![0; 1 << 20]));
        for address in (0..20).chain([19]) {
            bodies.insert((address, 0, 0), [megabyte.clone(), megabyte.clone()]);
        }

        let kept: Vec<_> = bodies.entries.iter().map(|(key, _)| key.0).collect();
        assert_eq!(kept, [19, 18, 17, 16, 15, 14, 13]);
        assert_eq!(bodies.size, 7 * ((2 << 20) + OVERHEAD));
    }
}
