//! Routes for TCP, TLS and UDP.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ahash::AHashMap;
use ipnet::IpNet;
use troop_model::listen::Transport;
use troop_model::{AddressAndPort, Route};
use uuid::Uuid;

use crate::router::RouterInput;
use crate::router::comparison::Mismatch;
use crate::router::expressions::{Expressions, ExpressionsBuilder};
use crate::router::pattern::HostPattern;

/// The stream routes of one transport.
#[derive(Default)]
pub(super) struct StreamRouter {
    expressions: Expressions,
    /// Routes whose server names have no wildcards.
    by_name: AHashMap<String, Vec<Arc<StreamRoute>>>,
    /// Other routes whose destinations all have a port.
    by_port: AHashMap<u16, Vec<Arc<StreamRoute>>>,
    others: Vec<Arc<StreamRoute>>,
}

pub(super) struct StreamRouterBuilder {
    transport: Transport,
    expressions: ExpressionsBuilder,
    /// `None` for those with an expression.
    routes: AHashMap<usize, Option<Arc<StreamRoute>>>,
    /// `None` after a change.
    built: Option<Arc<StreamRouter>>,
}

impl StreamRouterBuilder {
    pub fn new(transport: Transport) -> Self {
        Self {
            transport,
            expressions: ExpressionsBuilder::default(),
            routes: AHashMap::new(),
            built: None,
        }
    }

    /// Ignores routes for other protocols.
    pub fn set(&mut self, index: usize, route: Option<&Route>) {
        if self.routes.remove(&index).is_some() {
            self.expressions.remove(index);
            self.built = None;
        }
        let Some(route) = route.filter(|route| self.transport.reaches(route)) else {
            return;
        };
        self.built = None;
        let Some(expression) = &route.expression else {
            let compiled = StreamRoute::new(index, route, self.transport);
            self.routes.insert(index, Some(Arc::new(compiled)));
            return;
        };
        self.routes.insert(index, None);
        if let Err(error) = self.expressions.insert(index, route, expression) {
            tracing::error!(route = %route.id, %error, "route ignored: invalid expression");
        }
    }

    pub fn router(&mut self) -> Arc<StreamRouter> {
        let built = self.built.get_or_insert_with(|| {
            let mut router = StreamRouter {
                expressions: self.expressions.made(),
                ..StreamRouter::default()
            };
            for route in self.routes.values().flatten() {
                router.add(route);
            }
            Arc::new(router)
        });
        Arc::clone(built)
    }
}

impl StreamRouter {
    fn add(&mut self, route: &Arc<StreamRoute>) {
        let names = route.names.iter().map(|name| match name {
            HostPattern::Exact(name) => Some(name.clone()),
            _ => None,
        });
        let names: Option<Vec<String>> = names.collect();
        let ports: Option<Vec<u16>> = route.destinations.iter().map(|end| end.port).collect();
        if let Some(names) = names.filter(|names| !names.is_empty()) {
            for name in names {
                self.by_name
                    .entry(name)
                    .or_default()
                    .push(Arc::clone(route));
            }
        } else if let Some(ports) = ports.filter(|ports| !ports.is_empty()) {
            for port in ports {
                self.by_port
                    .entry(port)
                    .or_default()
                    .push(Arc::clone(route));
            }
        } else {
            self.others.push(Arc::clone(route));
        }
    }

    /// The number of the route. Expression routes have precedence over others.
    pub fn find(&self, query: &RouterInput<'_>) -> Option<usize> {
        if let Some(found) = self.expressions.find(query) {
            return Some(found.route_index);
        }
        let lists = [
            query.sni.and_then(|name| self.by_name.get(name)),
            self.by_port.get(&query.destination.1),
            Some(&self.others),
        ];
        let ranks = lists.into_iter().flatten().flatten().filter_map(|route| {
            let [name, source, destination] = route.closeness(query);
            Some((
                route.priority,
                [name?, source?, destination?],
                route.id,
                route.index,
            ))
        });
        ranks.max().map(|(.., index)| index)
    }

