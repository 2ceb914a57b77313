//! Adds your plugins to the program.

pub use troop_plugin::registry::add;
