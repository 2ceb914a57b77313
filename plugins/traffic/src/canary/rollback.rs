//! Sends all requests to the old version if too many of the new version fail.
//!
//! Each node counts the requests of the new version in a sliding window, and decides by itself.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use serde::{Deserialize, Serialize};
use serde_json::json;
use troop_plugin::Services;
use troop_plugin::endpoint::{EndpointRequest, EndpointResponse, EndpointResult};
use troop_runtime::metrics::family::gauge;
use troop_runtime::services::counters::Moment;
use troop_runtime::services::handover::{Handover, Transferable};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::Config;
use crate::kit::failure_window::{FailureWindow, PARTS};

/// Longer windows are reduced to this.
const MAX_WINDOW: Duration = Duration::from_secs(24 * 3600);
/// A client that leaves sooner than this says nothing about the new version.
const MIN_WAIT: Duration = Duration::from_secs(1);
const NAME: &str = "troop_canary_rolled_back";
const HELP: &str = "1 if too many requests of a canary release have failed";

/// The results of a release on this node.
pub struct CanaryRelease {
    /// ID of the plugin row.
    plugin: Uuid,
    config: Config,
    results: Mutex<ResultWindow>,
    abandoned: Mutex<Option<Abandoned>>,
    /// From when on all requests are for the old version, in milliseconds since the Unix epoch.
    rolled_back_at: AtomicU64,
    handover: Arc<Handover>,
}

/// The requests whose clients have stopped waiting since the new version last responded.
struct Abandoned {
    /// When the first of these clients left.
    since: Moment,
    count: u64,
}

/// Requests and failures of the last seconds.
struct ResultWindow {
    parts: FailureWindow,
    /// When the current part has started.
    started: Moment,
}

impl ResultWindow {
    fn new(started: Moment) -> Self {
        let parts = FailureWindow::default();
        Self { parts, started }
    }

    fn move_to(&mut self, now: Moment, part: u64) {
        let passed = now.0.saturating_sub(self.started.0) / part;
        let was_set_back = self.started.0 > now.0.saturating_add(part);
        if passed >= PARTS as u64 || was_set_back {
            *self = Self::new(now);
            return;
        }
        for _ in 0..passed {
            self.parts.advance();
        }
        self.started.0 += passed * part;
    }
}

impl CanaryRelease {
    /// The release of a plugin. After a rollback, it continues when its configuration changes.
    pub fn new(services: &Services, plugin: Uuid, config: &Config) -> Arc<Self> {
        let releases = CanaryReleases::of(services);
        let known = releases.all().into_iter();
        let mut known = known.filter(|known| known.plugin == plugin && known.config == *config);
        if let Some(known) = known.next() {
            return known;
        }
        let release = Arc::new(Self {
            plugin,
            config: config.clone(),
            results: Mutex::new(ResultWindow::new(Moment(0))),
            abandoned: Mutex::default(),
            rolled_back_at: AtomicU64::new(u64::MAX),
            handover: Handover::of(services),
        });
        releases.add(&release);
        releases.inherit_rollback(&release);
        release
    }

    /// Whether a request that has started at this time is for the old version.
    pub fn is_rolled_back(&self, started: SystemTime) -> bool {
        Moment::from(started).0 >= self.rolled_back_at.load(Ordering::Relaxed)
    }

    fn window(&self) -> Duration {
        let window = Duration::try_from_secs_f64(self.config.rollback_window);
        window.map_or(MAX_WINDOW, |window| window.min(MAX_WINDOW))
    }

