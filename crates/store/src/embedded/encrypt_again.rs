//! Encrypts everything again after the keys have changed. Changes don't have to wait for it, as it
//! saves a part at a time.

use redb::{CompactionMode, Key, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use super::audit::{self, AUDIT};
use super::conflicts::{self, CONFLICTS};
use super::history::{CHANGED_ROWS, DecodedChange};
use super::lost_rows::LOST_ROWS;
use super::records::{self, PREVIOUS_RECORDS, RECORDS};
use super::{DatabaseFailure, EmbeddedStore, ROWS, begin_write, checked, encode, guarded};
use crate::{Encryption, StoreError};

/// Maximum number of values per commit.
const PART: usize = 500;

/// A value as the current keys require it; `None` if it is already saved like that.
type Renewed = Result<Option<Vec<u8>>, DatabaseFailure>;

impl EmbeddedStore {
    /// Returns the number of values that were outdated. Until it has succeeded, all keys are
    /// needed.
    pub fn encrypt_again(&self) -> Result<usize, StoreError> {
        let keys = &self.encryption;
        let mut renewed = self.renew(ROWS, |(entity, id), bytes| row(entity, *id, bytes, keys))?;
        for table in [RECORDS, PREVIOUS_RECORDS] {
            renewed += self.renew(table, |name, bytes| records::renewed(*name, bytes, keys))?;
        }
        renewed += self.renew(CHANGED_ROWS, |_, bytes| changed_row(bytes, keys))?;
        renewed += self.renew(LOST_ROWS, |_, bytes| changed_row(bytes, keys))?;
        renewed += self.renew(AUDIT, |(_, _, number), bytes| {
            numbered(audit::NAME, *number, bytes, keys)
        })?;
        renewed += self.renew(CONFLICTS, |number, bytes| {
            numbered(conflicts::NAME, *number, bytes, keys)
        })?;
        if renewed > 0 {
            self.compact()?;
        }
        Ok(renewed)
    }

    fn renew<K: Key + 'static>(
        &self,
        table: TableDefinition<K, &'static [u8]>,
        renew: impl Fn(&K::SelfType<'_>, &[u8]) -> Renewed,
    ) -> Result<usize, StoreError> {
        let outdated = self.with(|database| {
            let mut keys: Vec<Vec<u8>> = Vec::new();
            let saved = match database.begin_read()?.open_table(table) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(keys),
                saved => saved?,
            };
            for entry in saved.iter()? {
                let (key, value) = entry?;
                if renew(&key.value(), value.value())?.is_some() {
                    keys.push(K::as_bytes(&key.value()).as_ref().to_vec());
                }
            }
            Ok(keys)
        })?;
        for part in outdated.chunks(PART) {
            self.write(|database| {
                let write = begin_write(database)?;
                {
                    let mut saved = write.open_table(table)?;
                    for key in part {
                        let key = K::from_bytes(key);
                        // it may have been changed or deleted since
                        let renewed = match saved.get(&key)? {
                            Some(value) => renew(&key, value.value())?,
                            None => None,
                        };
                        if let Some(bytes) = renewed {
                            saved.insert(&key, bytes.as_slice())?;
                        }
                    }
                }
                Ok(write.commit()?)
            })?;
        }
        Ok(outdated.len())
    }

    /// Removes free space from the file, which still contains the old data.
    fn compact(&self) -> Result<(), StoreError> {
        let mut slot = self.database.lock();
        self.reopened(&mut slot)?;
        guarded(&self.path, || {
            if let Some(database) = &mut *slot {
                // fails while the history is read; the space is then reused later
                if let Err(error) = database.compact(CompactionMode::Balanced) {
                    tracing::debug!(%error, "cannot compact the configuration store");
                }
            }
            Ok(())
        })
    }
}

fn row(entity: &str, id: u128, bytes: &[u8], keys: &Encryption) -> Renewed {
    let saved = checked(entity, id, bytes)
        .and_then(|(end, text)| Some((end, std::str::from_utf8(text).ok()?)));
    let Some((end, text)) = saved.filter(|(_, text)| !keys.is_current_text(text)) else {
        return Ok(None);
    };
    let id = uuid::Uuid::from_u128(id);
    let text = keys.open(entity, id, text)?;
    Ok(Some(encode(
        entity,
        id,
        *end,
        &keys.seal_text(entity, id, &text),
    )))
}

/// An entry of a log, which is encrypted for the log's name and its own number.
fn numbered(log: &str, number: u64, bytes: &[u8], keys: &Encryption) -> Renewed {
    if keys.is_current(bytes) {
        return Ok(None);
    }
    let name = (log, &number.to_le_bytes()[..]);
    let entry = keys.open_bytes(name, bytes)?;
    Ok(Some(keys.seal_bytes(name, entry).into_owned()))
}

/// A row in the history, with its version before and after a change.
fn changed_row(bytes: &[u8], keys: &Encryption) -> Renewed {
    let Some(change) = DecodedChange::decode(bytes) else {
        return Ok(None);
    };
    let [before, after] = [change.before, change.after]
        .map(|bytes| bytes.map_or(Ok(None), |bytes| row(change.entity, change.id, bytes, keys)));
    let (before, after) = (before?, after?);
    if before.is_none() && after.is_none() {
        return Ok(None);
    }
    let before = before.or_else(|| change.before.map(<[u8]>::to_vec));
    let after = after.or_else(|| change.after.map(<[u8]>::to_vec));
    Ok(change.with_rows(before, after))
}

