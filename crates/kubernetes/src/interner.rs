//! Keeps one copy of equal values, such as the status that thousands of routes have.

use std::hash::Hash;
use std::sync::Arc;

use ahash::AHashSet;

/// A set of shared values. Those that nobody else holds are dropped as new ones arrive.
pub struct Interner<T: ?Sized> {
    values: AHashSet<Arc<T>>,
    /// The number of values at which the unused ones are dropped next.
    sweep_at: usize,
}

impl<T: ?Sized> Default for Interner<T> {
    fn default() -> Self {
        Self {
            values: AHashSet::new(),
            sweep_at: 0,
        }
    }
}

impl<T: ?Sized + Eq + Hash> Interner<T> {
    /// Returns the known value that equals this one, or else this one.
    pub fn intern(&mut self, value: Arc<T>) -> Arc<T> {
        if let Some(known) = self.values.get(&value) {
            return Arc::clone(known);
        }

        // A sweep looks at all values, so the set must grow by an eighth before the next.
        if self.values.len() >= self.sweep_at {
            self.values.retain(|known| Arc::strong_count(known) > 1);
            self.sweep_at = self.values.len() + self.values.len() / 8;
        }
        self.values.insert(Arc::clone(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shared_while_they_are_used_and_then_dropped() {
        let mut interner = Interner::<str>::default();
        let used = interner.intern("used".into());
        for number in 0..100 {
            let text = number.to_string();
            assert_eq!(*interner.intern(text.as_str().into()), *text);
        }

        assert!(Arc::ptr_eq(&used, &interner.intern("used".into())));
        assert_eq!(interner.values.len(), 2);
    }
}
