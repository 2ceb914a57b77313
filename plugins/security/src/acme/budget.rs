//! Limits the orders for names that only clients have asked for.
//!
//! With a wildcard in `domains`, anybody can make up names. Let's Encrypt issues 50 new
//! certificates a week for a whole registered domain, and takes 300 orders of an account in three
//! hours. Such names must not use up these limits, which the operator's own names need too.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use troop_model::Route;
use troop_plugin::{ConfigView, local_unix_time};

use super::config::AcmeSettings;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);
/// Maximum number of failed orders in an hour. They have a limit of their own, so that a scanner
/// that asks for foreign names can't stop orders for a week.
const MAX_FAILURES: usize = 30;

/// The recent orders for names that only clients have asked for. They are kept in the plugin's
/// storage, so all nodes that share it have one budget.
pub struct OrderBudget<'a> {
    issued: RecentOrders<'a>,
    failed: RecentOrders<'a>,
}

impl<'a> OrderBudget<'a> {
    pub fn new(settings: &'a AcmeSettings) -> Self {
        let recent = |kind: &str, limit, period| RecentOrders {
            settings,
            // Each ACME server has its own limits.
            key: format!("budget:{kind}:{}", settings.server),
            limit,
            period,
        };
        Self {
            issued: recent("issued", settings.max_on_demand_per_week, WEEK),
            failed: recent("failed", MAX_FAILURES, HOUR),
        }
    }

    pub async fn is_used_up(&self) -> Result<bool, String> {
        let now = now();
        Ok(self.issued.is_full(now).await? || self.failed.is_full(now).await?)
    }

    /// Counts an order. The caller must hold the lock for orders.
    pub async fn count(&self, is_issued: bool) -> Result<(), String> {
        match is_issued {
            true => self.issued.add(now()).await,
            false => self.failed.add(now()).await,
        }
    }
}

/// The Unix times of the orders in the last `period`, stored as one text.
struct RecentOrders<'a> {
    settings: &'a AcmeSettings,
    key: String,
    limit: usize,
    period: Duration,
}

impl RecentOrders<'_> {
    async fn times(&self, now: u64) -> Result<Vec<u64>, String> {
        let stored = self.settings.storage.get(&self.key).await?;
        let stored = stored.unwrap_or_default();
        let times = stored.split(' ').filter_map(|time| time.parse().ok());
        let recent = times.filter(|time| now.saturating_sub(*time) < self.period.as_secs());
        Ok(recent.collect())
    }

    async fn is_full(&self, now: u64) -> Result<bool, String> {
        Ok(self.times(now).await?.len() >= self.limit)
    }

    async fn add(&self, now: u64) -> Result<(), String> {
        let mut times = self.times(now).await?;
        times.push(now);
        let text = Vec::from_iter(times.iter().map(u64::to_string)).join(" ");
        let storage = &self.settings.storage;
        storage.set(&self.key, &text, self.period).await
    }
}

fn now() -> u64 {
    local_unix_time(SystemTime::now()).as_secs()
}

/// The host names that routes have, in lower case. They are only read again when the configuration
/// has changed, as clients decide how often they are needed.
#[derive(Default)]
pub struct RouteHosts {
    read_from: Option<Weak<dyn ConfigView>>,
    names: HashSet<String>,
}

impl RouteHosts {
    /// Whether a route has exactly this name. A wildcard doesn't count.
    pub fn contains(&mut self, configuration: &Arc<dyn ConfigView>, name: &str) -> bool {
        let current = Arc::downgrade(configuration);
        let is_current = self.read_from.as_ref();
        if !is_current.is_some_and(|read_from| read_from.ptr_eq(&current)) {
            let routes = configuration.all::<Route>();
            self.names = routes.iter().flat_map(|route| names_in(route)).collect();
            self.read_from = Some(current);
        }
        self.names.contains(name)
    }
}

/// The `hosts` of a route without their ports, its `snis`, and the texts in its `expression`.
fn names_in(route: &Route) -> impl Iterator<Item = String> {
    let hosts = route.hosts.iter().flatten().map(String::as_str);
    let snis = route.snis.iter().flat_map(|snis| snis.iter());
    let expression = route.expression.as_deref().unwrap_or_default();
    let quoted = expression.split('"').skip(1).step_by(2);

    let names = hosts.chain(snis.map(String::as_str)).chain(quoted);
    names.map(|name| {
        let host = name.split_once(':').map_or(name, |(host, _)| host);
        host.to_ascii_lowercase()
    })
}

#[cfg(test)]
mod tests {
    use schema::json;
    use troop_plugin::testing::{TestConfig, plugin, run};

    use super::super::Acme;
    use super::*;

    #[test]
    fn a_certificate_counts_for_a_week() {
        let acme: Acme = plugin(json!({"account_email": "a@b.test", "max_on_demand_per_week": 2}));
        let issued = OrderBudget::new(&acme.settings).issued;
        let week = WEEK.as_secs();
        run(async {
            for time in [1000, 5000] {
                assert_eq!(issued.is_full(time).await, Ok(false));
                issued.add(time).await.expect("stored in memory");
            }
            assert_eq!(issued.is_full(999 + week).await, Ok(true));
            assert_eq!(issued.is_full(1000 + week).await, Ok(false));
        });
    }

    #[test]
    fn failed_orders_have_a_limit_of_their_own() {
        let acme: Acme = plugin(json!({"account_email": "a@b.test"}));
        let budget = OrderBudget::new(&acme.settings);
        run(async {
            for _ in 0..MAX_FAILURES {
                assert_eq!(budget.is_used_up().await, Ok(false));
                budget.count(false).await.expect("stored in memory");
            }
            assert_eq!(budget.is_used_up().await, Ok(true));
            assert_eq!(budget.issued.is_full(now()).await, Ok(false));
        });
    }

    #[test]
    fn only_exact_names_of_routes_count() {
        let route = json!({"hosts": ["A.test:8443", "*.b.test"], "snis": ["c.test"]});
        let configuration = TestConfig::default().with::<Route>(route).configuration();
        let mut hosts = RouteHosts::default();
        for (name, expected) in [("a.test", true), ("x.b.test", false), ("c.test", true)] {
            assert_eq!(hosts.contains(&configuration, name), expected, "{name}");
        }
        assert!(!hosts.contains(&TestConfig::default().configuration(), "a.test"));
    }
}
