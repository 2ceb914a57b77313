//! Notes which objects a part of the translation has read, so that it can be skipped the next time
//! if none of them has changed.

use std::cell::RefCell;

use ahash::RandomState;

use crate::{Kind, Object, ObjectRef, Objects};

/// The hash of what was looked for: one object, or all of a kind in one or all namespaces. If two
/// lookups have the same hash, a route is only translated more often than it needs to be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lookup(u64);

impl Lookup {
    fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        const HASHER: RandomState = RandomState::with_seeds(1, 2, 3, 4);
        Self(HASHER.hash_one((kind, namespace, name)))
    }

    /// The lookups whose result depends on an object.
    pub fn affected_by(id: &ObjectRef) -> [Self; 3] {
        [
            Self::new(id.kind, &id.namespace, &id.name),
            Self::new(id.kind, &id.namespace, ""),
            Self::new(id.kind, "", ""),
        ]
    }
}

/// The objects of a translation.
pub struct TrackedObjects {
    pub all: Objects,
    /// `None` unless lookups are being noted, and are all that the result depends on.
    noted: RefCell<Option<Vec<Lookup>>>,
}

impl TrackedObjects {
    pub fn new(all: Objects) -> Self {
        Self {
            all,
            noted: RefCell::new(None),
        }
    }

    pub fn get(&self, id: &ObjectRef) -> Option<&Object> {
        self.note(id.kind, &id.namespace, &id.name);
        self.all.get(id)
    }

    /// The objects of a kind, by namespace and name.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.note(kind, "", "");
        self.all.of_kind(kind)
    }

    /// The objects of a kind in one namespace, by name.
    pub fn in_namespace(&self, kind: Kind, namespace: &str) -> Vec<&Object> {
        self.note(kind, namespace, "");
        self.all.in_namespace(kind, namespace)
    }

    /// Notes that the current part depends on all objects of a kind in a namespace.
    pub fn note_namespace(&self, kind: Kind, namespace: &str) {
        self.note(kind, namespace, "");
    }

    pub fn start_noting(&self) {
        self.noted.replace(Some(Vec::new()));
    }

    /// Says that the current part also reads or changes other state, and so can never be skipped.
    pub fn note_other_input(&self) {
        self.noted.replace(None);
    }

    /// The lookups since [`Self::start_noting`]. `None` if there was other input too.
    pub fn stop_noting(&self) -> Option<Box<[Lookup]>> {
        let mut lookups = self.noted.take()?;
        lookups.sort_unstable();
        lookups.dedup();
        Some(lookups.into())
    }

    fn note(&self, kind: Kind, namespace: &str, name: &str) {
        if let Some(lookups) = &mut *self.noted.borrow_mut() {
            lookups.push(Lookup::new(kind, namespace, name));
        }
    }
}
