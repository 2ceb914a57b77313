//! Routes with the same conditions that divide their requests by weight.
//!
//! Each of them keeps its own service and plugins. A route takes part with the tag
//! `troop:weight=N`. The tag `troop:split=NAME` keeps splits apart whose conditions are the same.

use std::sync::Arc;

use ahash::{AHashMap, RandomState};
use troop_model::Route;
use troop_plugin::Exchange;

use crate::shared_route::conditions;

/// The start of the tag that gives a route its weight.
pub const WEIGHT_TAG: &str = "troop:weight=";
/// The start of the tag that names the split which a weighted route belongs to.
pub const SPLIT_TAG: &str = "troop:split=";

/// The split of each weighted route, by the route's index.
#[derive(Default)]
pub(crate) struct WeightedRoutes(AHashMap<usize, Arc<Split>>);

/// The indexes of routes, each with the sum of its weight and the weights before it.
struct Split(Vec<(usize, u64)>);

impl WeightedRoutes {
    /// The index of the route for a request or session, if the router has selected this one.
    #[inline]
    pub fn select(&self, found: usize, x: &Exchange) -> usize {
        if self.0.is_empty() {
            return found;
        }
        let split = self.0.get(&found);
        split.and_then(|split| split.select(x)).unwrap_or(found)
    }

    /// Why the route with this index doesn't get a request, if a weight has decided that.
    pub fn reason(&self, index: usize, selected: usize) -> Option<&'static str> {
        Arc::ptr_eq(self.0.get(&index)?, self.0.get(&selected)?)
            .then_some("shares these requests by weight, and this one went to another route")
    }
}

impl Split {
    /// Draws a route. The request's ID is the source of randomness, because a request can be routed
    /// more than once and must get the same route. `None` if all weights are 0.
    fn select(&self, x: &Exchange) -> Option<usize> {
        const HASHER: RandomState = RandomState::with_seeds(1, 2, 3, 4);

        let (_, total) = self.0.last()?;
        let drawn = HASHER.hash_one(x.request_id.0).checked_rem(*total)?;
        let (index, _) = self.0.iter().find(|(_, sum)| drawn < *sum)?;
        Some(*index)
    }
}

/// Follows the changes of routes. Routes without a weight cost nothing here.
#[derive(Default)]
pub(crate) struct WeightedRoutesBuilder {
    /// A hash that identifies the split, and the weight, by the route's index.
    members: AHashMap<usize, (u64, u32)>,
    /// It is seeded at random, so that nobody can construct a route that joins another split.
    hasher: RandomState,
    /// `None` if a member has changed since it was built.
    built: Option<Arc<WeightedRoutes>>,
}

impl WeightedRoutesBuilder {
    /// Sets or removes the route with this index.
    pub fn set(&mut self, index: usize, route: Option<&Route>) {
        let member = route.and_then(|route| self.membership(route));
        let before = match member {
            Some(member) => self.members.insert(index, member),
            None => self.members.remove(&index),
        };
        if before != member {
            self.built = None;
        }
    }

    fn membership(&self, route: &Route) -> Option<(u64, u32)> {
        let weight = tag_value(route, WEIGHT_TAG)?.parse().unwrap_or_else(|_| {
            tracing::warn!(route = %route.id, "the weight in a tag is not a number; using 0");
            0
        });

        let addresses = format!("{:?} {:?}", route.sources, route.destinations);
        let split = (conditions(route), addresses, tag_value(route, SPLIT_TAG));
        Some((self.hasher.hash_one(split), weight))
    }

    pub fn build(&mut self) -> Arc<WeightedRoutes> {
        if let Some(built) = &self.built {
            return Arc::clone(built);
        }

        let mut splits: AHashMap<u64, Vec<(usize, u64)>> = AHashMap::new();
        for (index, (split, weight)) in &self.members {
            let routes = splits.entry(*split).or_default();
            let sum_before = routes.last().map_or(0, |(_, sum)| *sum);
            routes.push((*index, sum_before + u64::from(*weight)));
        }

        let mut by_route = AHashMap::with_capacity(self.members.len());
        for routes in splits.into_values() {
            let split = Arc::new(Split(routes));
            for (index, _) in &split.0 {
                by_route.insert(*index, Arc::clone(&split));
            }
        }
        Arc::clone(self.built.insert(Arc::new(WeightedRoutes(by_route))))
    }
}

/// Whether a route takes part in a split.
pub fn has_weight(route: &Route) -> bool {
    tag_value(route, WEIGHT_TAG).is_some()
}

fn tag_value<'r>(route: &'r Route, start: &str) -> Option<&'r str> {
    let mut tags = route.tags.iter().flat_map(|tags| tags.iter());
    tags.find_map(|tag| tag.strip_prefix(start))
}
