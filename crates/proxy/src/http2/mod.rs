//! HTTP/2 (RFC 9113) without I/O. The server and the client for upstreams share it.
//!
//! A connection may carry the requests of many users: those to an upstream always do, and so do
//! those from a load balancer. An error therefore ends only its stream, unless the frames or the
//! compression table can no longer be followed, or the peer floods the connection.

pub mod abuse;
pub mod fields;
pub mod frame;
pub mod hpack;
pub(crate) mod memory;
pub mod session;

pub use memory::set_memory_limit;
