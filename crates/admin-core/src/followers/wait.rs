//! Waits until the followers of all members serve this node's configuration.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

use cluster::id::NodeId;
use futures_util::future::{OptionFuture, join};
use tokio::time::sleep;
use uuid::Uuid;

use super::directory::FollowerDirectory;
use super::relay::{self, MAX_WAIT, WAIT};
use crate::context::AdminContext;

/// Followers get this long even if the members have used up the client's timeout.
const MIN_WAIT: Duration = Duration::from_millis(250);
/// How often the announcements of other members are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the IDs of the connected followers that aren't known to serve this node's configuration
/// at the deadline. `lagging` are the members of a cluster that may lack it themselves.
pub async fn behind(context: &AdminContext, lagging: &[NodeId], deadline: Instant) -> Vec<Uuid> {
    if !super::may_exist(context) {
        return Vec::new();
    }

    // A member only responds within a few seconds, so a longer wait takes several rounds.
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let round_ends = Instant::now() + left.clamp(MIN_WAIT, MAX_WAIT);
        let behind = wait_once(context, lagging, round_ends).await;
        if behind.is_empty() || left <= MAX_WAIT || Instant::now() < round_ends {
            tracing::debug!(behind = behind.len(), "waited for the followers");
            return behind.into_iter().collect();
        }
    }
}

async fn wait_once(context: &AdminContext, lagging: &[NodeId], end: Instant) -> BTreeSet<Uuid> {
    let limit = end.saturating_duration_since(Instant::now());
    let own = (context.running.followers()).map(|own| own.wait_until_current(limit));
    let query = limit.as_micros().div_ceil(1_000).to_string();
    let others = relay::ask(context, WAIT, query.as_bytes(), limit, lagging);
    let (own, others) = join(OptionFuture::from(own), others).await;

    let mut behind: BTreeSet<Uuid> = own.into_iter().flatten().collect();
    let mut responded = HashSet::from([context.node.id]);
    for (member, response) in others {
        if let Ok(ids) = serde_json::from_slice::<Vec<Uuid>>(&response) {
            behind.extend(ids);
            responded.insert(Uuid::from_u128(member.0));
        }
    }

    let unconfirmed = super::all(context)
        .into_iter()
        .filter(|follower| follower.state.is_connected() && !responded.contains(&follower.member))
        .map(|follower| follower.id);
    behind.extend(wait_for_announcements(context, unconfirmed.collect(), end).await);
    behind
}

/// For the followers of members that can't be asked, such as other nodes with the same database. A
/// follower is current once it is announced with a digest that this node has had since the call.
async fn wait_for_announcements(
    context: &AdminContext,
    mut unconfirmed: BTreeSet<Uuid>,
    end: Instant,
) -> BTreeSet<Uuid> {
    let Some(own) = context.running.followers() else {
        return unconfirmed;
    };
    let directory = FollowerDirectory::of(&context.services);

    // An earlier announcement can have the right digest by chance: a key that was created and
    // deleted leaves the digest as it was.
    let changed_at = own.changed_at();
    let mut digests = HashSet::new();
    while !unconfirmed.is_empty() {
        digests.extend([false, true].map(|kind| (kind, own.current_digest(kind))));
        for follower in [
            directory.announced_since(changed_at),
            directory.own(context),
        ]
        .concat()
        {
            let is_known = follower.state.is_connected() && follower.digest.is_some();
            if is_known && digests.contains(&(follower.is_read_only, follower.digest)) {
                unconfirmed.remove(&follower.id);
            }
        }

        if unconfirmed.is_empty() || Instant::now() >= end {
            break;
        }
        sleep(CHECK_INTERVAL).await;
    }
    unconfirmed
}
