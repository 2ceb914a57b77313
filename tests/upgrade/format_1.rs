//! Reads and writes format 1 of the embedded store without Troop's code, as other versions do.
//! Don't adapt this file to a change of the encoding: raise the format.

use std::collections::BTreeSet;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use cluster::record::Record;
use redb::{
    Builder, Key, ReadTransaction, ReadableDatabase, ReadableTable, ReadableTableMetadata,
    TableDefinition, TableError, TableHandle, WriteTransaction,
};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::SETTINGS;

const ROWS: TableDefinition<(&str, u128), &[u8]> = TableDefinition::new("rows");
const FACTS: TableDefinition<&str, u64> = TableDefinition::new("facts");

fn checksum(entity: &str, id: u128, rest: &[u8]) -> [u8; 8] {
    xxh3_64(&[entity.as_bytes(), &id.to_le_bytes(), rest].concat()).to_le_bytes()
}

pub fn edit(prefix: &Path, change: impl FnOnce(&WriteTransaction)) {
    let database = Builder::new()
        .open(prefix.join("data/troop.redb"))
        .expect("a store");
    let write = database.begin_write().expect("a transaction");
    change(&write);
    write.commit().expect("a commit");
}

pub fn put_row(write: &WriteTransaction, entity: &str, id: u128, row: &Value) {
    let rest = [&[0; 8][..], row.to_string().as_bytes()].concat();
    let bytes = [&checksum(entity, id, &rest)[..], &rest].concat();
    let mut rows = write.open_table(ROWS).expect("a table");
    rows.insert((entity, id), &*bytes).expect("a row");
    let mut facts = write.open_table(FACTS).expect("a table");
    facts
        .insert("rows", rows.len().expect("a number"))
        .expect("a fact");
}

/// Changes all rows of an entity.
pub fn edit_rows(prefix: &Path, entity: &str, change: impl Fn(&mut Value)) {
    edit(prefix, |write| {
        let mut found = Vec::new();
        for entry in write
            .open_table(ROWS)
            .expect("a table")
            .iter()
            .expect("rows")
        {
            let (key, bytes) = entry.expect("a row");
            let (name, id) = key.value();
            found.extend((name == entity).then(|| (id, row(name, id, bytes.value()))));
        }
        assert!(!found.is_empty(), "no {entity}");
        for (id, mut row) in found {
            change(&mut row);
            put_row(write, entity, id, &row);
        }
    });
}

fn derived(purpose: &[u8]) -> [u8; 32] {
    let salt = Salt::new(HKDF_SHA256, b"troop store");
    let (secret, purpose) = (
        salt.extract(SETTINGS["encryption_keys"].as_bytes()),
        [purpose],
    );
    let mut out = [0; 32];
    let expanded = secret.expand(&purpose, HKDF_SHA256).expect("a key");
    expanded.fill(&mut out).expect("a key");
    out
}

/// 0xFF, the key's ID, the nonce, and the encrypted bytes.
fn decrypt(kind: &str, id: &[u8], bytes: &[u8]) -> Vec<u8> {
    assert_eq!((bytes[0], &bytes[1..5]), (0xFF, &derived(b"id")[..4]));
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &derived(b"key")).expect("a key"));
    let nonce = Nonce::try_assume_unique_for_key(&bytes[5..17]).expect("a nonce");
    let (aad, mut data) = ([kind.as_bytes(), &[0], id].concat(), bytes[17..].to_vec());
    let plain = key.open_in_place(nonce, Aad::from(aad), &mut data);
    plain.expect("the encryption of format 1").to_vec()
}

fn json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).expect("JSON")
}

/// The checksum, the expiry time, and JSON.
fn row(entity: &str, id: u128, bytes: &[u8]) -> Value {
    assert_eq!(bytes[..8], checksum(entity, id, &bytes[8..]), "{entity}");
    let row = json(&bytes[16..]);
    let Some(sealed) = row["sealed"].as_str() else {
        return row;
    };
    let sealed = STANDARD_NO_PAD.decode(sealed).expect("base64");
    json(&decrypt(entity, &id.to_be_bytes(), &sealed))
}

/// The paths and types of all values besides null.
#[derive(Default)]
pub struct Layout(pub BTreeSet<String>);

