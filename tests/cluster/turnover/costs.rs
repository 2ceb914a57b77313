//! Measures the figures for clusters in docs/reference/performance.md, with the trial's machines.

use std::time::{Duration, Instant};

use serde_json::json;
use support::JSON;

use super::fleet::{Deployment, Fleet};
use super::machine::TOKEN;
use super::report;
use crate::guarantees::topology::Topology;

const CHANGES: usize = 100;
/// A node's metrics are up to a second old.
const METRICS_ARE_CURRENT_AFTER: Duration = Duration::from_millis(1_500);

pub fn measure() {
    let mut fleet = Fleet::new(Deployment::Compose, Topology::Members);
    for nodes in [3, 10, 30] {
        fleet.add(nodes - fleet.machines.len());
        fleet.start_nodes();
        fleet.until_clean();

        // The first period still has traffic from the nodes' start.
        fleet.idle_traffic();
        let idle = f64::midpoint(fleet.idle_traffic(), fleet.idle_traffic());

        let (sent_before, began) = (fleet.sent_bytes(), Instant::now());
        let mut times = Vec::from_iter((0..CHANGES).map(|number| create_consumer(&fleet, number)));
        times.sort();
        std::thread::sleep(METRICS_ARE_CURRENT_AFTER);

        let sent_anyway = idle * nodes as f64 * began.elapsed().as_secs_f64();
        let per_change = (fleet.sent_bytes() - sent_before - sent_anyway) / CHANGES as f64;
        report::print(format!(
            "{nodes} nodes: an idle node sends {idle:.0} B/s; a change takes {per_change:.0} B, \
            and all nodes serve it after {:.1?} (median)",
            times[CHANGES / 2]
        ));
    }
}

/// Returns how long it takes until the new consumer is in effect on all nodes.
fn create_consumer(fleet: &Fleet, number: usize) -> Duration {
    let (nodes, admin) = (fleet.machines.len(), fleet.machines[0].endpoints.admin);
    let body = json!({"username": format!("user-{nodes}-{number}")}).to_string();
    let headers = [
        JSON[0],
        ("X-Cluster-Wait", "all"),
        ("Kong-Admin-Token", TOKEN),
    ];

    let began = Instant::now();
    let response = admin.send("POST", "/consumers", &headers, body);
    let applied = response.header("X-Cluster-Applied");
    assert_eq!(applied, Some(&*format!("{nodes}/{nodes}")));
    began.elapsed()
}
