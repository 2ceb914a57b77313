//! Copies the configuration of a Kong database.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use troop_catalog::{Catalog, Row, grants_access, is_access_control};
use troop_declarative::diff::Ownership;
use troop_declarative::import::{must_not_merge_consumers, must_not_take_plugins};
use troop_node::takeover;
use troop_settings::Settings;
use troop_settings::losses::Loss;
use troop_settings::value::Database;
use troop_store::postgres::kong::{KongSnapshot, RowSelection};
use troop_store::postgres::takeover::TakeoverState;
use troop_store::postgres::{KongDatabase, PostgresStore};
use uuid::Uuid;

use super::args::KongMigration;
use super::config::{
    all_schemas, import_document, must_accept_import, read_text, stored_rows, with_store, write,
    write_rows,
};
use super::connection::NodeConnection;
use super::{
    CommandResult, Program, fail, print_error, print_line, process, running_rows, settings,
};
use crate::changed_defaults;
use troop_node as node;
use troop_snapshot::offline;

/// Maximum time for connecting and for each query.
const TIMEOUT: Duration = Duration::from_secs(30);

pub fn run(options: &KongMigration, name: Program) -> CommandResult {
    let settings = match options.output.is_some() || options.dry_run {
        true => settings(&options.location)?,
        false => {
            let settings = with_store(&options.location)?;
            must_accept_import(&settings, &options.location, name)?;
            settings
        }
    };
    if let Some(file) = &options.output {
        if super::config::is_standard_output(file) {
            return fail("--output needs a file, as the report is printed");
        }
        super::config::must_not_exist(file)?;
    }
    let database = match &options.database {
        Some(address) => PostgresStore::at(address, TIMEOUT)?,
        None => node::connect(&settings, None)?,
    };
    let mut snapshot = KongSnapshot::open(&database, &options.workspace)?;
    if options.output.is_none() && is_taken_over(&settings, snapshot.workspace())? {
        // Copying the rows again would bring back credentials that were revoked here.
        print_line("nothing to copy: this database was taken over, and nodes follow its changes");
        return Ok(ExitCode::SUCCESS);
    }
    let mut kong = snapshot.document()?;
    let counters = snapshot.counters()?.len();
    if counters > 0 {
        let quotas = format!("{counters} counters of rate limits, whose quotas begin anew");
        kong.left_out.push(quotas);
    }
    let present = match options.output {
        // A store that doesn't exist yet has nothing that could be merged.
        None => present_rows(settings.clone(), name).unwrap_or_default(),
        Some(_) => Vec::new(),
    };
    let losses = workspace_losses(&mut snapshot, &options.workspace, &present)?;
    snapshot.close();

    show(&kong);
    let refused = losses.iter().filter(|loss| !settings.accepts(loss));
    let refused = Vec::from_iter(refused.map(Loss::to_string));
    if !refused.is_empty() {
        return fail(format!("nothing was copied:\n{}", refused.join("\n")));
    }

    let text = serde_json::to_string_pretty(&kong.document)?;
    let schemas = all_schemas(&settings);
    let document = match read_text(&text, &options.missing, &schemas) {
        Ok(document) => document,
        Err(error) => {
            let Some(file) = options.output.as_deref().filter(|_| !options.dry_run) else {
                let error = error.without_lines();
                return fail(format!(
                    "nothing was copied:\n{error}\nTo correct the configuration by hand, save it \
                        with --output kong.json"
                ));
            };
            write(file, &text)?;
            return fail(format!(
                "{} needs corrections before you import it:\n{error}",
                file.display()
            ));
        }
    };

    must_not_undo_revocations(&present, &document.rows, name)?;

    let copied = offline::snapshot(Catalog::of(document.rows.clone()), settings.router_flavor);
    changed_defaults::print(&changed_defaults::find(&settings, &copied));
    drop(copied);

    if options.dry_run {
        let catalog = Catalog::of(present.clone());
        must_not_merge_consumers(&catalog, &document.rows).or_else(fail)?;
        must_not_take_plugins(&catalog, &document.rows).or_else(fail)?;
        print_line("the configuration is valid; nothing was copied");
        not_in_kong(&present, &document.rows, name);
    } else if let Some(file) = &options.output {
        write_rows(file, &document.rows)?;
        print_line(&format!("saved to {}", file.display()));
        not_exported(&kong, file);
    } else {
        drop(present);
        let missing = &options.missing;
        import_document(
            &text,
            &document.warnings,
            missing,
            &settings,
            &schemas,
            name,
        )?;
        print_line("migration successful");
        match present_rows(settings, name) {
            Ok(present) => not_in_kong(&present, &document.rows, name),
            Err(error) => print_error(&format!(
                "cannot look for entities that Kong's database doesn't have: {error}"
            )),
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether the configured store has taken over the workspace with this ID.
fn is_taken_over(settings: &Settings, workspace: Uuid) -> anyhow::Result<bool> {
    if settings.database != Database::Postgres {
        return Ok(false);
    }
    let state = takeover::state(&Arc::new(node::connect(settings, None)?));
    Ok(matches!(state, Some(TakeoverState::Done(marker)) if marker.workspace == workspace))
}

/// The workspaces that a copy of one would leave out, and those that it would be merged with
/// because the store has entities of theirs.
fn workspace_losses(
    kong: &mut KongSnapshot<'_>,
    copied: &str,
    present: &[Arc<Row>],
) -> anyhow::Result<Vec<Loss>> {
    let present: HashSet<Uuid> = present.iter().map(|row| row.id).collect();
    let (mut sizes, mut merged) = (BTreeMap::<String, i64>::new(), BTreeSet::new());
    for table in kong.tables() {
        for (workspace, rows) in kong.count_by_other_workspace(&table)? {
            *sizes.entry(workspace).or_default() += rows;
        }
        if !present.is_empty() {
            kong.rows(&table, RowSelection::OtherWorkspaces, &mut |row| {
                merged.extend(row.workspace.filter(|_| present.contains(&row.id)));
            })?;
        }
    }

    let losses = sizes.iter().map(|(workspace, rows)| {
        if !merged.contains(workspace) {
            return takeover::workspace_loss(workspace, *rows);
        }
        let description = format!(
            "the store has entities of Kong's workspace '{workspace}'; if '{copied}' is added, the \
             credentials and global plugins of each apply to the routes of both"
        );
        takeover::loss("merge", workspace, description)
    });
    Ok(losses.collect())
}

/// The rows in the configured store.
fn present_rows(settings: Settings, name: Program) -> anyhow::Result<Vec<Arc<Row>>> {
    if settings.database == Database::Off {
        return Ok(Vec::new());
    }
    if settings.database != Database::Postgres && process::running(&settings)?.is_some() {
        return running_rows::all(&NodeConnection::Local(Box::new(settings)));
    }
    stored_rows(&settings, name)
}

/// Fails if the store has an earlier copy, and credentials differ since. A credential that only one
/// side has may be new there or revoked on the other, and nothing tells which.
fn must_not_undo_revocations(
    present: &[Arc<Row>],
    copied: &[Arc<Row>],
    name: Program,
) -> anyhow::Result<()> {
    let store = Catalog::of(present.iter().cloned());
    // Some other entities belong to no workspace, so they also come with the copy of another one.
    let was_copied = |row: &Arc<Row>| {
        matches!(row.schema.name, "consumers" | "routes" | "services")
            && store.get(row.schema.name, &row.id).is_some()
    };
    if !copied.iter().any(was_copied) {
        return Ok(());
    }

    let kong = Catalog::of(copied.iter().cloned());
    let mut differing = BTreeSet::new();
    for (rows, other_side) in [(present, &kong), (copied, &store)] {
        let credentials = rows.iter().filter(|row| {
            let gives_access = grants_access(row.schema) || row.schema.issued;
            gives_access && row.schema.exported && !is_access_control(row.schema) && !row.expired()
        });
        let unmatched = credentials.filter(|row| !other_side.has_same_values(row));
        differing.extend(unmatched.map(|row| row.schema.name));
    }
    if differing.is_empty() {
        return Ok(());
    }

    let kinds: Vec<_> = differing.into_iter().collect();
    let (kinds, command) = (kinds.join(", "), name.command);
    fail(format!(
        "nothing was copied: the store has an earlier copy whose credentials differ from Kong's \
         ({kinds}), so a revoked one could stay valid or come back. Copy into an empty store, or \
         repeat this command with '-o kong.yml', review '{command} config diff kong.yml', and run \
         '{command} config sync kong.yml'"
    ))
}

/// Warns about entities that only the store has, such as routes that were deleted in Kong since an
/// earlier migration.
fn not_in_kong(present: &[Arc<Row>], copied: &[Arc<Row>], name: Program) {
    // in a dry run, the store still has those with the same name and another ID
    let store = Catalog::of(present.iter().cloned());
    let namesakes = copied.iter().filter_map(|row| store.conflicting(row));
    let mut known: HashSet<_> = namesakes.map(|row| (row.schema.name, row.id)).collect();
    known.extend(copied.iter().map(|row| (row.schema.name, row.id)));
    let mut counts = BTreeMap::<&str, usize>::new();
    let synced = Ownership { tags: &[] };
    for row in present {
        let entity = row.schema;
        let is_synced = entity.admin_api && synced.includes(row, &store);
        if is_synced && !known.contains(&(entity.name, row.id)) {
            *counts.entry(entity.name).or_default() += 1;
        }
    }
    if counts.is_empty() {
        return;
    }
    let counts = counts.iter().map(|(entity, n)| format!("{entity}: {n}"));
    let (counts, command) = (counts.collect::<Vec<_>>().join(", "), name.command);
    print_error(&format!(
        "warning: the store has entities that Kong's database doesn't have, and keeps them \
         ({counts}). To see them, repeat this command with '-o kong.yml' and run '{command} config \
         diff kong.yml'. '{command} config sync kong.yml' deletes them"
    ));
}

/// Prints what the database contains.
fn show(kong: &KongDatabase) {
    for (entity, list) in &kong.document {
        if let Value::Array(list) = list {
            print_line(&format!("{entity}: {}", list.len()));
        }
    }
    for left_out in &kong.left_out {
        print_error(&format!("left out: {left_out}"));
    }
}

/// Says which entities a declarative file can't have.
fn not_exported(kong: &KongDatabase, file: &Path) {
    for entity in troop_plugin::entities::ENTITIES
        .iter()
        .filter(|entity| !entity.exported && kong.document.contains_key(entity.name))
    {
        print_error(&format!(
            "left out: {}, which {} can't contain; copy them with a migration to a database",
            entity.name,
            file.display()
        ));
    }
}
