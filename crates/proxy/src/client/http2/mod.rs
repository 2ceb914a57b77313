//! HTTP/2 to upstreams. Requests share connections, and each has its own flow-control windows, so
//! that a slow client only holds up its own stream. The protocol itself is in [`crate::http2`].

mod body;
pub mod connection;
pub mod pool;
pub mod stream;
mod task;
mod upload;
