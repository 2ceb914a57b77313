//! The data plane.

pub mod buffers;
pub mod client;
pub mod deadline;
pub mod engine;
mod future;
pub mod handler;
pub mod http2;
pub mod listeners;
mod load_shedding;
mod preemption;
pub mod server;
pub mod socket;
pub mod spool;
pub mod streams;
pub mod workers;
mod write_batch;

#[cfg(test)]
use troop_bundled as _;
