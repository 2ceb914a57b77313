//! Tells a plugin whether it runs in its early turn or in its usual one.

use uuid::Uuid;

use crate::{Exchange, RequestState};

/// Marks the turn that a plugin gets with
/// [`PluginProperties::rejecting_early`](crate::PluginProperties::rejecting_early). Transformers
/// may still change the request after it.
pub struct EarlyTurn;

impl EarlyTurn {
    /// The gateway calls this before the early turn of the plugin with this ID.
    pub fn begin(x: &mut Exchange, plugin: Uuid) {
        RequestState::new(plugin).set(x, Self);
    }

    /// Whether the plugin with this ID is in its early turn. That is only true for the first call.
    pub fn take(x: &mut Exchange, plugin: Uuid) -> bool {
        RequestState::<Self>::new(plugin).take(x).is_some()
    }
}
