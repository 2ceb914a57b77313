//! Streamed responses.

mod calls;
pub(super) mod frames;
pub mod nesting;
pub(super) mod relay;
mod repair;
pub(super) mod scan;
#[cfg(test)]
mod tests;
mod writer;

use bytes::Bytes;
use troop_kit::llm_usage::LlmUsage;

use super::format::{LlmFormat, LlmTask};
use relay::{StreamOptions, StreamRelay};

/// Converts a streamed response to OpenAI's format, chunk by chunk.
pub struct LlmStream {
    relay: StreamRelay,
    pub usage: LlmUsage,
    /// The text so far, if it is logged.
    pub text: Option<String>,
}

impl LlmStream {
    pub fn new(
        format: LlmFormat,
        task: LlmTask,
        usage: LlmUsage,
        sends_usage: bool,
        logs_text: bool,
    ) -> Self {
        let options = StreamOptions {
            provider: format.api(task),
            client: LlmFormat::OpenAi.api(task),
            model: usage.request_model.clone(),
            estimated_prompt: 0,
            sends_usage,
            has_known_end: true,
            awaits_usage: false,
        };
        Self {
            relay: StreamRelay::new(options),
            usage,
            text: logs_text.then(String::new),
        }
    }

    /// What the client gets for a chunk of the response.
    pub fn push(&mut self, chunk: &[u8], last: bool) -> Vec<u8> {
        self.relay.progress.text = self.text.take();
        let mut out = Vec::from(self.relay.push(Bytes::copy_from_slice(chunk)));
        if last {
            out.extend(self.relay.end(None));
        }
        self.text = self.relay.progress.text.take();
        let meter = &self.relay.progress.meter;
        self.usage.prompt_tokens = meter.reported.prompt;
        self.usage.completion_tokens = meter.reported.completion;
        self.usage.response_model.clone_from(&meter.model);
        out
    }
}
