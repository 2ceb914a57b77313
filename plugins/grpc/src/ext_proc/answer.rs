//! Reads and validates a processor's answers. Nothing is changed before a whole answer is known to
//! be valid, so a request that continues after a failure has none of that answer's changes.

use bytes::Bytes;
use prost::Message;
use troop_http::syntax::{is_target, is_token, is_value};

use super::MAX_BODY;
use super::failure::ProcessorError;
use super::protocol::{
    BodyMutationKind, CONTINUE, CONTINUE_AND_REPLACE, HeaderMutation, ImmediateResponse,
    PhaseResponse, ProcessingResponse, ProtocolConfiguration, ResponseKind, SEND, SKIP, StructKeys,
};

/// Maximum encoded size of the header changes or the metadata in one answer, in bytes. Decoding
/// can take many times that much memory.
pub const MAX_MUTATION: usize = 64 << 10;
/// Maximum number of headers that one answer sets or removes.
const MAX_CHANGES: usize = 256;
/// The namespace in which the pickers of the inference extension name an endpoint.
const INFERENCE_NAMESPACE: &str = "envoy.lb";

/// The kinds of messages that a processor gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    RequestHeaders,
    RequestBody,
    ResponseHeaders,
    ResponseBody,
}

impl Step {
    /// The name of the message's field in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            Self::RequestHeaders => "request_headers",
            Self::RequestBody => "request_body",
            Self::ResponseHeaders => "response_headers",
            Self::ResponseBody => "response_body",
        }
    }

    pub fn is_body(self) -> bool {
        matches!(self, Self::RequestBody | Self::ResponseBody)
    }
}

/// What a processor has decided.
#[derive(Debug)]
pub enum Answer {
    Continue(Changes),
    Respond(OwnResponse),
    /// The processor has ended its stream without an error, and wants no more messages.
    Done,
}

#[derive(Debug, Default)]
pub struct Changes {
    pub headers: HeaderChanges,
    /// Replaces the body, or the part of it that the processor has got.
    pub body: Option<Bytes>,
    /// Whether the processor doesn't want the body after these headers (`CONTINUE_AND_REPLACE`).
    pub skips_body: bool,
}

#[derive(Debug, Default)]
pub struct HeaderChanges {
    /// These are removed before any are set.
    pub remove: Vec<String>,
    pub set: Vec<NewHeader>,
    /// The new `:path`, with its query.
    pub target: Option<String>,
    /// The new `:status`.
    pub status: Option<u16>,
}

#[derive(Debug)]
pub struct NewHeader {
    pub name: String,
    pub value: Vec<u8>,
    /// Whether other headers with this name stay.
    pub appends: bool,
}

/// A processor's `immediate_response`.
#[derive(Debug)]
pub struct OwnResponse {
    pub status: u16,
    pub headers: HeaderChanges,
    pub body: Bytes,
    pub grpc_status: Option<u32>,
    /// The processor's reason, for operators.
    pub details: String,
}

impl Answer {
    /// Reads the answer to a message of this `step`, from a processor with these `modes`.
    pub fn read(
        message: Bytes,
        step: Step,
        modes: ProtocolConfiguration,
    ) -> Result<Self, ProcessorError> {
        let mut message = ProcessingResponse::decode(message)?;
        let response = message.response.take();

        // A rejection counts, whatever else the message asks for.
        if let Some(ResponseKind::Immediate(immediate)) = response {
            let own = OwnResponse::read(immediate);
            let own = own.map_err(|error| ProcessorError::InvalidResponse(Box::new(error)))?;
            return Ok(Self::Respond(own));
        }
        if let Some(feature) = unsupported_feature(&message, modes)? {
            return Err(ProcessorError::Unsupported(feature));
        }

        match (response, step) {
            (Some(ResponseKind::RequestHeaders(response)), Step::RequestHeaders)
            | (Some(ResponseKind::RequestBody(response)), Step::RequestBody)
            | (Some(ResponseKind::ResponseHeaders(response)), Step::ResponseHeaders)
            | (Some(ResponseKind::ResponseBody(response)), Step::ResponseBody) => {
                Changes::read(response, step).map(Self::Continue)
            }
            (Some(ResponseKind::RequestTrailers(_) | ResponseKind::ResponseTrailers(_)), _) => {
                Err(ProcessorError::Unsupported("trailers"))
            }
            (Some(ResponseKind::StreamedImmediate(_)), _) => {
                let error = ProcessorError::Unsupported("streamed_immediate_response");
                Err(ProcessorError::InvalidResponse(Box::new(error)))
            }
            _ => Err(ProcessorError::WrongKind(step.name())),
        }
    }
}

