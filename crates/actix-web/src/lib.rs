//! The proxy as a service of actix-web.
//!
//! [`ProxyService`] translates between the messages of actix-web and the engine of `troop_proxy`,
//! which does all routing and forwarding. An application mounts the service in its `App`. With
//! `proxy_workers = actix-web`, [`start_workers`] runs it on an `HttpServer` of the node's own.

mod connection;
mod exchange;
mod request;
mod response;
mod server;
mod service;
mod tls;
mod websocket;
mod worker;

pub use server::{ServerError, start_workers};
pub use service::ProxyService;