impl Layout {
    pub fn add(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => return,
            Value::Bool(_) => "boolean".to_owned(),
            Value::Number(_) => "number".to_owned(),
            Value::String(text) => {
                match text.strip_prefix('$').and_then(|hash| hash.split_once('$')) {
                    Some((algorithm, _)) => format!("hash with {algorithm}"),
                    None => "string".to_owned(),
                }
            }
            Value::Array(items) => {
                items
                    .iter()
                    .for_each(|item| self.add(&format!("{path}[]"), item));
                "list".to_owned()
            }
            Value::Object(fields) => {
                for (name, inner) in fields {
                    self.add(&format!("{path}.{name}"), inner);
                }
                "object".to_owned()
            }
        };
        self.0.insert(format!("{path}: {kind}"));
    }

    fn add_row(&mut self, entity: &str, row: &Value) {
        match row["name"].as_str().filter(|_| entity == "plugins") {
            Some(name) => self.add(&format!("plugins/{name}"), row),
            None => self.add(entity, row),
        }
    }

    /// Flags, the entity's name with its length, the ID, and the row before, with its length, and
    /// after.
    fn add_changed_row(&mut self, bytes: &[u8]) {
        let (entity, rest) = bytes[2..].split_at(usize::from(bytes[1]));
        let entity = std::str::from_utf8(entity).expect("a name");
        let (id, rest) = rest.split_first_chunk().expect("an ID");
        let (length, rest) = rest.split_first_chunk().expect("a length");
        let (before, after) = rest.split_at(u64::from_le_bytes(*length) as usize);
        for (flag, version) in [(1, before), (2, after)] {
            assert_eq!(bytes[0] & flag == 0, version.is_empty());
            if !version.is_empty() {
                self.add_row(entity, &row(entity, u128::from_le_bytes(*id), version));
            }
        }
    }

    fn add_record(&mut self, (kind, id): (&str, &str), bytes: &[u8]) {
        let (sum, sealed) = bytes.split_at(8);
        assert_eq!(sum, checksum(kind, 0, &[id.as_bytes(), sealed].concat()));
        let record = Record::decode(&decrypt(kind, id.as_bytes(), sealed)).expect("a record");
        let is_skipped = kind.starts_with('@') || kind.ends_with("_additive");
        if let Some(body) = record.body.as_deref().filter(|_| !is_skipped) {
            // A row that expires has that time in a second line.
            let mut lines = body.split(|byte| *byte == b'\n');
            self.add_row(kind, &json(lines.next().expect("a row")));
        }
    }

    /// Decodes an encrypted store. Panics at anything that isn't format 1.
    pub fn of_store(prefix: &Path) -> Self {
        let database = Builder::new()
            .open(prefix.join("data/troop.redb"))
            .expect("a store");
        let read = database.begin_read().expect("a transaction");
        let names = read
            .list_tables()
            .expect("tables")
            .map(|table| table.name().to_owned());
        let unread = names.filter(|name| !name.ends_with("_additive")).collect();
        let (mut tables, mut layout) = (Tables { read, unread }, Self::default());
        tables.each::<&str, u64>("facts", |name, value| {
            assert!(
                name != "format" || value == 1,
                "format {value} needs its own decoder"
            );
        });
        tables.each::<(&str, u128), &[u8]>("rows", |(entity, id), bytes| {
            layout.add_row(entity, &row(entity, id, bytes));
        });
        for table in ["records", "before"] {
            tables.each::<(&str, &str), &[u8]>(table, |name, bytes| layout.add_record(name, bytes));
        }
        tables.each::<(u64, u64), &[u8]>("changes", |_, bytes| layout.add("change", &json(bytes)));
        tables.each::<(u64, u32), &[u8]>("changed_rows", |_, bytes| layout.add_changed_row(bytes));
        tables.each::<(u8, u64, u64), &[u8]>("audit", |(kind, _, number), bytes| {
            let entry = decrypt("audit", &number.to_le_bytes(), bytes);
            layout.add(&format!("audit/{kind}"), &json(&entry));
        });
        tables.each::<&str, &[u8]>("copy", |name, bytes| layout.add(name, &json(bytes)));
        // redb checks the types of these, and their bytes are the cluster's
        tables.each::<(u128, u64), u64>("change_ids", |_, _| ());
        tables.each::<(u128, u64, u64), ()>("changes_of_rows", |_, ()| ());
        tables.each::<u64, (u128, u64, u64)>("audit_owners", |_, _| ());
        tables.each::<(u128, u64, u64), (u8, u64)>("audit_by_owner", |_, _| ());
        tables.each::<(u128, u64), u64>("audit_usage", |_, _| ());
        tables.each::<u128, u32>("uses", |_, _| ());
        tables.each::<u64, &[u8]>("conflicts", |_, _| ());
        tables.each::<(u64, u128), &[u8]>("limits", |_, _| ());
        tables.each::<&str, &[u8]>("memory", |_, _| ());
        assert!(tables.unread.is_empty(), "new tables: {:?}", tables.unread);
        layout
    }
}

struct Tables {
    read: ReadTransaction,
    unread: BTreeSet<String>,
}

impl Tables {
    fn each<K: Key + 'static, V: redb::Value + 'static>(
        &mut self,
        name: &str,
        mut visit: impl FnMut(K::SelfType<'_>, V::SelfType<'_>),
    ) {
        self.unread.remove(name);
        let table = match self.read.open_table(TableDefinition::<K, V>::new(name)) {
            Err(TableError::TableDoesNotExist(_)) => return,
            table => table.expect("the types of format 1"),
        };
        for entry in table.iter().expect("entries") {
            let (key, value) = entry.expect("an entry");
            visit(key.value(), value.value());
        }
    }
}
