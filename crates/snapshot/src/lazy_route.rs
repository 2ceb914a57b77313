//! A route that is parsed on first use.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use troop_catalog::Row;
use troop_model::Route;
use troop_routing::router::normal_form::ConditionsKey;
use uuid::Uuid;

/// Dereferences to the [`Route`]. That takes more memory than its row, and many requests only need
/// the ID.
#[repr(C)]
pub struct LazyRoute {
    pub id: Uuid,
    parsed: OnceLock<Arc<Route>>,
    row: Arc<Row>,
    conditions: OnceLock<ConditionsKey>,
}

impl LazyRoute {
    /// The row must be a valid route.
    pub(crate) fn new(row: &Arc<Row>) -> Self {
        Self {
            id: row.id,
            parsed: OnceLock::new(),
            row: Arc::clone(row),
            conditions: OnceLock::new(),
        }
    }

    pub(crate) fn row(&self) -> &Arc<Row> {
        &self.row
    }

    /// Whether it is this version of the route.
    pub(crate) fn is_of(&self, row: &Arc<Row>) -> bool {
        Arc::ptr_eq(&self.row, row)
    }

    /// The key is kept, as each change compares all routes with those that a plugin shares.
    pub(crate) fn conditions(&self) -> ConditionsKey {
        *self.conditions.get_or_init(|| ConditionsKey::of(self))
    }

    #[inline]
    pub fn parsed(&self) -> &Arc<Route> {
        self.parsed.get().unwrap_or_else(|| self.parse())
    }

    #[cold]
    fn parse(&self) -> &Arc<Route> {
        // outside of `get_or_init`, where other workers would wait for it
        let route = self
            .row
            .typed::<Route>()
            .expect("the builder has parsed this row");
        self.parsed.get_or_init(|| route)
    }
}

impl Deref for LazyRoute {
    type Target = Route;

    #[inline]
    fn deref(&self) -> &Route {
        self.parsed()
    }
}
