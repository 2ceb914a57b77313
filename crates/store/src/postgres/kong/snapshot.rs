//! Kong's tables as they were at one moment. Calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schema::{EntitySchema, Object};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, FromRow, PgConnection};
use troop_plugin::entities::ENTITIES;
use uuid::Uuid;

use super::convert::{KongFields, MEMBERSHIPS, convert, entity_of};
use crate::postgres::log::uuid;
use crate::postgres::server::quoted;
use crate::postgres::{PostgresError, PostgresStore};

/// Tables with Kong's own state, without which no request is treated differently.
const INTERNAL: &[&str] = &[
    "audit_objects",
    "audit_requests",
    "cluster_ca",
    "cluster_events",
    "keyring_meta",
    "license_data",
    "license_llm_data",
    "licenses",
    "locks",
    // These cache the documents of identity providers, and hold keys that every installation has.
    "oic_issuers",
    "oic_jwks",
    "parameters",
    // Every installation of Kong Enterprise has roles. They only matter with rows in `rbac_users`.
    "rbac_role_endpoints",
    "rbac_role_entities",
    "rbac_roles",
    "rl_counters",
    "schema_meta",
    "schema_migrations",
    "tags",
    "workspace_entities",
    "workspace_entity_counters",
    "workspaces",
    "ws_migrations_backup",
];
/// What the names of further such tables start with, and those of Troop's own.
const INTERNAL_PREFIXES: [&str; 3] = ["clustering_", "troop_", "vitals_"];
/// The tables with the counters of `policy: cluster`, and the plugins that they belong to.
const COUNTERS: [(&str, &str); 2] = [
    ("ratelimiting_metrics", "rate-limiting"),
    ("response_ratelimiting_metrics", "response-ratelimiting"),
];
/// Number of rows to fetch at a time.
const PAGE: usize = 2_000;
/// A query may scan a whole table, so it gets this much time even if `pg_timeout` is shorter.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
/// How Kong Enterprise marks values that its keyring has encrypted.
const ENCRYPTED: &str = "\"$ke$";

/// A read-only transaction, on a connection of its own.
pub struct KongSnapshot<'a> {
    store: &'a PostgresStore,
    connection: PgConnection,
    /// The columns of each table, with their types.
    columns: BTreeMap<String, BTreeMap<String, String>>,
    /// The tables that the user may not read.
    unreadable: BTreeSet<String>,
    /// The names of all workspaces.
    workspaces: BTreeMap<Uuid, String>,
    workspace: Uuid,
}

/// A table that may have a part of the configuration.
#[derive(Clone)]
pub struct KongTable {
    pub name: String,
    /// `None` if Troop has no such entity.
    pub entity: Option<&'static EntitySchema>,
    /// The names of the columns, with their types.
    pub columns: BTreeMap<String, String>,
    /// Whether Troop doesn't know it and may not read it, as with another application's table.
    pub is_foreign: bool,
}

/// Which rows of a table to read. Expired ones are never read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RowSelection {
    /// Those of the workspace.
    All,
    /// The same, with what the takeover has recorded about them.
    AllWithRecords,
    /// Those of the workspace that the takeover hasn't recorded in their present version.
    Changed,
    OtherWorkspaces,
}

/// A row of an entity.
pub struct KongRow {
    pub id: Uuid,
    /// The name of its workspace, if that is another one.
    pub workspace: Option<String>,
    /// The transaction that has written it. Each update changes this, but so does a restore.
    pub version: i64,
    pub content: KongFields,
    /// Whether the keyring of Kong Enterprise has encrypted one of its values.
    pub is_encrypted: bool,
    /// The digests that were recorded when it was last taken over.
    pub recorded: Option<Vec<u8>>,
}

/// A row that was taken over, and that Kong no longer has.
pub struct GoneRow {
    pub id: Uuid,
    /// Whether it has only reached the time of expiry with which it was taken over.
    pub has_expired: bool,
}

