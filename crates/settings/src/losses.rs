//! Parts of a Kong installation that Troop can't carry over. A node doesn't start with such a loss
//! unless the setting `accept_losses` names it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use super::nginx::{self, NginxBlock};
use super::{Settings, enterprise};

/// Something that Kong did and that Troop wouldn't do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    /// The name that accepts the loss, such as `workspace:team`. It has no comma and no space.
    pub name: String,
    /// What would be lost and where it was found, as a sentence without a full stop.
    pub description: String,
}

impl fmt::Display for Loss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, description } = self;
        write!(
            formatter,
            "{description}; to go on without it, add {name} to accept_losses"
        )
    }
}

impl Settings {
    /// Whether the operator has agreed to run without what `loss` describes.
    pub fn accepts(&self, loss: &Loss) -> bool {
        self.accept_losses.contains(&loss.name)
    }
}

/// The name of a loss, such as `lua:/opt/kong/init.lua`. Characters that `accept_losses` can't
/// contain are encoded as in URLs.
pub fn loss_name(kind: &str, subject: &str) -> String {
    let mut name = format!("{kind}:");
    for character in subject.chars() {
        match character {
            '\0'..=' ' | ',' | '#' | '%' => name += &format!("%{:02X}", u32::from(character)),
            _ => name.push(character),
        }
    }
    name
}

/// What Troop does with the files and settings of a Kong installation.
#[derive(Default)]
pub struct LossReport {
    /// All losses, whether they are accepted or not.
    pub losses: Vec<Loss>,
    /// Warnings about harmless directives in files.
    pub warnings: Vec<String>,
    /// The variables that `set` directives give a constant, by their names in lower case. The
    /// values may be secrets.
    pub variables: BTreeMap<String, String>,
}

impl LossReport {
    /// A message for each loss that isn't accepted.
    pub fn errors(&self, settings: &Settings) -> Vec<String> {
        let refused = self.losses.iter().filter(|loss| !settings.accepts(loss));
        refused.map(Loss::to_string).collect()
    }

    /// The warnings, and one for each accepted loss.
    pub fn all_warnings(&self, settings: &Settings) -> Vec<String> {
        let accepted = self.losses.iter().filter(|loss| settings.accepts(loss));
        let accepted = accepted.map(|loss| format!("{}; this loss is accepted", loss.description));
        accepted.chain(self.warnings.iter().cloned()).collect()
    }
}

/// The losses in the settings, in the nginx files that they name, and in `templates`, which are the
/// user's copies of the modules in `kong/templates/`.
pub fn in_settings(settings: &Settings, templates: &[(PathBuf, NginxBlock)]) -> LossReport {
    let mut report = nginx::read(settings, templates);
    report.losses.extend(enterprise::losses(settings));

    // Several blocks may include the same file.
    report.losses.sort();
    report.losses.dedup();
    report
}
