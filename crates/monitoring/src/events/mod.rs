//! `GET /events`: changes of the configuration, of targets' health, of nodes and of alerts, as a
//! list or as a stream (server-sent events).
//!
//! | module | contents |
//! |---|---|
//! | [`event`] | events, and who may see them |
//! | [`log`] | the last events, and who follows them |
//! | [`stream`] | the endpoint |
//! | [`watch`] | finds out what has happened |

pub mod event;
pub mod log;
pub mod stream;
mod watch;

pub use log::EventLog;
pub use stream::endpoints;
pub use watch::start;
