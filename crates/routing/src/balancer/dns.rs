//! DNS results, and access to them for requests.
//!
//! Workers read the cache without locks. Only the resolver's actor writes to it. A request only
//! waits if its name is not in the cache, or if an address has just failed.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ahash::RandomState;
use arc_swap::ArcSwap;
use imbl::GenericHashMap;
use imbl::shared_ptr::DefaultSharedPtr;
use tokio::sync::oneshot;
use tokio::time::timeout;
use troop_base::striped_counter::StripedCounter;
use xxhash_rust::xxh32::xxh32;

use super::clock::nanos;
use super::endpoints::EndpointSource;
use super::weighted_round_robin::WeightedRoundRobin;

/// The type of the records found for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsRecordType {
    A,
    Aaaa,
    Srv,
}

impl DnsRecordType {
    pub fn name(self) -> &'static str {
        match self {
            Self::A => "A",
            Self::Aaaa => "AAAA",
            Self::Srv => "SRV",
        }
    }
}

/// A DNS record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DnsRecord {
    /// The target of an SRV record.
    pub target: Option<Arc<str>>,
    /// The address, or the addresses of the SRV record's target.
    pub addresses: Box<[IpAddr]>,
    /// The port of an SRV record, unless it is 0.
    pub port: Option<u16>,
    /// The weight of an SRV record; 1 if it is 0, and for other records.
    pub weight: u32,
}

impl From<IpAddr> for DnsRecord {
    fn from(ip: IpAddr) -> Self {
        Self {
            target: None,
            addresses: [ip].into(),
            port: None,
            weight: 1,
        }
    }
}

/// How a name server was asked for records.
#[derive(Debug)]
pub struct DnsQuery {
    /// The name in the cache.
    pub name: Arc<str>,
    /// The same with the search domain in which it was found.
    pub full_name: String,
    /// Whether a query that has precedence has failed, so that there may be better records.
    pub is_fallback: bool,
}

/// The records of a name. For SRV, only those with the highest priority.
#[derive(Debug)]
pub struct ResolvedName {
    pub kind: DnsRecordType,
    pub records: Box<[DnsRecord]>,
    /// When the records expire.
    pub expires: Instant,
    /// The records must not be cached, so the name is resolved for each request.
    pub transient: bool,
    /// `None` for IP addresses and the hosts file.
    pub query: Option<DnsQuery>,
    rotation: WeightedRoundRobin,
    turn: AtomicU64,
}

impl ResolvedName {
    pub fn new(
        kind: DnsRecordType,
        mut records: Vec<DnsRecord>,
        expires: Instant,
        transient: bool,
    ) -> Self {
        // servers shuffle their records, which is no change
        for record in &mut records {
            record.addresses.sort_unstable();
        }
        records.sort_unstable();
        let shares = WeightedRoundRobin::new(records.iter().map(|record| record.weight));
        Self {
            kind,
            records: records.into_boxed_slice(),
            expires,
            transient,
            query: None,
            rotation: shares,
            turn: AtomicU64::new(0),
        }
    }

    /// The result for an IP address.
    pub fn literal(ip: IpAddr, now: Instant) -> Self {
        let kind = if ip.is_ipv4() {
            DnsRecordType::A
        } else {
            DnsRecordType::Aaaa
        };
        Self::new(
            kind,
            vec![ip.into()],
            now + Duration::from_secs(10 * 365 * 24 * 3600),
            false,
        )
    }

    /// The next address, selected by weight. An SRV record's port overrides `port`.
    pub fn next(&self, port: u16) -> Option<SocketAddr> {
        let turn = match &*self.records {
            [only] if only.addresses.len() == 1 => 0,
            _ => self.turn.fetch_add(1, Ordering::Relaxed),
        };
        let record = self.records.get(self.rotation.at(turn)?)?;
        let round = turn / self.rotation.cycle().max(1);
        let ip = *record
            .addresses
            .get(round as usize % record.addresses.len().max(1))?;
        Some(SocketAddr::new(ip, record.port.unwrap_or(port)))
    }

