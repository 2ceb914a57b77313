//! The identity under which a plugin counts. Copies of a plugin on the routes of a split have the
//! same one.

use troop_model::derived_option;
use troop_plugin::Env;
use troop_runtime::services::counter_owners::{CounterOwner, CounterOwners};

/// The IDs to put into the keys of counters, instead of those in `env`.
pub fn counter_owner(env: &Env) -> CounterOwner {
    let shared = CounterOwners::of(&env.services).get(env.id);
    shared.unwrap_or_else(|| CounterOwner::new(env.id, env.route, env.service))
}

/// The namespace to count in. One that was derived from the plugin's ID only stands for that ID,
/// so the owner's takes its place.
pub(super) fn counted_namespace(configured: &str, env: &Env) -> String {
    const POINTER: &str = "/namespace";

    if configured == derived_option(env.id, POINTER) {
        derived_option(counter_owner(env).plugin, POINTER)
    } else {
        configured.to_owned()
    }
}
