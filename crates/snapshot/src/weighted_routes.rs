//! Routes with the same conditions that divide their requests by weight.
//!
//! Each of them keeps its own service and plugins. A route takes part with the tag
//! `troop:weight=N`. The tag `troop:split=NAME` keeps splits apart whose conditions are the same.

use std::sync::Arc;

use ahash::{AHashMap, RandomState};
use troop_model::Route;
use troop_model::reserved_tags::{SPLIT, WEIGHT, weight_in_thousandths};
use troop_plugin::Exchange;
use troop_routing::router::normal_form::ConditionsKey;

use crate::{RouteEntry, Snapshot};

/// The start of the tag that gives a route its weight.
pub const WEIGHT_TAG: &str = WEIGHT.start;
/// The start of the tag that names the split which a weighted route belongs to.
pub const SPLIT_TAG: &str = SPLIT.start;

/// Identifies a split: its routes have the same key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SplitKey {
    conditions: ConditionsKey,
    name: Option<Box<str>>,
}

impl SplitKey {
    /// Returns `None` if the route has no weight.
    pub fn of(route: &Route) -> Option<Self> {
        has_weight(route).then(|| Self {
            conditions: ConditionsKey::of(route),
            name: SPLIT.values(route.tags.as_ref()).next().map(Box::from),
        })
    }
}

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
    /// The split and the weight, by the route's index.
    members: AHashMap<usize, (SplitKey, u64)>,
    /// `None` if a member has changed since it was built.
    built: Option<Arc<WeightedRoutes>>,
}

impl WeightedRoutesBuilder {
    /// Sets or removes the route with this index.
    pub fn set(&mut self, index: usize, route: Option<&Route>) {
        let member = route.and_then(Self::membership);
        let before = match member.clone() {
            Some(member) => self.members.insert(index, member),
            None => self.members.remove(&index),
        };
        if before != member {
            self.built = None;
        }
    }

    fn membership(route: &Route) -> Option<(SplitKey, u64)> {
        Some((SplitKey::of(route)?, weight_of(route)?))
    }

    pub fn build(&mut self) -> Arc<WeightedRoutes> {
        if let Some(built) = &self.built {
            return Arc::clone(built);
        }

        let mut splits: AHashMap<&SplitKey, Vec<(usize, u64)>> = AHashMap::new();
        for (index, (split, weight)) in &self.members {
            let routes = splits.entry(split).or_default();
            let sum_before = routes.last().map_or(0, |(_, sum)| *sum);
            routes.push((*index, sum_before + weight));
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

/// The weight of a route in thousandths, if it has one.
pub(crate) fn weight_of(route: &Route) -> Option<u64> {
    let weight = WEIGHT.values(route.tags.as_ref()).next();
    weight.map(weight_in_thousandths)
}

/// Whether a route takes part in a split.
pub fn has_weight(route: &Route) -> bool {
    WEIGHT.is_in(route.tags.as_ref())
}

impl Snapshot {
    /// The routes that have a weight, but are the only served route of their split.
    pub fn weights_without_partner(&self) -> impl Iterator<Item = &Arc<RouteEntry>> {
        let splits = self.weighted_routes.0.iter();
        let alone = splits.filter(|(_, split)| split.0.len() == 1);
        alone.filter_map(|(index, _)| self.routes.get(*index))
    }
}
