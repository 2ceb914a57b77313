//! Replaces the program of a running node.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};
use troop_node::upgrade::{DEFAULT_TIMEOUT, Predecessor};
use troop_settings::Settings;

use super::args::{NodeLocation, StartOptions};
use super::check::configuration_problems;
use super::{
    CommandResult, Program, api, fail, migrations, print_line, process, running_settings, sources,
};

#[derive(Clone, Debug, clap::Args)]
pub struct UpgradeArguments {
    #[command(flatten)]
    location: NodeLocation,
    /// The binary that the node runs from now on. By default, the one that runs this command.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// How long the new binary may take to check the configuration, and then to start.
    #[arg(short, long, value_name = "SECONDS", default_value_t = DEFAULT_TIMEOUT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
}

/// Asks the running node to hand itself over, and waits for the result.
pub fn run(arguments: &UpgradeArguments, name: Program) -> CommandResult {
    let settings = &running_settings(&arguments.location)?;
    process::must_respond(settings, name)?;

    // The node has another working directory than this command.
    let program = match &arguments.program {
        Some(program) => std::path::absolute(program)?,
        None => std::env::current_exe()?,
    };
    let conf = arguments.location.conf.as_ref();
    let conf = conf.map(std::path::absolute).transpose()?;
    let body = json!({
        "program": serde_json::to_value(program)?,
        "conf": serde_json::to_value(conf)?,
        "timeout": arguments.timeout,
    });

    // The node limits each of its steps. With a return to its own program, there are six.
    let max_wait = 6 * Duration::from_secs(arguments.timeout.max(DEFAULT_TIMEOUT).into());
    let response = api::call_within(settings, "POST", "/upgrade", &body.to_string(), max_wait)?;
    let outcome: Value = serde_json::from_str(&response.body).unwrap_or_default();

    match (response.status, outcome["version"].as_str()) {
        (200, Some(version)) => {
            print_line(&format!("{} upgraded to {version}", name.title));
            Ok(ExitCode::SUCCESS)
        }
        _ => {
            let reason = outcome["message"].as_str().unwrap_or(&response.body);
            fail(format!("{} was not upgraded: {reason}", name.title))
        }
    }
}

/// Runs the command with which a node starts its successor.
pub fn take_over(name: Program) -> CommandResult {
    let sources = sources(&NodeLocation::default());
    Predecessor::connect()?.succeed(sources, |predecessor, settings| {
        check(predecessor, settings, name).map_err(|error| error.to_string())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Fails if this program couldn't start, or couldn't use the whole configuration.
fn check(predecessor: &Predecessor, settings: &Settings, name: Program) -> anyhow::Result<()> {
    process::check_start(settings, settings, |listen| predecessor.provides(listen))?;
    migrations::postgres::check_restart(settings, &StartOptions::default(), name)?;

    let errors = configuration_problems(settings).errors;
    match errors.is_empty() {
        true => Ok(()),
        false => fail(errors.join("\n")),
    }
}