    /// All addresses, each with the weight of its record.
    pub fn addresses(&self, port: u16) -> impl Iterator<Item = (SocketAddr, u32)> {
        self.records.iter().flat_map(move |record| {
            let port = record.port.unwrap_or(port);
            let ips = record.addresses.iter();
            ips.map(move |ip| (SocketAddr::new(*ip, port), record.weight))
        })
    }

    /// The next address that is not one of `tried`.
    pub fn next_untried(&self, port: u16, tried: &[SocketAddr]) -> Option<SocketAddr> {
        if tried.is_empty() {
            return self.next(port);
        }
        let mut left: Vec<_> = self.addresses(port).collect();
        left.retain(|(address, _)| !tried.contains(address));
        // If retries took turns, every first attempt could get the address that is down.
        let shares = WeightedRoundRobin::new(left.iter().map(|(_, weight)| *weight));
        Some(left.get(shares.at(rand::random())?)?.0)
    }

    /// The address for a hash that is not one of `tried`. It stays the same when other addresses
    /// come and go (rendezvous hashing).
    pub fn for_hash(&self, hash: u32, port: u16, tried: &[SocketAddr]) -> Option<SocketAddr> {
        self.addresses(port)
            .map(|(address, _)| address)
            .filter(|address| !tried.contains(address))
            .max_by_key(|address| xxh32(address.to_string().as_bytes(), hash))
    }
}

/// Why a name cannot be resolved. The messages are those of Kong's DNS client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsError {
    #[error("dns server error: 3 name error")]
    NameError,
    #[error("dns client error: 101 empty record received")]
    Empty,
    /// The servers cannot be reached, or return errors.
    #[error("{0}")]
    Failed(Arc<str>),
    /// There are too many pending lookups.
    #[error("dns client error: too many pending lookups")]
    Busy,
}

impl DnsError {
    /// The error in plain words, where Kong's message isn't required.
    pub fn explanation(&self) -> String {
        match self {
            Self::NameError => "the host name doesn't exist in DNS".to_owned(),
            Self::Empty => "the host name has no address in DNS".to_owned(),
            Self::Failed(_) | Self::Busy => format!("the host name can't be resolved ({self})"),
        }
    }

    /// The response's status and message if a request needs the name.
    pub fn response(&self) -> (u16, &'static str) {
        (503, "name resolution failed")
    }

    /// Whether it is unknown if the name has records.
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Busy)
    }
}

pub type DnsResult = Result<Arc<ResolvedName>, DnsError>;

/// Resolves names and writes to the cache.
pub trait DnsLookup: Send + Sync {
    /// Starts a lookup or joins a pending one. The result is sent to `reply` and stored in the
    /// cache. Only without `reply` does it start one for a result that hasn't expired. Returns
    /// false if this is not possible.
    fn look_up(&self, name: &str, reply: Option<oneshot::Sender<DnsResult>>) -> bool;

    /// Reads the hosts file and `resolv.conf` again, expires the cache, and then tells `done`.
    fn reload(&self, done: oneshot::Sender<()>);
}

/// Statistics of DNS lookups.
#[derive(Debug, Default)]
pub struct DnsCounts {
    /// Requests for a name, whether or not it was cached.
    pub requests: StripedCounter,
    /// Names that were not cached.
    pub misses: AtomicU64,
    /// Expired results that were used while being refreshed.
    pub stale: AtomicU64,
    /// Failed lookups.
    pub failures: AtomicU64,
}

/// The DNS cache. Only the resolver's actor writes to it.
#[derive(Default)]
pub struct DnsCache {
    names: ArcSwap<CachedNames>,
    /// When an entry was last inserted, in nanoseconds of the clock.
    inserted: AtomicU64,
    pub counts: DnsCounts,
    pub(super) endpoint_source: OnceLock<Arc<dyn EndpointSource>>,
    /// How often that source has announced a change that concerns a target.
    pub(super) endpoint_changes: AtomicU64,
}

