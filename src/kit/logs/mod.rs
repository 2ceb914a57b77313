//! Shared by log plugins.

pub mod fields;
pub mod finished;
pub mod http;
pub mod queue;
pub mod record;
pub mod severity;
pub mod shorten;
pub mod socket;
pub mod statsd;
