//! The listeners of the configuration, each with its own router and certificates.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use ahash::AHashMap;
use troop_catalog::Catalog;
use troop_http::host;
use troop_model::listen::PortRange;
use troop_model::{CaCertificate, Listener, Route, pem};
use troop_pki::anchors::TrustAnchors;
use troop_routing::router::{Router, RouterBuilder, RouterFlavor, RouterInput};
use uuid::Uuid;

use crate::certificates::{Certificates, KeyPairs};

/// TCP and UDP have separate ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortNumber {
    pub port: u16,
    pub is_udp: bool,
}

/// What a connection to a port starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PortProtocol {
    Http,
    /// A ClientHello, whose server name decides what follows.
    Tls,
    Tcp,
    Udp,
}

/// What all listeners of a port must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PortOptions {
    pub protocol: PortProtocol,
    pub external_port: u16,
    pub proxy_protocol: bool,
}

impl PortOptions {
    fn of(listener: &Listener) -> Self {
        Self {
            protocol: match listener.protocol.as_str() {
                "http" => PortProtocol::Http,
                "tcp" => PortProtocol::Tcp,
                "udp" => PortProtocol::Udp,
                _ => PortProtocol::Tls,
            },
            external_port: listener.external_port.unwrap_or(listener.port),
            proxy_protocol: listener.proxy_protocol,
        }
    }
}

/// A listener with its routes and certificates.
pub struct ListenerEntry {
    pub listener: Arc<Listener>,
    /// The value of `ClientInfo::scheme` for its clients.
    pub scheme: &'static str,
    /// The usable ones of its certificates. `None` if it uses those of the node.
    pub certificates: Option<Vec<Arc<KeyPairs>>>,
    /// The CAs of its clients, if it asks them for a certificate.
    pub client_authorities: Option<Arc<TrustAnchors>>,
    pub(crate) router: Router,
}

/// The listeners of one port.
pub struct ListenerPort {
    pub options: PortOptions,
    /// Changes with the rules for new connections, so that those from before can be drained.
    pub admission_hash: u64,
    exact: AHashMap<Box<str>, ListenerEntry>,
    /// By the host name without its `*`.
    wildcards: AHashMap<Box<str>, ListenerEntry>,
    any: Option<ListenerEntry>,
}

impl ListenerPort {
    /// The most specific listener for a host in lower case.
    pub fn for_host(&self, host: &str) -> Option<&ListenerEntry> {
        let wildcard = || {
            let mut suffixes = host.match_indices('.').map(|(at, _)| &host[at..]);
            suffixes.find_map(|suffix| self.wildcards.get(suffix))
        };
        let named = self.exact.get(host).or_else(wildcard);
        named.or(self.any.as_ref())
    }

    fn has_host_names(&self) -> bool {
        !self.exact.is_empty() || !self.wildcards.is_empty()
    }

    /// Fails if the listener conflicts with one that was added before.
    fn add(&mut self, entry: ListenerEntry) -> Result<(), &'static str> {
        let listener = Arc::clone(&entry.listener);
        if PortOptions::of(&listener) != self.options {
            return Err(
                "an older listener of its port has another protocol, external_port or \
                 proxy_protocol",
            );
        }

        let same_host = "an older listener of its port has the same hostname";
        if let Some(hostname) = listener.hostname.as_deref() {
            let (table, name) = match hostname.strip_prefix('*') {
                Some(suffix) => (&mut self.wildcards, suffix),
                None => (&mut self.exact, hostname),
            };
            if table.contains_key(name) {
                return Err(same_host);
            }
            table.insert(name.into(), entry);
        } else if self.any.is_some() {
            return Err(same_host);
        } else {
            self.any = Some(entry);
        }

        if listener.verifies_clients() {
            let rule = (&listener.hostname, &listener.ca_certificates);
            self.admission_hash = hash_of(&(self.admission_hash, rule));
        }
        Ok(())
    }
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Why no listener serves a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoListener {
    NotFound,
    /// The request's listener hasn't made the connection's handshake (RFC 9110, section 15.5.20).
    Misdirected,
}

/// The listeners of a snapshot.
#[derive(Default)]
pub struct ListenerTable {
    ports: BTreeMap<PortNumber, ListenerPort>,
    /// Why listeners aren't served, by their names.
    problems: BTreeMap<String, &'static str>,
}

impl ListenerTable {
    pub fn ports(&self) -> &BTreeMap<PortNumber, ListenerPort> {
        &self.ports
    }

    pub fn problems(&self) -> &BTreeMap<String, &'static str> {
        &self.problems
    }

    /// The listener of a request or a session on this port of the node.
    pub fn find(&self, port: u16, query: &RouterInput<'_>) -> Result<&ListenerEntry, NoListener> {
        let is_udp = query.scheme == "udp";
        let port = self.ports.get(&PortNumber { port, is_udp });
        let port = port.ok_or(NoListener::NotFound)?;
        let server_name = query.sni.unwrap_or_default();

        let entry = if !port.has_host_names() {
            port.any.as_ref()
        } else if query.scheme == "tls" {
            port.for_host(server_name)
        } else {
            let (host, _) = host::parts(query.host());
            let entry = port.for_host(&host).ok_or(NoListener::NotFound)?;
            let has_made_handshake = || {
                let by_name = port.for_host(server_name.trim_end_matches('.'));
                by_name.is_some_and(|by_name| std::ptr::eq(by_name, entry))
            };
            if query.tls && host != server_name && !has_made_handshake() {
                return Err(NoListener::Misdirected);
            }
            Some(entry)
        };

        // A connection can be older than the protocol of its listener.
        match entry {
            Some(entry) if entry.scheme == query.scheme => Ok(entry),
            Some(_) => Err(NoListener::Misdirected),
            None => Err(NoListener::NotFound),
        }
    }
}

