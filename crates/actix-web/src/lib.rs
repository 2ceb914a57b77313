//! The proxy as a service of actix-web.
//!
//! [`ProxyService`] translates between the messages of actix-web and the engine of `troop_proxy`,
//! which does all routing and forwarding. An application mounts the service in its `App`. With
//! `proxy_workers = actix-web`, [`start_workers`] runs it on a server of the node's own.

mod connection;
mod exchange;
mod port;
mod request;
mod response;
mod server;
mod service;
mod stream;
mod websocket;
mod worker;

pub use server::start_workers;
pub use service::ProxyService;
