//! Plugins that treat clients differently than people expect: browsers whose preflight requests
//! find no route.

use troop_model::Route;

use super::{FindingLevel, Linter};

impl Linter<'_> {
    pub(super) fn unrouted_preflights(&mut self) {
        let (mut accepting, mut rejecting): (Vec<&Route>, Vec<&Route>) = (Vec::new(), Vec::new());
        for group in &self.groups {
            let mut running = group.plugins.descriptors();
            if !running.any(|(_, plugin)| plugin.serves_preflights) {
                continue;
            }
            for entry in &group.routes {
                if accepts_preflights(&entry.route) {
                    accepting.push(&entry.route);
                } else {
                    rejecting.push(&entry.route);
                }
            }
        }
        rejecting.retain(|route| !accepting.iter().any(|other| may_cover(other, route)));
        let ids: Vec<_> = rejecting.iter().map(|route| route.id).collect();

        let snapshot = self.snapshot;
        for row in ids
            .iter()
            .filter_map(|id| snapshot.catalog.get("routes", id))
        {
            self.add(
                (FindingLevel::Warning, "unrouted-preflight"),
                row,
                [
                    "has a plugin for CORS, but doesn't match the method OPTIONS",
                    "browsers first send a preflight request, which the plugin never gets",
                    "add OPTIONS to its methods",
                ],
            );
        }
    }
}

/// The methods in an expression aren't known, so such a route counts as accepting them.
fn accepts_preflights(route: &Route) -> bool {
    let methods = route.methods.as_ref();
    methods.is_none_or(|own| own.is_empty() || own.iter().any(|name| &**name == "OPTIONS"))
}

/// Whether `other` may match all paths of `route`. Any regular expression may.
fn may_cover(other: &Route, route: &Route) -> bool {
    let prefixes = other.paths.as_deref().unwrap_or_default();
    let mut paths = route.paths.iter().flatten();
    prefixes.is_empty()
        || paths.all(|path| {
            let path = path.trim_start_matches(['~', '^']);
            let mut prefixes = prefixes.iter();
            prefixes.any(|prefix| prefix.starts_with('~') || path.starts_with(prefix.as_str()))
        })
}