    /// The window that ends at this time.
    fn results_at(&self, now: Moment) -> MutexGuard<'_, ResultWindow> {
        let part = (self.window().as_millis() as u64 / PARTS as u64).max(1);
        let mut results = self.results.lock();
        results.move_to(now, part);
        results
    }

    /// Notes that the new version has responded to some request, and so doesn't hang.
    pub fn note_response(&self) {
        self.abandoned.lock().take();
    }

    /// Counts a request whose client has left after waiting this long for the new version.
    ///
    /// Any client can leave early. So these requests only become failures once the new version has
    /// responded to nobody for a whole window.
    pub fn count_abandoned(&self, waited: Duration, now: Moment) {
        if waited < MIN_WAIT {
            return;
        }

        let mut abandoned = self.abandoned.lock();
        let first = Abandoned {
            since: now,
            count: 0,
        };
        let Abandoned { since, count } = abandoned.get_or_insert(first);
        *count += 1;
        if Duration::from_millis(now.0.saturating_sub(since.0)) < self.window() {
            return;
        }

        let count = std::mem::take(count);
        drop(abandoned);
        tracing::debug!(plugin = %self.plugin, count, "abandoned requests count as failures");
        self.add(count, true, now);
    }

    /// Counts a request of the new version.
    pub fn count(&self, has_failed: bool, now: Moment) {
        self.add(1, has_failed, now);
    }

    fn add(&self, count: u64, has_failed: bool, now: Moment) {
        let mut results = self.results_at(now);
        results.parts.add(count, count * u64::from(has_failed));
        let (requests, failures) = results.parts.totals();
        drop(results);
        let limit = self.config.rollback_error_percentage.unwrap_or(100.0) / 100.0;
        let is_failing = has_failed
            && requests >= self.config.rollback_minimum_requests
            && failures as f64 >= limit * requests as f64;
        if !is_failing {
            return;
        }
        let (never, order) = (u64::MAX, Ordering::Relaxed);
        let changed = self
            .rolled_back_at
            .compare_exchange(never, now.0, order, order);
        if changed.is_ok() {
            tracing::warn!(plugin = %self.plugin, requests, failures, "canary rolled back: too \
                many requests of the new version failed");
            self.handover.changed();
        }
    }

    fn resume(&self) {
        *self.results.lock() = ResultWindow::new(Moment(0));
        self.abandoned.lock().take();
        if self.rolled_back_at.swap(u64::MAX, Ordering::Relaxed) != u64::MAX {
            tracing::info!(plugin = %self.plugin, "canary continues");
            self.handover.changed();
        }
    }
}

impl Drop for CanaryRelease {
    /// A rollback ends with its configuration, so the next start must not find it.
    fn drop(&mut self) {
        self.handover.changed();
    }
}

/// A release that was rolled back, for the node's next process.
#[derive(Clone, Deserialize, Serialize)]
struct SavedRollback {
    plugin: Uuid,
    /// See [`fingerprint`].
    config: u64,
    /// The numbers of requests and failures that led to the rollback.
    results: (u64, u64),
}

impl Transferable for CanaryReleases {
    const NAME: &'static str = "canary rollbacks";
    const SURVIVES_RESTART: bool = true;
    type Saved = Vec<SavedRollback>;

    fn save(&self) -> Self::Saved {
        let inherited = self.inherited.lock().clone();
        let releases = self.all().into_iter();
        releases
            .filter(|release| release.rolled_back_at.load(Ordering::Relaxed) != u64::MAX)
            .map(|release| SavedRollback {
                plugin: release.plugin,
                config: fingerprint(&release.config),
                results: release.results.lock().parts.totals(),
            })
            .chain(inherited)
            .collect()
    }

    fn restore(self: Arc<Self>, saved: Self::Saved) {
        *self.inherited.lock() = saved;
        for release in self.all() {
            self.inherit_rollback(&release);
        }
    }
}

/// Identifies a configuration in all versions. A new option may only be included when it is set.
fn fingerprint(config: &Config) -> u64 {
    let Config {
        start,
        hash,
        hash_header,
        duration,
        steps,
        percentage,
        upstream_host,
        upstream_port,
        upstream_uri,
        upstream_fallback,
        groups,
        canary_by_header_name,
        rollback_error_percentage,
        rollback_minimum_requests,
        rollback_window,
    } = config;

    let host = upstream_host.as_deref();
    let headers = [hash_header, canary_by_header_name].map(|name| name.as_deref());
    let options = json!([
        [start, duration, steps, percentage],
        [hash, headers, groups],
        [host, upstream_port, upstream_uri, upstream_fallback],
        [rollback_error_percentage, rollback_minimum_requests],
        rollback_window,
    ]);
    xxh3_64(options.to_string().as_bytes())
}

/// The releases on this node that can be rolled back.
#[derive(Default)]
struct CanaryReleases {
    releases: Mutex<Vec<Weak<CanaryRelease>>>,
    /// The previous process's rollbacks of plugins that don't exist yet. A member of a cluster and
    /// a follower only get their configuration after they have started.
    inherited: Mutex<Vec<SavedRollback>>,
}

