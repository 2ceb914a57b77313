//! The proxy as a service of actix-web.
//!
//! [`ProxyService`] translates between the messages of actix-web and the engine of `troop_proxy`,
//! which does all routing and forwarding. An application mounts the service in its `App`. With
//! `proxy_workers = actix-web`, each worker of a node has such an `App`: see [`start_http1`].

mod client;
mod connection;
mod exchange;
mod gate;
mod http1;
mod payload;
mod request;
mod response;
mod service;
mod websocket;
mod worker;

pub use http1::start_http1;
pub use service::ProxyService;
