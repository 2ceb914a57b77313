//! Hands a finished request to the [encoder](troop_runtime::services::encoder), which turns it into
//! log records, traces and metrics on another thread.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use smallvec::SmallVec;
use troop_http::grpc::GrpcStatus;
use troop_http::{Headers, Method, Version};
use troop_model::{Consumer, Route, Service};
use troop_plugin::exchange::{
    Attempt, ClientInfo, Delivery, EntityRef, MessageSizes, RequestId, ResponseSource, Timing,
};
use troop_plugin::log_secrets::RequestSecrets;
use troop_plugin::panics::guard_sync;
use troop_plugin::{ConfigView, Env, Exchange};
use troop_runtime::services::encoder::Encoder;

use crate::logs::fields::AddedFields;
use crate::tracing::LoggedTraceIds;

/// A copy of the parts of an [`Exchange`] that are logged. The secrets of its plugins are redacted,
/// but the client's credentials are not yet.
pub struct FinishedRequest {
    pub id: RequestId,
    pub method: Method,
    pub version: Version,
    pub target: String,
    pub headers: Headers,
    pub client: ClientInfo,
    pub configuration: Arc<dyn ConfigView>,
    pub route: Option<EntityRef<Route>>,
    pub service: Option<EntityRef<Service>>,
    pub upstream_host: String,
    pub upstream_port: u16,
    pub upstream_target: String,
    pub consumer: Option<Arc<Consumer>>,
    /// ID of the consumer's credential.
    pub credential: Option<String>,
    /// `None` if no plugin has verified the client's certificate.
    pub is_certificate_valid: Option<bool>,
    pub status: u16,
    pub grpc_status: Option<GrpcStatus>,
    pub response_headers: Headers,
    pub source: ResponseSource,
    pub timing: Timing,
    pub attempts: SmallVec<[Attempt; 1]>,
    pub correlation_id: Option<String>,
    pub size: MessageSizes,
    pub delivery: Option<Delivery>,
    pub trace_ids: Option<LoggedTraceIds>,
    pub added_fields: Option<AddedFields>,
    /// The log record as JSON, once a plugin has needed it.
    pub(super) record: OnceLock<Bytes>,
}

/// The copy that all plugins of a request use.
#[derive(Default)]
pub(super) struct SharedCopy(pub Option<Arc<FinishedRequest>>);

impl FinishedRequest {
    /// Only for the log phase. The request is copied when the first plugin needs it.
    pub fn of(x: &mut Exchange) -> Arc<Self> {
        if let Some(SharedCopy(Some(copy))) = x.find_shared() {
            return Arc::clone(copy);
        }
        let copy = Arc::new(Self::copy(x));
        x.shared::<SharedCopy>().0 = Some(Arc::clone(&copy));
        copy
    }

    /// A copy of the request as it is now.
    pub fn copy(x: &Exchange) -> Self {
        Self::with_headers(x, x.request.headers.clone(), x.response.headers.clone())
    }

    fn with_headers(x: &Exchange, mut headers: Headers, mut response_headers: Headers) -> Self {
        let mut upstream_target = String::from(&*x.upstream.target);
        if let Some(secrets) = RequestSecrets::of(x) {
            secrets.hide_in_headers(&mut headers);
            secrets.hide_in_headers(&mut response_headers);
            upstream_target = secrets.hide(&upstream_target).into_owned();
        }

        let credential = x.authenticated.credential.as_ref();
        Self {
            id: x.request_id,
            method: x.request.method.clone(),
            version: x.request.version,
            target: x.request.target.clone(),
            headers,
            client: x.client.clone(),
            configuration: Arc::clone(&x.configuration),
            route: x.route.clone(),
            service: x.service.clone(),
            upstream_host: x.upstream.host.clone(),
            upstream_port: x.upstream.port,
            upstream_target,
            consumer: x.authenticated.consumer.clone(),
            credential: credential.map(|credential| credential.id.clone()),
            is_certificate_valid: x.authenticated.certificate,
            status: x.response.status,
            grpc_status: x.grpc_status,
            response_headers,
            source: x.source,
            timing: x.timing.clone(),
            attempts: x.attempts.clone(),
            correlation_id: x.correlation_id.clone(),
            size: x.size,
            delivery: x.delivery,
            trace_ids: x.find_shared().cloned(),
            added_fields: x.find_shared().cloned(),
            record: OnceLock::new(),
        }
    }

    /// The query for the upstream, as in [`Exchange::query`].
    pub fn query(&self) -> &str {
        let target = match self.upstream_target.as_str() {
            "" => &self.target,
            target => target,
        };
        target.split_once('?').map_or("", |(_, query)| query)
    }

    /// Approximate memory, in bytes.
    fn memory(&self) -> usize {
        size_of::<Self>()
            + self.headers.memory()
            + self.response_headers.memory()
            + self.target.len()
            + self.upstream_target.len()
            + self.added_fields.as_ref().map_or(0, AddedFields::memory)
    }
}

/// A plugin's access to the encoder.
pub struct RequestEncoder {
    plugin: &'static str,
    encoder: Arc<Encoder>,
}

impl RequestEncoder {
    pub fn new(plugin: &'static str, env: &Env) -> Self {
        Self {
            plugin,
            encoder: Arc::clone(&env.services.encoder),
        }
    }

    /// Calls `encode` with the finished request, usually a moment later and on another thread.
    pub fn encode(&self, x: &mut Exchange, encode: impl FnOnce(&FinishedRequest) + Send + 'static) {
        self.encode_with(x, 0, encode);
    }

    /// Like `encode`, for a function that holds this many bytes itself.
    pub fn encode_with(
        &self,
        x: &mut Exchange,
        bytes: usize,
        encode: impl FnOnce(&FinishedRequest) + Send + 'static,
    ) {
        let request = FinishedRequest::of(x);
        self.run(request.memory() + bytes, move || encode(&request));
    }

    /// A cheaper `encode` for a function that only reads these headers of the request, and none of
    /// the response.
    pub fn encode_with_headers(
        &self,
        x: &Exchange,
        headers: Headers,
        encode: impl FnOnce(&FinishedRequest) + Send + 'static,
    ) {
        let request = FinishedRequest::with_headers(x, headers, Headers::new());
        self.run(request.memory(), move || encode(&request));
    }

    fn run(&self, bytes: usize, job: impl FnOnce() + Send + 'static) {
        let plugin = self.plugin;
        self.encoder.run(bytes, move || {
            guard_sync(plugin, job);
        });
    }
}
