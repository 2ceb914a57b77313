//! `check`: finds what would keep a node from starting, or from using its configuration.

use std::process::ExitCode;

use serde_json::json;
use troop_node as node;
use troop_node::check::configuration::ConfigurationProblems;
use troop_settings::Settings;

use super::args::NodeLocation;
use super::connection::NodeConnection;
use super::output::{print_error, print_json, print_line};
use super::{CommandResult, changed_defaults, process, running_rows, settings_with_errors};

pub fn run(location: &NodeLocation, is_json: bool) -> CommandResult {
    let (settings, mut errors) = settings_with_errors(location)?;
    errors.add(settings.overridden_errors());

    // Whether an address is in use at the moment doesn't depend on the configuration.
    let keys = process::keys_in_use(&settings);
    errors.add(node::check::problems(&settings, |_| true, keys));

    let mut warnings = settings.warnings();
    warnings.extend(member_warnings(&settings));
    let mut notices = Vec::new();
    if errors.0.is_empty() {
        let found = configuration_problems(&settings);
        errors.0.extend(found.errors);
        warnings.extend(found.warnings);
        if let Some(snapshot) = &found.snapshot {
            notices = changed_defaults::find(&settings, snapshot);
        }
    }
    let missing = node::check::missing_secrets(&settings).into_iter();
    warnings.extend(missing.map(|secret| secret.message));

    // Losses come last, so that they hide no other error, and no error hides them.
    let mut losses = node::losses::find(&settings);
    match node::takeover::losses(&settings) {
        Ok(of_database) => losses.losses.extend(of_database),
        Err(error) => errors.0.push(format!("cannot read Kong's tables: {error}")),
    }
    errors.0.extend(losses.errors(&settings));
    warnings.extend(node::takeover::unused_tables(&settings));
    warnings.extend(node::takeover::going_back::revocation_warning(&settings));

    // A setting that has an error needs no warning as well.
    warnings.retain(|warning| {
        !errors
            .0
            .iter()
            .any(|error| subject(error) == subject(warning))
    });
    warnings.extend(losses.all_warnings(&settings));

    let is_valid = errors.0.is_empty();
    if is_json {
        print_json(&json!({
            "valid": is_valid,
            "errors": errors.0,
            "warnings": warnings,
            "changed_defaults": changed_defaults::to_json(&notices),
        }));
        return Ok(ExitCode::from(u8::from(!is_valid)));
    }

    for warning in &warnings {
        print_error(warning);
    }
    changed_defaults::print(&notices);
    if !is_valid {
        return Err(errors.into());
    }
    print_valid(&settings, warnings.len());
    Ok(ExitCode::SUCCESS)
}

/// The risks that a member has with its settings. A start doesn't repeat them.
fn member_warnings(settings: &Settings) -> Vec<String> {
    let mut warnings = Vec::new();
    if settings.cluster && settings.cluster_allow_merge {
        warnings.push(
            "cluster_allow_merge is on: this node merges for good with any cluster that has its \
             secret or CA; remove the setting once the node has joined",
        );
    }

    warnings.into_iter().map(str::to_owned).collect()
}

/// The setting with whose name a message begins.
fn subject(message: &str) -> Option<&str> {
    message.split([' ', ':']).next()
}

fn print_valid(settings: &Settings, warnings: usize) {
    let valid = match settings.file() {
        Some(file) => format!("configuration at {} is valid", file.display()),
        None => {
            "no configuration file found; the defaults and environment variables are valid".into()
        }
    };
    print_line(&match warnings {
        0 => valid,
        1 => format!("{valid}, with 1 warning"),
        count => format!("{valid}, with {count} warnings"),
    });
}

/// What this program couldn't use of the stored or declared configuration.
pub(super) fn configuration_problems(settings: &Settings) -> ConfigurationProblems {
    node::check::configuration::problems(settings, || {
        let node = NodeConnection::Local(Box::new(settings.clone()));
        let rows = running_rows::exported(&node, false, None, &|_| ());
        let (rows, _) = rows.map_err(|error| format!("cannot read the configuration: {error}"))?;
        Ok(rows)
    })
}
