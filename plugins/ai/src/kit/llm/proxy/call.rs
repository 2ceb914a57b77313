//! Logs and settles the use of a model, however the call ends.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value, json};
use troop_kit::llm_usage::{EmbeddingsRequest, LlmUsage, add_log_field};
use troop_plugin::Exchange;

use super::ModelProxy;
use super::balancer::{ActiveRequest, CallResult};
use super::observed::ObservedBody;
use super::response;
use crate::kit::llm::budgets::ReservedTokens;
use crate::kit::llm::conversation::StateSealer;
use crate::kit::llm::convert::ApiFormat;
use crate::kit::llm::stream::relay::{StreamRelay, StreamState};
use crate::kit::llm::tokens::{TokenMeter, Tokens};

/// In `x.shared`, once a request has a target.
#[derive(Default)]
pub struct ProxyState {
    pub call: Option<ModelCall>,
    /// For the log record: the targets that have failed.
    failures: Vec<Value>,
}

/// A request to one target.
pub struct ModelCall {
    pub plan: Rc<CallPlan>,
    pub reserved: ReservedTokens,
    pub active: Option<ActiveRequest>,
    /// `None` until it is sent. A cache may respond instead.
    pub started: Option<Instant>,
    pub response: CallResponse,
    /// The entry of `failover_criteria` that says how it has failed.
    pub failure: Option<String>,
}

/// What is known about a call before it is sent.
pub struct CallPlan {
    pub proxy: Arc<ModelProxy>,
    /// The number of the target.
    pub target: usize,
    pub client: ApiFormat,
    pub model: String,
    /// The names of the client's fields that the provider doesn't get.
    pub omitted: Option<String>,
    /// For whom the state in the response is sealed, if it is.
    pub owner: Option<Vec<u8>>,
    pub runs_model: bool,
    pub estimate: Tokens,
    pub needs_usage: bool,
    pub sends_usage: bool,
    pub streams: bool,
    pub is_background: bool,
}

pub enum CallResponse {
    /// There is none, but the provider may be reading the prompt.
    Missing,
    /// The provider charges nothing, or nothing is counted.
    Free,
    /// With its text, if that is logged.
    Whole(TokenMeter, Option<String>),
    Observed(Rc<RefCell<ObservedBody>>),
    Stream(Rc<RefCell<StreamRelay>>),
}

impl ProxyState {
    pub fn has_stream_ended(&self) -> bool {
        let response = self.call.as_ref().map(|call| &call.response);
        matches!(response, Some(CallResponse::Stream(relay)) if !relay.borrow().progress.is_open())
    }
}

impl CallPlan {
    /// The tokens as long as the provider has reported none.
    pub fn meter(&self) -> TokenMeter {
        TokenMeter {
            // An upload has no estimate, but isn't free either.
            estimated_prompt: self.estimate.prompt.max(self.runs_model.into()),
            ..TokenMeter::default()
        }
    }

    pub fn sealer(&self) -> Option<StateSealer> {
        let (owner, conversations) = (self.owner.clone()?, self.proxy.conversations.clone()?);
        let account = self.proxy.target(self.target).account();
        Some(StateSealer::new(conversations, account, owner))
    }
}

/// What a response has told, once its call has ended.
struct CallOutcome {
    meter: TokenMeter,
    /// The text of the response, if it is logged.
    payload: Option<String>,
    state: StreamState,
    /// Whether the model may have generated much more than the gateway has seen. Reasoning is often
    /// hidden, so a client could otherwise get it for free by leaving just before the usage.
    may_hide_tokens: bool,
}