type CachedNames = GenericHashMap<Arc<str>, Arc<CachedName>, RandomState, DefaultSharedPtr>;

/// The cached result of a name.
pub struct CachedName {
    pub result: DnsResult,
    pub expires: Instant,
    /// How long the result can be used after it has expired.
    pub stale_until: Instant,
    /// Whether a reload has expired it.
    pub is_reloaded: bool,
    /// For an error: until when the name's last addresses could have been used.
    pub expected_until: Option<Instant>,
    /// When it was last used, and when the next refresh can be requested, in nanoseconds of the
    /// clock.
    used: AtomicU64,
    refresh_at: AtomicU64,
    refresh_failed: AtomicBool,
    /// When a failed address can cause the next lookup, and until when retries wait for the running
    /// one, or 0. In nanoseconds of the clock.
    recheck_at: AtomicU64,
    recheck_deadline: AtomicU64,
}

/// How long to wait for a refresh before requesting another one.
const REFRESH_AGAIN: Duration = Duration::from_secs(10);
/// Minimum time between the lookups that failed addresses of a name cause.
const RECHECK_PAUSE: Duration = Duration::from_millis(250);
/// How long a request waits for new addresses if there are older ones.
pub(super) const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

impl CachedName {
    pub fn new(result: DnsResult, expires: Instant, stale_until: Instant, now: Instant) -> Self {
        Self {
            result,
            expires,
            stale_until,
            used: nanos(now).into(),
            refresh_at: nanos(expires).into(),
            refresh_failed: false.into(),
            is_reloaded: false,
            expected_until: None,
            recheck_at: AtomicU64::new(0),
            recheck_deadline: AtomicU64::new(0),
        }
    }

    /// Continues the rotation and the pause between lookups of the entry that this one replaces.
    pub fn succeed(&self, previous: &Self, now: Instant) {
        if let (Ok(new), Ok(old)) = (&self.result, &previous.result) {
            let turn = old.turn.load(Ordering::Relaxed);
            new.turn.store(turn, Ordering::Relaxed);
        }
        if previous.is_rechecking() && !previous.is_reloaded {
            self.end_recheck(now);
        }
    }

    fn is_rechecking(&self) -> bool {
        self.recheck_deadline.load(Ordering::Relaxed) != 0
    }

    fn end_recheck(&self, now: Instant) {
        self.recheck_deadline.store(0, Ordering::Relaxed);
        let next = nanos(now + RECHECK_PAUSE);
        self.recheck_at.store(next, Ordering::Relaxed);
    }

    /// Whether the records must not be cached. They are only kept in case the servers fail.
    pub fn is_transient(&self) -> bool {
        matches!(&self.result, Ok(resolved) if resolved.transient)
    }

    /// Whether an expired result is used without waiting for a new one.
    fn serves_stale(&self, now: Instant) -> bool {
        let is_last_resort = self.is_reloaded || self.is_transient();
        now < self.stale_until && (!is_last_resort || self.is_failing())
    }

    /// The entry after a failed refresh. The next refresh is not requested before `at`.
    pub fn postpone_refresh(&self, at: Instant) {
        self.refresh_at.store(nanos(at), Ordering::Relaxed);
        self.refresh_failed.store(true, Ordering::Relaxed);
        if self.is_rechecking() {
            self.end_recheck(Instant::now());
        }
    }

    /// Whether the last lookup failed, even if a stale result is still used.
    pub fn is_failing(&self) -> bool {
        self.result.is_err() || self.refresh_failed.load(Ordering::Relaxed)
    }

    fn fresh(&self, now: Instant) -> bool {
        now < self.expires
    }
}

/// Whether a lookup is `due`, and this caller is the one to request it.
fn claim(due: &AtomicU64, now: Instant) -> bool {
    let at = due.load(Ordering::Relaxed);
    let next = nanos(now + REFRESH_AGAIN);
    at <= nanos(now)
        && due
            .compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
}

