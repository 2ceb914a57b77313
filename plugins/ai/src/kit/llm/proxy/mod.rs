//! What `ai-proxy` and `ai-proxy-advanced` do in each phase.
//!
//! | module | contents |
//! |---|---|
//! | [`attempts`] | sends a request to one target after the other |
//! | [`balancer`] | the order of targets, and their health |
//! | [`call`] | logs and settles the use of a model |
//! | [`headers`] | which headers reach a provider |
//! | [`response`] | reads and converts responses |

mod attempts;
pub mod balancer;
mod call;
mod headers;
mod response;

use std::sync::Arc;

use schema::Record;
use schema::types::HeaderName;
use serde::Deserialize;
use troop_http::{Method, Need};
use troop_kit::cloud_functions;
use troop_kit::form::{self, FormKind};
use troop_plugin::{Exchange, PhaseResult, Phases, Reply};

use super::budgets::RequestBudgets;
use super::convert::ApiFormat;
use super::request::ModelRequest;
use super::target::ModelTarget;
use super::{FORMATS, MAX_REQUEST, NO_STREAMING, check_client_format, errors, rejection};
use attempts::ModelAttempts;
use balancer::ModelBalancer;
use call::ProxyState;

pub const PHASES: Phases = Phases::ACCESS
    .or(Phases::HEADER_FILTER)
    .or(Phases::BODY_FILTER)
    .or(Phases::LOG);
pub const NOT_JSON: &str =
    "content-type header does not match request body, or bad JSON formatting";
/// Requests to these look like requests for an answer.
const OTHER_ENDPOINTS: [&str; 3] = [
    "/messages/count_tokens",
    "/responses/input_tokens",
    "/responses/compact",
];

/// The options that don't depend on the model.
#[derive(Clone, Debug, Deserialize, Record)]
pub struct ClientOptions {
    /// Whether clients can ask for a stream, can't, or always get one.
    #[field(optional, default = "allow", one_of(&["allow", "deny", "always"]))]
    response_streaming: String,
    /// Maximum size of requests, in bytes.
    #[field(optional, default = MAX_REQUEST, gt(0.0))]
    max_request_body_size: u64,
    /// Adds the model to responses, as `X-Kong-LLM-Model`.
    #[field(optional, default = true)]
    model_name_header: bool,
    /// Format of clients: `openai`, or `anthropic` for chats. Others are not supported.
    #[field(
        optional,
        default = "openai",
        one_of(FORMATS),
        check("format", check_client_format)
    )]
    pub llm_format: String,
    /// More headers of clients that providers get, such as `anthropic-beta`.
    #[field(extension, comma_separated)]
    allowed_client_headers: Option<Vec<HeaderName>>,
}

pub struct ModelProxy {
    pub options: ClientOptions,
    /// At least one. All have the same route type.
    pub targets: Vec<ProxyTarget>,
    pub balancer: Option<ModelBalancer>,
}

pub struct ProxyTarget {
    pub target: ModelTarget,
    /// The name by which clients ask for it, instead of the model's.
    pub alias: Option<String>,
}

impl ModelProxy {
    pub async fn access(self: &Arc<Self>, x: &mut Exchange) -> PhaseResult {
        cloud_functions::authorize(x, false)?;
        if x.find_shared::<ProxyState>().is_some() {
            return Err(Reply::unexpected(
                "both ai-proxy and ai-proxy-advanced apply",
            ));
        }
        let request = match self.target(0).preserves {
            true => self.read_preserved(x).await?,
            false => self.read(x).await?,
        };
        let mut targets = self.candidates(&request)?;
        if let Some(balancer) = &self.balancer {
            balancer.sort(&mut targets, &x.request.headers)?;
            balancer.set_options(x);
        }
        let mut attempts = ModelAttempts::new(Arc::clone(self), request, targets, x);
        attempts.next_target(x).await?;
        x.hooks().failover = Some(Box::new(attempts));
        Ok(())
    }

    pub fn header_filter(&self, x: &mut Exchange) {
        headers::restore(x);
        let target = self.target(0);
        if x.error.is_some() && x.response.status >= 400 {
            errors::extend_gateway_error(&mut x.response, target.client);
        }
    }

    /// Settles before the client gets the last event, and so before its next request.
    pub fn body_filter(x: &mut Exchange, last: bool) {
        let state = x.find_shared::<ProxyState>();
        if last || state.is_some_and(ProxyState::has_stream_ended) {
            call::finish(x);
        }
    }

    /// For clients that have disconnected. This runs before the plugins that log and count.
    pub fn log(x: &mut Exchange) {
        headers::restore(x);
        call::finish(x);
    }

    fn target(&self, at: usize) -> &ModelTarget {
        &self.targets[at].target
    }

    /// Whether anything needs the tokens of a request.
    fn needs_usage(&self, target: &ModelTarget, x: &Exchange) -> bool {
        let is_needed = target.logging.log_statistics
            || x.find_shared::<RequestBudgets>().is_some()
            || self
                .balancer
                .as_ref()
                .is_some_and(ModelBalancer::needs_usage);
        is_needed && (!target.preserves || x.request.method == Method::Post)
    }

