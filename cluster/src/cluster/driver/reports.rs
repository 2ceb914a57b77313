//! Tells the rest of the program and the log about the node's state.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::sync::watch;
use troop_base::log_throttle::LogThrottle;

use super::Driver;
use crate::contact::SeedFailure;
use crate::engine::Unready;

/// Sends what [`crate::Handle::readiness`] and [`crate::Handle::serving`] receive.
#[derive(Default)]
pub(in crate::cluster) struct ReadinessSenders {
    pub ready: watch::Sender<bool>,
    pub serving: watch::Sender<crate::cluster::Serving>,
}

/// A counter whose increases are logged.
#[derive(Default)]
pub(super) struct LoggedCounter {
    throttle: LogThrottle,
    count: u64,
}

impl LoggedCounter {
    /// The increase since the last report, if it is time for another one.
    fn increase(&mut self, count: u64) -> Option<u64> {
        if count == self.count || self.throttle.allow().is_none() {
            return None;
        }
        Some(count - std::mem::replace(&mut self.count, count))
    }
}

fn send_if_changed<T: Copy + PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|shown| std::mem::replace(shown, value) != value);
}

impl Driver {
    /// The node is ready when it is synchronized with its peers and the stored records are in
    /// effect. From then on, it serves until the engine closes it.
    pub(super) fn show_ready(&self) {
        let is_ready = self.started && self.published.is_some_and(|state| state.ready);
        let is_serving = is_ready || (self.ready.serving.borrow().0 && self.engine.is_ready());

        // With whole seconds, the workers are woken at most once a second.
        let until = self.engine.serves_until().and_then(|millis| {
            let uptime = std::time::Duration::from_secs(millis / 1_000);
            self.begin.into_std().checked_add(uptime)
        });

        if is_serving && !self.ready.serving.borrow().0 {
            self.counters.start_serving();
        }

        // The proxy opens before load balancers hear that the node is ready.
        send_if_changed(&self.ready.serving, (is_serving, until));
        send_if_changed(&self.ready.ready, is_ready);
    }

    /// See [`crate::Overview::missing_seeds`].
    pub(super) fn missing_seeds(&self) -> BTreeMap<SocketAddr, SeedFailure> {
        let members = self.engine.members();
        let failed = self.engine.seeds().map(|seeds| seeds.failed.clone());

        let mut missing = failed.unwrap_or_default();
        missing.retain(|address, failure| {
            let is_running =
                self.config.engine.seeds_complete || matches!(failure, SeedFailure::Refused(_));
            let peer = self.mesh.peer_at(*address);
            is_running && peer.is_none_or(|peer| !members.contains(&peer))
        });
        missing
    }

    /// Logs changes that found a queue full.
    pub(super) fn report_losses(&mut self) {
        let counters = self.engine.counters();
        if let Some(dropped) = self.dropped.increase(counters.dropped) {
            tracing::warn!(
                dropped,
                "changes dropped because a queue is full; they will be synced later"
            );
        }
    }

    pub(super) fn report_undecodable(&mut self) {
        let peers = self.engine.undecodable_peers();
        for node in peers.difference(&self.undecodable) {
            let member = self.alive.get(node);
            tracing::error!(
                %node,
                name = member.map(|member| member.name.as_str()),
                version = member.map(|member| member.version.as_str()),
                "cannot decode messages of a peer; run the same version on all nodes"
            );
        }
        self.undecodable = peers;
    }

    /// Logs why the node isn't ready, if it needs attention.
    pub(super) fn report_unready(&mut self) {
        let unready = self.engine.unready(self.now());
        if unready == std::mem::replace(&mut self.unready, unready) {
            return;
        }
        match unready {
            Some(reason) if reason != Unready::Joining => tracing::warn!(%reason, "node not ready"),
            _ => (),
        }
    }
}