impl DnsCache {
    /// The entry of a name, even if it has expired.
    pub fn entry(&self, name: &str) -> Option<Arc<CachedName>> {
        self.names.load().get(name).cloned()
    }

    /// Inserts an entry. If there are more than `limit`, removes the least recently used tenth.
    pub fn insert(&self, name: Arc<str>, entry: Arc<CachedName>, limit: usize) {
        let mut names = CachedNames::clone(&self.names.load());
        names.insert(name, entry);
        let now = nanos(Instant::now());
        self.inserted.store(now, Ordering::Relaxed);
        if names.len() > limit.max(1) {
            let mut ages: Vec<(u64, Arc<str>)> = names
                .iter()
                .map(|(name, entry)| (entry.used.load(Ordering::Relaxed), name.clone()))
                .collect();
            ages.sort_unstable();
            let surplus = names.len() - limit.max(1) + limit / 10;
            for (_, name) in ages.into_iter().take(surplus) {
                names.remove(&name);
            }
        }
        self.names.store(Arc::new(names));
    }

    /// Expires all entries, and removes those that `keep` rejects.
    pub fn expire(&self, now: Instant, keep: impl Fn(&str, &CachedName) -> bool) {
        let mut kept = CachedNames::default();
        for (name, entry) in self.names.load().iter() {
            if keep(name, entry) {
                let mut expired =
                    CachedName::new(entry.result.clone(), now, entry.stale_until, now);
                expired.is_reloaded = true;
                kept.insert(name.clone(), Arc::new(expired));
            }
        }
        self.names.store(Arc::new(kept));
    }

