//! Converts between the format of OpenAI and those of other providers.

use serde_json::{Map, Value, json};
pub use troop_kit::llm_usage::LlmTask;

use super::convert::ApiFormat;
use super::json::Json;
use super::tokens::TokenMeter;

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

    /// Converts a successful response, or says why that isn't possible.
    pub fn response(self, task: LlmTask, response: &Value) -> Result<Value, &'static str> {
        if self == Self::OpenAi {
            return Ok(response.clone());
        }
        let (response, mut meter) = (Json::from(response), TokenMeter::default());
        meter.read(&response);
        let (client, model) = (Self::OpenAi.api(task), response["model"].text());
        let answer = self.api(task).read_response(&response);
        let converted = answer.and_then(|answer| answer.response(client, model, meter.reported));
        Ok(converted.ok_or("the response has no answer")?.to_value())
    }

    /// Whether responses can be streamed.
    pub fn can_stream(self, task: LlmTask) -> bool {
        self.api(task) != ApiFormat::Llama2
    }
}

/// A response in OpenAI's format, with one choice.
pub fn openai_response(task: LlmTask, message: Value, finish_reason: &str, more: Value) -> Value {
    let (object, field) = match task {
        LlmTask::Chat => ("chat.completion", "message"),
        LlmTask::Completion => ("text_completion", "text"),
    };
    let mut response = json!({
        "object": object,
        "choices": [{"index": 0, field: message, "finish_reason": finish_reason}],
    });
    if let (Value::Object(response), Value::Object(more)) = (&mut response, more) {
        response.extend(more.into_iter().filter(|(_, value)| !value.is_null()));
    }
    response
}

/// The number of tokens, as in OpenAI's `usage`.
pub fn openai_usage(prompt: &Value, completion: &Value) -> Value {
    let [prompt, completion] = [prompt, completion].map(|tokens| tokens.as_u64().unwrap_or(0));
    json!({"prompt_tokens": prompt, "completion_tokens": completion,
        "total_tokens": prompt + completion})
}

/// Moves fields of a request, some under another name.
pub fn move_fields(
    from: &mut Map<String, Value>,
    to: &mut Map<String, Value>,
    names: &[(&str, &str)],
) {
    for (old, new) in names {
        if let Some(value) = from.remove(*old).filter(|value| !value.is_null()) {
            to.insert((*new).to_owned(), value);
        }
    }
}
