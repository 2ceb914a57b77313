//! What only these plugins share.

pub mod attempts;
pub mod collector;
pub mod http;
mod pacing;
pub mod severity;
pub mod shorten;
pub mod socket;
pub mod statsd;
mod udp;