/// Builds [`ListenerTable`]s, and keeps a router for each listener that routes name.
pub(crate) struct ListenersBuilder {
    flavor: RouterFlavor,
    /// The setting `listener_ports`. `None` without a node, where all ports are allowed.
    pub allowed: Option<PortRange>,
    /// By the name of the listener, with the number of routes.
    routers: AHashMap<String, (RouterBuilder, usize)>,
    /// The listeners of routes, by the routes' indexes.
    names: AHashMap<usize, Vec<String>>,
    have_routes_changed: bool,
    last: Arc<ListenerTable>,
}

impl ListenersBuilder {
    pub fn new(flavor: RouterFlavor, allowed: Option<PortRange>) -> Self {
        Self {
            flavor,
            allowed,
            routers: AHashMap::new(),
            names: AHashMap::new(),
            have_routes_changed: false,
            last: Arc::default(),
        }
    }

    /// Sets or removes the route with this index in the routers of its listeners.
    pub fn set_route(&mut self, index: usize, route: Option<&Route>) {
        for name in self.names.remove(&index).unwrap_or_default() {
            if let Some((router, routes)) = self.routers.get_mut(&name) {
                router.set(index, None);
                *routes -= 1;
            }
            self.have_routes_changed = true;
        }

        let Some(names) = route.and_then(|route| route.listeners.as_deref()) else {
            return;
        };
        let flavor = self.flavor;
        for name in names {
            let entry = self.routers.entry(name.clone());
            let (router, routes) = entry.or_insert_with(|| (RouterBuilder::new(flavor), 0));
            router.set(index, route);
            *routes += 1;
        }
        self.names.insert(index, names.clone());
        self.have_routes_changed = true;
    }

    /// The ports on which only the routes of listeners match, even where no listener is left.
    pub fn reserved_ports(&self) -> PortRange {
        let mut used = self.last.ports.keys().map(|number| number.port);
        self.allowed.unwrap_or_else(|| match used.next() {
            Some(first) => PortRange {
                first,
                last: used.next_back().unwrap_or(first),
            },
            None => PortRange::EMPTY,
        })
    }

    /// `have_rows_changed` is about listeners and the certificates that they may use.
    pub fn build(
        &mut self,
        catalog: &Catalog,
        certificates: &Certificates,
        have_rows_changed: bool,
    ) -> Arc<ListenerTable> {
        if !std::mem::take(&mut self.have_routes_changed) && !have_rows_changed {
            return Arc::clone(&self.last);
        }
        self.routers.retain(|_, (_, routes)| *routes > 0);

        // In a conflict, the oldest listener wins on all nodes.
        let rows = catalog.rows("listeners");
        let mut listeners = Vec::from_iter(rows.filter_map(|row| row.typed::<Listener>()));
        listeners.sort_by_key(|listener| (listener.created_at, listener.id));

        let mut table = ListenerTable::default();
        for listener in listeners {
            let name = listener.name.to_string();
            let entry = self.entry(listener, catalog, certificates);
            if let Err(reason) = self.add(&mut table, entry) {
                if self.last.problems.get(&name) != Some(&reason) {
                    tracing::error!(listener = name, reason, "listener is not served");
                }
                table.problems.insert(name, reason);
            }
        }
        self.last = Arc::new(table);
        Arc::clone(&self.last)
    }

    fn add(&self, table: &mut ListenerTable, entry: ListenerEntry) -> Result<(), &'static str> {
        let (port, options) = (entry.listener.port, PortOptions::of(&entry.listener));
        if self.allowed.is_some_and(|allowed| !allowed.contains(port)) {
            return Err("its port is outside of the setting listener_ports");
        }

        let is_udp = options.protocol == PortProtocol::Udp;
        let place = table.ports.entry(PortNumber { port, is_udp });
        let port = place.or_insert_with(|| ListenerPort {
            options,
            admission_hash: hash_of(&options),
            exact: AHashMap::new(),
            wildcards: AHashMap::new(),
            any: None,
        });
        port.add(entry)
    }

    fn entry(
        &mut self,
        listener: Arc<Listener>,
        catalog: &Catalog,
        certificates: &Certificates,
    ) -> ListenerEntry {
        let usable = |ids: &Vec<Uuid>| {
            Vec::from_iter(ids.iter().filter_map(|id| certificates.get(*id).cloned()))
        };
        let builder = self.routers.get_mut(&listener.name.to_string());

        ListenerEntry {
            scheme: match listener.protocol.as_str() {
                "http" => "http",
                "https" => "https",
                "tcp" => "tcp",
                "udp" => "udp",
                _ => "tls",
            },
            certificates: listener.certificates.as_ref().map(usable),
            client_authorities: (listener.ca_certificates.as_deref())
                .map(|ids| Arc::new(trust_anchors(ids, catalog))),
            router: builder.map_or_else(Router::default, |(builder, _)| builder.router()),
            listener,
        }
    }
}

/// Leaves out CA certificates that are missing, so that their clients are rejected.
fn trust_anchors(ids: &[Uuid], catalog: &Catalog) -> TrustAnchors {
    let rows = ids
        .iter()
        .filter_map(|id| catalog.get("ca_certificates", id));
    let authorities = rows.filter_map(|row| row.typed::<CaCertificate>());
    let chains = authorities.filter_map(|authority| pem::certificates(&authority.cert).ok());
    TrustAnchors::of(&Vec::from_iter(chains.flatten()))
}
