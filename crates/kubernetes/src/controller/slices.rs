//! The addresses of Services. Each node follows EndpointSlices by itself, and gives the addresses
//! to its balancers as DNS does. They never enter the configuration.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use troop_routing::balancer::BalancerTarget;
use troop_routing::balancer::endpoints::{EndpointSource, KnownEndpoints};
use uuid::Uuid;

use super::ControllerContext;
use super::api::{collection_path, items, metadata};
use super::detours::ServiceAddresses;
use super::watch::{self, ObjectName, WatchEvent, WatchedCollection, covers, name_of};
use crate::{Kind, ObjectRef, Options};

const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Changes are collected for this long, as each round looks at all balancers.
const GATHER_FOR: Duration = Duration::from_millis(5);
/// How often to look for watches that have been interrupted for too long.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a target and the slices of its Service may disagree about the name of a port. This
/// leaves time for a change of the leader, which writes the target.
const RENAME_TIMEOUT: Duration = Duration::from_secs(45);

/// The EndpointSlices of the watched namespaces.
pub struct SliceIndex {
    state: Mutex<IndexedSlices>,
    has_changes: Notify,
    options: Options,
    /// The Service whose endpoints are Troop's pods.
    own_service: Option<ObjectName>,
    /// The addresses of this node, which may not be in that Service yet.
    own_addresses: Vec<IpAddr>,
}

#[derive(Default)]
struct IndexedSlices {
    /// The slices of each Service, by their names.
    by_service: HashMap<ObjectName, HashMap<String, EndpointSlice>>,
    /// The Service of each slice.
    services: HashMap<ObjectName, ObjectName>,
    /// For each Service, the ports that its targets have last used, by the IDs of these.
    used_ports: HashMap<ObjectName, HashMap<Uuid, UsedPorts>>,
    /// The state of each watch that has listed, by its namespace.
    watches: HashMap<String, SliceWatch>,
    /// The Services whose changes the balancers haven't been told yet.
    changed: HashSet<ObjectName>,
    has_all_changed: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum SliceWatch {
    Current,
    InterruptedSince(Instant),
    /// The cluster IP is likely to lead to newer addresses than those here.
    Outdated,
}

#[derive(PartialEq)]
struct EndpointSlice {
    /// The name and the number of each port.
    ports: Vec<(String, u16)>,
    /// The address of each pod, and whether it may get new requests.
    pods: Vec<(IpAddr, PodState)>,
}

#[derive(Clone, Copy, PartialEq)]
enum PodState {
    Ready,
    /// The pod terminates, but still responds. As with kube-proxy, it only gets requests while no
    /// pod is ready.
    Draining,
    Unready,
}

impl PodState {
    fn of(conditions: &Value) -> Self {
        // With `publishNotReadyAddresses`, a pod stays ready while it terminates.
        match conditions["terminating"] == true {
            false if conditions["ready"] != false => Self::Ready,
            true if conditions["serving"] != false => Self::Draining,
            _ => Self::Unready,
        }
    }
}

/// The numbers that the name of a target's port has last stood for.
#[derive(Default)]
struct UsedPorts {
    numbers: Vec<u16>,
    /// Since when no slice has a port with the target's name for it.
    missing_since: Option<Instant>,
}

impl EndpointSlice {
    fn read(slice: &Value) -> Self {
        let ports = items(&slice["ports"]).iter().filter_map(|port| {
            let name = port["name"].as_str().unwrap_or_default().to_owned();
            Some((name, u16::try_from(port["port"].as_u64()?).ok()?))
        });

        let pods = items(&slice["endpoints"]).iter().filter_map(|endpoint| {
            // Kubernetes gives no meaning to further addresses.
            let address: IpAddr = endpoint["addresses"][0].as_str()?.parse().ok()?;
            Some((
                address.to_canonical(),
                PodState::of(&endpoint["conditions"]),
            ))
        });

        Self {
            ports: ports.collect(),
            pods: pods.collect(),
        }
    }
}

impl IndexedSlices {
    fn insert(&mut self, object: &Value) {
        let name = name_of(object);
        let Some(service) = object["metadata"]["labels"][SERVICE_LABEL].as_str() else {
            return self.remove(&name);
        };
        let service = (metadata(object, "namespace").to_owned(), service.to_owned());
        if self.services.get(&name) != Some(&service) {
            self.remove(&name);
            self.services.insert(name.clone(), service.clone());
        }

        let slice = EndpointSlice::read(object);
        let slices = self.by_service.entry(service.clone()).or_default();
        if slices.get(&name.1) != Some(&slice) {
            slices.insert(name.1, slice);
            self.changed.insert(service);
        }
    }

