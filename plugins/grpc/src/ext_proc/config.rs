//! The plugin's configuration.

use std::time::Duration;

use schema::{Field, FieldType, Record};
use serde::Deserialize;

use super::protocol::ProtocolConfiguration;

const REQUEST_MODES: &str = "expected none or buffered; the modes streamed, buffered_partial, \
    full_duplex_streamed and grpc are not supported for requests";
const RESPONSE_MODES: &str = "expected none, buffered or streamed; the modes buffered_partial, \
    full_duplex_streamed and grpc are not supported";

#[derive(Clone, Debug, Deserialize, Record)]
pub struct Config {
    /// The processors. They get requests in this order, and responses in the reverse order.
    #[field(len_min(1), len_max(4))]
    pub processors: Vec<Processor>,
}

/// A server that speaks Envoy's external processing protocol.
#[derive(Clone, Debug, Deserialize, Record)]
pub struct Processor {
    /// Name or ID of a service with the protocol `grpc` or `grpcs`.
    #[field(names_entity("services"))]
    pub service: String,
    /// With `buffered`, the processor gets the whole body of the request in one message.
    #[field(default = "none", error(REQUEST_MODES), one_of(&["none", "buffered"]))]
    pub request_body: BodyMode,
    /// With `buffered`, the processor gets the whole body of the response in one message. With
    /// `streamed`, it gets each event or chunk as it arrives.
    #[field(default = "none", error(RESPONSE_MODES), one_of(&["none", "buffered", "streamed"]))]
    pub response_body: BodyMode,
    /// How long to wait for the answer to each message, in milliseconds.
    #[field(default = 1000, between(1, 600_000))]
    pub timeout: u64,
    /// Whether a request is rejected if the processor fails, or continues without it.
    #[field(default = "reject", one_of(&["reject", "continue"]))]
    pub on_failure: OnFailure,
}

/// The numbers are those of the protocol's `BodySendMode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BodyMode {
    None = 0,
    Streamed = 1,
    Buffered = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    Reject,
    Continue,
}

impl FieldType for BodyMode {
    fn field() -> Field {
        String::field()
    }
}

impl FieldType for OnFailure {
    fn field() -> Field {
        String::field()
    }
}

impl Processor {
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout)
    }

    pub fn modes(&self) -> ProtocolConfiguration {
        ProtocolConfiguration {
            request_body_mode: self.request_body as i32,
            response_body_mode: self.response_body as i32,
        }
    }
}
