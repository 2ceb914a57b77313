//! Routes with the same conditions that share their requests, because a plugin of one of them takes
//! only some.

use ahash::{AHashMap, AHashSet};
use troop_model::Route;
use troop_plugin::registry::plugin;
use troop_plugin::{Exchange, Instance};
use uuid::Uuid;

use crate::plan::InstancesByScope;
use crate::route_table::RouteTable;

#[derive(Default)]
pub struct SharedRoutes {
    /// The routes that share requests, by the indexes of both.
    pairs: AHashMap<usize, SharedRoute>,
    /// For each route whose plugin is disabled, the one that gets its requests.
    replacements: AHashMap<usize, usize>,
    /// The IDs of the plugins in `pairs`.
    plugins: AHashSet<Uuid>,
}

#[derive(Clone)]
struct SharedRoute {
    /// The plugin that selects requests, and the index of its route.
    plugin: Instance,
    route: usize,
    /// The route for all other requests.
    other: usize,
}

impl SharedRoutes {
    /// `disabled` has the routes that disabled plugins would share, by the IDs of the plugins.
    pub fn new(
        plugins: &AHashMap<&'static str, InstancesByScope>,
        disabled: &AHashMap<Uuid, Uuid>,
        indexes: &AHashMap<Uuid, usize>,
        routes: &RouteTable,
    ) -> Self {
        let disabled: AHashSet<usize> = disabled
            .values()
            .filter_map(|id| indexes.get(id).copied())
            .collect();
        let sharing = plugins
            .iter()
            .filter(|(name, _)| plugin(name).is_some_and(|kind| kind.shares_route.is_some()));
        let mut sharing: Vec<_> = sharing
            .flat_map(|(_, instances)| instances.of_routes())
            .filter_map(|(id, instance)| Some((*indexes.get(&id)?, instance)))
            .collect();
        sharing.sort_by_key(|(index, _)| {
            let route = &routes.source(*index)?.route;
            Some((route.created_at, route.id))
        });
        let enabled: AHashSet<usize> = sharing.iter().map(|(index, _)| *index).collect();
        let equal = equal_routes(routes, &enabled, &disabled);
        let mut shared = Self::default();
        for &index in &disabled {
            if let Some(&other) = equal.get(&index)
                && !disabled.contains(&other)
            {
                shared.replacements.insert(index, other);
            }
        }
        for &(index, instance) in &sharing {
            if let Some(&other) = equal.get(&index) {
                // of several plugins for the same requests, that of the oldest route decides
                let first = shared.pairs.entry(other).or_insert(SharedRoute {
                    plugin: instance.clone(),
                    route: index,
                    other,
                });
                let first = first.clone();
                shared.pairs.insert(index, first);
            }
        }
        shared.plugins = shared.pairs.values().map(|pair| pair.plugin.id).collect();
        shared
    }

    pub fn has_plugin(&self, id: Uuid) -> bool {
        self.plugins.contains(&id)
    }

    /// The index of the route for a request, if the router has selected this one.
    pub fn select(&self, found: usize, x: &Exchange) -> usize {
        if self.pairs.is_empty() && self.replacements.is_empty() {
            return found;
        }
        let found = self.replacements.get(&found).copied().unwrap_or(found);
        let Some(shared) = self.pairs.get(&found) else {
            return found;
        };
        match shared.plugin.takes_request(x) {
            Some(true) => shared.route,
            Some(false) => shared.other,
            None => found,
        }
    }

    /// Why the route with this index doesn't get a request that the one with the index `selected`
    /// gets, if a plugin has decided between them.
    pub fn reason(&self, index: usize, selected: usize, x: &Exchange) -> Option<&'static str> {
        if self.replacements.contains_key(&index) && self.select(index, x) == selected {
            return Some("its canary is disabled");
        }
        let shared = self.pairs.get(&selected)?;
        shared.plugin.takes_request(x)?;
        if index == shared.route {
            Some("this request is outside its canary's share")
        } else {
            (index == shared.other).then_some("this request is within the canary's share")
        }
    }
}

/// For the routes with an enabled or disabled plugin, the other route with the same conditions that
/// the router would select. Those with such plugins come last. Routes are given as their indexes.
fn equal_routes(
    routes: &RouteTable,
    enabled: &AHashSet<usize>,
    disabled: &AHashSet<usize>,
) -> AHashMap<usize, usize> {
    let mut equal = AHashMap::new();
    let wanted = enabled.iter().chain(disabled.iter());
    let mut groups: AHashMap<_, Vec<(usize, &Route)>> = wanted
        .filter_map(|index| routes.source(*index))
        .map(|entry| (entry.route.conditions(), Vec::new()))
        .collect();
    if groups.is_empty() {
        return equal;
    }
    for (index, entry) in routes.sources() {
        if let Some(group) = groups.get_mut(&entry.route.conditions()) {
            group.push((index, &*entry.route));
        }
    }
    for group in groups.values_mut() {
        group.sort_by_key(|(index, route)| {
            let rank = (disabled.contains(index), enabled.contains(index));
            (rank, route.created_at, route.id)
        });
        if let [(first, _), (second, _), ..] = group[..] {
            equal.insert(first, second);
            equal.extend(group[1..].iter().map(|(index, _)| (*index, first)));
        }
    }
    equal
}
