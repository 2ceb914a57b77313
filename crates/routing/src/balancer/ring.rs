//! The addresses of an upstream, and the algorithms that select one.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use xxhash_rust::xxh32::xxh32;

use super::address::{Address, AddressStats, Peer, PeerId};
use super::dns::{self, DnsRecordType, ResolvedName};
use super::health::HealthCounters;
use super::policy::{Algorithm, BalancerOptions, BalancerTarget, TargetResolution};
use super::weighted_round_robin::WeightedRoundRobin;
use super::{NoPeer, latency};

/// A target and its addresses.
#[derive(Debug)]
pub struct RingTarget {
    pub target: BalancerTarget,
    pub resolution: TargetResolution,
    /// Includes addresses with weight 0.
    pub addresses: Vec<Arc<Address>>,
}

/// The addresses of an upstream. Immutable except for the view and the round-robin counter.
pub struct Ring {
    pub targets: Vec<RingTarget>,
    /// Indexes of the targets, by ID.
    by_id: HashMap<Uuid, usize>,
    /// The addresses with a weight. Their order does not depend on the order of rows.
    addresses: Box<[Arc<Address>]>,
    view: ArcSwap<AvailableAddresses>,
    turn: AtomicU64,
    /// Hash and index of addresses, sorted by hash.
    points: Box<[(u32, u32)]>,
    /// Whether a name was not resolved yet.
    pub pending: bool,
    /// Whether a name is resolved for each request.
    pub(super) has_transient: bool,
}

/// The available addresses of a ring, for one epoch of health changes.
struct AvailableAddresses {
    epoch: u64,
    /// Whether enough weight is available.
    healthy: bool,
    /// Indexes of the available addresses.
    available: Box<[usize]>,
    rotation: WeightedRoundRobin,
}

/// What is kept when an upstream's ring is replaced: the statistics of its addresses, and a counter
/// of health changes.
#[derive(Default)]
pub struct AddressHistory {
    epoch: AtomicU64,
    stats: Mutex<HashMap<AddressKey, KnownAddress>>,
}

/// Target name, address, port.
type AddressKey = (Arc<str>, Arc<str>, u16);

struct KnownAddress {
    stats: Arc<AddressStats>,
    /// When the address was removed.
    gone: Option<Instant>,
}

/// The health of an address, as an upgrade hands it over.
#[derive(Deserialize, Serialize)]
pub struct SavedHealth {
    target: String,
    ip: String,
    port: u16,
    /// See [`HealthCounters::pack`].
    counters: u64,
}

/// How long the statistics of a removed address are kept.
const FORGET_AFTER: Duration = Duration::from_secs(300);

/// Number of points per address for consistent-hashing, if all have the same weight.
const POINTS: usize = 160;
const MIN_SLOTS: usize = 1000;

impl AddressHistory {
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Called when an address became available or unavailable.
    pub fn changed(&self) {
        self.epoch.fetch_add(1, Ordering::AcqRel);
    }

    /// Deletes all statistics, for upstreams without health checks.
    pub fn clear(&self) {
        for known in self.stats.lock().values() {
            known.stats.set(HealthCounters::of(true));
        }
        self.changed();
    }

    /// The addresses that are unhealthy, or have failures.
    pub fn save_health(&self) -> Vec<SavedHealth> {
        let mut saved = Vec::new();
        for ((target, ip, port), known) in self.stats.lock().iter() {
            let health = known.stats.health();
            if health != HealthCounters::default() {
                saved.push(SavedHealth {
                    target: target.to_string(),
                    ip: ip.to_string(),
                    port: *port,
                    counters: health.pack(),
                });
            }
        }
        saved
    }

    /// Sets the health of these addresses, even if their targets' names aren't resolved yet.
    pub fn restore_health(&self, saved: Vec<SavedHealth>) {
        let mut known = self.stats.lock();
        for address in saved {
            let key = (address.target.into(), address.ip.into(), address.port);
            let health = HealthCounters::unpack(address.counters);
            stats(&mut known, &mut Vec::new(), key).restore_health(health);
        }
        self.changed();
    }
}