impl CanaryReleases {
    fn of(services: &Services) -> Arc<Self> {
        services.shared.get(Self::default)
    }

    fn add(&self, release: &Arc<CanaryRelease>) {
        let mut releases = self.releases.lock();
        releases.retain(|release| release.strong_count() > 0);
        releases.push(Arc::downgrade(release));
    }

    fn all(&self) -> Vec<Arc<CanaryRelease>> {
        let releases = self.releases.lock();
        releases.iter().filter_map(Weak::upgrade).collect()
    }

    /// Rolls a release back if the previous process had done so, with the same configuration.
    fn inherit_rollback(&self, release: &CanaryRelease) {
        let mut inherited = self.inherited.lock();
        let of_plugin = inherited.extract_if(.., |rollback| rollback.plugin == release.plugin);

        for rollback in of_plugin.filter(|saved| saved.config == fingerprint(&release.config)) {
            let (requests, failures) = rollback.results;
            release.results.lock().parts.add(requests, failures);
            release.rolled_back_at.store(0, Ordering::Relaxed);
            tracing::warn!(plugin = %release.plugin, "canary stays rolled back");
        }
    }

    /// Whether each plugin is rolled back. Its previous configuration can still be in use, so the
    /// latest release counts.
    fn states(&self) -> BTreeMap<Uuid, bool> {
        let (now, releases) = (SystemTime::now(), self.all().into_iter());
        let states = releases.map(|release| (release.plugin, release.is_rolled_back(now)));
        states.collect()
    }
}

/// IDs of the plugins whose release this node has rolled back.
pub fn rolled_back_canaries(services: &Services) -> Vec<Uuid> {
    let mut states = CanaryReleases::of(services).states();
    states.retain(|_, is_rolled_back| *is_rolled_back);
    states.into_keys().collect()
}

/// Continues the release of the plugin with this ID, or all releases.
pub fn resume(services: &Services, plugin: Option<&str>) {
    for release in CanaryReleases::of(services).all() {
        if plugin.is_none_or(|plugin| release.plugin.to_string() == plugin) {
            release.resume();
        }
    }
}

/// `GET /canaries`
pub async fn list(request: EndpointRequest) -> EndpointResult {
    let now = SystemTime::now();
    let mut data = Vec::new();
    for release in CanaryReleases::of(&request.services).all() {
        let (requests, failures) = match release.is_rolled_back(now) {
            // what led to the rollback
            true => release.results.lock().parts.totals(),
            false => release.results_at(now.into()).parts.totals(),
        };
        data.push(json!({
            "plugin": {"id": release.plugin},
            "rolled_back": release.is_rolled_back(now),
            "requests": requests,
            "failures": failures,
        }));
    }
    Ok(EndpointResponse::json(200, json!({ "data": data })))
}

/// `DELETE /canaries/{plugin_id}/rollback`
pub async fn delete(request: EndpointRequest) -> EndpointResult {
    let id = Uuid::try_parse(request.param("plugin_id")).ok();
    let releases = CanaryReleases::of(&request.services).all();
    let release = releases.iter().find(|release| Some(release.plugin) == id);
    let release = release.ok_or_else(EndpointResponse::not_found)?;
    request.send(Some(&release.plugin.to_string())).await?;
    Ok(EndpointResponse::empty(204))
}

/// Restores the rollbacks of the node's previous process, and adds a metric about releases.
pub fn start(services: &Services) {
    let releases = CanaryReleases::of(services);
    Handover::of(services).register(Arc::clone(&releases));
    services.metrics.register(Box::new(CanaryMetrics(releases)));
}

struct CanaryMetrics(Arc<CanaryReleases>);

impl Collector for CanaryMetrics {
    fn desc(&self) -> Vec<&Desc> {
        static DESC: OnceLock<Option<Desc>> = OnceLock::new();
        DESC.get_or_init(|| Desc::new(NAME.into(), HELP.into(), vec![], Default::default()).ok())
            .iter()
            .collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let states = self.0.states().into_iter();
        let plugins: Vec<_> = states.map(|(id, state)| (id.to_string(), state)).collect();
        let samples = plugins.iter().map(|(plugin, is_rolled_back)| {
            let value = f64::from(u8::from(*is_rolled_back));
            (vec![("plugin", plugin.as_str())], value)
        });
        vec![gauge(NAME, HELP, samples)]
    }
}
