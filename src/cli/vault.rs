//! Reads secrets from vaults.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::args::{NodeLocation, VaultCommand};
use super::{CommandResult, api, fail, print_line, running_settings, sources};
use crate::catalog::vault::{VaultError, Vaults, hide_variables, process_variable, set_env_prefix};
use crate::settings::Settings;

pub fn run(command: &VaultCommand) -> CommandResult {
    let VaultCommand::Get {
        reference,
        location,
    } = command;
    let Some(reference) = reference else {
        return fail("the 'get' command needs a <reference> argument");
    };
    let reference = if reference.starts_with('{') {
        reference.clone()
    } else {
        format!("{{vault://{reference}}}")
    };
    // the same variables as on the node
    if let Ok((settings, _)) = Settings::of_running_node(&sources(location)) {
        hide_variables(settings.secret_variables());
        set_env_prefix(&settings.vault_env_prefix);
    }
    let value = match Vaults::new(&process_variable).resolve(&reference) {
        // it may be configured on the node
        Err(VaultError::NoVault(name)) => ask_node(&reference, location, name)?,
        value => value?,
    };
    print_line(&value);
    Ok(ExitCode::SUCCESS)
}

/// Asks the node that runs in the data directory.
fn ask_node(reference: &str, location: &NodeLocation, name: String) -> anyhow::Result<String> {
    let settings = running_settings(location)?;
    let body = json!({"reference": reference}).to_string();
    let Ok(response) = api::call(&settings, "POST", "/secret", &body) else {
        return Err(VaultError::NoVault(name).into());
    };
    let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
    match body["value"].as_str() {
        Some(value) => Ok(value.to_owned()),
        None => fail(body["message"].as_str().unwrap_or("the node can't read it")),
    }
}
