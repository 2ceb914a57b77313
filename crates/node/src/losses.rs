//! What a node would lose of a Kong installation's files and settings. A node neither starts nor
//! reloads with a loss that the operator hasn't accepted.

use std::path::Path;

use troop_lua::kong_files::{self, KongPart};
use troop_plugin::registry;
use troop_settings::losses::{self, Loss, LossReport, loss_name};
use troop_settings::{Settings, nginx};

use crate::{StartError, enabled_plugins};

/// Reads the files that Kong would use with these settings, and changes nothing.
pub fn find(settings: &Settings) -> LossReport {
    let enabled = enabled_plugins(settings).into_iter();
    let included = enabled.filter_map(|plugin| registry::included(plugin.name));
    let plugins = Vec::from_iter(included.map(|plugin| plugin.name));

    // Only a template for nginx can be read, to tell which of its lines are lost.
    let (mut templates, mut lost_files) = (Vec::new(), Vec::new());
    for (path, part) in kong_files::changed(&settings.lua_package_path, &plugins) {
        match nginx::block_of_module(&path).filter(|_| part == KongPart::Template) {
            Some(block) => templates.push((path, block)),
            None => lost_files.push(lost_file(&path, part)),
        }
    }

    let mut report = losses::in_settings(settings, &templates);
    report.losses.extend(lost_files);
    report
}

fn lost_file(path: &Path, part: KongPart) -> Loss {
    let why = match part {
        KongPart::Plugin(name) => {
            let fix = match registry::OPEN_SOURCE.contains(&name) {
                true => "give it another name",
                false => "add its name to the setting plugins",
            };
            format!("Troop runs its own '{name}' instead of this file (to use yours, {fix})")
        }
        KongPart::Template | KongPart::Core => {
            "this file replaces a part of Kong, and Troop doesn't run it".to_owned()
        }
        KongPart::Installation => {
            "this is an installation of Kong without LuaRocks' checksums, so Troop can't tell \
             whether you have changed it"
                .to_owned()
        }
    };

    let path = path.display().to_string();
    Loss {
        name: loss_name("lua", &path),
        description: format!("{path}: {why}"),
    }
}

/// Like [`find`], but fails with all losses that `accept_losses` doesn't name.
pub fn require_accepted(settings: &Settings) -> Result<LossReport, StartError> {
    let report = find(settings);
    let errors = report.errors(settings);
    match errors.is_empty() {
        true => Ok(report),
        false => Err(StartError::Settings(errors.join("\n"))),
    }
}

/// Gives Lua code the variables of `set` directives, and logs what the node runs without.
pub(crate) fn apply(report: &LossReport) {
    troop_lua::set_variables(&report.variables);
    for Loss { name, description } in &report.losses {
        tracing::warn!(name, description, "running with an accepted loss");
    }
    for problem in &report.warnings {
        tracing::warn!(%problem, "an nginx directive is ignored");
    }
}