#[cfg(test)]
mod tests {
    use schema::json;
    use troop_catalog::history::ChangeHistory;
    use troop_catalog::{Edit, Row, StoredChange};
    use troop_plugin::entities;
    use uuid::Uuid;

    use super::*;
    use crate::{RecordHistory, Store, StoredRecord};

    const SECRET: &str = "a-username-that-is-secret";

    fn keys(secrets: &[&str], encrypts: bool) -> Encryption {
        let secrets: Vec<String> = secrets.iter().map(ToString::to_string).collect();
        Encryption::new(&secrets, encrypts)
    }

    fn open(folder: &std::path::Path, keys: Encryption) -> EmbeddedStore {
        let store = EmbeddedStore::open(folder).expect("the store");
        store.encrypted_with(keys)
    }

    struct Secret;

    impl StoredRecord for Secret {
        fn name(&self) -> (&str, &str) {
            ("consumers", "1")
        }

        fn write(&self, bytes: &mut Vec<u8>) {
            bytes.extend(SECRET.as_bytes());
        }
    }

    fn save(store: &EmbeddedStore) {
        let (id, entity) = (Uuid::from_u128(1), entities::entity("consumers"));
        let entity = entity.expect("an entity");
        let body = json!({"id": id, "username": SECRET});
        let row = Row::new(entity, id, body.as_object().expect("an object"));
        let change = StoredChange {
            origin: r#"{"source":"admin_api"}"#.into(),
            edits: vec![Edit::Put(row.into())],
        };
        store.commit(&[change]).expect("a commit");
        let history = RecordHistory::default();
        let saved = store.commit_records(
            &[Secret],
            [],
            [(("consumers", "1"), Some(&Secret))],
            &[],
            &history,
        );
        saved.expect("a commit");
        let conflict = (7, SECRET.as_bytes().to_vec());
        store.save_conflicts(&[conflict], 0).expect("a commit");
    }

    /// Checks that everything can be read, and returns whether the file contains the secret.
    fn read(store: &EmbeddedStore) -> bool {
        let rows = store.load().expect("rows").rows;
        assert!(rows[0].text().contains(SECRET));
        let mut records = 0;
        let loaded = store.load_records(|record, _| {
            assert_eq!(record, SECRET.as_bytes());
            records += 1;
        });
        loaded.expect("records");
        assert_eq!(records, 2);
        let conflicts = store.load_conflicts().expect("conflicts");
        assert_eq!(conflicts, [(7, SECRET.as_bytes().to_vec())]);
        let found = store.rows_at(0).expect("the history");
        assert_eq!(found.len(), 1);
        let file = std::fs::read(store.path()).expect("the file");
        let secret = SECRET.as_bytes();
        file.windows(secret.len()).any(|part| part == secret)
    }

    #[test]
    fn everything_is_encrypted_again_after_the_keys_have_changed() {
        let folder = tempfile::tempdir().expect("a directory");
        let store = open(folder.path(), Encryption::default());
        save(&store);
        assert!(read(&store));
        drop(store);
        for (secrets, encrypts) in [(&["old"][..], true), (&["new", "old"], true)] {
            let store = open(folder.path(), keys(secrets, encrypts));
            assert_eq!(store.encrypt_again().expect("encrypted"), 5);
            let in_use = store.keys_in_use().expect("keys");
            assert!(in_use.iter().eq(&keys(&secrets[..1], true).key_ids()));
            assert_eq!(store.encrypt_again().expect("nothing to do"), 0);
            assert!(!read(&store), "{secrets:?}");
        }
        let without = open(folder.path(), keys(&["old"], true)).load().err();
        let missing = keys(&["new"], true).key_ids().remove(0);
        let message = without.expect("a missing key").to_string();
        assert!(message.contains(&missing), "{message}");
        let plain = open(folder.path(), keys(&["new"], false));
        assert_eq!(plain.encrypt_again().expect("decrypted"), 5);
        drop(plain);
        assert!(read(&open(folder.path(), Encryption::default())));
    }

    #[test]
    fn the_check_of_a_cluster_node_needs_its_key() {
        let folder = tempfile::tempdir().expect("a directory");
        let store = open(folder.path(), keys(&["old"], true));
        save(&store);
        store.become_clustered().expect("a commit");
        drop(store);
        let found = EmbeddedStore::inspect(folder.path(), true, &keys(&["new"], true));
        assert!(matches!(found, Err(StoreError::MissingKey { .. })));
        let found = EmbeddedStore::inspect(folder.path(), true, &keys(&["new", "old"], true));
        assert!(found.is_ok());
    }

    #[test]
    fn new_data_is_encrypted() {
        let folder = tempfile::tempdir().expect("a directory");
        let store = open(folder.path(), keys(&["secret"], true));
        save(&store);
        assert!(!read(&store));
        assert_eq!(store.encrypt_again().expect("nothing to do"), 0);
    }

    #[test]
    fn saving_the_same_row_again_is_not_a_change() {
        let folder = tempfile::tempdir().expect("a directory");
        let store = open(folder.path(), keys(&["secret"], true));
        save(&store);
        save(&store);
        let changes = store.find(Uuid::nil(), Uuid::max()).expect("the history");
        assert_eq!(changes.len(), 1);
    }
}