    async fn read(&self, x: &mut Exchange) -> Result<ModelRequest, Reply> {
        if OTHER_ENDPOINTS.iter().any(|end| x.path.ends_with(end)) {
            return Err(rejection(
                404,
                "this endpoint needs a route with the route_type 'preserve'",
            ));
        }
        let (format, max_size) = (self.target(0).client, self.options.max_request_body_size);
        let (body, fields) = super::read_with_bytes(x, max_size, NOT_JSON).await?;
        ModelRequest::check(format, &fields)?;
        let has_thread = fields.get("thread").is_some_and(|thread| !thread.is_null());
        if format == ApiFormat::Messages && has_thread && !self.keeps_threads() {
            return Err(errors::unsupported_thread());
        }
        let mut request = ModelRequest::new(body, fields.tree);
        request.is_balanced = self.targets.len() > 1;
        match &*self.options.response_streaming {
            "deny" if request.streams => return Err(rejection(400, NO_STREAMING)),
            "always" => request.streams = format != ApiFormat::Embeddings,
            _ => {}
        }
        x.request.method = Method::Post;
        x.request.headers.set("Content-Type", "application/json");
        Ok(request)
    }

    /// Whether a request with Anthropic's `thread` always reaches the server that has its history.
    fn keeps_threads(&self) -> bool {
        let mut allowed = self.options.allowed_client_headers.iter().flatten();
        self.targets.len() == 1
            && self.target(0).provider == ApiFormat::Messages
            && allowed.any(|name| name.eq_ignore_ascii_case("anthropic-beta"))
    }

    /// Accepts JSON and uploads. Servers read JSON whatever its type is said to be.
    async fn read_for_budgets(&self, x: &mut Exchange) -> Result<ModelRequest, Reply> {
        let max_size = self.options.max_request_body_size;
        let body = super::read_bytes(x, max_size).await?;
        let is_form = FormKind::of(&x.request.headers) == Some(FormKind::Multipart);
        if body.is_empty() || (is_form && body.trim_ascii_start().starts_with(b"--")) {
            return Ok(ModelRequest {
                body: Some(body),
                ..ModelRequest::default()
            });
        }
        let (_, fields) = super::read_with_bytes(x, max_size, NOT_JSON).await?;
        ModelRequest::check_options(&fields)?;
        Ok(ModelRequest::new(body, fields.tree))
    }

    /// Reads the body if it is counted or may be sent twice. Only budgets require valid JSON.
    async fn read_preserved(&self, x: &mut Exchange) -> Result<ModelRequest, Reply> {
        if x.find_shared::<RequestBudgets>().is_some() {
            return self.read_for_budgets(x).await;
        }
        let is_json = FormKind::of(&x.request.headers) == Some(FormKind::Json);
        let max_size = self.options.max_request_body_size;
        let is_read = self.balancer.is_some() || (is_json && self.needs_usage(self.target(0), x));
        if !is_read {
            return Ok(ModelRequest::default());
        }
        let max_size = usize::try_from(max_size).unwrap_or(usize::MAX);
        let body = form::bytes(x, max_size, Need::Optional).await?;
        let fields = match &body {
            Some(body) => super::parse_object(body).await.ok().flatten(),
            None => None,
        };
        Ok(match (body, fields) {
            (Some(body), Some(fields)) => ModelRequest::new(body, fields.tree),
            (body, _) => ModelRequest {
                body,
                ..ModelRequest::default()
            },
        })
    }

    /// The targets that can serve the requested model. There is at least one.
    fn candidates(&self, request: &ModelRequest) -> Result<Vec<usize>, Reply> {
        let with_alias = |alias: Option<&str>| -> Vec<usize> {
            let all = 0..self.targets.len();
            all.filter(|at| self.targets[*at].alias.as_deref() == alias)
                .collect()
        };
        let requested = request.model.as_deref();
        let aliased = with_alias(requested);
        if requested.is_some() && !aliased.is_empty() {
            return Ok(aliased);
        }
        let mut found = with_alias(None);
        let is_known = (found.iter()).any(|at| self.target(*at).model.name.as_deref() == requested);
        found.retain(|at| {
            let ModelTarget {
                model, preserves, ..
            } = self.target(*at);
            *preserves
                || match requested {
                    Some(_) => is_known || model.name.is_none(),
                    // a deployment has a model
                    None => model.name.is_some() || model.provider == "azure",
                }
        });
        if found.is_empty() {
            return Err(self.reject_model(requested.is_some()));
        }
        Ok(found)
    }

    fn reject_model(&self, is_named: bool) -> Reply {
        if !is_named {
            return rejection(
                400,
                "model parameter not found in request, nor in gateway configuration",
            );
        }
        let mut names = Vec::new();
        for ProxyTarget { target, alias } in &self.targets {
            names.extend(alias.as_deref().or(target.model.name.as_deref()));
        }
        names.sort_unstable();
        names.dedup();
        rejection(
            400,
            &format!("cannot use own model - must be: {}", names.join(", ")),
        )
    }
}
