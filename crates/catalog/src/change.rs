//! Changes of the catalog and their results.

use std::sync::Arc;

use schema::{EntitySchema, Object, Value};
use uuid::Uuid;

use super::condition::Precondition;
use super::history::{ChangedRow, same};
use super::{Catalog, ParentScope, Row, RowKey};

/// A change of the configuration, requested by the Admin API or an import.
#[derive(Clone, Debug)]
pub enum Change {
    /// POST. The input includes foreign keys from a nested path.
    Create {
        entity: &'static EntitySchema,
        input: Object,
    },
    /// PUT: creates or replaces the row with the input and defaults.
    Upsert {
        entity: &'static EntitySchema,
        key: RowKey,
        scope: Option<ParentScope>,
        input: Object,
    },
    /// PATCH: merges the input into the row.
    Update {
        entity: &'static EntitySchema,
        key: RowKey,
        scope: Option<ParentScope>,
        input: Object,
    },
    /// DELETE, including dependent rows. Succeeds if the row does not exist.
    Delete {
        entity: &'static EntitySchema,
        key: RowKey,
        scope: Option<ParentScope>,
    },
    /// Several changes, which are applied atomically.
    All(Vec<Change>),
    /// Complete rows, which replace those with the same IDs.
    Import(Vec<Arc<Row>>),
    /// The rows of a backup. They also replace those that have the same name or another unique
    /// value, but another ID.
    Restore(Vec<Arc<Row>>),
    /// Complete rows, which replace the whole configuration.
    Replace(Vec<Arc<Row>>),
    /// Complete rows with known content. Rejected if one of them is not as it was before, unless
    /// `force` is true.
    Exact {
        rows: Vec<ChangedRow>,
        force: bool,
        planned: Option<PlannedCatalog>,
    },
    /// A change that depends on the version of the row or configuration that it replaces.
    If(Precondition, Box<Change>),
    /// Deletes expired rows.
    Sweep,
}

/// Two versions that differ in just the rows of a [`Change::Exact`], which were planned one by one.
/// The change can then use the indexes of `after`, instead of building them again.
#[derive(Clone)]
pub struct PlannedCatalog {
    before: Arc<Catalog>,
    after: Arc<Catalog>,
}

impl PlannedCatalog {
    /// Puts the changed tables into a catalog, unless others have changed one of them there.
    pub(super) fn apply_to(&self, catalog: &mut Catalog) -> bool {
        let (before, after) = (&self.before.tables, &self.after.tables);
        let changed = || (0..before.len()).filter(|&at| !Arc::ptr_eq(&before[at], &after[at]));
        let is_current = changed().all(|at| Arc::ptr_eq(&before[at], &catalog.tables[at]));
        if is_current {
            for at in changed() {
                catalog.tables[at] = Arc::clone(&after[at]);
            }
        }
        is_current
    }
}

impl std::fmt::Debug for PlannedCatalog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlannedCatalog").finish_non_exhaustive()
    }
}

impl Change {
    /// The sum of the plans that have led from `before` to `after`. `rows` must have each row that
    /// they have edited.
    pub fn planned(mut rows: Vec<ChangedRow>, before: Arc<Catalog>, after: Arc<Catalog>) -> Self {
        let edited = rows.len();
        rows.retain(|row| !same(row.before.as_deref(), row.after.as_deref()));
        Self::Exact {
            // snapshots would take the copy of an unchanged row for a change
            planned: (rows.len() == edited).then_some(PlannedCatalog { before, after }),
            rows,
            force: false,
        }
    }

    /// Whether it only affects users of the Admin API, their roles and permissions. Nodes without a
    /// database can store these too.
    pub fn is_access_control(&self) -> bool {
        match self {
            Self::Create { entity, .. }
            | Self::Upsert { entity, .. }
            | Self::Update { entity, .. }
            | Self::Delete { entity, .. } => is_access_control(entity),
            Self::All(changes) => {
                !changes.is_empty() && changes.iter().all(Self::is_access_control)
            }
            Self::Exact { rows, .. } => {
                !rows.is_empty() && rows.iter().all(|row| is_access_control(row.entity))
            }
            Self::If(_, change) => change.is_access_control(),
            Self::Import(_) | Self::Restore(_) | Self::Replace(_) | Self::Sweep => false,
        }
    }

