//! Starts a node without the command line.

pub use troop_node::*;
use troop_settings::Settings;

/// Runs a node until it is stopped. `started` is called when it is ready for requests.
pub fn run(settings: Settings, started: impl FnOnce() + 'static) -> Result<(), StartError> {
    troop_node::commit::set(troop_commit::commit());
    troop_node::run(settings, started)
}
