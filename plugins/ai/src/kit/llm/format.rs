//! Converts between the format of OpenAI and those of other providers.

use serde_json::{Map, Value};
pub use troop_kit::llm_usage::LlmTask;

use super::convert::ApiFormat;
use super::json::Json;

/// The format of a provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LlmFormat {
    OpenAi,
    Anthropic,
    Ollama,
    /// Prompts with `[INST]`, for servers such as Hugging Face TGI.
    Llama2,
}

impl LlmFormat {
    pub(super) fn api(self, task: LlmTask) -> ApiFormat {
        match (self, task) {
            (Self::OpenAi, LlmTask::Chat) => ApiFormat::Chat,
            (Self::OpenAi, LlmTask::Completion) => ApiFormat::Completions,
            (Self::Anthropic, _) => ApiFormat::Messages,
            (Self::Ollama, _) => ApiFormat::Ollama,
            (Self::Llama2, _) => ApiFormat::Llama2,
        }
    }

    /// Converts a request. Fields that have no equivalent are left out.
    pub fn request(self, task: LlmTask, request: Map<String, Value>) -> Map<String, Value> {
        let request = Json::from(&Value::Object(request));
        let converted = Self::OpenAi.api(task).convert(self.api(task), request);
        match converted.request.to_value() {
            Value::Object(fields) => fields,
            _ => Map::new(),
        }
    }

    /// Whether responses can be streamed.
    pub fn can_stream(self, task: LlmTask) -> bool {
        self.api(task) != ApiFormat::Llama2
    }
}

#[cfg(test)]
impl LlmFormat {
    /// Converts a successful response to OpenAI's format, or says why that isn't possible.
    pub(super) fn response(self, task: LlmTask, response: &Value) -> Result<Value, &'static str> {
        let (response, mut meter) = (Json::from(response), super::tokens::TokenMeter::default());
        meter.read(&response);
        let (client, model) = (Self::OpenAi.api(task), response["model"].text());
        let answer = self.api(task).read_response(&response);
        let converted = answer.and_then(|answer| answer.response(client, model, meter.reported));
        Ok(converted.ok_or("the response has no answer")?.to_value())
    }
}
