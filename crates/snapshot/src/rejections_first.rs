//! Puts rejections before the plugins that respond or call other servers.
//!
//! Kong's priorities let `aws-lambda` call its function before `request-termination` has rejected
//! the request. So a plan departs from them if it has such a plugin, and only as far as needed. On
//! other routes, a rejection still sees the request as the transformers have left it.

use troop_plugin::{Descriptor, Phases, Purpose};

use crate::plan::PlannedPlugin;

/// The plugins with at least this priority find out who the client is, whether it may call the
/// route and how often. No rejection passes them, because it can depend on the consumer.
const LOWEST_GUARD_PRIORITY: i32 = 890;

/// Reorders plugins that are sorted by descending priority.
pub(crate) fn reorder(plugins: &mut Vec<PlannedPlugin>) {
    let Some(first) = plugins.iter().position(|slot| may_act(slot.descriptor)) else {
        return;
    };

    let mut later = Vec::new();
    for slot in plugins.split_off(first) {
        // Authentication can't run twice, as it may remove the credential.
        if authenticates(slot.descriptor) {
            plugins.push(slot);
            continue;
        }

        // The usual turn stays, for configurations that don't reject, and for requests that only
        // meet a condition once another plugin has changed them.
        let comes_late = !later.is_empty();
        if comes_late && slot.descriptor.properties.may_reject_early() {
            plugins.push(slot.early_turn());
        }
        later.push(slot);
    }
    plugins.append(&mut later);
}

/// Whether a plugin may respond or call another server. That is assumed unless it denies it.
fn may_act(plugin: &Descriptor) -> bool {
    plugin.priority < LOWEST_GUARD_PRIORITY
        && plugin.phases.has(Phases::ACCESS)
        && !plugin.properties.is_passive()
        && !authenticates(plugin)
}

fn authenticates(plugin: &Descriptor) -> bool {
    matches!(plugin.purpose, Purpose::Authentication(_))
}