    fn remove(&mut self, name: &ObjectName) {
        let Some(service) = self.services.remove(name) else {
            return;
        };
        if let Some(slices) = self.by_service.get_mut(&service) {
            slices.remove(&name.1);
            if slices.is_empty() {
                self.by_service.remove(&service);
                self.used_ports.remove(&service);
            }
        }
        self.changed.insert(service);
    }

    /// The numbers that stand in for a target's port while it is being renamed. The target and the
    /// slices get the new name at different moments, in either order.
    fn renamed_ports(&mut self, service: &ObjectName, target: Uuid, port_name: &str) -> Vec<u16> {
        if !self.by_service.contains_key(service) {
            return Vec::new();
        }
        let ports = self.slices_of(service).flat_map(|slice| &slice.ports);
        let named = ports.filter(|(name, _)| name == port_name);
        let numbers = Vec::from_iter(named.map(|(_, number)| *number));

        let targets = self.used_ports.entry(service.clone()).or_default();
        let used = targets.entry(target).or_default();
        if !numbers.is_empty() {
            (used.numbers, used.missing_since) = (numbers, None);
            return Vec::new();
        }

        if used
            .missing_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            > RENAME_TIMEOUT
        {
            used.numbers.clear();
        }
        tracing::debug!(?service, port_name, instead = ?used.numbers, "no endpoint has the port");
        used.numbers.clone()
    }

    fn slices_of(&self, service: &ObjectName) -> impl Iterator<Item = &EndpointSlice> {
        self.by_service
            .get(service)
            .into_iter()
            .flat_map(HashMap::values)
    }
}

impl SliceIndex {
    pub fn new(options: &Options, own_service: Option<&str>) -> Self {
        Self {
            state: Mutex::default(),
            has_changes: Notify::new(),
            own_service: own_service.map(|name| (options.own_namespace.clone(), name.to_owned())),
            own_addresses: interface_addresses(),
            options: options.clone(),
        }
    }

    /// Applies an event of the watch of the namespace `scope`.
    fn apply(&self, scope: &str, event: WatchEvent<'_>) {
        let mut state = self.state.lock();
        match event {
            WatchEvent::Changed(slice) => state.insert(slice),
            WatchEvent::Deleted(slice) => state.remove(&name_of(slice)),
            WatchEvent::Listed(names) => {
                let known = state.services.keys();
                let gone = known.filter(|name| covers(scope, &name.0) && !names.contains(*name));
                for name in Vec::from_iter(gone.cloned()) {
                    state.remove(&name);
                }
                state.watches.insert(scope.to_owned(), SliceWatch::Current);
                state.has_all_changed = true;
            }
            WatchEvent::Version(_) => {}
            WatchEvent::Interrupted | WatchEvent::Denied => {
                if let Some(watch @ SliceWatch::Current) = state.watches.get_mut(scope) {
                    *watch = SliceWatch::InterruptedSince(Instant::now());
                }
            }
        }
        self.announce();
    }

    /// Has the balancers and the detours brought up to date.
    pub fn announce(&self) {
        self.has_changes.notify_one();
    }

