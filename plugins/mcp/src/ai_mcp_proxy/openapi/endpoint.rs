//! `POST /ai-mcp-proxy/openapi` converts the description in the field `spec`, and stores nothing.

use schema::{Value, json};
use serde::Deserialize;
use troop_plugin::endpoint::{EndpointRequest, EndpointResponse, EndpointResult};

use super::{ConversionOptions, convert};

pub async fn respond(request: EndpointRequest) -> EndpointResult {
    let mut fields = request.fields;
    let Some(Value::String(text)) = fields.remove("spec") else {
        let message = "spec: expected an OpenAPI description as text";
        return Err(EndpointResponse::message(400, message));
    };
    let options = ConversionOptions::deserialize(Value::Object(fields))
        .map_err(|error| EndpointResponse::message(400, &error.to_string()))?;

    // A large description takes seconds, for which other requests shouldn't wait.
    let converting = tokio::task::spawn_blocking(move || match convert(&text, &options) {
        Ok(conversion) => EndpointResponse::json(200, json!(conversion)),
        Err(error) => EndpointResponse::message(400, &error.to_string()),
    });
    converting
        .await
        .map_err(|_| EndpointResponse::message(500, "An unexpected error occurred"))
}
