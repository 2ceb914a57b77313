//! Runs the counters of a node, as the rate-limit actor does in a gateway.

use std::sync::Arc;

use cluster::{ClusterCounters, Handle};
use tokio::time::timeout;
use troop_ratelimit::{Limit, SharedCounters, TakeRequest, Window};

pub fn run_counters(node: &Handle) {
    let counters = Arc::clone(node.counters());
    tokio::spawn(async move {
        while !counters.has_stopped() {
            let _ = timeout(ClusterCounters::TICK, counters.woken()).await;
            counters.advance();
        }
    });
}

/// Returns whether a request that costs 1 is allowed, or `None` if no owner decides.
pub async fn spend(node: &Handle, window: &Window) -> Option<bool> {
    let request = TakeRequest {
        limits: vec![Limit::fixed(*window)],
        cost: 1,
        at: crate::cluster_time(),
        has_penalty: false,
        is_estimate: false,
    };
    let counters: &dyn SharedCounters = &**node.counters();
    let response = counters.ask(&request, crate::PATIENCE).await;
    response.map(|response| response.is_allowed)
}
