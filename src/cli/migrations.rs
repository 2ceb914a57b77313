//! Kong's commands for database migrations. The embedded store needs none.
//!
//! | module | contents |
//! |---|---|
//! | [`postgres`] | migrations of a PostgreSQL database |

pub mod postgres;

use std::io::{BufRead, IsTerminal};
use std::process::ExitCode;

use super::args::{MigrationOptions, MigrationsCommand};
use super::privileges::as_owner;
use super::{CommandResult, Program, fail, print_error, print_line, settings};
use crate::settings::Settings;
use crate::settings::value::Database;
use crate::store::{Embedded, Store};

impl MigrationsCommand {
    fn options(&self) -> &MigrationOptions {
        match self {
            Self::Bootstrap(options)
            | Self::Up(options)
            | Self::Finish(options)
            | Self::List(options)
            | Self::Status(options)
            | Self::Reset(options) => options,
        }
    }
}

pub fn run(command: &MigrationsCommand, name: Program) -> CommandResult {
    let settings = settings(&command.options().location)?;
    if settings.database == Database::Postgres {
        let yes = command.options().yes;
        return postgres::run(command, settings, name, || confirm(yes));
    }
    match command {
        MigrationsCommand::Bootstrap(migrating) => {
            let settings = with_store(migrating)?;
            if is_bootstrapped(&settings) {
                print_line("Database already bootstrapped");
            } else {
                print_line("Bootstrapping database...");
                as_owner(&settings.prefix, || Ok(Embedded::open(&settings.prefix)?))?;
                print_line("Database is up-to-date");
            }
            Ok(ExitCode::SUCCESS)
        }
        MigrationsCommand::Up(migrating) => up_to_date(migrating, "Database is already up-to-date"),
        MigrationsCommand::Finish(migrating) => {
            up_to_date(migrating, "No pending migrations to finish")
        }
        MigrationsCommand::List(migrating) => {
            let settings = with_store(migrating)?;
            if !is_bootstrapped(&settings) {
                print_line(&format!(
                    "Database needs bootstrapping; run '{} migrations bootstrap'",
                    name.command
                ));
                return Ok(ExitCode::from(3));
            }
            print_line("Executed migrations:\ncore: embedded");
            Ok(ExitCode::SUCCESS)
        }
        MigrationsCommand::Status(migrating) => {
            let settings = with_store(migrating)?;
            print_line(&status(is_bootstrapped(&settings)));
            Ok(ExitCode::SUCCESS)
        }
        MigrationsCommand::Reset(migrating) => reset(&with_store(migrating)?, migrating.yes),
    }
}

/// Prints that the store is up to date. Also succeeds if there is no store, as scripts call this
/// before the first start.
fn up_to_date(migrating: &MigrationOptions, text: &str) -> CommandResult {
    let settings = with_store(migrating)?;
    match is_bootstrapped(&settings) {
        true => print_line(text),
        false => print_line(&format!(
            "There is no database in {} yet, so there is nothing to migrate",
            settings.prefix.display()
        )),
    }
    Ok(ExitCode::SUCCESS)
}

fn with_store(migrating: &MigrationOptions) -> anyhow::Result<Settings> {
    let settings = settings(&migrating.location)?;
    match settings.database {
        Database::Embedded => Ok(settings),
        database => fail(format!(
            "migrations require database = embedded or postgres; it is {}",
            database.as_str()
        )),
    }
}

fn is_bootstrapped(settings: &Settings) -> bool {
    Embedded::exists(&settings.prefix)
}

fn status(bootstrapped: bool) -> String {
    let executed = if bootstrapped {
        serde_json::json!([{"subsystem": "core", "migrations": ["embedded"]}])
    } else {
        serde_json::json!([])
    };
    let status = serde_json::json!({
        "executed_migrations": executed,
        "pending_migrations": [],
        "missing_migrations": [],
        "new_migrations": [],
        "needs_bootstrap": !bootstrapped,
    });
    format!("{status:#}")
}

/// Asks whether to delete the configuration, unless `yes` is true.
fn confirm(yes: bool) -> anyhow::Result<bool> {
    if yes {
        return Ok(true);
    }
    if !std::io::stdin().is_terminal() {
        return fail("not a tty: invoke 'reset' non-interactively with the --yes flag");
    }
    print_error("Are you sure? This operation is irreversible. [y/N] ");
    let mut response = String::new();
    std::io::stdin().lock().read_line(&mut response)?;
    let confirmed = matches!(response.trim(), "y" | "Y" | "yes");
    if !confirmed {
        print_line("cancelled");
    }
    Ok(confirmed)
}

fn reset(settings: &Settings, yes: bool) -> CommandResult {
    if !confirm(yes)? {
        return Ok(ExitCode::SUCCESS);
    }
    if !is_bootstrapped(settings) {
        print_line("Database not bootstrapped, nothing to reset");
        return Ok(ExitCode::FAILURE);
    }
    // opening the store first ensures that no node is using it
    let store = as_owner(&settings.prefix, || Ok(Embedded::open(&settings.prefix)?))?;
    print_line(&format!("Resetting database ({})...", store.name()));
    std::fs::remove_file(store.path())?;
    print_line("Database successfully reset");
    Ok(ExitCode::SUCCESS)
}
