//! A model as a plugin calls it: builds each request from the client's.

use bytes::Bytes;
use troop_http::query;
use troop_kit::json::{JsonFields, ParsingMemory, nested_tree_size};
use troop_kit::llm_usage::{LlmTask, LlmUsage};
use troop_plugin::exchange::host_with_port;
use troop_plugin::{Env, Reply};
use troop_runtime::aws::signature;
use troop_runtime::services::http::HttpClient;
use uuid::Uuid;

use super::config::LlmLoggingConfig;
use super::convert::ApiFormat;
use super::errors;
use super::json::{Json, object};
use super::login::CloudLogin;
use super::model::LlmModel;
use super::request::ModelRequest;
use super::tokens::{MAX_TOKENS, TokenMeter, Tokens};

/// Maximum length of a model's name, in bytes. Bedrock's ARNs can be this long.
const MAX_NAME: usize = 2048;

pub struct ModelTarget {
    /// ID of the plugin row.
    plugin: Uuid,
    pub model: LlmModel,
    pub logging: LlmLoggingConfig,
    /// With `preserve`, both formats are the provider's one for chats.
    pub client: ApiFormat,
    pub provider: ApiFormat,
    pub preserves: bool,
    login: Option<CloudLogin>,
}

/// What a provider gets.
pub struct ProviderRequest {
    /// Path and query.
    pub target: String,
    pub headers: Vec<(String, String)>,
    /// `None` if the client's body wasn't read.
    pub body: Option<Bytes>,
    /// The body without the API key, if it is logged.
    pub payload: Option<String>,
    /// The name for logs and budgets.
    pub model: String,
    /// With the longest possible answer.
    pub estimate: Tokens,
    /// Whether the client gets the usage at the end of a stream in OpenAI's format.
    pub sends_usage: bool,
}

impl ModelTarget {
    /// `client` is `None` for `preserve`. `http` gets credentials from clouds.
    pub fn new(
        model: LlmModel,
        logging: LlmLoggingConfig,
        client: Option<ApiFormat>,
        http: &HttpClient,
        env: &Env,
    ) -> Self {
        let names = [&model.auth.header_name, &model.auth.param_name];
        env.services
            .redactor
            .add(names.into_iter().flatten().map(String::as_str));
        let native = match model.provider {
            "anthropic" => ApiFormat::Messages,
            _ => ApiFormat::Chat,
        };
        Self {
            plugin: env.id,
            client: client.unwrap_or(native),
            provider: client.map_or(native, |client| model.api_for(client)),
            preserves: client.is_none(),
            login: CloudLogin::of(&model, http, &env.services.http),
            model,
            logging,
        }
    }

    pub fn host_header(&self) -> String {
        let server = &self.model.server;
        host_with_port(&server.host, server.port, server.scheme)
    }

    /// `client_target` is the path and query for a model that has none.
    pub async fn prepare(
        &self,
        request: &ModelRequest,
        client_target: &str,
        needs_usage: bool,
    ) -> Result<ProviderRequest, Reply> {
        let name = self.model_name(request)?;
        let length = self.model.options.max_tokens.filter(|_| !self.preserves);
        let completion = match length {
            _ if self.client == ApiFormat::Embeddings => 0,
            Some(length) => u64::try_from(length).unwrap_or(0),
            None => request.max_tokens,
        };
        let completion = completion
            .saturating_mul(request.more_prompts + 1)
            .min(MAX_TOKENS);
        let headers = self.model.headers().into_iter();
        let mut prepared = ProviderRequest {
            target: self.path_and_query(name, request.streams, client_target),
            headers: headers
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            body: request.body.clone(),
            payload: None,
            model: self.model.shown_name(name).to_owned(),
            estimate: Tokens {
                prompt: request.estimated_prompt,
                completion,
                ..Tokens::default()
            },
            sends_usage: request.wants_usage || self.client == self.provider,
        };
        if !self.preserves {
            let _memory = self.reserve_memory(request).await?;
            self.write_body(request, name, needs_usage, &mut prepared)?;
        }
        if let Some(login) = &self.login {
            let body = prepared.body.as_deref().unwrap_or_default();
            // boxed to keep the future small for other providers
            let headers = Box::pin(login.headers(self.host_header(), &prepared.target, body)).await;
            let failed =
                |error| Reply::unexpected(format!("no credentials for the model: {error}"));
            prepared.headers.extend(headers.map_err(failed)?);
        }
        Ok(prepared)
    }

    /// Empty if the server knows the model.
    fn model_name<'a>(&'a self, request: &'a ModelRequest) -> Result<&'a str, Reply> {
        let (configured, requested) = (self.model.name.as_deref(), request.model.as_deref());
        let name = match self.preserves {
            true => requested.or(configured),
            false => configured.or(requested),
        };
        match name.unwrap_or_default() {
            // it can be a segment of a path
            name if name.len() > MAX_NAME || matches!(name, "." | "..") => {
                Err(errors::invalid_field("model", "is not the name of a model"))
            }
            name => Ok(name),
        }
    }

