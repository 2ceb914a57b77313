//! Reads and writes the configuration and the log of changes.
//!
//! Each change has a version, and the versions of a database have no gaps. A node that knows
//! version 5 reads the changes from 6 on, or all entities if the log no longer contains them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sqlx::PgConnection;
use troop_catalog::versions::unknown_entity;
use troop_catalog::{Edit, Row, StoredChange};
use troop_plugin::entities;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::PostgresError;
use super::rows::{self, STATEMENT_ROWS};
use super::schema::MigrationState;
use super::server::PostgresServer;
use crate::Encryption;
use crate::embedded::position::{Position, SharedHistory};

/// Nodes are notified of changes through this channel.
pub const CHANNEL: &str = "troop_changes";
/// Number of changes in the log.
const KEPT: i64 = 10_000;
/// Maximum size of a change in the log, in bytes. After a larger one, nodes read all entities.
const MAX_LOGGED: usize = 1 << 20;
/// Maximum size of the changes that a node reads from the log. If there are more, it reads all
/// entities.
const MAX_READ: usize = 32 << 20;
/// Number of changes to read with one query.
const PAGE: i64 = 100;

/// Changes that this node doesn't have yet.
pub struct NewChanges {
    /// In order, each with its origin.
    pub changes: Vec<StoredChange>,
    /// Whether `changes` contain all entities, so that others no longer exist.
    pub complete: bool,
    pub position: Position,
    /// With all entities: the changes that have led to them, for the node's history.
    pub history: Option<SharedHistory>,
}

impl NewChanges {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.complete
    }

    /// The rows, if these are all entities.
    pub fn into_rows(self) -> Vec<Arc<Row>> {
        let edits = self.changes.into_iter().flat_map(|change| change.edits);
        edits
            .filter_map(|edit| match edit {
                Edit::Put(row) => Some(row),
                Edit::Remove(..) => None,
            })
            .collect()
    }
}

/// What the database contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseState {
    pub position: Position,
    pub migrations: MigrationState,
    /// The database's time, in milliseconds since the Unix epoch.
    pub now: i64,
    /// Whether it follows another server, and may lack changes.
    pub is_replica: bool,
    /// Identifies the tables. It is the same on a standby, which copies the server's files, but
    /// changes when a dump is restored.
    pub tables: u64,
}

/// Reads the state, and locks it until the end of the transaction if `lock` is true.
pub async fn state(
    server: &PostgresServer,
    connection: &mut PgConnection,
    lock: bool,
) -> Result<DatabaseState, PostgresError> {
    const READ: &str = "SELECT database::text, version, commit::text, \
        ARRAY(SELECT name FROM troop_migrations ORDER BY name), \
        (extract(epoch FROM clock_timestamp()) * 1000)::bigint, pg_is_in_recovery(), \
        (SELECT tableoid::text || ' ' || xmin::text FROM troop_migrations ORDER BY name LIMIT 1) \
        FROM troop_state";
    const LOCK: &str = "SELECT database::text, version, commit::text, \
        ARRAY(SELECT name FROM troop_migrations ORDER BY name), \
        (extract(epoch FROM clock_timestamp()) * 1000)::bigint, pg_is_in_recovery(), \
        (SELECT tableoid::text || ' ' || xmin::text FROM troop_migrations ORDER BY name LIMIT 1) \
        FROM troop_state FOR UPDATE OF troop_state";
    let sql = if lock { LOCK } else { READ };
    let query =
        sqlx::query_as::<_, (String, i64, String, Vec<String>, i64, bool, Option<String>)>(sql);
    let state = server.within(query.fetch_one(connection)).await?;
    let (database, version, commit, executed, now, is_replica, tables) = state;
    let position = Position {
        database: uuid(&database),
        version,
        commit: uuid(&commit),
    };
    Ok(DatabaseState {
        position,
        migrations: MigrationState::after(executed),
        now,
        is_replica,
        tables: xxh3_64(tables.unwrap_or_default().as_bytes()),
    })
}

/// A column of the type `uuid`. Nothing has the nil UUID, which stands for invalid ones.
pub fn uuid(text: &str) -> Uuid {
    Uuid::try_parse(text).unwrap_or_default()
}