impl CallResponse {
    fn outcome(self, plan: &CallPlan) -> CallOutcome {
        let is_unreadable = |meter: &TokenMeter| !meter.has_usage() && meter.generated_bytes == 0;
        let (meter, payload, state, may_hide_tokens) = match self {
            Self::Missing => (plan.meter(), None, StreamState::Open, true),
            Self::Free => (TokenMeter::default(), None, StreamState::Ended, false),
            Self::Whole(meter, payload) => {
                let is_hidden = is_unreadable(&meter) || (plan.is_background && !meter.has_usage());
                (meter, payload, StreamState::Ended, is_hidden)
            }
            Self::Observed(body) => {
                let (meter, has_ended) = (body.borrow().meter(), body.borrow().has_ended);
                let is_hidden =
                    is_unreadable(&meter) || (!has_ended && meter.reported.completion == 0);
                (meter, None, StreamState::Ended, is_hidden)
            }
            Self::Stream(relay) => {
                let progress = &mut relay.borrow_mut().progress;
                let is_cut =
                    (progress.is_open() || plan.is_background) && !progress.has_final_usage();
                let is_hidden = is_cut || is_unreadable(&progress.meter);
                let payload = progress.text.take().map(chat_payload);
                (progress.meter.clone(), payload, progress.state, is_hidden)
            }
        };
        CallOutcome {
            meter,
            payload,
            state,
            may_hide_tokens,
        }
    }
}

/// Ends the call whose response the client gets.
pub fn finish(x: &mut Exchange) {
    x.upstream.has_aborted |= end(x);
}

/// Ends the current call, if there is one. Returns whether its stream has failed.
pub fn end(x: &mut Exchange) -> bool {
    let Some(mut call) = x.shared::<ProxyState>().call.take() else {
        return false;
    };
    let Some(started) = call.started else {
        return false;
    };

    let plan = &*call.plan;
    let CallOutcome {
        meter,
        payload,
        state,
        may_hide_tokens,
    } = call.response.outcome(plan);
    let is_estimated = meter.tokens() != meter.reported;
    if let (StreamState::Failed(status), None) = (state, &call.failure) {
        let failure = response::failure_name(status);
        call.failure = Some(failure.to_owned());
        if let Some(active) = &call.active {
            active.count_failure();
        }
    }

    let target = plan.proxy.target(plan.target);
    let (tokens, mut usage) = (meter.tokens(), target.usage(&plan.model, &meter));
    usage.latency = started.elapsed().as_millis().try_into().unwrap_or(u64::MAX);

    // A client doesn't pay for the longest possible answer if the provider has failed.
    let mut charged = tokens;
    if may_hide_tokens && call.failure.is_none() {
        charged.completion = charged.completion.max(plan.estimate.completion);
        tracing::debug!(
            tokens = charged.total(),
            "the usage is unknown, so the reservation counts"
        );
    }
    call.reserved.settle(charged, target.model.cost_of(charged));

    if let Some(active) = call.active {
        let is_whole = state == StreamState::Ended && call.failure.is_none();
        let latency = is_whole.then(|| started.elapsed());
        active.finish(CallResult {
            tokens,
            cost: usage.cost,
            latency,
        });
    }

    if let Some(payload) = payload {
        add_log_field(x, &["ai", "proxy", "payload", "response"], payload.into());
    }
    if target.logging.log_statistics && plan.needs_usage {
        if plan.client == ApiFormat::Embeddings {
            x.shared::<EmbeddingsRequest>();
        }
        log(x, usage, is_estimated, call.failure);
    }
    matches!(state, StreamState::Failed(_))
}

fn chat_payload(text: String) -> String {
    json!({"choices": [{"message": {"role": "assistant", "content": text}}]}).to_string()
}

fn log(x: &mut Exchange, usage: LlmUsage, is_estimated: bool, failure: Option<String>) {
    usage.log("proxy", x);
    add_log_field(x, &["ai", "proxy", "is_estimated"], is_estimated.into());
    if let Some(reason) = failure {
        let failures = &mut x.shared::<ProxyState>().failures;
        let (provider, model) = (usage.provider, &usage.request_model);
        failures.push(json!({"provider": provider, "model": model, "reason": reason}));
        let failures = Value::Array(failures.clone());
        add_log_field(x, &["ai", "proxy", "failures"], failures);
    }
    *x.shared() = usage;
}
