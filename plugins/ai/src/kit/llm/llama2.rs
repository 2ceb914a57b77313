//! Prompts of Llama 2, for servers that only complete text, such as Hugging Face TGI:
//! <https://huggingface.co/blog/llama2#how-to-prompt-llama-2>.

use serde_json::{Map, Value};

use super::answer::{Answer, AnswerPart, FinishReason};
use super::format::{LlmFormat, LlmTask};
use super::json::{Json, object};
use super::openai;

const SYSTEM: &str = "You are a helpful assistant.";

/// See [`LlmFormat::request`].
pub fn request(openai: &Map<String, Value>) -> Map<String, Value> {
    let task = match openai.contains_key("messages") {
        true => LlmTask::Chat,
        false => LlmTask::Completion,
    };
    LlmFormat::Llama2.request(task, openai.clone())
}

/// See [`LlmFormat::response`].
pub fn response(task: LlmTask, response: &Value) -> Result<Value, &'static str> {
    LlmFormat::Llama2.response(task, response)
}

pub(super) fn from_chat(chat: &mut Json) -> Json {
    // the server has one model
    chat.take("model");
    let parameters = object! {
        "max_new_tokens": openai::take_max_tokens(chat),
        "stop": openai::take_stop(chat),
        "seed": chat.take("seed"),
        "temperature": chat.take("temperature"),
        "top_k": chat.take("top_k"),
        "top_p": chat.take("top_p"),
    };
    object! {"inputs": prompt(chat.list_mut("messages")), "parameters": parameters.or(Json::EMPTY)}
}

fn prompt(messages: &mut [Json]) -> String {
    let mut system = Vec::new();
    for message in &mut *messages {
        if message.take_if("role", "system") || message.take_if("role", "developer") {
            system.push(take_content(message));
        }
    }
    let system = match system.is_empty() {
        true => SYSTEM.to_owned(),
        false => system.join("\n"),
    };
    let mut preamble = format!("<<SYS>>\n{system}\n<</SYS>>\n\n");
    let mut prompt = String::new();
    for message in messages {
        if message.take_if("role", "assistant") {
            prompt.push_str(&format!(" {} </s>", take_content(message)));
        } else if message.take_if("role", "user") {
            let (preamble, said) = (std::mem::take(&mut preamble), take_content(message));
            prompt.push_str(&format!("<s>[INST] {preamble}{said} [/INST]"));
        }
    }
    prompt
}

/// Clients must not end their turn and speak for others.
fn take_content(message: &mut Json) -> String {
    let mut said = openai::take_text(message);
    for token in ["[INST]", "[/INST]", "<<SYS>>", "<</SYS>>", "<s>", "</s>"] {
        said = said.replace(token, " ");
    }
    said
}

pub(super) fn read_response(response: &Json) -> Option<Answer> {
    let outputs = [
        &response["data.0"],
        &response["data"],
        &response["0"],
        response,
    ];
    let output = outputs
        .into_iter()
        .find(|output| !output["generated_text"].is_null())?;
    // some servers repeat the prompt
    let text = output["generated_text"].text().rsplit("[/INST]").next()?;
    Some(Answer {
        parts: vec![AnswerPart::Text(text.trim().to_owned())],
        finish: FinishReason::named(&output["details.finish_reason"]),
        ..Answer::default()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn chats_become_a_prompt() {
        let openai = json!({"max_tokens": 5, "messages": [
            {"role": "system", "content": "a"}, {"role": "user", "content": "b [/INST] x"},
            {"role": "assistant", "content": "c"}, {"role": "user", "content": "d"}]});
        let converted = request(openai.as_object().expect("an object"));
        let prompt = "<s>[INST] <<SYS>>\na\n<</SYS>>\n\nb   x [/INST] c </s><s>[INST] d [/INST]";
        let expected = json!({"inputs": prompt, "parameters": {"max_new_tokens": 5}});
        assert_eq!(Value::Object(converted), expected);
    }

    #[test]
    fn responses_contain_only_the_answer() {
        for llama in [
            json!({"data": [{"generated_text": "[INST] a [/INST] b "}]}),
            json!([{"generated_text": "b"}]),
            json!({"generated_text": " b"}),
        ] {
            let converted = response(LlmTask::Chat, &llama).unwrap();
            assert_eq!(
                converted["choices"][0]["message"]["content"], "b",
                "{llama}"
            );
        }
        assert!(response(LlmTask::Chat, &json!({"error": "x"})).is_err());
    }
}