    /// Whether it replaces the whole configuration.
    pub fn replaces_all(&self) -> bool {
        match self {
            Self::If(_, change) => change.replaces_all(),
            change => matches!(change, Self::Replace(_)),
        }
    }

    /// The kind of the row whose version the change depends on.
    pub fn conditional_entity(&self) -> Option<&'static EntitySchema> {
        let change = match self {
            Self::If(_, change) => change,
            Self::All(changes) => return changes.iter().find_map(Self::conditional_entity),
            _ => return None,
        };
        match &**change {
            Self::Upsert { entity, .. }
            | Self::Update { entity, .. }
            | Self::Delete { entity, .. } => Some(*entity),
            _ => None,
        }
    }

    /// Whether validating it can take long enough for others to notice.
    pub fn is_large(&self) -> bool {
        match self {
            Self::Create { input, .. }
            | Self::Upsert { input, .. }
            | Self::Update { input, .. } => {
                let mut left = LARGE_INPUT;
                input.values().any(|value| exceeds(value, &mut left))
            }
            Self::All(changes) => changes.iter().any(Self::is_large),
            Self::Exact { rows, planned, .. } => planned.is_none() && rows.len() > LARGE_INPUT,
            Self::If(_, change) => change.is_large(),
            Self::Delete { .. }
            | Self::Import(_)
            | Self::Restore(_)
            | Self::Replace(_)
            | Self::Sweep => false,
        }
    }
}

/// Whether an entity is about users of the Admin API, their roles or permissions.
pub fn is_access_control(entity: &EntitySchema) -> bool {
    entity.name.starts_with("rbac_")
}

/// Whether the rows are credentials, groups or permissions of consumers or Admin API users.
pub fn grants_access(entity: &EntitySchema) -> bool {
    let mut parents = entity.record.foreign_keys();
    is_access_control(entity)
        || parents.any(|(field, parent)| field.required && parent == "consumers")
}

/// The size of a large input: the number of its values, plus one for every 64 bytes of text.
const LARGE_INPUT: usize = 1_000;

/// Subtracts the size of a value from what is left. Stops as soon as nothing is.
fn exceeds(value: &Value, left: &mut usize) -> bool {
    let size = 1 + value.as_str().map_or(0, |text| text.len() / 64);
    *left = left.saturating_sub(size);
    *left == 0
        || match value {
            Value::Array(list) => list.iter().any(|value| exceeds(value, left)),
            Value::Object(table) => table.values().any(|value| exceeds(value, left)),
            _ => false,
        }
}

/// The effects of a change.
pub struct Plan {
    pub edits: Vec<Edit>,
    /// The row that the change was about.
    pub outcome: AffectedRow,
    /// The catalog after the change.
    pub next: Catalog,
}

/// A changed row.
#[derive(Clone, Debug)]
pub enum Edit {
    Put(Arc<Row>),
    Remove(&'static EntitySchema, Uuid),
}

impl Edit {
    pub fn entity(&self) -> &'static EntitySchema {
        match self {
            Self::Put(row) => row.schema,
            Self::Remove(entity, _) => entity,
        }
    }

    pub fn id(&self) -> Uuid {
        match self {
            Self::Put(row) => row.id,
            Self::Remove(_, id) => *id,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub enum AffectedRow {
    /// No row, for deletions and imports.
    #[default]
    Nothing,
    Created(Arc<Row>),
    Updated(Arc<Row>),
}

/// A change that is in effect.
#[derive(Clone, Debug, Default)]
pub struct Written {
    /// The row, as the Admin API returns it.
    pub shown: Option<Object>,
    /// Whether the row was created.
    pub created: bool,
    /// The version of the row, for `ETag`.
    pub tag: Option<String>,
}
