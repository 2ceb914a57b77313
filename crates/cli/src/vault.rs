//! Reads secrets from vaults.

use std::process::ExitCode;

use serde_json::{Value, json};
use troop_catalog::vault::{
    VaultError, Vaults, hide_variables, process_variable, remote_kind, set_env_prefix,
};
use troop_model::VaultKind;
use troop_settings::Settings;

use super::args::{NodeLocation, VaultCommand};
use super::output::print_json;
use super::{CommandResult, api, fail, print_exact, running_settings, sources};
use troop_node::fetch_secrets;

pub fn run(command: &VaultCommand) -> CommandResult {
    let VaultCommand::Get {
        reference,
        json: is_json,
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
        Err(VaultError::NoVault(name)) => ask_others(&reference, location, name)?,
        value => value?,
    };
    match is_json {
        true => print_json(&json!({"reference": reference, "value": value})),
        false => print_exact(&value),
    }
    Ok(ExitCode::SUCCESS)
}

/// Asks the node that runs in the data directory, then the vaults that settings configure.
fn ask_others(reference: &str, location: &NodeLocation, name: String) -> anyhow::Result<String> {
    let settings = running_settings(location)?;
    let body = json!({"reference": reference}).to_string();
    let entities = match api::call(&settings, "POST", "/secret", &body) {
        Ok(response) => {
            let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
            if let Some(value) = body["value"].as_str() {
                return Ok(value.to_owned());
            }
            let Some(prefixes) = body["vaults"].as_array() else {
                return fail(body["message"].as_str().unwrap_or("the node can't read it"));
            };
            let prefixes: Vec<_> = prefixes.iter().filter_map(Value::as_str).collect();
            match prefixes.is_empty() {
                true => "the node has no others".to_owned(),
                false => format!("the node also has {}", prefixes.join(", ")),
            }
        }
        Err(_) => "others need a running node".to_owned(),
    };
    if remote_kind(reference).is_some() {
        let vaults = settings.vaults_with(&[reference], fetch_secrets);
        return Ok(vaults.resolve(reference)?);
    }
    let kinds = VaultKind::ALL.map(VaultKind::name).join(", ");
    let error = VaultError::NoVault(name);
    fail(format!("{error}: the settings have {kinds}; {entities}"))
}
