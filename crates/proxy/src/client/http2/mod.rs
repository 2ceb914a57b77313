//! HTTP/2 to upstreams. Requests share connections, and each has its own flow-control windows, so
//! that a slow client only holds up its own stream. The protocol itself is in [`crate::http2`].
//!
//! | module | contents |
//! |---|---|
//! | [`pool`] | finds a connection that has room for a stream |
//! | [`connection`] | what requests know of a connection |
//! | [`task`] | opens a connection, reads and writes it, and pings it |
//! | [`stream`] | sends a request and reads the response's headers |
//! | [`upload`] | sends the body of a request |
//! | [`body`] | the body of a response |

mod body;
pub mod connection;
pub mod pool;
pub mod stream;
mod task;
mod upload;
