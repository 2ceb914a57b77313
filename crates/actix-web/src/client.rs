//! The two ways in which a request reaches the proxy.

use std::rc::Rc;
use std::time::Duration;

use actix_web::{HttpMessage, HttpRequest};
use socket2::SockRef;
use troop_proxy::handler::ClientConnection;

use crate::connection::{Connection, ConnectionHandle};
use crate::gate::Gate;
use crate::worker::WebWorker;

/// Where a request comes from, and where its response goes.
#[derive(Clone)]
pub enum Client {
    /// Troop owns the connection, and has checked the request.
    Gate(Rc<Gate>),
    /// An application's `HttpServer` owns the connection.
    HttpServer(Rc<Connection>),
}

impl Client {
    /// Returns `None` if an `HttpServer` hasn't reported the request's connection.
    pub fn of(request: &HttpRequest) -> Option<Self> {
        if let Some(gate) = request.extensions().get::<Rc<Gate>>() {
            return Some(Self::Gate(Rc::clone(gate)));
        }

        let handle = request.conn_data::<ConnectionHandle>()?;
        Some(Self::HttpServer(Rc::clone(handle.connection())))
    }

    pub fn worker(&self) -> &Rc<WebWorker> {
        match self {
            Self::Gate(gate) => &gate.worker,
            Self::HttpServer(connection) => &connection.worker,
        }
    }

    pub fn info(&self) -> &Rc<ClientConnection> {
        match self {
            Self::Gate(gate) => &gate.client,
            Self::HttpServer(connection) => &connection.client,
        }
    }

    /// The connection, if the proxy must enforce its limits from outside.
    pub fn supervised(&self) -> Option<&Rc<Connection>> {
        match self {
            Self::Gate(_) => None,
            Self::HttpServer(connection) => Some(connection),
        }
    }

    /// Sets whether closing the connection resets it, which tells the client that a response
    /// without a length is incomplete.
    pub fn reset_on_close(&self, resets: bool) {
        // This only fails if the connection is already closed.
        let set = |socket: SockRef<'_>| drop(socket.set_linger(resets.then_some(Duration::ZERO)));
        match self {
            Self::Gate(gate) => set(gate.io.borrow().stream.tcp().into()),
            Self::HttpServer(connection) => connection.with_socket(set),
        }
    }
}
