//! Remembers which credentials were deleted from a copy of a shared database.
//!
//! If the database goes back to a time before a credential was created, no comparison of rows shows
//! that it was revoked since. But another node, or one of Kong's tables, may still have it.

use std::collections::HashSet;

use redb::{
    ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition, TableError,
    WriteTransaction,
};
use schema::EntitySchema;
use troop_catalog::{Edit, StoredChange, grants_access, row};
use troop_plugin::entities;
use uuid::Uuid;

use super::position::SharedHistory;
use super::{DatabaseFailure, EmbeddedStore, ROWS};
use crate::StoreError;

/// A key has the time at which the node saw a deletion, the entity and the ID.
type RevocationTable = TableDefinition<'static, (u64, &'static str, u128), ()>;

const CREDENTIALS: RevocationTable = TableDefinition::new("revoked_credentials_additive");
/// Tokens and sessions end in such numbers that they would displace the other credentials.
const TOKENS: RevocationTable = TableDefinition::new("revoked_tokens_additive");
/// Maximum number of revocations in each table.
const KEPT: u64 = 50_000;

/// The deletion of a credential, a token, a permission or a consumer.
pub(crate) struct Revocation {
    pub entity: &'static EntitySchema,
    pub id: Uuid,
    /// When the node saw it, in milliseconds since the Unix epoch.
    pub at: u64,
}

fn is_revocable(entity: &EntitySchema) -> bool {
    entity.issued || entity.name == "consumers" || grants_access(entity)
}

/// Records the revocations among changes that aren't saved yet. With `history`, the changes start
/// with all entities.
pub(super) fn record(
    write: &WriteTransaction,
    changes: &[StoredChange],
    history: Option<&SharedHistory>,
) -> Result<(), DatabaseFailure> {
    let edits = || changes.iter().flat_map(|change| &change.edits);
    let mut deleted = Vec::from_iter(edits().filter_map(|edit| match edit {
        Edit::Remove(entity, id) => Some((*entity, id.as_u128())),
        Edit::Put(_) => None,
    }));

    // After a large change, a node reads all entities instead of the deletions. But if the history
    // is replaced, the database may have lost the missing rows, which nobody has deleted.
    if history.is_some_and(|history| !history.replaces) {
        let present = edits().map(|edit| (edit.entity().name, edit.id().as_u128()));
        let present: HashSet<(&str, u128)> = present.collect();
        let rows = write.open_table(ROWS)?;
        for entry in rows.iter()? {
            let (key, _) = entry?;
            let (name, id) = key.value();
            if let Some(entity) = entities::entity(name)
                && !present.contains(&(entity.name, id))
            {
                deleted.push((entity, id));
            }
        }
    }

    deleted.retain(|(entity, _)| is_revocable(entity));
    let (tokens, credentials): (Vec<_>, Vec<_>) =
        deleted.into_iter().partition(|(entity, _)| entity.issued);
    append(write, TOKENS, &tokens)?;
    append(write, CREDENTIALS, &credentials)
}

fn append(
    write: &WriteTransaction,
    definition: RevocationTable,
    deleted: &[(&'static EntitySchema, u128)],
) -> Result<(), DatabaseFailure> {
    if deleted.is_empty() {
        return Ok(());
    }

    let (mut table, now) = (write.open_table(definition)?, row::now());
    for (entity, id) in deleted {
        table.insert((now, entity.name, *id), ())?;
    }
    while table.len()? > KEPT {
        table.pop_first()?;
    }
    Ok(())
}

impl EmbeddedStore {
    /// The latest revocations that the copy has had.
    pub(crate) fn revocations(&self) -> Result<Vec<Revocation>, StoreError> {
        self.with(|database| {
            let (read, mut revocations) = (database.begin_read()?, Vec::new());
            for definition in [CREDENTIALS, TOKENS] {
                let table = match read.open_table(definition) {
                    Err(TableError::TableDoesNotExist(_)) => continue,
                    table => table?,
                };
                for entry in table.iter()? {
                    let (key, _) = entry?;
                    let (at, name, id) = key.value();
                    if let Some(entity) = entities::entity(name) {
                        let id = Uuid::from_u128(id);
                        revocations.push(Revocation { entity, id, at });
                    }
                }
            }
            Ok(revocations)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use schema::json;
    use troop_catalog::Row;

    use super::*;
    use crate::embedded::position::Position;

    fn entity(name: &str) -> &'static EntitySchema {
        entities::entity(name).expect("an entity")
    }

    fn save(store: &EmbeddedStore, edits: Vec<Edit>, history: Option<&SharedHistory>) {
        let origin = r#"{"source":"copy"}"#.into();
        let position = Position {
            database: Uuid::from_u128(1),
            version: 1,
            commit: Uuid::from_u128(2),
        };
        let saved = store.commit_copy(&[StoredChange { origin, edits }], history, position);
        saved.expect("a commit");
    }

    fn count(store: &EmbeddedStore, name: &str) -> u64 {
        let all = store.revocations().expect("the revocations").into_iter();
        all.filter(|revoked| revoked.entity.name == name).count() as u64
    }

    #[test]
    fn a_flood_of_tokens_is_limited_and_displaces_no_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = EmbeddedStore::open(directory.path()).expect("a new store");
        let removal = |name: &str, id: u64| Edit::Remove(entity(name), Uuid::from_u64_pair(0, id));

        let edits = vec![removal("keyauth_credentials", 1), removal("routes", 2)];
        save(&store, edits, None);
        let tokens = (0..=KEPT).map(|id| removal("oauth2_tokens", id));
        save(&store, tokens.collect(), None);

        assert_eq!(count(&store, "oauth2_tokens"), KEPT);
        assert_eq!(count(&store, "keyauth_credentials"), 1);
        assert_eq!(count(&store, "routes"), 0);
    }

    #[test]
    fn a_row_that_is_missing_from_all_entities_was_revoked_unless_the_history_is_replaced() {
        for (replaces, revoked) in [(false, 1), (true, 0)] {
            let directory = tempfile::tempdir().expect("a directory");
            let store = EmbeddedStore::open(directory.path()).expect("a new store");
            let id = Uuid::from_u128(1);
            let fields = json!({"id": id.to_string(), "username": "anna"});
            let fields = fields.as_object().expect("an object");
            let consumer = Arc::new(Row::new(entity("consumers"), id, fields));
            save(&store, vec![Edit::Put(consumer)], None);

            let history = SharedHistory {
                replaces,
                ..SharedHistory::default()
            };
            save(&store, Vec::new(), Some(&history));
            assert_eq!(count(&store, "consumers"), revoked);
        }
    }
}