/// What Kong has counted in a window that is still open.
pub struct KongCounter {
    pub plugin: &'static str,
    pub identifier: String,
    /// Such as `hour`. For `response-ratelimiting`, the name of the limit and `_` come first.
    pub period: String,
    /// In milliseconds since the Unix epoch.
    pub start: u64,
    /// Nil unless the plugin is limited to a service.
    pub service: Uuid,
    /// Nil unless the plugin is limited to a route.
    pub route: Uuid,
    pub count: i64,
}

impl<'a> KongSnapshot<'a> {
    /// Fails if there are no tables of Kong, or if they have no workspace with this name.
    pub fn open(store: &'a PostgresStore, workspace: &str) -> Result<Self, PostgresError> {
        let mut snapshot = Self {
            store,
            connection: store.wait(store.server.connect())?,
            columns: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            workspaces: BTreeMap::new(),
            workspace: Uuid::nil(),
        };

        // All queries read whole tables, some of which are too new to have statistics.
        let limit = snapshot.timeout().as_millis();
        snapshot.execute(format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; \
             SET LOCAL cursor_tuple_fraction = 1; SET LOCAL enable_nestloop = off; \
             SELECT set_config(name, '0', true) FROM pg_settings WHERE name = 'jit'; \
             SELECT set_config(name, '{limit}', true) FROM pg_settings \
             WHERE name IN ('statement_timeout', 'idle_in_transaction_session_timeout')"
        ))?;

        // `information_schema` would hide the tables and columns that the user may not read.
        let columns: Vec<(String, String, String, bool)> = snapshot.query(
            "SELECT relname::text, attname::text, format_type(atttypid, NULL), \
             has_table_privilege(pg_class.oid, 'SELECT') FROM pg_attribute \
             JOIN pg_class ON pg_class.oid = attrelid \
             JOIN pg_namespace ON pg_namespace.oid = relnamespace \
             WHERE nspname = current_schema() AND relkind IN ('r', 'p') AND attnum > 0 \
             AND NOT attisdropped",
        )?;
        for (table, column, kind, is_readable) in columns {
            if !is_readable {
                snapshot.unreadable.insert(table.clone());
            }
            let columns = snapshot.columns.entry(table).or_default();
            columns.insert(column, kind);
        }
        if !snapshot.has_table("schema_meta") || !snapshot.has_table("workspaces") {
            let server = store.server.name.clone();
            return Err(PostgresError::NotKong { server });
        }

