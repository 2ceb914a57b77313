//! Reads the tables of a Kong database. Nothing here writes to them.

mod convert;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};

use schema::{Object, Value};
use troop_catalog::row;

use super::PostgresError;
pub use convert::{KongFields, MEMBERSHIPS};
pub use snapshot::{GoneRow, KongCounter, KongRow, KongSnapshot, KongTable, RowSelection};

/// What a Kong database contains.
#[derive(Debug, Default)]
pub struct KongDatabase {
    /// A declarative configuration, with foreign keys as IDs and hashed passwords.
    pub document: Object,
    /// What Troop doesn't have, with the number of rows.
    pub left_out: Vec<String>,
}

impl KongSnapshot<'_> {
    /// The entities of the workspace, as a declarative configuration.
    pub fn document(&mut self) -> Result<KongDatabase, PostgresError> {
        let mut read = KongDatabase::default();
        let format = self.format_version();
        read.document
            .insert("_format_version".to_owned(), format.into());
        read.document.insert("_transform".to_owned(), false.into());

        for table in self.tables() {
            let name = &table.name;
            if table.is_foreign {
                read.left_out.push(format!("{name}: permission denied"));
                continue;
            }

            let others: i64 = self.count_by_other_workspace(&table)?.values().sum();
            if others > 0 {
                let others = format!("{name}: {others} rows of other workspaces");
                read.left_out.push(others);
            }

            let own = self.count(&table)?;
            match table.entity {
                _ if own == 0 => {}
                None => read.left_out.push(format!("{name}: {own} rows")),
                Some(entity) => {
                    let list = self.list(&table, &mut read.left_out)?;
                    read.document.insert(entity.name.to_owned(), list.into());
                }
            }
        }
        Ok(read)
    }

    /// The entities of a table, ordered by ID. Adds columns that Troop doesn't have to `left_out`.
    fn list(
        &mut self,
        table: &KongTable,
        left_out: &mut Vec<String>,
    ) -> Result<Vec<Value>, PostgresError> {
        let (mut entities, mut unknown, mut encrypted) = (BTreeMap::new(), BTreeSet::new(), None);
        self.rows(table, RowSelection::All, &mut |row| {
            if row.is_encrypted {
                encrypted.get_or_insert(row.id);
            }
            let KongFields {
                mut fields,
                unknown_columns,
                expires,
            } = row.content;
            unknown.extend(unknown_columns.into_iter().map(|(column, _)| column));
            if let Some(end) = expires {
                let left = end.saturating_sub(row::now()).div_ceil(1000);
                fields.insert("ttl".to_owned(), left.max(1).into());
            }
            entities.insert(row.id, Value::Object(fields));
        })?;

        let name = &table.name;
        if let Some(id) = encrypted {
            let (table, id) = (name.clone(), id.to_string());
            return Err(PostgresError::Encrypted { table, id });
        }
        for column in unknown {
            left_out.push(format!("{name}: values of the column {column}"));
        }
        Ok(entities.into_values().collect())
    }
}