    /// Stops relying on the watches that have been interrupted for `patience`. This doesn't wait
    /// for their next attempt to fail, as an API server that hangs makes that take a minute.
    fn expire_watches(&self, patience: Duration) {
        let state = &mut *self.state.lock();
        for (namespace, watch) in &mut state.watches {
            if matches!(*watch, SliceWatch::InterruptedSince(at) if at.elapsed() >= patience) {
                tracing::warn!(
                    namespace,
                    "endpoints may be outdated; using the cluster IPs of Services until they can \
                     be listed again"
                );
                *watch = SliceWatch::Outdated;
                state.has_all_changed = true;
                self.announce();
            }
        }
    }

    /// The addresses of Troop's pods, and the Services that have an endpoint with one of these
    /// addresses and a protected port.
    pub fn own_pods_and_their_services(&self) -> (HashSet<IpAddr>, Vec<ObjectName>) {
        let state = self.state.lock();
        let pods: HashSet<IpAddr> = self.own_pods(&state).collect();

        let protected = &self.options.protected_ports;
        let leads_there = |slice: &EndpointSlice| {
            slice.ports.iter().any(|(_, port)| protected.contains(port))
                && slice.pods.iter().any(|(ip, _)| pods.contains(ip))
        };
        let services = (state.by_service.iter())
            .filter(|(_, slices)| slices.values().any(leads_there))
            .map(|(service, _)| service.clone())
            .collect();
        (pods, services)
    }

    fn own_pods(&self, state: &IndexedSlices) -> impl Iterator<Item = IpAddr> {
        let slices = self
            .own_service
            .iter()
            .flat_map(move |own| state.slices_of(own));
        let listed = slices.flat_map(|slice| &slice.pods).map(|(ip, _)| *ip);
        self.own_addresses.iter().copied().chain(listed)
    }

    /// The Services with an endpoint that they must not have. They aren't served at all, as their
    /// cluster IP leads there too.
    pub fn forbidden_services(&self) -> Vec<ObjectRef> {
        let state = self.state.lock();
        let mut forbidden = Vec::new();
        for ((namespace, name), slices) in &state.by_service {
            let has_forbidden = slices.values().any(|slice| {
                slice.ports.iter().any(|(_, port)| {
                    let mut addresses =
                        slice.pods.iter().map(|(ip, _)| SocketAddr::new(*ip, *port));
                    addresses.any(|address| self.is_forbidden(&state, namespace, address))
                })
            });
            if has_forbidden {
                forbidden.push(ObjectRef::new(Kind::Service, namespace, name));
            }
        }
        forbidden.sort_unstable();
        forbidden
    }

    /// Whether an endpoint leads into Troop's pod or its node, or to a port such as that of the
    /// Admin API. Users can write any address into an EndpointSlice.
    fn is_forbidden(&self, state: &IndexedSlices, namespace: &str, address: SocketAddr) -> bool {
        let ip = address.ip();
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        // The Services of Gateways, which lead to listeners, are in Troop's namespace.
        let mut listener_ports = self.options.listener_ports.iter();
        let is_listener = namespace != self.options.own_namespace
            && listener_ports.any(|range| range.contains(&address.port()));
        let is_own_port = (is_listener || self.options.protected_ports.contains(&address.port()))
            && self.own_pods(state).any(|pod| pod == ip);

        (ip.is_loopback() || ip.is_unspecified() || is_link_local || is_own_port)
            && !self.options.trusts(namespace)
    }

