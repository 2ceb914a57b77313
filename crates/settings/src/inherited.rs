//! The settings that a process passes to its successor in an upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Overrides, Settings, SettingsError, Sources, check};

/// What the successor needs besides its environment. It can contain secrets.
#[derive(Clone, Deserialize, Serialize)]
pub struct InheritedSettings {
    file: Option<PathBuf>,
    overrides: Overrides,
    reloaded: Overrides,
    /// If these are set, the successor doesn't read the file until it is reloaded.
    fixed: Option<FixedValues>,
}

#[derive(Clone, Deserialize, Serialize)]
struct FixedValues {
    values: BTreeMap<String, String>,
    explicit: BTreeSet<String>,
}

impl InheritedSettings {
    /// Has the successor read the settings again, optionally from another `file`.
    pub fn to_read_again(current: &Settings, file: Option<PathBuf>) -> Self {
        let sources = current.sources.clone();
        Self {
            file: file.or(sources.file),
            overrides: sources.overrides,
            reloaded: sources.reloaded,
            fixed: None,
        }
    }

    /// Gives the successor the values that are in effect, whatever the file says by now. A setting
    /// that a reload can't change has its value from `started`.
    pub fn in_effect(current: &Settings, started: &Settings) -> Self {
        let (mut values, mut explicit) = (current.texts.clone(), current.explicit.clone());
        for name in current.waiting_for_a_restart(started) {
            match started.texts.get(name) {
                Some(value) => values.insert(name.to_owned(), value.clone()),
                None => values.remove(name),
            };
            explicit.remove(name);
            explicit.extend(started.explicit.get(name).cloned());
        }

        Self {
            fixed: Some(FixedValues { values, explicit }),
            ..Self::to_read_again(current, None)
        }
    }

    /// The settings of the successor. `of_process` has its environment.
    pub fn load(self, of_process: Sources) -> Result<Settings, SettingsError> {
        let sources = Sources {
            file: self.file,
            overrides: self.overrides,
            reloaded: self.reloaded,
            ..of_process
        };
        let Some(fixed) = self.fixed else {
            return Settings::load(&sources);
        };

        let mut errors = Vec::new();
        let mut texts = Sources::default().texts(&mut errors);
        (texts.values, texts.explicit) = (fixed.values, fixed.explicit);
        let settings = Settings::located(texts, &sources, &mut errors);
        check::all(&settings, &mut errors);

        match errors.is_empty() {
            true => Ok(settings),
            false => Err(SettingsError(errors)),
        }
    }
}
