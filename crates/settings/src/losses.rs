//! Parts of a Kong installation that Troop can't carry over. A node doesn't start with such a loss
//! unless the setting `accept_losses` names it.

use std::fmt;

use super::Settings;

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