    /// The pods of a Service that get new requests, each with the port of this name.
    fn find(&self, host: &str, port_name: &str, target: Option<Uuid>) -> Option<KnownEndpoints> {
        let service = service_of(host)?;
        let mut state = self.state.lock();
        let renamed = target.map(|target| state.renamed_ports(&service, target, port_name));
        let renamed = renamed.unwrap_or_default();
        let watch = state
            .watches
            .get(&service.0)
            .or_else(|| state.watches.get(""))?;

        let (mut ready, mut draining) = (Vec::new(), Vec::new());
        for slice in state.slices_of(&service) {
            let mut ports = slice.ports.iter();
            let port = ports.find(|(name, number)| name == port_name || renamed.contains(number));
            let Some((_, port)) = port else {
                continue;
            };
            for (ip, pod) in &slice.pods {
                match pod {
                    PodState::Ready => ready.push(SocketAddr::new(*ip, *port)),
                    PodState::Draining => draining.push(SocketAddr::new(*ip, *port)),
                    PodState::Unready => {}
                }
            }
        }

        let mut addresses = ready;
        if addresses.is_empty() && !draining.is_empty() {
            tracing::debug!(host, "no pod is ready; using those that are terminating");
            addresses = draining;
        }
        addresses.retain(|address| !self.is_forbidden(&state, &service.0, *address));

        // A pod is in two slices while it moves between them, and if it has both IPv4 and IPv6.
        if addresses.iter().any(SocketAddr::is_ipv4) {
            addresses.retain(SocketAddr::is_ipv4);
        }
        addresses.sort_unstable();
        addresses.dedup();

        Some(KnownEndpoints {
            addresses,
            is_current: *watch != SliceWatch::Outdated,
        })
    }
}

impl EndpointSource for SliceIndex {
    fn endpoints(&self, host: &str, port_name: &str) -> Option<KnownEndpoints> {
        self.find(host, port_name, None)
    }

    fn endpoints_of(&self, target: &BalancerTarget, port_name: &str) -> Option<KnownEndpoints> {
        self.find(&target.host, port_name, Some(target.id))
    }
}

/// The Service of a target's host, which is `SERVICE.NAMESPACE.svc`.
fn service_of(host: &str) -> Option<ObjectName> {
    let (name, namespace) = host.strip_suffix(".svc")?.split_once('.')?;
    Some((namespace.to_owned(), name.to_owned()))
}

fn interface_addresses() -> Vec<IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs()
        .inspect_err(|error| tracing::warn!(%error, "cannot find the addresses of this node"));
    let addresses = interfaces.into_iter().flatten().filter_map(|interface| {
        let address = interface.address?;
        let ipv4 = address
            .as_sockaddr_in()
            .map(|address| IpAddr::V4(address.ip()));
        ipv4.or_else(|| {
            address
                .as_sockaddr_in6()
                .map(|address| IpAddr::V6(address.ip()))
        })
    });
    addresses.collect()
}

/// Follows the EndpointSlices, and tells the balancers about changes. It never returns.
pub async fn follow(context: Arc<ControllerContext>) {
    let context = &*context;
    let mut scopes = context.namespaces.clone();
    if context.publish_service.is_some() && !context.is_watched(&context.options.own_namespace) {
        scopes.push(context.options.own_namespace.clone());
    }

    let watches = scopes.iter().map(|scope| async move {
        let collection = WatchedCollection {
            path: collection_path("discovery.k8s.io/v1", scope, "endpointslices"),
            duration: Some(Duration::from_secs(context.retry_pause().as_secs().max(1))),
            ..WatchedCollection::default()
        };
        let apply = |event: WatchEvent<'_>| context.slices.apply(scope, event);
        watch::follow(context, collection, &apply).await;
    });
    let services = ServiceAddresses::default();
    tokio::join!(
        join_all(watches),
        services.follow(context),
        announce_changes(context, &services)
    );
}

