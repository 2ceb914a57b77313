//! Where a member has the configuration for its followers from: a cluster, PostgreSQL or its own
//! store.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use cluster::clock::Stamp;
use cluster::id::NodeId;
use tokio::time::timeout;
use troop_admin_core::context::AdminContext;
use troop_admin_core::followers::origins::Origins;
use troop_admin_core::running_node::Readiness;
use troop_authority::Authority;
use troop_authority::replication::Replication;
use troop_catalog::Catalog;
use troop_followers::configuration::{
    ConfigurationSource, Coverage, LatestWrites, Provenance, SourceState,
};
use troop_followers::greeting::FollowerGreeting;
use uuid::Uuid;

use crate::local_node::LocalNode;
use troop_actors::catalog::CatalogHandle;

/// How long a member tries to catch up with a follower that is ahead of it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

pub struct MemberSource {
    pub context: Weak<AdminContext>,
    pub origins: Arc<Origins>,
    pub running: Arc<LocalNode>,
    pub configuration: CatalogHandle,
}

impl MemberSource {
    fn may_be_outdated(&self) -> bool {
        if self.running.postgres.is_some() {
            return !self.running.follows_postgres();
        }

        let cluster = self.running.replication.as_ref();
        let Some(overview) = cluster.and_then(|cluster| cluster.overview()) else {
            return false;
        };
        let (members, peers) = (&overview.status.members, &overview.status.peers);
        let others = members.iter().filter(|node| **node != overview.node);
        let (live, unreachable): (Vec<&NodeId>, Vec<&NodeId>) =
            others.partition(|node| peers.iter().any(|peer| peer.node == **node && peer.live));
        unreachable.len() > live.len()
    }

    async fn latest_writes(&self) -> Option<LatestWrites> {
        let writes = if let Some(cluster) = &self.running.replication {
            let stamps = cluster.handle().latest_writes().await.ok()?.into_iter();
            let writes = stamps.map(|stamp| (Uuid::from_u128(stamp.node.0), stamp.time()));
            writes.collect()
        } else if let Some(postgres) = &self.running.postgres {
            let position = postgres.position();
            Vec::from_iter(position.map(|own| (own.database, own.version.unsigned_abs())))
        } else {
            vec![(self.origins.current()?, 0)]
        };
        Some(LatestWrites(writes))
    }

    /// A node only changes to another database if an operator has confirmed that, so all that it
    /// has used count as its own.
    fn origin(&self) -> Option<Uuid> {
        let Some(postgres) = &self.running.postgres else {
            return self.origins.current();
        };
        let database = postgres.position()?.database;
        self.origins.add_own(database);
        Some(database)
    }
}

#[async_trait]
impl ConfigurationSource for MemberSource {
    fn catalog(&self) -> Arc<Catalog> {
        self.configuration.catalog()
    }

    /// Not all that makes a member unready counts. Its configuration is still complete if it is
    /// draining, or if it can't use a plugin.
    fn obstacle(&self) -> Option<String> {
        let running = &self.running;
        let cluster = running.replication.as_ref();
        let readiness = if let Some(readiness) = running.incomplete() {
            readiness
        } else if cluster.is_some_and(|cluster| cluster.is_migrating()) {
            Readiness::Joining
        } else if running.awaits_routes.load(Ordering::Relaxed) {
            Readiness::NoConfiguration
        } else {
            return None;
        };
        Some(readiness.message().to_owned())
    }

    async fn state(&self) -> Option<SourceState> {
        Some(SourceState {
            writes: self.latest_writes().await?,
            origin: self.origin(),
            may_be_outdated: self.may_be_outdated(),
        })
    }

    async fn provenance(&self, follower: &FollowerGreeting) -> Provenance {
        let (Some(context), Some(state)) = (self.context.upgrade(), self.state().await) else {
            // The node is stopping, and refuses the follower for that reason.
            return Provenance {
                is_own: true,
                is_released: false,
            };
        };
        let judging = self.origins.provenance(follower, &state.writes, &context);
        judging.await
    }

    async fn coverage(&self, writes: &LatestWrites) -> Coverage {
        if let Some(cluster) = &self.running.replication {
            return cluster_coverage(cluster, writes).await;
        }

        // PostgreSQL has the truth, and a single node has it itself. A new follower has nothing
        // that it could lose, and needn't wait for the database.
        let mut is_current = true;
        if let Some(postgres) = &self.running.postgres
            && !writes.0.is_empty()
        {
            let catch_up = timeout(CATCH_UP_TIMEOUT, self.configuration.catch_up());
            is_current = postgres.is_reachable() && matches!(catch_up.await, Ok(Ok(())));
        }

        let own = self.latest_writes().await.unwrap_or_default();
        match (own.covers(writes), is_current) {
            (true, _) => Coverage::Complete,
            (false, true) => Coverage::Superseded,
            (false, false) => Coverage::Behind,
        }
    }
}

async fn cluster_coverage(cluster: &Replication, writes: &LatestWrites) -> Coverage {
    let handle = cluster.handle();
    let stamps = writes.0.iter();
    let stamps = stamps.map(|(node, time)| Stamp::from_time(*time, NodeId(node.as_u128())));
    let stamps = Vec::from_iter(stamps);
    if stamps.is_empty() || handle.has_applied(stamps.clone()).await == Ok(true) {
        return Coverage::Complete;
    }

    let before = handle.status().await;
    let silent = handle.catch_up(CATCH_UP_TIMEOUT).await;
    if handle.has_applied(stamps).await == Ok(true) {
        return Coverage::Complete;
    }
    let (Ok(before), Ok(silent), Ok(after)) = (before, silent, handle.status().await) else {
        return Coverage::Behind;
    };

    // This node now has everything that the members which have responded have. Only live peers
    // were asked, so one that has just died is neither silent nor known to be dead.
    let members = &after.status.members;
    let has_responded = |member: &&NodeId| {
        let [then, now] = [&before, &after].map(|overview| {
            let mut peers = overview.status.peers.iter();
            let live = peers.find(|peer| peer.node == **member && peer.live);
            live.map(|peer| peer.times_lost)
        });
        **member == after.node || then.is_some() && then == now && !silent.contains(member)
    };
    match members.iter().filter(has_responded).count() {
        responded if responded == members.len() => Coverage::Superseded,
        responded if responded * 2 > members.len() => Coverage::MissingInMajority,
        _ => Coverage::Behind,
    }
}
