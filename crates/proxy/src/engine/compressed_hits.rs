//! Remembers the compressed form of cached bodies, so that a popular one is only compressed once.

use std::cell::RefCell;
use std::num::NonZeroUsize;

use bytes::Bytes;
use lru::LruCache;

/// Maximum size of the bodies that a worker remembers, in both forms, in bytes.
const MAX_SIZE: usize = 4 << 20;
const MAX_BODIES: NonZeroUsize = NonZeroUsize::new(1024).expect("it isn't zero");

thread_local! {
    static RECENT: RefCell<CompressedBodies> = RefCell::default();
}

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
            entries: LruCache::new(MAX_BODIES),
            size: 0,
        }
    }
}

impl CompressedBodies {
    fn insert(&mut self, key: BodyKey, forms: [Bytes; 2]) {
        let size_of = |forms: &[Bytes; 2]| forms[0].len() + forms[1].len();
        if size_of(&forms) > MAX_SIZE / 2 {
            return;
        }

        self.size += size_of(&forms);
        let replaced = self.entries.push(key, forms);
        self.size -= replaced.map_or(0, |(_, forms)| size_of(&forms));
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
    let known = RECENT.with_borrow_mut(|recent| Some(recent.entries.get(&key)?[1].clone()));
    if let Some(compressed) = known {
        return compressed;
    }

    // The copy has no spare capacity, which wouldn't be counted.
    let compressed = Bytes::copy_from_slice(&compress());
    let forms = [body.clone(), compressed.clone()];
    RECENT.with_borrow_mut(|recent| recent.insert(key, forms));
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
        let (mut bodies, body) = (
            CompressedBodies::default(),
            Bytes::from(vec![0; MAX_SIZE / 8]),
        );
        for address in (0..20).chain([19]) {
            bodies.insert((address, 0, 0), [body.clone(), body.clone()]);
        }

        let kept: Vec<_> = bodies.entries.iter().map(|(key, _)| key.0).collect();
        assert_eq!(kept, [19, 18, 17, 16]);
        assert_eq!(bodies.size, MAX_SIZE);
    }
}
