//! Limits with `policy: cluster` on followers.
//!
//! A follower holds no part of a limit. It asks its member about each request, and the member
//! decides it like one of its own. So members keep nothing for each follower, and one that
//! disappears takes no quota with it.

pub mod follower;
pub mod member;
pub mod messages;
mod windows;

pub use follower::FollowerLimits;
