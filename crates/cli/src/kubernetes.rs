//! `kubernetes check`: says what manifests would serve, without a cluster.

use std::process::ExitCode;

use troop_kubernetes::{CheckOptions, check};

use super::args::NodeLocation;
use super::config::all_schemas;
use super::{CommandResult, print_exact, print_line, running_settings};

#[derive(Debug, clap::Subcommand)]
pub enum KubernetesCommand {
    /// Say what manifests would serve and what would be refused. Fails if anything is refused.
    Check {
        #[command(flatten)]
        options: CheckOptions,
        #[command(flatten)]
        location: NodeLocation,
    },
}

pub fn run(KubernetesCommand::Check { options, location }: &KubernetesCommand) -> CommandResult {
    let report = check(options, all_schemas(&running_settings(location)?))?;
    match options.json {
        true => print_exact(&format!("{:#}", report.json())),
        false => report.lines().iter().for_each(|line| print_line(line)),
    }
    Ok(ExitCode::from(u8::from(report.has_failed())))
}