fn unsupported_feature(
    message: &ProcessingResponse,
    modes: ProtocolConfiguration,
) -> Result<Option<&'static str>, ProcessorError> {
    // Many processors repeat the modes that they need. That is fine if they have them already.
    let changes_modes = message.mode_override.is_some_and(|wanted| {
        wanted.request_body_mode != modes.request_body_mode
            || wanted.response_body_mode != modes.response_body_mode
            || wanted.response_header_mode == SKIP
            || wanted.request_trailer_mode == SEND
            || wanted.response_trailer_mode == SEND
    });
    let drains =
        message.request_drain || message.request_drain_requests || message.request_drain_responses;
    let metadata: StructKeys = decode_small(&message.dynamic_metadata)?;

    let features = [
        (changes_modes, "mode_override"),
        (drains, "request_drain"),
        (
            message.override_message_timeout.is_some(),
            "override_message_timeout",
        ),
        (
            metadata.fields.contains_key(INFERENCE_NAMESPACE),
            "the inference extension (envoy.lb in dynamic_metadata)",
        ),
    ];
    let mut features = features.into_iter();
    Ok(features.find_map(|(is_used, name)| is_used.then_some(name)))
}

fn decode_small<M: Message + Default>(encoded: &[u8]) -> Result<M, ProcessorError> {
    if encoded.len() > MAX_MUTATION {
        return Err(ProcessorError::Invalid(
            "more than 64 KiB of headers or metadata",
        ));
    }
    Ok(M::decode(encoded)?)
}

fn checked_body(body: Bytes) -> Result<Bytes, ProcessorError> {
    if body.len() > MAX_BODY {
        return Err(ProcessorError::Invalid("a body of more than 8 MiB"));
    }
    Ok(body)
}

fn checked_status(status: Option<u32>) -> Result<u16, ProcessorError> {
    let status = status.and_then(|status| u16::try_from(status).ok());
    status
        .filter(|status| (200..=599).contains(status))
        .ok_or(ProcessorError::Invalid("a status outside of 200 to 599"))
}

impl Changes {
    fn read(response: PhaseResponse, step: Step) -> Result<Self, ProcessorError> {
        let Some(common) = response.response else {
            return Ok(Self::default());
        };
        if !common.trailers.is_empty() {
            return Err(ProcessorError::Unsupported("trailers"));
        }

        let skips_body = match common.status {
            CONTINUE => false,
            CONTINUE_AND_REPLACE => true,
            _ => return Err(ProcessorError::Invalid("an unknown ResponseStatus")),
        };
        let body = match common.body_mutation.and_then(|body| body.mutation) {
            None | Some(BodyMutationKind::Clear(false)) => None,
            Some(BodyMutationKind::Clear(true)) => Some(Bytes::new()),
            Some(BodyMutationKind::Body(body)) => Some(checked_body(body)?),
            Some(BodyMutationKind::StreamedResponse(_)) => {
                return Err(ProcessorError::Unsupported(
                    "streamed_response (full_duplex_streamed)",
                ));
            }
        };

        Ok(Self {
            headers: HeaderChanges::read(&common.header_mutation)?,
            // The protocol only lets an answer to headers change the body with this status.
            body: body.filter(|_| step.is_body() || skips_body),
            skips_body,
        })
    }
}

impl HeaderChanges {
    fn read(encoded: &[u8]) -> Result<Self, ProcessorError> {
        let mutation: HeaderMutation = decode_small(encoded)?;
        if mutation.set_headers.len() + mutation.remove_headers.len() > MAX_CHANGES {
            return Err(ProcessorError::Invalid("more than 256 header changes"));
        }

        let mut changes = Self::default();
        for name in mutation.remove_headers {
            check_name(&name)?;
            changes.remove.push(name);
        }

        for option in mutation.set_headers {
            let Some(header) = option.header else {
                continue;
            };
            check_name(&header.key)?;
            let value = if header.raw_value.is_empty() {
                header.value.into_bytes()
            } else {
                header.raw_value
            };
            if !is_value(&value) {
                return Err(ProcessorError::Invalid(
                    "a control character in a header's value",
                ));
            }

            match header.key.as_str() {
                ":path" => changes.target = Some(checked_target(value)?),
                ":status" => {
                    let status = String::from_utf8_lossy(&value).parse().ok();
                    changes.status = Some(checked_status(status)?);
                }
                _ => changes.set.push(NewHeader {
                    name: header.key,
                    value,
                    appends: option.append == Some(true),
                }),
            }
        }
        Ok(changes)
    }
}

fn check_name(name: &str) -> Result<(), ProcessorError> {
    if !is_token(name.strip_prefix(':').unwrap_or(name).as_bytes()) {
        return Err(ProcessorError::Invalid("an invalid header name"));
    }
    Ok(())
}

fn checked_target(target: Vec<u8>) -> Result<String, ProcessorError> {
    let is_valid = |target: &String| {
        target.starts_with('/') && target.bytes().all(|byte| is_target(byte) && byte != b'#')
    };
    let target = String::from_utf8(target).ok().filter(is_valid);
    target.ok_or(ProcessorError::Invalid("an invalid :path"))
}

impl OwnResponse {
    fn read(immediate: ImmediateResponse) -> Result<Self, ProcessorError> {
        let status = immediate.status.map_or(200, |status| status.code);
        Ok(Self {
            status: checked_status(Some(status))?,
            headers: HeaderChanges::read(&immediate.headers)?,
            body: checked_body(immediate.body)?,
            grpc_status: immediate.grpc_status.map(|status| status.code),
            details: immediate.details,
        })
    }
}