    fn path_and_query(&self, model: &str, streams: bool, client_target: &str) -> String {
        let target = self.model.server.target.as_deref().unwrap_or(client_target);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (mut path, mut query) = (path.to_owned(), query.to_owned());
        if self.provider == ApiFormat::Converse {
            path = match path.trim_end_matches("-stream") {
                whole if whole.ends_with("/converse") => whole.to_owned(),
                _ => format!(
                    "{}/model/{}/converse",
                    path.trim_end_matches('/'),
                    signature::encode(model)
                ),
            };
            path.push_str(if streams { "-stream" } else { "" });
        }
        if let Some((name, value)) = self.model.parameter("query") {
            let others = query::arguments(&query).map(|argument| argument.raw);
            let others: Vec<&str> = others.filter(|raw| !query::may_name(raw, name)).collect();
            let others = others.join("&");
            let separator = if others.is_empty() { "" } else { "&" };
            query = format!(
                "{others}{separator}{}={}",
                query::encode(name),
                query::encode(value)
            );
        }
        if query.is_empty() {
            path
        } else {
            format!("{path}?{query}")
        }
    }

    /// The client's request with what the configuration sets.
    fn configured<'a>(
        &self,
        request: &'a ModelRequest,
        name: &str,
    ) -> Result<JsonFields<'a>, Reply> {
        let options = &self.model.options;
        if let Some(field) = request
            .several_answers
            .filter(|_| options.max_tokens.is_some())
        {
            return Err(errors::invalid_field(
                field,
                "must be 1, as the gateway limits the tokens",
            ));
        }
        let mut body = edit(request.body.as_deref().unwrap_or_default())?;
        if options.vertex().is_some() && !name.contains('/') {
            body.set_text("model", &format!("google/{name}"));
        } else if self.model.provider == "azure" && self.client == ApiFormat::Responses {
            // this API has the deployment in the body
            body.set_text(
                "model",
                options.azure_deployment_id.as_deref().unwrap_or(name),
            );
        } else if request.model.as_deref().unwrap_or_default() != name {
            body.set_text("model", name);
        }
        if request.streams {
            body.set_value("stream", true);
        }
        self.model.set_options(self.client, &mut body);
        Ok(body)
    }

    fn marks_unsigned_calls(&self, request: &ModelRequest) -> bool {
        self.model.provider == "gemini" && (self.client != self.provider || request.is_balanced)
    }

    /// Waits for the memory that [`ModelTarget::write_body`] needs, if that parses the request.
    async fn reserve_memory(&self, request: &ModelRequest) -> Result<ParsingMemory, Reply> {
        if self.client == self.provider && !self.marks_unsigned_calls(request) {
            return Ok(ParsingMemory::default());
        }
        // The arguments of tool calls are JSON in strings.
        let size = nested_tree_size(request.body.as_deref().unwrap_or_default());
        ParsingMemory::reserve(size).await.map_err(super::no_memory)
    }

    fn write_body(
        &self,
        request: &ModelRequest,
        name: &str,
        needs_usage: bool,
        prepared: &mut ProviderRequest,
    ) -> Result<(), Reply> {
        if request.streams && self.provider == ApiFormat::Llama2 {
            return Err(super::rejection(400, super::NO_STREAMING));
        }
        let converted: String;
        let mut body = self.configured(request, name)?;
        if self.client != self.provider {
            let source = Json::uncounted(body.edited()).unwrap_or_default();
            converted = match self.client.convert(self.provider, source) {
                (_, Some(rejection)) => return Err(rejection),
                (json, None) => json.to_string(),
            };
            body = edit(converted.as_bytes())?;
            let length = self.model.length_field(self.provider, &body);
            if length != "max_tokens" {
                body.rename("max_tokens", length);
            }
        }
        self.model.rename_fields(&mut body);
        if self.marks_unsigned_calls(request) {
            mark_unsigned_calls(&mut body);
        }
        if request.streams
            && (needs_usage || self.client != self.provider)
            && matches!(self.provider, ApiFormat::Chat | ApiFormat::Completions)
            && self.model.ask_for_usage(&mut body)
        {
            prepared.sends_usage = request.wants_usage;
        }
        prepared.payload = self.logging.log_payloads.then(|| body.edited());
        if let Some((name, value)) = self.model.parameter("body") {
            body.set_text(name, value);
        }
        prepared.body = Some(body.edited().into());
        Ok(())
    }

    /// The statistics of a request, without its latency.
    pub fn usage(&self, model: &str, meter: &TokenMeter) -> LlmUsage {
        let tokens = meter.tokens();
        LlmUsage {
            plugin: self.plugin,
            provider: self.model.provider,
            task: self.model.task.unwrap_or(LlmTask::Chat),
            request_model: model.to_owned(),
            response_model: meter.model.clone(),
            prompt_tokens: tokens.prompt,
            completion_tokens: tokens.completion,
            cost: self.model.cost_of(tokens),
            latency: 0,
        }
    }
}

/// Gemini requires its signature on the first tool call of each message, or else this placeholder.
/// Calls lack it if another model has made them, or if they were converted.
fn mark_unsigned_calls(request: &mut JsonFields<'_>) {
    let Some(Json::List(mut messages)) = request.get("messages").and_then(Json::uncounted) else {
        return;
    };
    let mut is_changed = false;
    for message in &mut messages {
        let first = message.list_mut("tool_calls").first_mut();
        if let Some(call) = first.filter(|call| call["extra_content"].is_null()) {
            let google = object! {"thought_signature": "skip_thought_signature_validator"};
            *call = std::mem::take(call).with("extra_content", object! {"google": google});
            is_changed = true;
        }
    }
    if is_changed {
        request.set_value("messages", Json::List(messages));
    }
}

fn edit(body: &[u8]) -> Result<JsonFields<'_>, Reply> {
    JsonFields::of_object(body).ok_or_else(|| super::rejection(400, super::NOT_JSON))
}
