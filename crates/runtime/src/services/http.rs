//! An HTTP client for plugins, for example for a log server or an identity provider.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use actix_http::error::{ParseError, PayloadError};
use actix_service::Service;
use actix_tls::connect::{
    ConnectError, ConnectInfo, Connection, Connector as TcpConnector, Resolve, Resolver,
};
use awc::error::SendRequestError;
use awc::http::header::{CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use awc::http::{Method, Uri, Version};
use awc::{Client, ClientResponse, Connector};
use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use troop_http::buffers::{BODY_MEMORY, MemoryScope, Reservation};
use troop_http::{BodyError, Headers};

use crate::services::connection_login::is_login;
use crate::services::network::{Network, NetworkOptions};
use crate::services::tunnel::{self, HttpProxy};
use crate::services::{call_scope, own_ports};

/// For requests that have none. GitHub and common firewall rules reject those.
pub const USER_AGENT: &str = concat!("troop/", env!("CARGO_PKG_VERSION"));
/// How long idle connections are kept.
const KEEP_ALIVE: Duration = Duration::from_secs(60);
/// How long connections are used, so that changes in DNS take effect.
const LIFETIME: Duration = Duration::from_secs(300);

/// Sends requests. Each thread keeps its connections open for the next request.
#[derive(Clone, Default)]
pub struct HttpClient {
    network: Network,
    proxy: Option<Arc<HttpProxy>>,
}

/// A request with its limits.
#[derive(Clone, Debug)]
pub struct HttpRequest {
    pub method: String,
    pub url: String,
    /// A name can occur more than once.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
    /// For the whole exchange.
    pub timeout: Duration,
    /// Whether to keep the connection open for the next request, for at most a minute.
    pub keep_alive: bool,
    /// Whether to verify the server's certificate.
    pub verify: bool,
    /// Maximum size of the response's body, in bytes.
    pub max_response: usize,
}

/// Adds headers to those of a request. They replace any with the same name.
pub fn set_headers(
    headers: &mut Vec<(String, String)>,
    more: impl IntoIterator<Item = (String, String)>,
) {
    for (name, value) in more {
        headers.retain(|(known, _)| !known.eq_ignore_ascii_case(&name));
        headers.push((name, value));
    }
}

#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: Headers,
    pub body: Bytes,
}

impl HttpResponse {
    /// The value of `Retry-After`, which has seconds or a date.
    pub fn retry_after(&self) -> Option<Duration> {
        let text = self.headers.get_str("retry-after")?;
        if let Ok(seconds) = text.parse() {
            return Some(Duration::from_secs(seconds));
        }
        let date = httpdate::parse_http_date(text).ok()?;
        date.duration_since(SystemTime::now()).ok()
    }
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    #[error("{0}")]
    Failed(String),
    /// The connection has ended before a response.
    #[error("{0}")]
    Closed(String),
    /// The body is too large or incomplete. The response has only its status and headers.
    #[error("cannot read the response: {1}")]
    Body(Box<HttpResponse>, String),
    /// The same, for a body that ends with the connection.
    #[error("the response has neither a Content-Length nor chunked encoding")]
    NoLength(Box<HttpResponse>),
}

/// One thread's clients for a network and a proxy.
struct ThreadClients {
    network: Weak<NetworkOptions>,
    proxy: Option<Weak<HttpProxy>>,
    /// Without and with verification.
    clients: [Client; 2],
}

thread_local! {
    static CLIENTS: RefCell<Vec<ThreadClients>> = const { RefCell::new(Vec::new()) };
}

impl HttpClient {
    pub fn new(network: Network) -> Self {
        Self {
            network,
            proxy: None,
        }
    }

    /// A client that reaches all servers through tunnels of this proxy.
    pub fn through(&self, proxy: HttpProxy) -> Self {
        Self {
            network: self.network.clone(),
            proxy: Some(Arc::new(proxy)),
        }
    }

    /// Sends a request and reads the whole response. Must be called on an actix thread.
    pub async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpClientError> {
        let again = (request.method == "GET").then(|| request.clone());
        self.send_or_repeat(request, again).await
    }

    /// The same for a request that does no harm if it arrives twice, whatever its method.
    pub async fn send_idempotent(
        &self,
        request: HttpRequest,
    ) -> Result<HttpResponse, HttpClientError> {
        self.send_or_repeat(request.clone(), Some(request)).await
    }