impl Ring {
    /// Creates the ring of these targets. Existing addresses keep their statistics.
    pub fn build(
        policy: &BalancerOptions,
        targets: Vec<(BalancerTarget, TargetResolution)>,
        history: &AddressHistory,
        now: Instant,
    ) -> Self {
        let mut known = history.stats.lock();
        for entry in known.values_mut() {
            entry.gone.get_or_insert(now);
        }
        known.retain(|_, entry| {
            entry
                .gone
                .is_none_or(|gone| now.saturating_duration_since(gone) < FORGET_AFTER)
        });
        let mut fresh = Vec::new();
        let pending = targets
            .iter()
            .any(|(_, resolution)| matches!(resolution, TargetResolution::Pending));
        let ring_targets: Vec<RingTarget> = targets
            .into_iter()
            .map(|(target, resolution)| {
                let addresses = addresses(policy, &target, &resolution, &mut known, &mut fresh);
                RingTarget {
                    target,
                    resolution,
                    addresses,
                }
            })
            .collect();
        drop(known);

        let mut all: Vec<Arc<Address>> = ring_targets
            .iter()
            .flat_map(|ring_target| &ring_target.addresses)
            .filter(|address| address.weight > 0)
            .cloned()
            .collect();
        all.sort_by(|a, b| (&a.target, &a.ip, a.port).cmp(&(&b.target, &b.ip, b.port)));
        start_averages(&all, &fresh, now);
        let targets = ring_targets
            .iter()
            .filter(|ring_target| {
                ring_target
                    .addresses
                    .iter()
                    .any(|address| address.weight > 0)
            })
            .count();
        let points = match policy.algorithm {
            Algorithm::ConsistentHashing => points(&all, targets, policy.slots),
            _ => Box::default(),
        };
        let view = ArcSwap::from_pointee(AvailableAddresses::of(
            &all,
            policy.checks.threshold,
            history.epoch(),
        ));
        let ids = ring_targets.iter().map(|each| each.target.id);
        Self {
            by_id: ids.zip(0..).collect(),
            has_transient: all.iter().any(|address| address.transient),
            targets: ring_targets,
            addresses: all.into_boxed_slice(),
            view,
            turn: AtomicU64::new(0),
            points,
            pending,
        }
    }

    pub fn target(&self, id: Uuid) -> Option<&RingTarget> {
        self.targets.get(*self.by_id.get(&id)?)
    }

    /// Total weight, and the unavailable part of it.
    pub fn weights(&self) -> (u64, u64) {
        weights(&self.addresses)
    }

    /// Whether enough weight is available.
    pub fn healthy(&self, policy: &BalancerOptions, history: &AddressHistory) -> bool {
        self.view(policy, history).healthy
    }

    /// Whether a request finds an address.
    pub fn has_available(&self, policy: &BalancerOptions, history: &AddressHistory) -> bool {
        let view = self.view(policy, history);
        view.healthy && !view.available.is_empty()
    }

    /// Selects an address. `tried` are those that have failed for this request.
    pub fn pick(
        &self,
        policy: &BalancerOptions,
        history: &AddressHistory,
        hash: u32,
        tried: &[PeerId],
        now: Instant,
    ) -> Result<Peer, NoPeer> {
        let address = self.select(policy, history, hash, tried, now)?;
        let addr = address.socket_address().ok_or(NoPeer::NoneLeft)?;
        Ok(Peer::new(address.clone(), addr, policy.algorithm, now))
    }

    /// The address that the next request gets, unless the algorithm is random. Has no effect on
    /// requests.
    pub fn preview(
        &self,
        policy: &BalancerOptions,
        history: &AddressHistory,
        hash: u32,
        now: Instant,
    ) -> Result<Arc<Address>, NoPeer> {
        let copy = Self {
            targets: Vec::new(),
            by_id: HashMap::new(),
            addresses: self.addresses.clone(),
            view: ArcSwap::new(self.view.load_full()),
            turn: AtomicU64::new(self.turn.load(Ordering::Relaxed)),
            points: self.points.clone(),
            pending: self.pending,
            has_transient: self.has_transient,
        };
        copy.select(policy, history, hash, &[], now).cloned()
    }