/// The changes since `known`, up to `latest`. Call it in the transaction that has read `latest`.
/// Returns `None` if the database lacks changes that this node has.
pub async fn changes_since(
    server: &PostgresServer,
    connection: &mut PgConnection,
    known: Option<Position>,
    latest: Position,
) -> Result<Option<NewChanges>, PostgresError> {
    let Some(known) = known else {
        return everything(server, connection, latest).await.map(Some);
    };
    if known.database != latest.database || known.version > latest.version {
        return Ok(None);
    }
    match commit_at(server, connection, known, latest).await? {
        None => return everything(server, connection, latest).await.map(Some),
        Some(commit) if commit != known.commit => return Ok(None),
        Some(_) => {}
    }
    let mut new = NewChanges {
        changes: Vec::new(),
        complete: false,
        position: latest,
        history: None,
    };
    let (mut version, mut size) = (known.version, 0);
    while version < latest.version {
        let page = sqlx::query_as::<_, (i64, String, Option<String>)>(
            "SELECT version, origin::text, edits::text FROM troop_changes \
             WHERE version > $1 ORDER BY version LIMIT $2",
        );
        let page = page.bind(version).bind(PAGE).fetch_all(&mut *connection);
        let page = server.within(page).await?;
        if page.is_empty() {
            return everything(server, connection, latest).await.map(Some);
        }
        for (found, origin, edits) in page {
            size += edits.as_ref().map_or(0, String::len);
            let is_next = found == version + 1 && size <= MAX_READ;
            let edits = edits.filter(|_| is_next);
            let mut unusable = Vec::new();
            let edits = edits.and_then(|edits| parse(&edits, &server.encryption, &mut unusable));
            // a later change may have removed what this version can't use
            let Some(edits) = edits.filter(|_| unusable.is_empty()) else {
                return everything(server, connection, latest).await.map(Some);
            };
            new.changes.push(StoredChange {
                origin: origin.into(),
                edits,
            });
            version = found;
        }
    }
    Ok(Some(new))
}

/// The database's commit of the version that a node knows; `None` if the log doesn't contain it.
pub async fn commit_at(
    server: &PostgresServer,
    connection: &mut PgConnection,
    known: Position,
    latest: Position,
) -> Result<Option<Uuid>, PostgresError> {
    Ok(match known.version {
        version if version == latest.version => Some(latest.commit),
        0 => Some(known.commit),
        version => {
            let query = "SELECT commit::text FROM troop_changes WHERE version = $1";
            let query = sqlx::query_scalar::<_, String>(query).bind(version);
            let commit = server.within(query.fetch_optional(connection));
            commit.await?.map(|commit| uuid(&commit))
        }
    })
}

/// All entities.
pub async fn everything(
    server: &PostgresServer,
    connection: &mut PgConnection,
    position: Position,
) -> Result<NewChanges, PostgresError> {
    let mut edits = Vec::new();
    let mut last = (String::new(), Uuid::nil());
    loop {
        let page = rows::entities_after(server, connection, &last, STATEMENT_ROWS as i64).await?;
        let Some((entity, id, ..)) = page.last() else {
            break;
        };
        last = (entity.clone(), uuid(id));
        for stored in page {
            let row = rows::decoded(&server.encryption, &stored)?;
            let unsupported = match &row {
                Some(row) => row.unsupported(),
                None => Some(unknown_entity(&stored.0, &stored.1)),
            };
            if let Some(what) = unsupported {
                return Err(PostgresError::Unsupported { what });
            }
            edits.extend(row.map(Edit::Put));
        }
    }
    let changes = vec![StoredChange {
        origin: r#"{"source":"copy"}"#.into(),
        edits,
    }];
    Ok(NewChanges {
        changes,
        complete: true,
        position,
        history: None,
    })
}

/// An edit in the log.
#[derive(Deserialize, Serialize)]
pub struct LoggedEdit<'a> {
    #[serde(borrow)]
    pub entity: &'a str,
    pub id: Uuid,
    /// In milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// `None` for deletions.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub fields: Option<&'a RawValue>,
}

/// The edits of a change; `None` if the text can't be read. What needs a later version is added to
/// `unusable`.
pub fn parse(text: &str, keys: &Encryption, unusable: &mut Vec<String>) -> Option<Vec<Edit>> {
    let logged: Vec<LoggedEdit> = serde_json::from_str(text).ok()?;
    let mut edits = Vec::with_capacity(logged.len());
    for edit in logged {
        let Some(schema) = entities::entity(edit.entity) else {
            unusable.push(unknown_entity(edit.entity, edit.id));
            continue;
        };
        edits.push(match edit.fields {
            Some(fields) => {
                let text = keys.open(schema.name, edit.id, fields.get()).ok()?;
                let row = Row::from_text(schema, edit.id, text.into()).completed();
                unusable.extend(row.unsupported());
                Edit::Put(Arc::new(row.expiring(edit.expires)))
            }
            None => Edit::Remove(schema, edit.id),
        });
    }
    Some(edits)
}

/// The text of a change for the log; `None` if it is too large.
fn logged(edits: &[Edit], keys: &Encryption) -> Option<String> {
    let mut out = String::new();
    for edit in edits {
        append(&mut out, edit, keys);
        if out.len() > MAX_LOGGED {
            return None;
        }
    }
    Some(format!("[{out}]"))
}

