//! Finds the route of a request. Does no I/O.

pub mod ambiguous_paths;
pub mod comparison;
mod condition;
mod entry;
pub mod expressions;
mod index;
pub mod normal_form;
pub mod overlap;
pub mod pattern;
pub mod precedence;
mod route_list;
pub mod shortlist;
mod streams;
pub mod upstream_path;

use std::sync::Arc;

use ahash::AHashMap;
use troop_model::Route;
pub use troop_model::RouterInput;
use troop_model::captures::Captures;
use troop_model::listen::Transport;

pub use upstream_path::{PathHandling, upstream_path, with_slash_after};

/// The syntax and precedence of routes (`router_flavor`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RouterFlavor {
    Traditional,
    #[default]
    TraditionalCompatible,
    Expressions,
}

impl RouterFlavor {
    /// The feature by which the schema of routes knows this flavor.
    pub fn feature(self) -> Option<&'static str> {
        match self {
            Self::Traditional => Some(troop_model::TRADITIONAL),
            Self::TraditionalCompatible => None,
            Self::Expressions => Some(troop_model::EXPRESSIONS),
        }
    }
}

impl std::str::FromStr for RouterFlavor {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        match name {
            "traditional" => Ok(Self::Traditional),
            "traditional_compatible" => Ok(Self::TraditionalCompatible),
            "expressions" => Ok(Self::Expressions),
            _ => Err(()),
        }
    }
}

/// A matching route.
#[derive(Debug)]
pub struct RouteMatch {
    /// Number of the route.
    pub route_index: usize,
    /// Length of the part of the path that the route's path matched, for `strip_path`.
    pub prefix: Option<usize>,
    pub captures: Captures,
}

/// The routes of one configuration. Cheap to clone.
#[derive(Clone, Default)]
pub struct Router {
    flavor: RouterFlavor,
    expressions: expressions::Expressions,
    traditional: index::RouteIndex,
    /// By transport.
    streams: [Arc<streams::StreamRouter>; 3],
}

/// Builds routers. The cost is proportional to the changes since the last one.
pub struct RouterBuilder {
    flavor: RouterFlavor,
    expressions: expressions::ExpressionsBuilder,
    traditional: index::RouteIndex,
    streams: [streams::StreamRouterBuilder; 3],
    /// The indexed entries of each route.
    entries: AHashMap<usize, Box<[Arc<entry::IndexedRoute>]>>,
    /// Changes of the index for the next router.
    added: Vec<Arc<entry::IndexedRoute>>,
    removed: Vec<Arc<entry::IndexedRoute>>,
}

impl RouterBuilder {
    pub fn new(flavor: RouterFlavor) -> Self {
        Self {
            flavor,
            expressions: expressions::ExpressionsBuilder::default(),
            traditional: index::RouteIndex::default(),
            streams: Transport::ALL.map(streams::StreamRouterBuilder::new),
            entries: AHashMap::new(),
            added: Vec::new(),
            removed: Vec::new(),
        }
    }

    /// Sets or removes the route with this number, which the caller assigns.
    pub fn set(&mut self, route_index: usize, route: Option<&Route>) {
        for streams in &mut self.streams {
            streams.set(route_index, route);
        }
        self.removed
            .extend(self.entries.remove(&route_index).unwrap_or_default());
        self.expressions.remove(route_index);
        let Some(route) = route.filter(|route| route.is_http()) else {
            return;
        };
        match &route.expression {
            // in every flavor: without its expression, the route would match all requests
            Some(expression) => {
                if let Err(error) = self.expressions.insert(route_index, route, expression) {
                    tracing::error!(route = %route.id, %error, "route ignored: invalid expression");
                }
            }
            _ => {
                let mut entries = Vec::new();
                entry::expand(route_index, route, self.flavor, &mut entries);
                let entries: Box<[_]> = entries.into_iter().map(Arc::new).collect();
                self.added.extend_from_slice(&entries);
                self.entries.insert(route_index, entries);
            }
        }
    }

    /// Builds the router for the current routes.
    pub fn router(&mut self) -> Router {
        self.traditional.edit(
            &std::mem::take(&mut self.added),
            &std::mem::take(&mut self.removed),
        );
        Router {
            flavor: self.flavor,
            expressions: self.expressions.made(),
            traditional: self.traditional.clone(),
            streams: self
                .streams
                .each_mut()
                .map(streams::StreamRouterBuilder::router),
        }
    }
}

impl Router {
    pub fn flavor(&self) -> RouterFlavor {
        self.flavor
    }

    /// Finds the route of a request. Expression routes have precedence over others.
    pub fn find(&self, query: &RouterInput<'_>) -> Option<RouteMatch> {
        self.expressions
            .find(query)
            .or_else(|| self.traditional.find(query))
    }

    /// Finds the number of a session's route. The scheme is the name of its [`Transport`].
    pub fn find_stream(&self, query: &RouterInput<'_>) -> Option<usize> {
        self.streams[Transport::of(query.scheme)? as usize].find(query)
    }
}

#[cfg(test)]
mod tests;