    fn select(
        &self,
        policy: &BalancerOptions,
        history: &AddressHistory,
        hash: u32,
        tried: &[PeerId],
        now: Instant,
    ) -> Result<&Arc<Address>, NoPeer> {
        let view = self.view(policy, history);
        if self.pending && view.available.is_empty() {
            return Err(NoPeer::Resolving);
        }
        if !view.healthy {
            return Err(NoPeer::Unhealthy);
        }
        let index = match policy.algorithm {
            Algorithm::RoundRobin => self.round_robin(&view, tried),
            Algorithm::ConsistentHashing => self.consistent_hash(&view, hash, tried),
            Algorithm::LeastConnections => self.least_connections(&view, tried),
            Algorithm::Latency => self.lowest_latency(&view, tried, now),
        };
        index
            .and_then(|index| self.addresses.get(index))
            .ok_or(NoPeer::NoneLeft)
    }

    #[inline]
    fn next_index(&self, view: &AvailableAddresses) -> Option<usize> {
        // all workers share the counter, so avoid writing to it
        if self.addresses.len() == 1 {
            return view.available.first().copied();
        }
        let at = view
            .rotation
            .at(self.turn.fetch_add(1, Ordering::Relaxed))?;
        view.available.get(at).copied()
    }

    fn round_robin(&self, view: &AvailableAddresses, tried: &[PeerId]) -> Option<usize> {
        let first = self.next_index(view)?;
        if tried.is_empty() || !self.was_tried(first, tried) {
            return Some(first);
        }
        // the next turns usually belong to other addresses; if not, select one of the remaining by
        // weight
        for _ in 0..2 {
            let next = self.next_index(view)?;
            if !self.was_tried(next, tried) {
                return Some(next);
            }
        }
        let left = self.untried(view, tried);
        if left.is_empty() {
            return Some(first);
        }
        let rotation = WeightedRoundRobin::new(left.iter().map(|index| self.weight(*index)));
        rotation
            .at(self.turn.load(Ordering::Relaxed))
            .and_then(|at| left.get(at).copied())
    }

    /// The address of the next point on the ring. If it is not available, that of a later point.
    fn consistent_hash(
        &self,
        view: &AvailableAddresses,
        hash: u32,
        tried: &[PeerId],
    ) -> Option<usize> {
        let start = self.points.partition_point(|(point, _)| *point < hash);
        let all_tried = !tried.is_empty() && self.untried(view, tried).is_empty();
        let (before, after) = self.points.split_at(start);
        after
            .iter()
            .chain(before)
            .map(|(_, index)| *index as usize)
            .find(|index| {
                let available = self
                    .addresses
                    .get(*index)
                    .is_some_and(|address| address.available());
                available && (all_tried || tried.is_empty() || !self.was_tried(*index, tried))
            })
    }

    fn least_connections(&self, view: &AvailableAddresses, tried: &[PeerId]) -> Option<usize> {
        // the first of equal addresses is selected, so start each search at a different one
        let start =
            self.turn.fetch_add(1, Ordering::Relaxed) as usize % view.available.len().max(1);
        let (before, after) = view.available.split_at(start);
        let mut best: Option<(f64, usize)> = None;
        let mut best_tried: Option<(f64, usize)> = None;
        for index in after.iter().chain(before).copied() {
            let address = self.addresses.get(index)?;
            let load = (f64::from(address.stats.connections()) + 1.0) / f64::from(address.weight);
            let best = if !tried.is_empty() && self.was_tried(index, tried) {
                &mut best_tried
            } else {
                &mut best
            };
            if best.is_none_or(|(lowest, _)| load < lowest) {
                *best = Some((load, index));
            }
        }
        best.or(best_tried).map(|(_, index)| index)
    }

