//! Holds back a part of each limit for the nodes that may be serving clients out of reach.
//!
//! Only what a client had left when they went missing is divided, and only among nodes that serve
//! requests. A node can't tell whether a silent one is dead or cut off, so both keep their share.

use troop_base::census::FollowerCensus;

use super::Leases;

/// The part of a limit's rest that the reachable nodes may use: `present` out of `all`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Division {
    present: usize,
    all: usize,
}

impl Division {
    /// The count up to which the reachable nodes may go. If others are missing, this calls `used`
    /// for what had been used when they went missing.
    pub fn cap(self, limit: u64, used: impl FnOnce() -> u64) -> i64 {
        let mut cap = limit;
        if self.present < self.all {
            let used = used().min(limit);
            cap = used + self.share_of(limit - used);
        }
        i64::try_from(cap).unwrap_or(i64::MAX)
    }

    /// A majority rounds up. A minority gets at least 1 if anything is left, so that a failed node
    /// doesn't block all requests.
    fn share_of(self, rest: u64) -> u64 {
        let (parts, all) = (u128::from(rest) * self.present as u128, self.all as u128);
        let share = if 2 * self.present > self.all {
            parts.div_ceil(all)
        } else {
            (parts / all).max(1)
        };
        share.min(rest.into()) as u64
    }
}

impl Leases {
    /// Cut-off followers keep the share that they take by themselves, and the members divide the
    /// remainder.
    pub(super) fn division(&self) -> Division {
        let (live, mut members) = (self.live.len(), self.members.len());

        // A member without a proxy and without followers serves nobody. A minority can't rely on
        // that, as followers move to the other side without telling it.
        if live < members && 2 * live > members {
            let missing = self.members.difference(&self.live);
            let idle = missing.filter(|node| {
                self.without_proxy.contains(node)
                    && !self.census.members_with_followers.contains(&node.0)
            });
            members -= idle.count();
        }

        let cut_off = self.census.cut_off;
        let nodes = self.census.proxying_nodes.max(cut_off + 1);
        Division {
            present: live * (nodes - cut_off),
            all: members * nodes,
        }
    }

    /// Divides the rest of each limit anew if followers were cut off or have returned.
    pub(super) fn set_census(&mut self, census: FollowerCensus, now: u64) {
        let before = std::mem::replace(&mut self.census, census);
        if before.cut_off == self.census.cut_off {
            return;
        }

        let cut_off = self.census.cut_off;
        tracing::debug!(cut_off, "holding back the shares of cut-off followers");
        for ledger in self.ledgers.values_mut() {
            ledger.nodes_changed(&self.live);
        }
        self.owners_changed(now);
    }
}
