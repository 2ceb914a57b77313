//! Limits with `policy: cluster` on followers.
//!
//! A follower holds no part of a limit. It asks its member about each request, and the member
//! decides it like one of its own. So members keep nothing for each follower, and one that
//! disappears takes no quota with it. Without a member, it allows its share of what is left.

pub mod follower;
pub mod member;
pub mod messages;
mod news;
mod saving;
mod share;
mod used;
mod windows;

use std::time::SystemTime;

use troop_runtime::services::counters::Moment;

pub use follower::FollowerLimits;
pub use news::QuotaNews;

fn now() -> Moment {
    SystemTime::now().into()
}