    /// The faster of two random addresses. Avoids those that have failed, if possible.
    fn lowest_latency(
        &self,
        view: &AvailableAddresses,
        tried: &[PeerId],
        now: Instant,
    ) -> Option<usize> {
        let left;
        let candidates = if tried.is_empty() || view.available.len() == 1 {
            &*view.available
        } else {
            left = self.untried(view, tried);
            &left
        };
        let (a, b) = match candidates.len() {
            0 => return None,
            1 => return candidates.first().copied(),
            2 => {
                if rand::random() {
                    (0, 1)
                } else {
                    (1, 0)
                }
            }
            n => {
                let a = rand::random_range(0..n);
                (a, (a + 1 + rand::random_range(0..n - 1)) % n)
            }
        };
        let (a, b) = (*candidates.get(a)?, *candidates.get(b)?);
        let prefers_b = latency::is_better(self.addresses.get(b)?, self.addresses.get(a)?, now);
        Some(if prefers_b { b } else { a })
    }

    fn was_tried(&self, index: usize, tried: &[PeerId]) -> bool {
        self.addresses
            .get(index)
            .is_some_and(|address| tried.contains(&address.id()))
    }

    fn untried(&self, view: &AvailableAddresses, tried: &[PeerId]) -> Vec<usize> {
        view.available
            .iter()
            .copied()
            .filter(|index| !self.was_tried(*index, tried))
            .collect()
    }

    fn weight(&self, index: usize) -> u32 {
        self.addresses
            .get(index)
            .map_or(0, |address| address.weight)
    }

    /// The view for the current epoch. Rebuilt by the first request after a health change.
    fn view(
        &self,
        policy: &BalancerOptions,
        history: &AddressHistory,
    ) -> arc_swap::Guard<Arc<AvailableAddresses>> {
        let view = self.view.load();
        // read before the states, so that the next request notices a concurrent change
        let epoch = history.epoch();
        if view.epoch == epoch {
            return view;
        }
        self.view.store(Arc::new(AvailableAddresses::of(
            &self.addresses,
            policy.checks.threshold,
            epoch,
        )));
        self.view.load()
    }
}

impl AvailableAddresses {
    fn of(addresses: &[Arc<Address>], threshold: f64, epoch: u64) -> Self {
        let available: Box<[usize]> = addresses
            .iter()
            .enumerate()
            .filter(|(_, address)| address.available())
            .map(|(index, _)| index)
            .collect();
        let rotation = WeightedRoundRobin::new(
            available
                .iter()
                .map(|index| addresses.get(*index).map_or(0, |address| address.weight)),
        );
        let (total, unavailable) = weights(addresses);
        let healthy = total > 0 && (total - unavailable) as f64 / total as f64 * 100.0 > threshold;
        Self {
            epoch,
            healthy,
            available,
            rotation,
        }
    }
}

fn weights(addresses: &[Arc<Address>]) -> (u64, u64) {
    addresses
        .iter()
        .fold((0, 0), |(total, unavailable), address| {
            let weight = u64::from(address.weight);
            (
                total + weight,
                if address.available() {
                    unavailable
                } else {
                    unavailable + weight
                },
            )
        })
}

/// The statistics of an address. New ones are also added to `fresh`.
fn stats(
    known: &mut HashMap<AddressKey, KnownAddress>,
    fresh: &mut Vec<Arc<AddressStats>>,
    key: AddressKey,
) -> Arc<AddressStats> {
    let known = known.entry(key).or_insert_with(|| {
        let stats = Arc::new(AddressStats::default());
        fresh.push(stats.clone());
        KnownAddress { stats, gone: None }
    });
    known.gone = None;
    known.stats.clone()
}

/// An address that a target resolved to.
struct ResolvedAddress<'a> {
    ip: Arc<str>,
    port: u16,
    weight: u32,
    ips: Box<[IpAddr]>,
    /// The name for the `Host` header.
    host: &'a Arc<str>,
}

