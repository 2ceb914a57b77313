//! Checks the catalog's invariants after every change in debug builds.

#[cfg(debug_assertions)]
use super::Edit;
use super::{Catalog, Row, table};

/// Maximum number of rows for a complete check after each change. In larger catalogs, only the
/// changed rows are checked.
#[cfg(debug_assertions)]
const MAX_ROWS_CHECKED: usize = 300;

impl Catalog {
    /// Checks the changed rows, or everything if this is cheap.
    #[cfg(debug_assertions)]
    pub(super) fn check_edits(&self, edits: &[Edit]) {
        if self.tables().map(|table| table.rows.len()).sum::<usize>() <= MAX_ROWS_CHECKED {
            self.check_invariants();
            return;
        }
        for edit in edits.iter().take(MAX_ROWS_CHECKED) {
            if let Some(row) = self.get(edit.entity().name, &edit.id()) {
                self.check_row(row);
            }
        }
    }

    /// Checks that indexes are correct and complete, and that all parents exist.
    ///
    /// # Panics If an invariant is violated, which is a bug.
    pub fn check_invariants(&self) {
        for table in self.tables() {
            table.check_sizes();
            table
                .rows
                .values()
                .filter(|row| !row.expired())
                .for_each(|row| self.check_row(row));
        }
    }

    fn check_row(&self, row: &Row) {
        let entity = row.schema.name;
        let body = row.object();
        let id = body.get("id").and_then(|id| id.as_str()?.parse().ok());
        assert_eq!(id, Some(row.id), "{row:?} carries its own id");
        for field in self.unique_fields(entity) {
            if let Some(value) = body.get(field).and_then(table::text) {
                let found = self.find(entity, field, &value).map(|row| row.id);
                // The row can expire during this check.
                assert!(
                    found == Some(row.id) || row.expired(),
                    "{row:?} answers to its {field}"
                );
            }
        }
        if let Some(found) = self.find_compound(entity, &body) {
            assert!(
                found.id == row.id || row.expired(),
                "{row:?} answers to its compound key"
            );
        }
        for (field, parent) in row.schema.record.foreign_keys() {
            if let Some(id) = table::parent(&body, field.name) {
                assert!(
                    self.get(parent, &id).is_some(),
                    "{row:?} has its {}",
                    field.name
                );
                assert!(
                    self.children(entity, field.name, id)
                        .any(|child| child.id == row.id)
                        // it can expire during this check
                        || row.expired(),
                    "{row:?} is found from its {}",
                    field.name
                );
            }
        }
    }
}
