//! Runs the leases of a node, as the rate-limit actor does in a gateway.

use cluster::lease::{Decision, QuotaWindow};
use cluster::{Handle, LeaseKeeper, LeaseQuestion};
use tokio::sync::oneshot;
use tokio::time::timeout;

pub fn run_leases(node: &Handle) {
    let (keeper, leases) = (node.lease_keeper(), node.leases().clone());
    tokio::spawn(async move {
        while !leases.has_stopped() {
            let _ = timeout(LeaseKeeper::TICK, leases.woken()).await;
            keeper.lock().advance();
        }
    });
}

/// Decides a request that costs 1.
pub async fn spend(node: &Handle, window: &QuotaWindow) -> Decision {
    let (reply_to, reply) = oneshot::channel();
    let keeper = node.lease_keeper();
    keeper.lock().advance();
    keeper
        .lock()
        .decide(window, LeaseQuestion::Spend(1), reply_to);

    let reply = timeout(crate::PATIENCE, reply).await.expect("a decision");
    reply.expect("a running node").accept().0
}