    /// Boxed, or each crate that sends a request would compile it again.
    fn send_or_repeat(
        &self,
        request: HttpRequest,
        again: Option<HttpRequest>,
    ) -> LocalBoxFuture<'_, Result<HttpResponse, HttpClientError>> {
        Box::pin(async move {
            let _permit = call_scope::permit()
                .await
                .map_err(|error| HttpClientError::Failed(error.to_string()))?;

            let timeout = request.timeout;
            let mut headers = request.headers.iter();
            let client = match headers.any(|(name, value)| is_login(name, value)) {
                true => self.new_client(request.verify)?,
                false => self.client(request.verify)?,
            };
            let attempts = async {
                match (exchange(&client, request).await, again) {
                    // the server may have closed this idle connection, and others in the pool too
                    (Err(HttpClientError::Closed(_)), Some(again)) => {
                        exchange(&self.new_client(again.verify)?, again).await
                    }
                    (outcome, _) => outcome,
                }
            };
            match tokio::time::timeout(timeout, attempts).await {
                Ok(response) => response,
                Err(_) => Err(HttpClientError::Timeout(timeout)),
            }
        })
    }

    /// A client without open connections.
    fn new_client(&self, verify: bool) -> Result<Client, HttpClientError> {
        let options = self.network.options();
        let options = options.map_err(|error| HttpClientError::Failed(error.to_string()))?;
        let tls = [&options.unverified, &options.verified][usize::from(verify)];
        Ok(self.connect(options, tls))
    }

    /// The client of this thread.
    fn client(&self, verify: bool) -> Result<Client, HttpClientError> {
        let options = self
            .network
            .options()
            .map_err(|error| HttpClientError::Failed(error.to_string()))?;
        CLIENTS.with_borrow_mut(|all| {
            all.retain(ThreadClients::is_used);
            let known = all
                .iter()
                .position(|clients| clients.are_for(options, self));
            let at = known.unwrap_or_else(|| {
                let both = [&options.unverified, &options.verified];
                all.push(ThreadClients {
                    network: Arc::downgrade(options),
                    proxy: self.proxy.as_ref().map(Arc::downgrade),
                    clients: both.map(|tls| self.connect(options, tls)),
                });
                all.len() - 1
            });
            Ok(all[at].clients[usize::from(verify)].clone())
        })
    }

    fn connect(&self, network: &Arc<NetworkOptions>, tls: &Arc<ClientConfig>) -> Client {
        let connector = Connector::new()
            .connector(TcpDialer {
                network: Arc::downgrade(network),
                proxy: self.proxy.as_ref().map(Arc::downgrade),
            })
            .rustls_0_23(Arc::clone(tls))
            // A limit here would be for all servers together, so `call_scope` provides one instead.
            .limit(0)
            // `send` has its own timeout, for the whole exchange
            .timeout(Duration::MAX)
            .handshake_timeout(Duration::MAX)
            .conn_keep_alive(KEEP_ALIVE)
            .conn_lifetime(LIFETIME);
        Client::builder()
            .connector(connector)
            .disable_timeout()
            .disable_redirects()
            .finish()
    }
}

impl ThreadClients {
    fn is_used(&self) -> bool {
        let proxy = self.proxy.as_ref();
        self.network.strong_count() > 0 && proxy.is_none_or(|proxy| proxy.strong_count() > 0)
    }

    fn are_for(&self, network: &Arc<NetworkOptions>, client: &HttpClient) -> bool {
        std::ptr::eq(self.network.as_ptr(), Arc::as_ptr(network))
            && self.proxy.as_ref().map(Weak::as_ptr) == client.proxy.as_ref().map(Arc::as_ptr)
    }
}

/// Opens the connections of an `awc` client, which adds TLS. It must not keep the network and the
/// proxy alive, because [`ThreadClients`] are dropped with them.
#[derive(Clone)]
struct TcpDialer {
    network: Weak<NetworkOptions>,
    proxy: Option<Weak<HttpProxy>>,
}

impl TcpDialer {
    /// A connection to a server, or a tunnel to it.
    async fn dial(self, host: &str, port: u16) -> io::Result<TcpStream> {
        let network = Network::from(self.network.upgrade().ok_or(ErrorKind::NotConnected)?);
        let Some(proxy) = self.proxy else {
            // The URL may come from another server, such as an identity provider.
            let stream = network.tcp(host, port).await?;
            let address = stream.peer_addr()?;
            return match own_ports::is_own(address) {
                true => Err(own_ports::refusal(address)),
                false => Ok(stream),
            };
        };
        let proxy = proxy.upgrade().ok_or(ErrorKind::NotConnected)?;
        let mut stream = network.tcp(&proxy.host, proxy.port).await?;
        let authorization = proxy.authorization.as_deref();
        tunnel::open(&mut stream, &format!("{host}:{port}"), authorization).await?;
        Ok(stream)
    }
}

impl Service<ConnectInfo<Uri>> for TcpDialer {
    type Response = Connection<Uri, TcpStream>;
    type Error = ConnectError;
    type Future = LocalBoxFuture<'static, Result<Self::Response, ConnectError>>;