/// Adds an edit to the items of a JSON list.
pub fn append(out: &mut String, edit: &Edit, keys: &Encryption) {
    if !out.is_empty() {
        out.push(',');
    }
    let (entity, id) = (edit.entity().name, edit.id());
    out.push_str(&format!(r#"{{"entity":"{entity}","id":"{id}""#));
    if let Edit::Put(row) = edit {
        if let Some(expires) = row.expires() {
            out.push_str(&format!(r#","expires":{expires}"#));
        }
        out.push_str(r#","fields":"#);
        out.push_str(&keys.seal(row));
    }
    out.push('}');
}

/// Writes changes after those up to `last`, and returns the new position. Call it in a transaction
/// that has locked the state.
pub async fn write(
    server: &PostgresServer,
    connection: &mut PgConnection,
    changes: &[StoredChange],
    last: Position,
    commit: Uuid,
) -> Result<Position, PostgresError> {
    rows::write(server, connection, changes).await?;
    let mut version = last.version;
    for page in changes.chunks(PAGE as usize) {
        let versions: Vec<i64> = (version + 1..).take(page.len()).collect();
        version += page.len() as i64;
        let origins: Vec<&str> = page.iter().map(|change| &*change.origin).collect();
        let edits = page
            .iter()
            .map(|change| logged(&change.edits, &server.encryption));
        let edits: Vec<Option<String>> = edits.collect();
        let query = sqlx::query(
            "INSERT INTO troop_changes (version, commit, origin, edits) \
             SELECT version, $1::uuid, origin::json, edits::json \
             FROM unnest($2::bigint[], $3::text[], $4::text[]) AS new (version, origin, edits)",
        );
        let query = query.bind(commit.to_string()).bind(versions);
        let query = query.bind(origins).bind(edits);
        server.within(query.execute(&mut *connection)).await?;
    }
    let query = sqlx::query("DELETE FROM troop_changes WHERE version <= $1").bind(version - KEPT);
    server.within(query.execute(&mut *connection)).await?;
    let query = sqlx::query("UPDATE troop_state SET version = $1, commit = $2::uuid");
    let query = query.bind(version).bind(commit.to_string());
    server.within(query.execute(&mut *connection)).await?;
    let query = sqlx::query("SELECT pg_notify($1, '')").bind(CHANNEL);
    server.within(query.execute(connection)).await?;
    Ok(Position {
        version,
        commit,
        ..last
    })
}

/// Whether a commit is in the log.
pub async fn is_committed(
    server: &PostgresServer,
    connection: &mut PgConnection,
    commit: Uuid,
) -> Result<bool, PostgresError> {
    let query = "SELECT EXISTS (SELECT FROM troop_changes WHERE commit = $1::uuid)";
    let query = sqlx::query_scalar(query).bind(commit.to_string());
    server.within(query.fetch_one(connection)).await
}

#[cfg(test)]
mod tests {
    use schema::json;

    use super::*;

    fn consumer(id: u128, username: &str) -> Edit {
        let id = Uuid::from_u128(id);
        let fields = json!({"id": id.to_string(), "username": username});
        let entity = entities::entity("consumers").expect("an entity");
        let row = Row::new(entity, id, fields.as_object().expect("an object"));
        Edit::Put(Arc::new(row.expiring(Some(99))))
    }

    #[test]
    fn a_change_is_read_as_it_was_written() {
        let entity = entities::entity("services").expect("an entity");
        let keys = Encryption::new(&["secret".to_owned()], true);
        let edits = [
            consumer(1, "99999\u{0}"),
            Edit::Remove(entity, Uuid::from_u128(2)),
        ];
        let text = logged(&edits, &keys).expect("a small change");
        assert!(!text.contains("99999"), "fields are encrypted");
        let mut unusable = Vec::new();
        let read = parse(&text, &keys, &mut unusable).expect("edits");
        let [Edit::Put(row), Edit::Remove(removed, id)] = &read[..] else {
            panic!("{read:?}");
        };
        let Edit::Put(written) = &edits[0] else {
            unreachable!("it was put")
        };
        assert!(row.same_content(written));
        assert_eq!((removed.name, *id), ("services", Uuid::from_u128(2)));
        let later = text.replace("services", "novelties");
        assert_eq!(parse(&later, &keys, &mut unusable).expect("edits").len(), 1);
        assert_eq!(unusable.len(), 1);
    }

    #[test]
    fn large_changes_are_not_in_the_log() {
        let large = "x".repeat(MAX_LOGGED);
        assert_eq!(logged(&[consumer(1, &large)], &Encryption::default()), None);
    }
}
