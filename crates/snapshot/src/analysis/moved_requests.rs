//! Finds the requests that go to another route of the same server after a change.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;

use troop_catalog::{Catalog, Row};
use troop_model::{Route, Service};
use troop_routing::router::{Router, RouterBuilder, RouterFlavor, RouterInput};
use uuid::Uuid;

use crate::analysis::access_change::is_enabled;
use crate::analysis::access_model::service_of;
use crate::analysis::sample_requests::{COMMON_METHODS, examples};

/// How many sample requests of changed routes are also tried with the paths of the others.
const MAX_MIXED: usize = 16;

/// Pairs of a route before the change, and one that gets some of its requests afterwards. They are
/// found by routing the sample requests of all services with changed routes.
pub(super) fn moved_requests<'a>(
    before: &'a Catalog,
    after: &'a Catalog,
    flavor: RouterFlavor,
) -> Vec<[&'a Arc<Row>; 2]> {
    let [removed, added] = changed_routes(before, after);
    let samples = |route: &Arc<Row>| {
        let route = route.typed();
        route.and_then(|route| examples(&route)).unwrap_or_default()
    };
    let new_samples: Vec<_> = added.iter().copied().flat_map(samples).collect();
    let affected = neighbors(before, &removed, after, &added);
    let present_samples: Vec<_> = affected.into_iter().flat_map(samples).collect();

    // Routes that can't match the path of any sample are left out of the routers.
    let all_samples = new_samples.iter().chain(&present_samples);
    let paths: BTreeSet<&str> = all_samples.map(|sample| &*sample.exchange.path).collect();
    if paths.is_empty() {
        return Vec::new();
    }
    let routers = [before, after].map(|catalog| {
        let routes = catalog.rows("routes").filter(|row| may_match(row, &paths));
        CatalogRouter::of(routes, catalog, flavor)
    });
    let of_changes = [(removed, before), (added, after)]
        .map(|(routes, catalog)| CatalogRouter::of(routes.into_iter(), catalog, flavor));

    let mut moved = BTreeMap::new();
    let mut compare = |mut request: RouterInput<'_>| {
        for method in COMMON_METHODS {
            request.method = method;

            // Only a request that a changed route matches, before or after, can move.
            if (of_changes.iter()).any(|router| router.find(&request).is_some())
                && let [Some(from), Some(to)] =
                    routers.each_ref().map(|router| router.find(&request))
                && from.id != to.id
            {
                moved.insert((from.id, to.id), [from, to]);
            }
        }
    };
    for sample in &new_samples {
        compare(RouterInput::of(&sample.exchange));
    }
    for present in &present_samples {
        compare(RouterInput::of(&present.exchange));

        // Hosts and headers can count more than a longer path.
        for sample in new_samples.iter().take(MAX_MIXED) {
            compare(RouterInput {
                path: &present.exchange.path,
                ..RouterInput::of(&sample.exchange)
            });
        }
    }

    // A route without a service only exists to stop requests.
    let to_same_server = moved.into_values().filter(|[from, to]| {
        let (own, other) = (service_of(from), service_of(to));
        own.is_none() || own == other || overlap(url_of(own, before), url_of(other, after))
    });
    to_same_server.collect()
}

/// The routes of each configuration that are missing or different in the other one, or whose
/// service is disabled in only one.
fn changed_routes<'a>(before: &'a Catalog, after: &'a Catalog) -> [Vec<&'a Arc<Row>>; 2] {
    let changed = after.changes(before, "routes").into_iter();
    let mut ids: BTreeSet<Uuid> = changed.map(|(id, _)| id).collect();
    for (service, _) in after.changes(before, "services") {
        let routes = after.children("routes", "service", service);
        let toggled = routes.filter(|row| is_enabled(row, before) != is_enabled(row, after));
        ids.extend(toggled.map(|row| row.id));
    }

    [before, after].map(|catalog| {
        ids.iter()
            .filter_map(|id| catalog.get("routes", id))
            .collect()
    })
}

/// The routes before the change that have the service or the server of a changed one.
fn neighbors<'a>(
    before: &'a Catalog,
    removed: &[&Arc<Row>],
    after: &Catalog,
    added: &[&Arc<Row>],
) -> Vec<&'a Arc<Row>> {
    if removed.is_empty() && added.is_empty() {
        return Vec::new();
    }
    let server_of = |service, catalog| url_of(service, catalog).map(|(server, _)| server);
    let services: HashSet<_> = added.iter().map(|route| service_of(route)).collect();
    let former = (removed.iter()).map(|route| server_of(service_of(route), before));
    let present = services.iter().map(|service| server_of(*service, after));
    let servers: HashSet<_> = former.chain(present).collect();

    let mut is_neighbor = HashMap::new();
    let routes = before.rows("routes").filter(|route| {
        *is_neighbor
            .entry(service_of(route))
            .or_insert_with_key(|service| {
                services.contains(service) || servers.contains(&server_of(*service, before))
            })
    });
    routes.collect()
}

/// False if a route only has plain paths, and none of them is the prefix of one of these.
fn may_match(route: &Row, paths: &BTreeSet<&str>) -> bool {
    let route = route.typed::<Route>();
    let route = route.as_ref().filter(|route| route.expression.is_none());
    let own = route.and_then(|route| route.paths.as_deref());

    let is_prefix = |own: &str| {
        let mut following = paths.range::<str, _>((Bound::Included(own), Bound::Unbounded));
        following.next().is_some_and(|path| path.starts_with(own))
    };
    own.is_none_or(|own| {
        own.is_empty() || own.iter().any(|own| own.starts_with('~') || is_prefix(own))
    })
}

/// The `host:port` and the path of a service, which ends with a slash.
type ServiceUrl = (String, String);

/// Whether two services reach the same resources, such as `/` and `/admin` on one server.
fn overlap(first: Option<ServiceUrl>, second: Option<ServiceUrl>) -> bool {
    first
        .zip(second)
        .is_some_and(|((server, path), (other_server, other_path))| {
            server == other_server
                && (path.starts_with(&other_path) || other_path.starts_with(&path))
        })
}

fn url_of(service: Option<Uuid>, catalog: &Catalog) -> Option<ServiceUrl> {
    let service = catalog.get("services", &service?)?.typed::<Service>()?;
    let path = service.path.as_deref().unwrap_or("/");
    let server = format!("{}:{}", &*service.host, service.port);
    Some((server, format!("{}/", path.trim_end_matches('/'))))
}

/// Routes requests with a configuration that isn't in effect.
struct CatalogRouter<'a> {
    router: Router,
    routes: Vec<&'a Arc<Row>>,
}

impl<'a> CatalogRouter<'a> {
    fn of(
        routes: impl Iterator<Item = &'a Arc<Row>>,
        catalog: &Catalog,
        flavor: RouterFlavor,
    ) -> Self {
        let routes = Vec::from_iter(routes.filter(|route| is_enabled(route, catalog)));
        let mut builder = RouterBuilder::new(flavor);
        for (index, route) in routes.iter().enumerate() {
            builder.set(index, route.typed().as_deref());
        }
        Self {
            router: builder.router(),
            routes,
        }
    }

    fn find(&self, request: &RouterInput<'_>) -> Option<&'a Arc<Row>> {
        self.routes
            .get(self.router.find(request)?.route_index)
            .copied()
    }
}