    actix_service::always_ready!();

    fn call(&self, server: ConnectInfo<Uri>) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let stream = dialer.dial(server.hostname(), server.port()).await;
            let stream = stream.map_err(ConnectError::Io)?;
            Ok(Connection::new(server.request().clone(), stream))
        })
    }
}

/// A client for health checks: it connects to `address`, whatever name a URL has. It is created
/// here because each crate that creates one gets its own copy of `awc` and `h2`.
pub fn client_for_address(
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    timeout: Duration,
) -> Client {
    let resolver = Resolver::custom(FixedResolver(address));
    let connector = Connector::new()
        .connector(TcpConnector::new(resolver).service())
        .rustls_0_23(tls)
        .timeout(timeout)
        .handshake_timeout(timeout);
    Client::builder()
        .connector(connector)
        .timeout(timeout)
        .disable_redirects()
        .no_default_headers()
        .finish()
}

/// Resolves all names to this address.
struct FixedResolver(SocketAddr);

impl Resolve for FixedResolver {
    fn lookup<'a>(
        &'a self,
        _: &'a str,
        _: u16,
    ) -> LocalBoxFuture<'a, Result<Vec<SocketAddr>, Box<dyn std::error::Error>>> {
        Box::pin(std::future::ready(Ok(vec![self.0])))
    }
}

async fn exchange(client: &Client, request: HttpRequest) -> Result<HttpResponse, HttpClientError> {
    let method = Method::from_bytes(request.method.as_bytes())
        .map_err(|error| HttpClientError::Failed(error.to_string()))?;
    let is_head = method == Method::HEAD;
    let mut sending = client.request(method, &request.url);
    if !request.keep_alive {
        sending = sending.force_close();
    }
    for (name, value) in &request.headers {
        let value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| HttpClientError::Failed(format!("invalid value of header {name}")))?;
        sending = sending.append_header((name.as_str(), value));
    }
    let mut response = sending
        .insert_header_if_none(("user-agent", USER_AGENT))
        .send_body(request.body)
        .await
        .map_err(|error| match error {
            SendRequestError::Connect(awc::error::ConnectError::Disconnected)
            | SendRequestError::Send(_)
            | SendRequestError::Response(ParseError::Io(_)) => {
                HttpClientError::Closed(error.to_string())
            }
            _ => HttpClientError::Failed(error.to_string()),
        })?;
    let mut headers = Headers::new();
    for (name, value) in response.headers() {
        headers.append(name.as_str(), value.as_bytes());
    }
    let head = HttpResponse {
        status: response.status().as_u16(),
        headers,
        body: Bytes::new(),
    };
    if !is_head && lacks_length(&response) {
        return Err(HttpClientError::NoLength(Box::new(head)));
    }

    let length = head.headers.get_str("content-length");
    let body = match length.and_then(|text| text.parse::<usize>().ok()) {
        Some(length) if length > request.max_response => Err(PayloadError::Overflow.into()),
        _ => read_body(&mut response, request.max_response).await,
    };
    match body {
        Ok(body) => Ok(HttpResponse { body, ..head }),
        Err(error) => Err(HttpClientError::Body(Box::new(head), error.to_string())),
    }
}

/// Reads a body into the memory for bodies. Only a plugin that works for a request can be refused:
/// the node's own tasks, such as fetching secrets, must go on when memory is short.
async fn read_body(
    chunks: &mut (impl Stream<Item = Result<Bytes, PayloadError>> + Unpin),
    limit: usize,
) -> Result<Bytes, Box<dyn std::error::Error>> {
    let mut body = BytesMut::new();
    let mut memory = Reservation::new(&BODY_MEMORY);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        let size = body.len() + chunk.len();
        if size > limit {
            return Err(PayloadError::Overflow.into());
        }

        if !MemoryScope::is_entered() {
            memory.resize(size);
        } else if !memory.grow_or_wait(size, limit).await {
            return Err(BodyError::NoMemory.into());
        }
        body.extend_from_slice(&chunk);
    }
    memory.shrink_to(body.capacity());
    Ok(memory.hold(body.freeze()))
}

/// Whether the body ends with the connection. With HTTP/1.1, `awc` takes it for empty.
fn lacks_length<S>(response: &ClientResponse<S>) -> bool {
    let headers = response.headers();
    let is_chunked = headers
        .get(TRANSFER_ENCODING)
        .is_some_and(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked"));
    response.version() == Version::HTTP_11
        && !matches!(response.status().as_u16(), 204 | 304)
        && !is_chunked
        && !headers.contains_key(CONTENT_LENGTH)
}
