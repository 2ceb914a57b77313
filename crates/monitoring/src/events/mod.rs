//! `GET /events`: changes of the configuration, of targets' health, of nodes, of alerts and of
//! quotas, as a list or as a stream (server-sent events).

pub mod event;
pub mod log;
pub mod quotas;
pub mod stream;
mod watch;

pub use log::EventLog;
pub use stream::endpoints;
pub use watch::start;
