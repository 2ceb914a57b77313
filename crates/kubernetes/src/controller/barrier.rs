//! Finds out which objects are in effect on all live nodes of the cluster.
//!
//! A write already waits for the other nodes. A barrier is only needed if that has timed out, and
//! for the writes of the previous leader. Neither the configuration nor the status waits for it.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::cache::{AppliedObjects, ObjectCache};
use super::leader::LeaderTerm;
use crate::ObjectRef;

/// How long one barrier waits for the other nodes.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A translation whose rows all live nodes have.
pub struct Confirmation {
    applied: Rc<AppliedObjects>,
    /// The [`ObjectCache::unconfirmed_writes`] that this covers.
    writes: u64,
}

impl ObjectCache {
    /// Whether all live nodes have the listeners of a Gateway or ListenerSet. Other objects may
    /// change all the time, so their writes needn't be confirmed.
    pub fn is_confirmed(&self, id: &ObjectRef) -> bool {
        let (Some(confirmation), Some(applied)) = (&self.confirmation, &self.applied) else {
            return false;
        };
        if confirmation.writes == self.unconfirmed_writes {
            return true;
        }

        // A listener can also start to be served without a change of its object.
        let served = |applied: &AppliedObjects| Some(applied.statuses.get(id)?.served_listeners());
        let revision = self.statuses.get(id).map(|observed| observed.revision);
        revision.is_some_and(|revision| revision <= confirmation.applied.revision)
            && served(&confirmation.applied) == served(applied)
    }
}

/// Keeps [`ObjectCache::confirmation`] up to date while there are Gateways. It never returns.
pub async fn follow(term: &LeaderTerm<'_>) {
    let mut news = term.news.subscribe();
    loop {
        let (applied, writes, confirmed_writes) = {
            let cache = term.cache.borrow();
            let confirmed = cache.confirmation.as_ref().map(|known| known.writes);
            (cache.applied.clone(), cache.unconfirmed_writes, confirmed)
        };

        if let Some(applied) = applied.filter(|applied| !applied.services.is_empty()) {
            let needs_barrier = confirmed_writes != Some(writes);
            if needs_barrier && !pass_barrier(term).await {
                sleep(RETRY_PAUSE).await;
                continue;
            }
            term.cache.borrow_mut().confirmation = Some(Confirmation { applied, writes });
            if needs_barrier {
                term.news.send_replace(());
            }
        } else {
            term.cache.borrow_mut().confirmation = None;
        }

        // The sender lives as long as the term.
        let _ = news.changed().await;
    }
}

/// Whether all live nodes have got what this node has. Without a cluster, there are none to ask.
async fn pass_barrier(term: &LeaderTerm<'_>) -> bool {
    let Some(cluster) = &term.context.node.admin.cluster else {
        return true;
    };
    match cluster.handle().barrier(BARRIER_TIMEOUT).await {
        Ok(missing) if missing.is_empty() => return true,
        Ok(missing) => {
            tracing::warn!(
                ?missing,
                "nodes lack the configuration; changed Gateways aren't \
                programmed until they have it"
            );
        }
        Err(error) => tracing::debug!(%error, "cannot wait for the other nodes; will retry"),
    }
    false
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;
    use crate::Kind;
    use crate::controller::watch::WatchEvent;

    /// Changes a Gateway, and applies that with a write that times out.
    fn change(cache: &mut ObjectCache, name: &str, class: &str) -> ObjectRef {
        let gateway = json!({"metadata": {"namespace": "shop", "name": name},
            "spec": {"gatewayClassName": class}});
        cache.apply(Kind::Gateway, "", WatchEvent::Changed(&gateway));

        cache.unconfirmed_writes += 1;
        cache.applied = Some(Rc::new(AppliedObjects {
            idle_gateways: Default::default(),
            frozen: Default::default(),
            revision: cache.revision,
            problems: Vec::new(),
            accepted: BTreeSet::new(),
            ours: BTreeSet::new(),
            services: Vec::new(),
            statuses: ahash::AHashMap::new(),
        }));
        ObjectRef::new(Kind::Gateway, "shop", name)
    }

    #[test]
    fn only_its_own_change_makes_a_gateway_wait_for_a_slow_node() {
        let mut cache = ObjectCache::default();
        let quiet = change(&mut cache, "quiet", "kong");
        let busy = change(&mut cache, "busy", "kong");
        assert!(!cache.is_confirmed(&quiet));

        cache.confirmation = Some(Confirmation {
            applied: cache.applied.clone().unwrap(),
            writes: cache.unconfirmed_writes,
        });
        assert!(cache.is_confirmed(&busy));

        change(&mut cache, "busy", "other");
        assert!(cache.is_confirmed(&quiet));
        assert!(!cache.is_confirmed(&busy));
    }
}
