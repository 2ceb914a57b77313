//! Lists what has changed since the takeover of a Kong database, for going back to Kong.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use serde_json::{Value, json};
use troop_node::takeover::going_back::{self, ChangeAction, ChangeForKong, Remedy};
use troop_settings::value::Database;

use super::args::NodeLocation;
use super::config::{is_json, is_standard_output, must_not_exist, write};
use super::{CommandResult, Program, fail, print_error, print_exact, print_line, settings};

#[derive(Debug, clap::Args)]
pub struct ChangesForKongOptions {
    /// Write the new and changed entities to this file, for `kong config db_import`.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    location: NodeLocation,
}

pub fn run(options: &ChangesForKongOptions, name: Program) -> CommandResult {
    let settings = settings(&options.location)?;
    if settings.database != Database::Postgres {
        return fail("only works with database = postgres");
    }
    if let Some(file) = &options.output {
        if is_standard_output(file) {
            return fail("--output needs a file, as the list is printed");
        }
        must_not_exist(file)?;
    }

    let store = Arc::new(troop_node::connect(&settings, None)?);
    let found = going_back::changes(&store, &settings)?;
    if let Some(file) = &options.output {
        let text = match is_json(file) {
            true => format!("{:#}\n", Value::Object(found.document)),
            false => troop_declarative::yaml(&found.document),
        };
        write(file, &text)?;
    }

    let changes = found.changes;
    if options.json {
        print_exact(&format!("{:#}", json!({"changes": changes})));
        return Ok(ExitCode::SUCCESS);
    }
    if changes.is_empty() {
        print_line("nothing has changed since the takeover");
    }
    for change in &changes {
        print_line(&line(change));
    }

    let is_imported = |change: &ChangeForKong| matches!(change.remedy, Remedy::Import);
    if options.output.is_none() && changes.iter().any(is_imported) {
        print_error(&format!(
            "to get the file that Kong can import, run '{} changes-for-kong --output changes.yml'",
            name.command
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Such as `revoked  API key … of consumer 'anna': DELETE /key-auths/…`.
fn line(change: &ChangeForKong) -> String {
    let action = match (change.action, change.revocation) {
        (ChangeAction::Deleted, true) => "revoked",
        (ChangeAction::Deleted, false) => "deleted",
        (ChangeAction::Changed, _) => "changed",
        (ChangeAction::Created, _) => "created",
    };
    let remedy = match &change.remedy {
        Remedy::Delete { path } => format!("DELETE {path}"),
        Remedy::Sql { statement } => format!("in SQL, {statement}"),
        Remedy::Import => "import".to_owned(),
        Remedy::Impossible { reason } => format!("can't be applied, as {reason}"),
    };
    format!("{action}  {}: {remedy}", change.label)
}
