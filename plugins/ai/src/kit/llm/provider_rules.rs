//! What each provider requires of a request, beyond its format.
//!
//! A conversation may start at one provider and continue at another. So a history that was
//! converted, or that another target may have written, is adapted to these rules.

use troop_json::JsonFields;
use xxhash_rust::xxh3::xxh3_64;

use super::anthropic;
use super::json::{Json, object};

/// The length of a tool call's ID at Mistral.
const SHORT_ID: usize = 9;

#[derive(Clone, Copy)]
pub struct ProviderRules {
    /// Maximum length of a tool's name, in bytes. `None` if it accepts the names of all clients.
    pub max_tool_name: Option<usize>,
    /// Whether it accepts `stream_options`.
    pub has_stream_options: bool,
    /// Whether it accepts `max_completion_tokens` in place of `max_tokens`.
    pub has_max_completion_tokens: bool,
    reasoning: EarlierReasoning,
    /// Whether the ID of a tool call must be nine letters and digits.
    needs_short_ids: bool,
    /// Whether the first tool call of each message needs Gemini's signature.
    needs_signatures: bool,
}

/// What becomes of `reasoning_content` in the assistant's earlier messages.
#[derive(Clone, Copy, PartialEq)]
enum EarlierReasoning {
    Accepted,
    /// The field's name is `reasoning`.
    Renamed,
    /// Each message with tool calls needs the field, even if it is empty.
    RequiredWithCalls,
    Rejected,
}

/// The rules of OpenAI, which most servers with its format share.
const USUAL: ProviderRules = ProviderRules {
    max_tool_name: Some(64),
    has_stream_options: true,
    has_max_completion_tokens: true,
    reasoning: EarlierReasoning::Accepted,
    needs_short_ids: false,
    needs_signatures: false,
};

impl ProviderRules {
    pub fn of(provider: &str) -> Self {
        match provider {
            "anthropic" | "llama2" | "ollama" | "vllm" => Self {
                max_tool_name: None,
                ..USUAL
            },
            "cerebras" => Self {
                reasoning: EarlierReasoning::Renamed,
                ..USUAL
            },
            "cohere" | "databricks" => Self {
                has_stream_options: false,
                has_max_completion_tokens: false,
                ..USUAL
            },
            "deepseek" => Self {
                has_max_completion_tokens: false,
                reasoning: EarlierReasoning::RequiredWithCalls,
                ..USUAL
            },
            "gemini" => Self {
                needs_signatures: true,
                ..USUAL
            },
            "huggingface" => Self {
                has_max_completion_tokens: false,
                ..USUAL
            },
            "mistral" => Self {
                has_stream_options: false,
                has_max_completion_tokens: false,
                reasoning: EarlierReasoning::Rejected,
                needs_short_ids: true,
                ..USUAL
            },
            _ => USUAL,
        }
    }

    /// Whether [`ProviderRules::adapt_history`] may change anything.
    pub fn restricts_history(&self) -> bool {
        self.reasoning != EarlierReasoning::Accepted
            || self.needs_short_ids
            || self.needs_signatures
    }

    /// Adapts the messages of a chat in OpenAI's format.
    pub fn adapt_history(&self, request: &mut JsonFields<'_>) {
        edit_messages(request, |messages| {
            let mut is_changed = false;
            for message in messages {
                is_changed |= self.adapt_reasoning(message);
                is_changed |= self.needs_short_ids && shorten_ids(message);
                is_changed |= self.needs_signatures && mark_unsigned_call(message);
            }
            is_changed
        });
    }

    /// Returns whether the message has changed.
    fn adapt_reasoning(&self, message: &mut Json) -> bool {
        let has_reasoning = !message["reasoning_content"].is_null();
        let has_calls = !message["tool_calls"].list().is_empty();
        match self.reasoning {
            EarlierReasoning::Renamed | EarlierReasoning::Rejected if has_reasoning => {
                let reasoning = message.take("reasoning_content");
                if let Json::Object(fields) = message {
                    fields.retain(|(name, _)| name != "reasoning_content");
                }
                if self.reasoning == EarlierReasoning::Renamed {
                    set(message, "reasoning", reasoning);
                }
                true
            }
            EarlierReasoning::RequiredWithCalls if has_calls && !has_reasoning => {
                let reasoning = message["reasoning"].text().to_owned();
                set(message, "reasoning_content", reasoning);
                true
            }
            _ => false,
        }
    }
}

/// Adapts the messages of a request in Anthropic's format. Claude rejects reasoning that it hasn't
/// signed, and some of the IDs that other providers give to calls.
pub fn adapt_history_to_claude(request: &mut JsonFields<'_>) {
    let is_unsigned = |block: &Json| block["type"].is("thinking") && block["signature"].is("");
    edit_messages(request, |messages| {
        let mut is_changed = false;
        messages.retain_mut(|message| {
            let Some(Json::List(blocks)) = message.get_mut("content") else {
                return true;
            };
            for block in blocks.iter_mut() {
                is_changed |= replace_invalid_id(block);
            }
            if !blocks.iter().any(is_unsigned) {
                return true;
            }

            is_changed = true;
            blocks.retain(|block| !is_unsigned(block));
            !blocks.is_empty()
        });
        is_changed
    });
}

/// Replaces the ID in the block of a call or result. Returns whether it was invalid.
fn replace_invalid_id(block: &mut Json) -> bool {
    let name = match block["type"].text() {
        "tool_use" => "id",
        "tool_result" => "tool_use_id",
        _ => return false,
    };
    let valid = anthropic::call_id(block[name].clone());
    let is_invalid = valid != block[name];
    if is_invalid {
        set(block, name, valid);
    }
    is_invalid
}

/// `edit` returns whether it has changed the messages. Otherwise, they keep their bytes.
fn edit_messages(request: &mut JsonFields<'_>, edit: impl FnOnce(&mut Vec<Json>) -> bool) {
    if let Some(Json::List(mut messages)) = request.get("messages").and_then(Json::uncounted)
        && edit(&mut messages)
    {
        request.set_value("messages", Json::List(messages));
    }
}

fn set(parent: &mut Json, name: &str, value: impl Into<Json>) {
    *parent = std::mem::take(parent).with(name, value);
}

/// Replaces the IDs of a message's calls, or that of the call whose result it is. An ID always gets
/// the same substitute. Returns whether the message has changed.
fn shorten_ids(message: &mut Json) -> bool {
    let shorten = |parent: &mut Json, name: &str| {
        let id = parent[name].text();
        let is_valid = id.len() == SHORT_ID && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if id.is_empty() || is_valid {
            return false;
        }
        let hash = format!("{:016x}", xxh3_64(id.as_bytes()));
        set(parent, name, &hash[..SHORT_ID]);
        true
    };

    let mut is_changed = shorten(message, "tool_call_id");
    for call in message.list_mut("tool_calls") {
        is_changed |= shorten(call, "id");
    }
    is_changed
}

/// Gemini accepts this placeholder instead of its signature, which a call lacks if another model
/// has made it, or if it was converted. Returns whether the message has changed.
fn mark_unsigned_call(message: &mut Json) -> bool {
    let first = message.list_mut("tool_calls").first_mut();
    let Some(call) = first.filter(|call| call["extra_content"].is_null()) else {
        return false;
    };
    let google = object! {"thought_signature": "skip_thought_signature_validator"};
    set(call, "extra_content", object! {"google": google});
    true
}