    /// Why a route that `transport` reaches doesn't get the session.
    pub fn mismatches(
        &self,
        transport: Transport,
        query: &RouterInput<'_>,
        index: usize,
        route: &Route,
    ) -> Vec<Mismatch> {
        let mut found = Vec::new();
        if route.expression.is_none() {
            let closeness = StreamRoute::new(index, route, transport).closeness(query);
            let kinds = [
                Mismatch::ServerName,
                Mismatch::Source,
                Mismatch::Destination,
            ];
            for (kind, closeness) in kinds.into_iter().zip(closeness) {
                found.extend(closeness.is_none().then_some(kind));
            }
        } else if !self.expressions.matching(query).contains(&index) {
            found.push(Mismatch::Expression);
        }
        if found.is_empty() {
            found.push(Mismatch::Precedence("has a lower priority"));
        }
        found
    }
}

/// The conditions of a route. An empty list matches everything.
struct StreamRoute {
    index: usize,
    id: Uuid,
    /// Kong's order: server names or both ends, then the weights of sources and destinations.
    priority: (bool, u8, u8),
    names: Vec<HostPattern>,
    sources: Vec<SocketPattern>,
    destinations: Vec<SocketPattern>,
}

impl StreamRoute {
    fn new(index: usize, route: &Route, transport: Transport) -> Self {
        let [sources, destinations] = [&route.sources, &route.destinations]
            .map(|ends| ends.as_deref().map_or(&[][..], Vec::as_slice));
        // Without TLS, Kong ignores server names. A route that has nothing else would then take
        // the connections of all ports.
        let uses_names =
            transport == Transport::Tls || sources.is_empty() && destinations.is_empty();
        let names = route.snis.as_deref().filter(|_| uses_names);
        let names = names.into_iter().flatten();
        let names: Vec<_> = names.map(|name| HostPattern::parse(name)).collect();
        let comes_first = !names.is_empty() || !sources.is_empty() && !destinations.is_empty();
        Self {
            index,
            id: route.id,
            priority: (comes_first, weight(sources), weight(destinations)),
            names,
            sources: sources.iter().map(SocketPattern::new).collect(),
            destinations: destinations.iter().map(SocketPattern::new).collect(),
        }
    }

    /// How closely the server name, source and destination match; `None` if not at all. This
    /// decides between routes with the same priority, which Kong leaves to their IDs.
    fn closeness(&self, query: &RouterInput<'_>) -> [Option<usize>; 3] {
        let name = closest(&self.names, |pattern| {
            pattern.matches(query.sni?).then_some(match pattern {
                HostPattern::Exact(_) => usize::MAX,
                HostPattern::Suffix(part) | HostPattern::Prefix(part) => part.len(),
            })
        });
        [
            name,
            closest(&self.sources, |end| end.closeness(query.source)),
            closest(&self.destinations, |end| {
                end.closeness(query.destination.into())
            }),
        ]
    }
}

fn closest<T>(patterns: &[T], closeness: impl Fn(&T) -> Option<usize>) -> Option<usize> {
    match patterns {
        [] => Some(0),
        _ => patterns.iter().filter_map(closeness).max(),
    }
}

/// An address counts more than a port, and a port more than a network.
fn weight(ends: &[AddressAndPort]) -> u8 {
    let mut weight = 0;
    for end in ends {
        weight |= match &end.ip {
            Some(ip) if ip.contains('/') => 1,
            Some(_) => 4,
            None => 0,
        };
        weight |= 2 * u8::from(end.port.is_some());
    }
    weight
}

/// One of `sources` or `destinations`.
struct SocketPattern {
    /// A network that can't be parsed matches nothing.
    network: Option<Result<IpNet, ipnet::AddrParseError>>,
    port: Option<u16>,
}

impl SocketPattern {
    fn new(end: &AddressAndPort) -> Self {
        let network = end.ip.as_ref().map(|text| match text.parse::<IpAddr>() {
            Ok(ip) => Ok(IpNet::from(ip.to_canonical())),
            Err(_) => text.parse::<IpNet>(),
        });
        Self {
            network,
            port: end.port,
        }
    }

    /// The length of the network's prefix, if the address matches.
    fn closeness(&self, address: SocketAddr) -> Option<usize> {
        if self.port.is_some_and(|port| port != address.port()) {
            return None;
        }
        match &self.network {
            None => Some(0),
            Some(Ok(net)) if net.contains(&address.ip()) => Some(net.prefix_len().into()),
            Some(_) => None,
        }
    }
}
