//! Chooses the link over which a request goes to a server.
//!
//! A client with a session has one session with each server: the one in its ID. No node opens
//! another for it, because that one would lack the client's state, and other nodes wouldn't know
//! it. If that session is lost or was never opened, the client gets 404 and starts again.
//!
//! Starting again costs the client its sessions with all other servers. So it only gets 404 for a
//! request that needs this server, and only after a *trial* has shown that a new session would
//! work. A trial is a session that is ended at once. While a server is down, its requests fail.

use std::time::Instant;

use schema::json;

use super::cache::LinkUsers;
use super::client::{ServerFailure, ServerFault, ServerResult, Visit, in_time};
use super::session::ServerLink;
use super::sources::Source;
use crate::kit::error::RpcError;

/// What a link is needed for.
#[derive(Clone, Copy, PartialEq)]
pub enum LinkUse {
    /// A request that the client has sent for this server.
    Call,
    List,
    /// The server's stream of notifications.
    Stream,
}

/// Whether the server may not know the request's session or era. Some say that with 400.
fn is_turned_down<T>(result: &ServerResult<T>) -> bool {
    let kind = result.as_ref().err().map(|failure| failure.kind);
    matches!(
        kind,
        Some(ServerFault::Gone | ServerFault::Status(400 | 404))
    )
}

impl Visit<'_> {
    /// Does something with a server. Fails with [`ServerFault::NeedsSession`] if the client must
    /// start a new session for that.
    pub async fn with_link<T>(
        &self,
        source: &Source,
        purpose: LinkUse,
        work: impl AsyncFn(&ServerLink) -> ServerResult<T>,
    ) -> ServerResult<T> {
        if !self.session.exists() || self.credentials.is_some() {
            return self.with_link_of_node(source, work).await;
        }

        // Rare paths are boxed to keep the future small.
        if let Some(own) = self.session.link(source.key) {
            let result = work(own).await;
            // A stream can't bring its client a 404, so there is no need to find out more.
            if !is_turned_down(&result) || own.has_session() && purpose == LinkUse::Stream {
                return result;
            }
            if own.has_session() {
                let failure = result.err().expect("it was turned down");
                return Err(Box::pin(self.check_for_loss(source, own, purpose, failure)).await);
            }
        }
        Box::pin(self.without_own_session(source, purpose, work)).await
    }

    /// For a request that belongs to no client's session. Its link has no state that anybody relies
    /// on, so the node renews it if the server has lost it.
    async fn with_link_of_node<T>(
        &self,
        source: &Source,
        work: impl AsyncFn(&ServerLink) -> ServerResult<T>,
    ) -> ServerResult<T> {
        let users = match self.credentials {
            Some(_) => LinkUsers::ListAuth,
            None => LinkUsers::ClientsWithoutSession,
        };
        let key = (source.revision, self.caller_key, users);

        let mut is_renewed = false;
        loop {
            let pending = self.cache.link(key);
            let link = pending
                .get_or_try_init(|| Box::pin(self.new_link(source, "{}")))
                .await?;
            let result = work(link).await;
            if is_renewed || !is_turned_down(&result) {
                return result;
            }

            tracing::debug!(
                server = source.name,
                "renewing this node's link with an MCP server"
            );
            self.cache.forget_link(key, &pending);
            is_renewed = true;
        }
    }

    /// What the client gets after a server has turned down a request in the client's own session.
    async fn check_for_loss(
        &self,
        source: &Source,
        own: &ServerLink,
        purpose: LinkUse,
        failure: ServerFailure,
    ) -> ServerFailure {
        // Servers also respond with 400 to a bad request, and with 404 to a list that they lack.
        let is_certain = purpose == LinkUse::Call && failure.kind == ServerFault::Status(404);
        if !is_certain && !is_turned_down(&self.ping(source, own).await) {
            return failure;
        }
        tracing::debug!(
            server = source.name,
            "an MCP server has lost a client's session"
        );

        if !self.was_told(source) {
            let trial = async {
                let link = self.open_trial(source).await?;
                let pinged = self.ping(source, &link).await;
                self.end_trial(source, &link).await;
                pinged
            };
            if let Err(failure) = trial.await {
                return failure;
            }
        }
        self.tell_to_start_again(source)
    }

    /// For a server with which the client has no session: it was down or late when the client
    /// started, was added later, or has had no sessions so far.
    async fn without_own_session<T>(
        &self,
        source: &Source,
        purpose: LinkUse,
        work: impl AsyncFn(&ServerLink) -> ServerResult<T>,
    ) -> ServerResult<T> {
        let users = LinkUsers::ClientsWithSession;
        let key = (source.revision, self.caller_key, users);
        let pending = self.cache.link(key);
        if let Some(link) = pending.get() {
            let result = work(link).await;
            if !is_turned_down(&result) {
                return result;
            }
            self.cache.forget_link(key, &pending);
        }
        if purpose != LinkUse::List && self.was_told(source) {
            return Err(ServerFailure::needs_session());
        }

        // A server without sessions has no state that could differ between nodes.
        let link = self.open_trial(source).await?;
        if !link.has_session() {
            let _ = self.cache.link(key).set(link.clone());
            return work(&link).await;
        }

        let result = match purpose {
            _ if !self.session.has_room_for(&link) => {
                let message = "The session IDs of all servers together exceed 4 kB";
                Err(RpcError::new(502, message).into())
            }
            // The client sees what the server offers, and loses nothing until it wants to use that.
            LinkUse::List => work(&link).await,
            LinkUse::Stream => Err(ServerFailure::needs_session()),
            LinkUse::Call => Err(self.tell_to_start_again(source)),
        };
        self.end_trial(source, &link).await;
        result
    }

    /// A link that isn't part of the client's session.
    pub async fn new_link(&self, source: &Source, capabilities: &str) -> ServerResult<ServerLink> {
        let handshake = async {
            let greeting = self.connect(source, capabilities).await?;
            self.complete(source, greeting).await
        };
        in_time(source, handshake).await
    }

    async fn open_trial(&self, source: &Source) -> ServerResult<ServerLink> {
        tracing::debug!(
            server = source.name,
            "trying whether an MCP server would give a client a session"
        );
        let started = Instant::now();
        let capabilities = self.session.declared_capabilities();
        let link = self.new_link(source, capabilities).await?;

        // Otherwise, the client's next `initialize` might not wait for this server.
        self.note_success(source, started);
        Ok(link)
    }

    async fn end_trial(&self, source: &Source, link: &ServerLink) {
        let _ = in_time(source, self.end(source, link)).await;
    }

    /// Succeeds if the server knows the link's session, even if it has no such method.
    async fn ping(&self, source: &Source, link: &ServerLink) -> ServerResult<()> {
        if !link.has_session() {
            return Ok(());
        }
        match in_time(source, self.ask(source, link, "ping", json!({}))).await {
            Err(failure) if failure.kind != ServerFault::Answer => Err(failure),
            _ => Ok(()),
        }
    }

    /// Some clients never start again. Their further requests need no trial.
    fn was_told(&self, source: &Source) -> bool {
        let key = (source.key, self.session.number);
        self.cache.told.lock().contains(&key)
    }

    fn tell_to_start_again(&self, source: &Source) -> ServerFailure {
        tracing::debug!(
            server = source.name,
            "telling an MCP client to start a new session"
        );
        let key = (source.key, self.session.number);
        self.cache.told.lock().put(key, ());
        ServerFailure::needs_session()
    }
}