/// The addresses of a target.
fn addresses(
    policy: &BalancerOptions,
    target: &BalancerTarget,
    resolution: &TargetResolution,
    known: &mut HashMap<AddressKey, KnownAddress>,
    fresh: &mut Vec<Arc<AddressStats>>,
) -> Vec<Arc<Address>> {
    let TargetResolution::Found(resolved) = resolution else {
        return Vec::new();
    };
    let transient = resolved.transient && dns::literal(&target.host).is_none();
    let endpoints = if transient {
        let records = resolved.records.iter();
        vec![ResolvedAddress {
            ip: target.host.clone(),
            port: target.port,
            weight: target.weight,
            ips: records
                .flat_map(|record| record.addresses.iter().copied())
                .collect(),
            host: &target.host,
        }]
    } else {
        endpoints(policy, target, resolved)
    };
    let mut addresses = Vec::with_capacity(endpoints.len());
    for endpoint in endpoints {
        let key = (target.host.clone(), endpoint.ip.clone(), endpoint.port);
        let mut address = Address::new(
            endpoint.ip,
            endpoint.port,
            endpoint.weight,
            target.host.clone(),
            endpoint.ips,
            policy.host_header.as_ref().unwrap_or(endpoint.host).clone(),
            stats(known, fresh, key),
        );
        address.transient = transient;
        addresses.push(Arc::new(address));
    }
    addresses.sort_by(|a, b| (&a.ip, a.port).cmp(&(&b.ip, b.port)));
    addresses.dedup_by(|a, b| a.ip == b.ip && a.port == b.port);
    addresses
}

fn endpoints<'a>(
    policy: &BalancerOptions,
    target: &'a BalancerTarget,
    resolved: &'a ResolvedName,
) -> Vec<ResolvedAddress<'a>> {
    let mut endpoints = Vec::new();
    for record in &resolved.records {
        let port = record.port.unwrap_or(target.port);
        match (resolved.kind, &record.target) {
            // an SRV record is a single address, even if its target resolves to several
            (DnsRecordType::Srv, Some(srv_target)) => endpoints.push(ResolvedAddress {
                ip: srv_target.clone(),
                port,
                weight: if target.weight > 0 { record.weight } else { 0 },
                ips: record.addresses.clone(),
                host: if policy.use_srv_name {
                    srv_target
                } else {
                    &target.host
                },
            }),
            _ => {
                for ip in &record.addresses {
                    endpoints.push(ResolvedAddress {
                        ip: format_ip(*ip),
                        port,
                        weight: target.weight,
                        ips: [*ip].into(),
                        host: &target.host,
                    });
                }
            }
        }
    }
    endpoints
}

/// Formats an address like Kong: IPv6 in brackets.
fn format_ip(ip: IpAddr) -> Arc<str> {
    match ip {
        IpAddr::V4(ip) => ip.to_string().into(),
        IpAddr::V6(ip) => format!("[{ip}]").into(),
    }
}

/// Sets the latency of new addresses to the average of the others.
fn start_averages(all: &[Arc<Address>], fresh: &[Arc<AddressStats>], now: Instant) {
    let of_fresh: HashSet<*const AddressStats> = fresh.iter().map(Arc::as_ptr).collect();
    let old: Vec<f64> = all
        .iter()
        .filter(|address| address.available() && !of_fresh.contains(&Arc::as_ptr(&address.stats)))
        .map(|address| address.stats.latency(now))
        .collect();
    if old.is_empty() {
        return;
    }
    let average = old.iter().sum::<f64>() / old.len() as f64;
    for stats in fresh {
        stats.start_at(average, now);
    }
}

/// The points on the ring, equal on all nodes. Their number is proportional to the weight. They
/// only depend on the address, so that removing one does not move those of others.
fn points(addresses: &[Arc<Address>], targets: usize, slots: usize) -> Box<[(u32, u32)]> {
    let (total, _) = weights(addresses);
    let budget = (targets * POINTS).min(slots.max(MIN_SLOTS)) as f64;
    let mut points = Vec::with_capacity(budget as usize + addresses.len());
    for (index, address) in addresses.iter().enumerate() {
        let share = f64::from(address.weight) / total.max(1) as f64;
        let count = (share * budget).floor().max(1.0) as u32;
        for point in 1..=count {
            let name = format!("{}:{} {point}", address.ip, address.port);
            points.push((xxh32(name.as_bytes(), 0), index as u32));
        }
    }
    points.sort_unstable();
    points.into_boxed_slice()
}