        let workspaces: Vec<(String, String)> =
            snapshot.query("SELECT id::text, coalesce(name, id::text) FROM workspaces")?;
        let Some((id, _)) = workspaces.iter().find(|(_, name)| name == workspace) else {
            let name = workspace.to_owned();
            return Err(PostgresError::NoWorkspace { name });
        };
        snapshot.workspace = uuid(id);
        snapshot.workspaces = workspaces
            .into_iter()
            .map(|(id, name)| (uuid(&id), name))
            .collect();
        Ok(snapshot)
    }

    /// Ends the transaction. Dropping the snapshot does too, but leaves a line in PostgreSQL's log.
    pub fn close(mut self) {
        // The connection is closed in any case.
        let _ = self.execute("ROLLBACK".to_owned());
    }

    /// The ID of the workspace that is read.
    pub fn workspace(&self) -> Uuid {
        self.workspace
    }

    /// The `_format_version` of files whose paths are written as in these tables.
    pub fn format_version(&self) -> &'static str {
        // Kong 3.0 added this column, and `~` in front of paths that are regular expressions.
        match self.columns.get("routes") {
            Some(columns) if !columns.contains_key("expression") => "2.1",
            _ => "3.0",
        }
    }

    /// The tables that may have a part of the configuration, ordered by name.
    pub fn tables(&self) -> Vec<KongTable> {
        let tables = self.columns.iter().filter(|(name, _)| {
            let has_counters = COUNTERS.iter().any(|(table, _)| *table == name.as_str());
            // While Kong is upgraded to 3.0, it has the vaults twice.
            let is_replaced = *name == "vaults_beta" && self.has_table("sm_vaults");
            let is_internal = INTERNAL.contains(&name.as_str())
                || INTERNAL_PREFIXES
                    .iter()
                    .any(|start| name.starts_with(start));
            !has_counters && !is_replaced && !is_internal
        });
        let tables = tables.map(|(name, columns)| KongTable {
            name: name.clone(),
            entity: entity_of(name),
            columns: columns.clone(),
            is_foreign: entity_of(name).is_none() && self.unreadable.contains(name),
        });
        tables.collect()
    }

    /// The tables of entities that Troop has, parents before children.
    pub fn entity_tables(&self) -> Vec<(&'static EntitySchema, KongTable)> {
        let tables = self.tables();
        let found = ENTITIES.iter().filter_map(|entity| {
            let is_its_table = |table: &&KongTable| {
                let name = table.entity.map(|entity| entity.name);
                name == Some(entity.name)
            };
            Some((*entity, tables.iter().find(is_its_table)?.clone()))
        });
        found.collect()
    }

    /// The parts of Kong, such as `core`, whose upgrade was begun but not finished.
    pub fn pending_migrations(&mut self) -> Result<Vec<String>, PostgresError> {
        let sql = "SELECT subsystem FROM schema_meta WHERE cardinality(pending) > 0 ORDER BY 1";
        let subsystems: Vec<(String,)> = self.query(sql)?;
        Ok(subsystems.into_iter().map(|(name,)| name).collect())
    }

    /// The number of rows that the workspace has in a table, without expired ones.
    pub fn count(&mut self, table: &KongTable) -> Result<i64, PostgresError> {
        let (name, own) = (quoted(&table.name), self.is_own(table));
        let counts: Vec<(i64,)> =
            self.query(&format!("SELECT count(*) FROM {name} AS kong WHERE {own}"))?;
        Ok(counts.first().map_or(0, |(count,)| *count))
    }

    /// The number of rows that each of the other workspaces has in a table, if it has any.
    pub fn count_by_other_workspace(
        &mut self,
        table: &KongTable,
    ) -> Result<BTreeMap<String, i64>, PostgresError> {
        if self.workspaces.len() == 1 || table.is_foreign || !table.columns.contains_key("ws_id") {
            return Ok(BTreeMap::new());
        }
        let (name, workspace) = (quoted(&table.name), self.workspace);
        let counts: Vec<(String, i64)> = self.query(&format!(
            "SELECT ws_id::text, count(*) FROM {name} WHERE ws_id <> '{workspace}' GROUP BY 1"
        ))?;
        let named = counts
            .into_iter()
            .map(|(id, count)| (self.workspace_name(id), count));
        Ok(named.collect())
    }

    /// Reads rows of an entity's table, a page at a time.
    pub fn rows(
        &mut self,
        table: &KongTable,
        selection: RowSelection,
        visit: &mut dyn FnMut(KongRow),
    ) -> Result<(), PostgresError> {
        let Some(entity) = table.entity else {
            return Ok(());
        };
        let has_others = self.workspaces.len() > 1 && table.columns.contains_key("ws_id");
        if selection == RowSelection::OtherWorkspaces && !has_others {
            return Ok(());
        }

        let sql = self.select_rows(table, entity, selection);
        self.execute(format!("DECLARE kong_rows NO SCROLL CURSOR FOR {sql}"))?;
        loop {
            let page: Vec<(String, Option<String>, i64, String, Option<Vec<u8>>)> =
                self.query(&format!("FETCH {PAGE} FROM kong_rows"))?;
            let is_last = page.len() < PAGE;
            for (id, workspace, version, text, recorded) in page {
                // An unreadable row becomes an entity without the required fields.
                let columns: Object = serde_json::from_str(&text).unwrap_or_default();
                visit(KongRow {
                    id: uuid(&id),
                    workspace: workspace.map(|id| self.workspace_name(id)),
                    version,
                    content: convert(entity, columns),
                    is_encrypted: text.contains(ENCRYPTED),
                    recorded,
                });
            }
            if is_last {
                return self.execute("CLOSE kong_rows".to_owned());
            }
        }
    }

    /// The rows of an entity's table that were taken over, and that Kong no longer has.
    pub fn gone_rows(&mut self, table: &KongTable) -> Result<Vec<GoneRow>, PostgresError> {
        let Some(entity) = table.entity else {
            return Ok(Vec::new());
        };
        let (name, id, own) = (quoted(&table.name), id_of(table), self.is_own(table));
        let gone: Vec<(String, bool)> = self.query(&format!(
            "SELECT copied.id::text, coalesce(copied.expires_at <= now(), false) \
             FROM troop_takeover_rows AS copied WHERE copied.entity = '{}' \
             AND NOT EXISTS (SELECT FROM {name} AS kong WHERE {id} = copied.id AND {own})",
            entity.name
        ))?;
        let gone = gone.into_iter().map(|(id, has_expired)| GoneRow {
            id: uuid(&id),
            has_expired,
        });
        Ok(gone.collect())
    }

    /// The routes and services that rows of an unknown table are attached to, such as filter
    /// chains: `(route, service)`. Disabled rows don't count.
    pub fn attachments(
        &mut self,
        table: &KongTable,
    ) -> Result<Vec<(Option<Uuid>, Option<Uuid>)>, PostgresError> {
        let [route, service, enabled] = ["route_id", "service_id", "enabled"].map(|column| {
            match table.columns.contains_key(column) {
                true => format!("kong.{column}::text"),
                false => "NULL::text".to_owned(),
            }
        });
        let (name, own) = (quoted(&table.name), self.is_own(table));
        let found: Vec<(Option<String>, Option<String>)> = self.query(&format!(
            "SELECT DISTINCT {route}, {service} FROM {name} AS kong WHERE {own} \
             AND coalesce({route}, {service}) IS NOT NULL AND {enabled} IS DISTINCT FROM 'false'"
        ))?;
        let ids = found
            .iter()
            .map(|(route, service)| (route.as_deref().map(uuid), service.as_deref().map(uuid)));
        Ok(ids.collect())
    }

    /// The counters of windows that are still open. Those of single seconds end too soon to matter.
    pub fn counters(&mut self) -> Result<Vec<KongCounter>, PostgresError> {
        let mut counters = Vec::new();
        for (table, plugin) in COUNTERS {
            if !self.has_table(table) {
                continue;
            }
            let rows: Vec<(String, String, i64, String, String, i64)> = self.query(&format!(
                "SELECT identifier, period, (extract(epoch FROM period_date) * 1000)::bigint, \
                 service_id::text, route_id::text, value::bigint FROM {table} \
                 WHERE value <> 0 AND now() < period_date \
                 + ('1 ' || substring(period FROM '(minute|hour|day|month|year)$'))::interval"
            ))?;
            for (identifier, period, start, service, route, count) in rows {
                counters.push(KongCounter {
                    plugin,
                    identifier,
                    period,
                    start: start.cast_unsigned(),
                    service: uuid(&service),
                    route: uuid(&route),
                    count,
                });
            }
        }
        Ok(counters)
    }

    fn has_table(&self, name: &str) -> bool {
        self.columns.contains_key(name)
    }

    fn workspace_name(&self, id: String) -> String {
        self.workspaces.get(&uuid(&id)).cloned().unwrap_or(id)
    }

    /// The condition for the rows of `kong` that Kong uses in the workspace. Rows without a
    /// workspace belong to all.
    fn is_own(&self, table: &KongTable) -> String {
        let in_workspace = |alias: &str| {
            let workspace = self.workspace;
            format!("({alias}.ws_id IS NULL OR {alias}.ws_id = '{workspace}')")
        };
        let mut conditions = vec!["true".to_owned()];
        if table.columns.contains_key("ws_id") {
            conditions.push(in_workspace("kong"));
        } else if table.name == MEMBERSHIPS {
            conditions.push(format!(
                "kong.consumer_group_id IN (SELECT id FROM consumer_groups WHERE {})",
                in_workspace("consumer_groups")
            ));
        }

        // Expired rows can remain for a long time, and tokens in large numbers.
        let ttl = table.columns.get("ttl");
        if ttl.is_some_and(|kind| kind.starts_with("timestamp")) {
            conditions.push("(kong.ttl IS NULL OR kong.ttl > now())".to_owned());
        }

        // Before 3.0, the table can have earlier versions of a target too.
        if table.name == "targets" && !table.columns.contains_key("cache_key") {
            let is_latest = "NOT EXISTS (SELECT FROM targets AS later \
                WHERE later.upstream_id = kong.upstream_id AND later.target = kong.target \
                AND (later.created_at, later.id) > (kong.created_at, kong.id))";
            conditions.push(is_latest.to_owned());
        }
        conditions.join(" AND ")
    }

    /// Selects what a [`KongRow`] consists of. Its values are JSON, with times as seconds since the
    /// Unix epoch.
    fn select_rows(
        &self,
        table: &KongTable,
        entity: &EntitySchema,
        selection: RowSelection,
    ) -> String {
        let columns = table.columns.iter();
        let times = columns.filter(|(_, kind)| kind.starts_with("timestamp"));
        let times = Vec::from_iter(times.map(|(column, _)| {
            let name = column.replace('\'', "''");
            let column = quoted(column);
            format!("'{name}', extract(epoch FROM kong.{column})::float8")
        }));

        let (id, version) = (id_of(table), "kong.xmin::text::bigint");
        let (workspace, condition) = match selection {
            RowSelection::All | RowSelection::AllWithRecords => ("NULL", self.is_own(table)),
            RowSelection::Changed => {
                let own = self.is_own(table);
                let changed = format!("{own} AND copied.version IS DISTINCT FROM {version}");
                ("NULL", changed)
            }
            RowSelection::OtherWorkspaces => {
                ("kong.ws_id", format!("kong.ws_id <> '{}'", self.workspace))
            }
        };
        let (digests, join) = match selection {
            RowSelection::All | RowSelection::OtherWorkspaces => ("NULL::bytea", String::new()),
            RowSelection::AllWithRecords | RowSelection::Changed => (
                "copied.digests",
                format!(
                    "LEFT JOIN troop_takeover_rows AS copied \
                     ON copied.entity = '{}' AND copied.id = {id}",
                    entity.name
                ),
            ),
        };

        format!(
            "SELECT {id}::text, {workspace}::text, {version}, \
             (to_jsonb(kong.*) || jsonb_build_object({}))::text, {digests} \
             FROM {} AS kong {join} WHERE {condition}",
            times.join(", "),
            quoted(&table.name),
        )
    }

    fn timeout(&self) -> Duration {
        self.store.server.timeout.max(SCAN_TIMEOUT)
    }

    fn execute(&mut self, sql: String) -> Result<(), PostgresError> {
        let limit = self.timeout();
        let statements = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut self.connection);
        wait(self.store, limit, statements).map(drop)
    }

    fn query<T>(&mut self, sql: &str) -> Result<Vec<T>, PostgresError>
    where
        T: for<'row> FromRow<'row, PgRow> + Send + Unpin,
    {
        let limit = self.timeout();
        let query = sqlx::query_as::<_, T>(AssertSqlSafe(sql.to_owned())).persistent(false);
        wait(self.store, limit, query.fetch_all(&mut self.connection))
    }
}

/// The expression for the ID of a row of `kong`.
fn id_of(table: &KongTable) -> &'static str {
    match table.name.as_str() {
        MEMBERSHIPS => {
            "(left(kong.consumer_group_id::text, 18) || right(kong.consumer_id::text, 18))::uuid"
        }
        _ => "kong.id",
    }
}

/// Waits for a query of Kong's tables. Troop's migrations can't add what is missing there.
fn wait<T>(
    store: &PostgresStore,
    limit: Duration,
    query: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, PostgresError> {
    let server = &store.server;
    let done = store.wait(server.within_limit(limit, async { Ok(query.await) }))?;
    done.map_err(|error| match server.error(&error) {
        PostgresError::NeedsBootstrap | PostgresError::NeedsMigrations => PostgresError::Rejected {
            server: server.name.clone(),
            reason: error.to_string(),
        },
        other => other,
    })
}
