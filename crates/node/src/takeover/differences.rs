//! Reads what Kong has that Troop hasn't taken over, from one snapshot of Kong's tables.

use std::collections::BTreeMap;

use schema::EntitySchema;
use troop_catalog::{Row, Schemas};
use troop_store::postgres::PostgresError;
use troop_store::postgres::kong::{GoneRow, KongSnapshot, KongTable, RowSelection};

use super::Progress;
use super::blockers::Blocker;
use super::findings::{Findings, count_of_rows, loss, workspace_loss};
use super::incoming::{IncomingRow, RowConverter};

/// After how many rows of a table the progress is reported.
const PROGRESS_STEP: usize = 20_000;

/// The differences between Kong's tables and the records of the takeover.
pub struct KongDifferences {
    /// Parents come before children.
    pub tables: Vec<TableDifferences>,
}

pub struct TableDifferences {
    pub entity: &'static EntitySchema,
    /// The rows that are new or may have changed.
    pub incoming: Vec<IncomingRow>,
    pub gone: Vec<GoneRow>,
}

impl KongDifferences {
    /// Reads all rows, or those that have changed. Adds the losses that aren't about single
    /// entities to `findings`.
    pub fn read(
        kong: &mut KongSnapshot<'_>,
        selection: RowSelection,
        schemas: &Schemas,
        findings: &mut Findings,
        progress: Progress<'_>,
    ) -> Result<Self, PostgresError> {
        let converter = RowConverter::new(kong, schemas);
        find_pending_migrations(kong, findings)?;
        find_other_workspaces(kong, &converter, findings)?;
        for table in kong.tables() {
            if table.entity.is_none() {
                find_unknown_rows(kong, &table, findings)?;
            }
        }

        let mut tables = Vec::new();
        for (entity, table) in kong.entity_tables() {
            let mut incoming = Vec::new();
            let report = |rows: usize| progress(&format!("{}: {rows} read", table.name));
            kong.rows(&table, selection, &mut |row| {
                incoming.push(converter.convert(entity, row));
                if incoming.len().is_multiple_of(PROGRESS_STEP) {
                    report(incoming.len());
                }
            })?;
            if !incoming.len().is_multiple_of(PROGRESS_STEP) {
                report(incoming.len());
            }

            let gone = match selection {
                RowSelection::Changed => kong.gone_rows(&table)?,
                _ => Vec::new(),
            };
            tables.push(TableDifferences {
                entity,
                incoming,
                gone,
            });
        }
        Ok(Self { tables })
    }
}

fn find_pending_migrations(
    kong: &mut KongSnapshot<'_>,
    findings: &mut Findings,
) -> Result<(), PostgresError> {
    for subsystem in kong.pending_migrations()? {
        let description = format!(
            "an upgrade of Kong's {subsystem} isn't finished, so its rows may be half converted; \
             run `kong migrations finish` with Kong's own image"
        );
        findings.add(loss("migration", &subsystem, description));
    }
    Ok(())
}

fn find_other_workspaces(
    kong: &mut KongSnapshot<'_>,
    converter: &RowConverter<'_>,
    findings: &mut Findings,
) -> Result<(), PostgresError> {
    let mut sizes = BTreeMap::<String, i64>::new();
    let mut tables = kong.tables();
    tables.retain(|table| table.entity.is_some() || !findings.accepts("table", &table.name));
    for table in tables {
        for (workspace, rows) in kong.count_by_other_workspace(&table)? {
            *sizes.entry(workspace).or_default() += rows;
        }
    }
    sizes.retain(|workspace, rows| !findings.add(workspace_loss(workspace, *rows)));
    if sizes.is_empty() {
        return Ok(());
    }

    // The requests of those workspaces must not reach the routes of this one.
    for (entity, table) in kong.entity_tables() {
        if entity.name != "routes" {
            continue;
        }
        kong.rows(&table, RowSelection::OtherWorkspaces, &mut |row| {
            if row.workspace.is_some_and(|name| sizes.contains_key(&name)) {
                let fields = converter.fields(entity, row.id, row.content.fields);
                let route = Row::new(entity, row.id, &fields);
                findings.blockers.push(Blocker::Route(route.into()));
            }
        })?;
    }
    Ok(())
}

/// Any row of an unknown table may be a protection, such as a filter chain or a user's permission.
fn find_unknown_rows(
    kong: &mut KongSnapshot<'_>,
    table: &KongTable,
    findings: &mut Findings,
) -> Result<(), PostgresError> {
    let name = &table.name;
    if table.is_foreign {
        let description = format!(
            "pg_user may not read the table {name}, so Troop can't tell whether a plugin of Kong \
             rejects requests with it"
        );
        findings.add(loss("table", name, description));
        return Ok(());
    }
    if findings.accepts("table", name) {
        let description = format!("Troop doesn't read the table {name}");
        findings.add(loss("table", name, description));
        return Ok(());
    }

    let rows = kong.count(table)?;
    if rows == 0 {
        return Ok(());
    }

    let rows = count_of_rows(rows);
    let description = match name.starts_with("rbac_") {
        true => format!(
            "Kong's table {name} has {rows}, and Troop doesn't take over users and roles of the \
             Admin API; set enforce_rbac and password, and create them again"
        ),
        false => format!(
            "Kong's table {name} has {rows}, and Troop has no such entities; without them, \
             requests that they would reject are proxied"
        ),
    };
    findings.add(loss("table", name, description));

    for (route, service) in kong.attachments(table)? {
        let route = route.map(|id| ("routes", id));
        let service = service.map(|id| ("services", id));
        let scope = route.into_iter().chain(service).collect();
        findings.blockers.push(Blocker::Scope(scope));
    }
    Ok(())
}
