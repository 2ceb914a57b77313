//! Copies the configuration of a Kong database.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use troop_catalog::{Catalog, Row};
use troop_declarative::diff::Ownership;
use troop_declarative::import::{must_not_merge_consumers, must_not_take_plugins};
use troop_settings::Settings;
use troop_settings::value::Database;
use troop_store::postgres::{KongDatabase, PostgresStore};

use super::args::KongMigration;
use super::config::{
    all_schemas, import_document, must_accept_import, read_text, stored_rows, with_store, write,
    write_rows,
};
use super::connection::NodeConnection;
use super::{
    CommandResult, Program, fail, print_error, print_line, process, running_rows, settings,
};
use troop_node as node;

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
    let kong = database.read_kong(&options.workspace)?;
    drop(database);
    show(&kong);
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
    if options.dry_run {
        // a dry run needs no store
        let present = present_rows(settings, name).unwrap_or_default();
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

/// Warns about entities that only the store has, such as keys that were revoked in Kong since an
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