    pub fn len(&self) -> usize {
        self.names.load().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Resolves names for clients. Cheap to clone, and can be used on all threads.
#[derive(Clone)]
pub struct Resolver {
    cache: Arc<DnsCache>,
    lookup: Arc<dyn DnsLookup>,
}

impl Resolver {
    pub fn new(cache: Arc<DnsCache>, lookup: Arc<dyn DnsLookup>) -> Self {
        Self { cache, lookup }
    }

    pub fn counts(&self) -> &DnsCounts {
        &self.cache.counts
    }

    pub fn cache(&self) -> &DnsCache {
        &self.cache
    }

    /// Has the hosts file and `resolv.conf` read again; returns once they are in effect.
    pub async fn reload(&self) {
        let (done, reloaded) = oneshot::channel();
        self.lookup.reload(done);
        // without a reply, the resolver's actor is being restarted and reads them anyway
        let _ = reloaded.await;
    }

    /// Whether the last lookup of a name has failed.
    pub fn is_failing(&self, name: &str) -> bool {
        let entry = self.cache.entry(&canonical(name));
        entry.is_some_and(|entry| entry.is_failing())
    }

    /// The last addresses of a name, within `dns_stale_ttl`.
    pub fn last_known(&self, name: &str) -> Option<Arc<ResolvedName>> {
        let entry = self.cache.entry(&canonical(name))?;
        let resolved = entry.result.clone().ok()?;
        (Instant::now() < entry.stale_until).then_some(resolved)
    }

    /// Says that an address of a name has failed, so that its server may have moved. Returns
    /// whether this has started a lookup.
    #[cold]
    pub fn recheck(&self, name: &str) -> bool {
        let (name, now) = (canonical(name), Instant::now());
        let Some(entry) = self.cache.entry(&name) else {
            return false;
        };
        if entry.result.is_err() || entry.is_transient() || !claim(&entry.recheck_at, now) {
            return false;
        }
        let deadline = nanos(now + REFRESH_TIMEOUT);
        entry.recheck_deadline.store(deadline, Ordering::Relaxed);
        self.lookup.look_up(&name, None)
    }

    /// Waits for the lookup of [`Resolver::recheck`], but only during its first second, so that a
    /// name server that is down delays few requests.
    pub async fn rechecked(&self, name: &str) {
        let entry = self.cache.entry(&canonical(name));
        let deadline = entry.map_or(0, |entry| entry.recheck_deadline.load(Ordering::Relaxed));
        if let left @ 1.. = deadline.saturating_sub(nanos(Instant::now())) {
            // the result is in the cache
            let _ = timeout(Duration::from_nanos(left), self.look_up(name)).await;
        }
    }

    /// The cached result of a name, which may be an error; `None` if it must be looked up. Expired
    /// results are used within `dns_stale_ttl`, while they are refreshed.
    pub fn cached(&self, name: &str) -> Option<DnsResult> {
        if let Some(ip) = literal(name) {
            return Some(Ok(Arc::new(ResolvedName::literal(ip, Instant::now()))));
        }
        let name = canonical(name);
        let now = Instant::now();
        self.cache.counts.requests.increment();
        let names = self.cache.names.load();
        let entry = names.get(&*name)?;
        if !entry.fresh(now) {
            if !entry.serves_stale(now) {
                return None;
            }
            self.cache.counts.stale.fetch_add(1, Ordering::Relaxed);
            if claim(&entry.refresh_at, now) {
                self.lookup.look_up(&name, None);
            }
        }
        // All workers read the entry. To evict, it is enough to know its first use after an insert.
        if entry.used.load(Ordering::Relaxed) <= self.cache.inserted.load(Ordering::Relaxed) {
            entry.used.store(nanos(now), Ordering::Relaxed);
        }
        Some(entry.result.clone())
    }

    /// Like [`Resolver::cached`], but never starts a lookup, and isn't counted.
    pub fn preview(&self, name: &str) -> Option<DnsResult> {
        let entry = self.cache.entry(&canonical(name))?;
        Some(entry.result.clone())
    }

    /// Resolves a name. Waits if it is not cached.
    pub async fn resolve(&self, name: &str) -> DnsResult {
        match self.cached(name) {
            Some(result) => result,
            // in a box, as the future of each request would otherwise contain it
            None => Box::pin(self.look_up_in_time(name)).await,
        }
    }

    async fn look_up_in_time(&self, name: &str) -> DnsResult {
        let Some(last) = self.last_known(name) else {
            return self.look_up(name).await;
        };
        match timeout(REFRESH_TIMEOUT, self.look_up(name)).await {
            Ok(Err(DnsError::Busy)) | Err(_) => Ok(last),
            Ok(result) => result,
        }
    }

    /// Like [`Resolver::resolve`], but waits for a new result if the cached one has expired.
    pub async fn resolve_fresh(&self, name: &str) -> DnsResult {
        if let Some(ip) = literal(name) {
            return Ok(Arc::new(ResolvedName::literal(ip, Instant::now())));
        }
        match self
            .cache
            .entry(&canonical(name))
            .filter(|entry| entry.fresh(Instant::now()) && !entry.is_rechecking())
        {
            Some(entry) => entry.result.clone(),
            None => self.look_up(name).await,
        }
    }

    async fn look_up(&self, name: &str) -> DnsResult {
        self.cache.counts.misses.fetch_add(1, Ordering::Relaxed);
        let (reply, result) = oneshot::channel();
        if !self.lookup.look_up(&canonical(name), Some(reply)) {
            return Err(DnsError::Busy);
        }
        result.await.unwrap_or_else(|_| {
            Err(DnsError::Failed(
                "dns client error: lookup cancelled".into(),
            ))
        })
    }
}

/// Parses an IP address, with or without brackets.
pub fn literal(name: &str) -> Option<IpAddr> {
    let bare = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'))
        .unwrap_or(name);
    bare.parse().ok()
}

/// The normalized name for the cache.
fn canonical(name: &str) -> std::borrow::Cow<'_, str> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        name.to_ascii_lowercase().into()
    } else {
        name.into()
    }
}

#[cfg(test)]
mod tests;
