//! The data plane.
//!
//! | module | contents |
//! |---|---|
//! | [`buffers`] | buffers that a thread lends to its connections |
//! | [`client`] | the HTTP client for upstreams |
//! | [`deadline`] | a timeout that can be extended at no cost |
//! | [`engine`] | processes requests in phases |
//! | [`future`] | keeps the futures of connections and requests small |
//! | [`handler`] | the interface between servers and the engine |
//! | [`http2`] | HTTP/2 without I/O, for the server and the client |
//! | [`workers`] | the threads that run all this |
//! | [`listeners`] | ports that the configuration opens and closes |
//! | [`server`] | the HTTP servers for clients |
//! | [`shortage`] | asks large services to give up connections |
//! | [`socket`] | a connection with or without TLS |
//! | [`spool`] | buffers bodies in temporary files |
//! | [`streams`] | TCP, TLS and UDP routes |
//! | [`write_batch`] | groups the small writes of a busy worker |

pub mod buffers;
pub mod client;
pub mod deadline;
pub mod engine;
mod future;
pub mod handler;
pub mod http2;
pub mod listeners;
pub mod server;
mod shortage;
pub mod socket;
pub mod spool;
pub mod streams;
pub mod workers;
mod write_batch;

#[cfg(test)]
use troop_bundled as _;
