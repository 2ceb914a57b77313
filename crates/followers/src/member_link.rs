//! A follower's connection to its member. The link outlives each connection, and so do its
//! handlers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::connection::{CallError, Connection, Handling, Receiver};
use crate::greeting::NodeDescription;

type CallHandler = Arc<dyn Fn(Bytes) -> Handling + Send + Sync>;
type NoticeHandler = Arc<dyn Fn(Bytes) + Send + Sync>;

/// One connection to a member. Use it instead of the [`MemberLink`] for calls that must reach the
/// same member as earlier ones.
pub struct ConnectedMember {
    pub node: NodeDescription,
    pub address: SocketAddr,
    /// Whether the member treats this follower as read-only.
    pub is_read_only: bool,
    pub(crate) connection: Arc<Connection>,
}

impl ConnectedMember {
    /// Sends a call at once, and waits at most `limit` for its response. Calls and notices of up to
    /// about 16 kB arrive in order, and pass larger ones.
    pub fn call(
        &self,
        topic: &str,
        body: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<> {
        self.connection.call(topic, body, limit)
    }

    /// Sends a notice. It arrives unless the connection ends, which it does if too many wait.
    /// Returns false if the connection has ended.
    pub fn notify(&self, topic: &str, body: Bytes) -> bool {
        self.connection.notify(topic, body)
    }
}

/// How a follower is doing.
#[derive(Clone, Debug, Default)]
pub struct LinkStatus {
    /// Whether the follower has a configuration, from a member or from its copy on disk.
    pub has_configuration: bool,
    /// The digest of that configuration in 32 hexadecimal digits, as its member has told it.
    pub digest: Option<String>,
    /// When a member has last confirmed the configuration, in milliseconds since the Unix epoch.
    pub last_contact: Option<u64>,
    /// Why the follower has no connection, or doesn't get the configuration through it.
    pub problem: Option<String>,
    /// The number of connections since the node's start.
    pub connections: u64,
    /// How often the follower has compared its whole configuration with a member's.
    pub comparisons: u64,
    /// The number of rows that have arrived since the node's start.
    pub received_rows: u64,
}

/// A follower's access to whichever member it is connected to. Any thread can use it.
#[derive(Default)]
pub struct MemberLink {
    pub(crate) member: watch::Sender<Option<Arc<ConnectedMember>>>,
    pub(crate) status: Mutex<LinkStatus>,
    calls: RwLock<HashMap<&'static str, CallHandler>>,
    notices: RwLock<HashMap<&'static str, NoticeHandler>>,
}

impl MemberLink {
    /// The current connection, if there is one.
    pub fn member(&self) -> Option<Arc<ConnectedMember>> {
        self.member.borrow().clone()
    }

    pub fn is_connected(&self) -> bool {
        self.member.borrow().is_some()
    }

    /// Changes with each connection that begins or ends. Notices between two connections are lost.
    pub fn connections(&self) -> watch::Receiver<Option<Arc<ConnectedMember>>> {
        self.member.subscribe()
    }

    pub fn status(&self) -> LinkStatus {
        self.status.lock().clone()
    }

    /// Like [`ConnectedMember::call`]. Without a connection, it fails at once.
    pub fn call(
        &self,
        topic: &str,
        body: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<> {
        let call = self.member().map(|member| member.call(topic, body, limit));
        async move { call.ok_or(CallError::NotConnected)?.await }
    }

    /// Like [`ConnectedMember::notify`].
    pub fn notify(&self, topic: &str, body: Bytes) -> bool {
        let member = self.member();
        member.is_some_and(|member| member.notify(topic, body))
    }

    /// Handles the member's calls with this topic. The handler is called in the order of arrival,
    /// on the node's main thread, so it must not block. Its error reaches the caller as
    /// [`CallError::Refused`]. Its future is dropped if the connection ends.
    pub fn on_call<F>(
        &self,
        topic: &'static str,
        handler: impl Fn(Bytes) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<Bytes, String>> + Send + 'static,
    {
        let handler: CallHandler = Arc::new(move |body| handler(body).boxed());
        self.calls.write().insert(topic, handler);
    }

    /// Handles the member's notices with this topic, like [`Self::on_call`].
    pub fn on_notice(&self, topic: &'static str, handler: impl Fn(Bytes) + Send + Sync + 'static) {
        self.notices.write().insert(topic, Arc::new(handler));
    }
}

impl Receiver for MemberLink {
    fn call(&self, topic: &str, body: Bytes) -> Option<Handling> {
        let handler = self.calls.read().get(topic).cloned()?;
        Some(handler(body))
    }

    fn notice(&self, topic: &str, body: Bytes) {
        let handler = self.notices.read().get(topic).cloned();
        match handler {
            Some(handler) => handler(body),
            None => tracing::debug!(topic, "ignoring a notice with an unknown topic"),
        }
    }
}