async fn announce_changes(context: &ControllerContext, services: &ServiceAddresses) {
    let index = &context.slices;
    loop {
        let has_changes = timeout(EXPIRY_INTERVAL, index.has_changes.notified()).await;
        index.expire_watches(context.failover_timeout);
        if has_changes.is_err() {
            continue;
        }

        sleep(GATHER_FOR).await;
        services.publish(context);
        let (changed, mut has_all_changed) = {
            let mut state = index.state.lock();
            (
                std::mem::take(&mut state.changed),
                std::mem::take(&mut state.has_all_changed),
            )
        };

        // Troop's own pods decide which endpoints of other Services are forbidden.
        has_all_changed |= index
            .own_service
            .as_ref()
            .is_some_and(|own| changed.contains(own));
        if changed.is_empty() && !has_all_changed {
            continue;
        }

        tracing::debug!(
            services = changed.len(),
            all = has_all_changed,
            "endpoints changed"
        );
        let hosts = changed
            .iter()
            .map(|(namespace, name)| format!("{name}.{namespace}.svc"));
        let hosts: HashSet<String> = hosts.collect();
        for balancer in (context.node.balancers)().values() {
            balancer.endpoints_changed(&|host| has_all_changed || hosts.contains(host));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn index(slices: &[Value]) -> SliceIndex {
        let options = Options {
            own_namespace: "shop".to_owned(),
            protected_ports: vec![8001],
            ..Options::default()
        };
        let index = SliceIndex::new(&options, Some("proxy"));
        index.apply("", WatchEvent::Listed(&HashSet::new()));
        for slice in slices {
            index.apply("", WatchEvent::Changed(slice));
        }
        index
    }

    fn slice(name: &str, service: &str, address: &str, port: u16) -> Value {
        json!({
            "metadata": {"namespace": "shop", "name": name, "labels": {SERVICE_LABEL: service}},
            "ports": [{"name": "http", "port": port}],
            "endpoints": [{"addresses": [address]}],
        })
    }

    fn addresses(index: &SliceIndex, service: &str) -> Vec<String> {
        let known = index
            .endpoints(&format!("{service}.shop.svc"), "http")
            .expect("a list");
        Vec::from_iter(known.addresses.iter().map(ToString::to_string))
    }

    #[test]
    fn a_pod_in_several_slices_is_used_once() {
        let index = index(&[
            slice("a", "web", "192.0.2.1", 80),
            slice("b", "web", "192.0.2.1", 80),
            slice("c", "web", "2001:db8::1", 80),
        ]);
        assert_eq!(addresses(&index, "web"), ["192.0.2.1:80"]);
    }

    #[test]
    fn a_slice_with_another_label_leaves_its_service() {
        let index = index(&[
            slice("a", "web", "192.0.2.1", 80),
            slice("a", "api", "192.0.2.1", 80),
        ]);
        assert!(addresses(&index, "web").is_empty());
        assert_eq!(addresses(&index, "api"), ["192.0.2.1:80"]);
    }

    #[test]
    fn a_new_list_removes_the_slices_whose_deletion_was_missed() {
        let index = index(&[slice("a", "web", "192.0.2.1", 80)]);
        index.apply("", WatchEvent::Interrupted);
        assert_eq!(addresses(&index, "web"), ["192.0.2.1:80"]);

        index.apply("", WatchEvent::Listed(&HashSet::new()));
        assert!(addresses(&index, "web").is_empty());
    }

    #[test]
    fn the_ports_of_listeners_are_only_forbidden_on_troops_pods() {
        for (address, forbidden) in [("192.0.2.9", 1), ("192.0.2.1", 0)] {
            let mut foreign = slice("c", "db", address, 27_017);
            foreign["metadata"]["namespace"] = "bank".into();
            let index = index(&[
                slice("a", "proxy", "192.0.2.9", 8000),
                slice("b", "gateway", "192.0.2.9", 27_017),
                foreign,
            ]);
            assert_eq!(index.forbidden_services().len(), forbidden, "{address}");
        }
    }

    #[test]
    fn own_ports_and_local_addresses_are_forbidden() {
        for (address, port, is_forbidden) in [
            ("192.0.2.9", 8001, true),
            ("::ffff:192.0.2.9", 8001, true),
            ("::ffff:127.0.0.1", 80, true),
            ("fe80::1", 80, true),
            ("192.0.2.9", 8000, false),
            ("192.0.2.1", 8001, false),
        ] {
            let index = index(&[
                slice("a", "proxy", "192.0.2.9", 8000),
                slice("b", "web", address, port),
            ]);
            assert_eq!(
                addresses(&index, "web").is_empty(),
                is_forbidden,
                "{address} {port}"
            );
            assert_eq!(index.forbidden_services().len(), usize::from(is_forbidden));
        }
    }
}
