//! Kong's commands for database migrations. The embedded store needs none.

pub mod postgres;

use std::io::IsTerminal;
use std::process::ExitCode;

use troop_settings::Settings;
use troop_settings::value::Database;
use troop_store::{EmbeddedStore, Store};

use super::args::{MigrationOptions, MigrationsCommand};
use super::privileges::as_owner;
use super::{CommandResult, Program, advice, fail, print_error, print_lines, settings};
use troop_node as node;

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

impl MigrationOptions {
    /// Prints a line, unless `--quiet` is given.
    fn print(&self, text: &str) {
        if !self.quiet {
            print_lines(text);
        }
    }
}

pub fn run(command: &MigrationsCommand, name: Program) -> CommandResult {
    let options = command.options();
    if let Some(word) = options.further.first().filter(|word| *word != "&&") {
        return fail(format!(
            "unexpected argument '{word}'; set the settings file with -c, and the data directory \
             with -p"
        ));
    }
    let settings = settings(&options.location)?;
    if matches!(command, MigrationsCommand::Bootstrap(_)) && settings.password.is_some() {
        print_error(
            "warning: bootstrap doesn't create the user kong_admin; to create it and require \
             tokens, also set password (KONG_PASSWORD) when you start the node",
        );
    }
    match settings.database {
        Database::Embedded if node::check::lacks_postgres_settings(&settings) => fail(format!(
            "the node in {} has used PostgreSQL, but 'database' is not set; run this command with \
             the node's settings and variables (with systemd: /etc/kong/environment), or set \
             database = embedded",
            settings.prefix.display()
        )),
        Database::Embedded => run_embedded(command, &settings, name),
        Database::Postgres => {
            let target = format!(
                "the PostgreSQL database '{}' at {}:{}",
                settings.pg_database, settings.pg_host, settings.pg_port
            );
            postgres::run(command, settings, name, || confirm(options.yes, &target))
        }
        Database::Off => fail("migrations require database = embedded or postgres; it is off"),
    }
}

fn run_embedded(command: &MigrationsCommand, settings: &Settings, name: Program) -> CommandResult {
    let (options, exists) = (command.options(), EmbeddedStore::exists(&settings.prefix));
    let prefix = settings.prefix.display();
    match command {
        MigrationsCommand::Bootstrap(_) if exists && !options.force => {
            options.print("Database already bootstrapped");
        }
        MigrationsCommand::Bootstrap(_) => {
            if exists {
                reset(settings, options)?;
            }
            options.print("Bootstrapping database...");
            as_owner(&settings.prefix, || {
                Ok(EmbeddedStore::open(&settings.prefix)?)
            })?;
            options.print("Database is up-to-date");
        }
        // no error, as scripts call these before the first start
        MigrationsCommand::Up(_) | MigrationsCommand::Finish(_) if !exists => {
            options.print(&format!(
                "There is no database in {prefix} yet, so there is nothing to migrate"
            ));
        }
        MigrationsCommand::Up(_) => options.print("Database is already up-to-date"),
        MigrationsCommand::Finish(_) => options.print("No pending migrations to finish"),
        MigrationsCommand::List(_) if !exists => {
            let bootstrap = advice::command(name, "migrations bootstrap", settings);
            options.print(&format!("Database needs bootstrapping; run {bootstrap}"));
            return Ok(ExitCode::from(3));
        }
        MigrationsCommand::List(_) => options.print("Executed migrations:\ncore: embedded"),
        MigrationsCommand::Status(_) => print_lines(&status(exists)),
        MigrationsCommand::Reset(_) => {
            if !confirm(options.yes, &format!("the store in {prefix}"))? {
                return Ok(ExitCode::SUCCESS);
            }
            if !exists {
                options.print("Database not bootstrapped, nothing to reset");
                return Ok(ExitCode::FAILURE);
            }
            reset(settings, options)?;
        }
    }
    Ok(ExitCode::SUCCESS)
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

/// Asks whether to delete the configuration in `target`, unless `yes` is true.
fn confirm(yes: bool, target: &str) -> anyhow::Result<bool> {
    if yes {
        return Ok(true);
    }
    if !std::io::stdin().is_terminal() {
        return fail("not a tty: invoke 'reset' non-interactively with the --yes flag");
    }
    print_error(&format!(
        "This deletes the whole configuration in {target}, and the users of the Admin API.\n\
         Are you sure? This operation is irreversible. [y/N] "
    ));
    super::is_confirmed()
}

fn reset(settings: &Settings, options: &MigrationOptions) -> anyhow::Result<()> {
    // opening the store first ensures that no node is using it
    let store = as_owner(&settings.prefix, || {
        Ok(EmbeddedStore::open(&settings.prefix)?)
    })?;
    options.print(&format!("Resetting database ({})...", store.name()));
    std::fs::remove_file(store.path())?;
    options.print("Database successfully reset");
    Ok(())
}
