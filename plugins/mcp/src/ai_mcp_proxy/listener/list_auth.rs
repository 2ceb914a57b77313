//! `tools_list_auth`: a token from the client credentials grant (RFC 6749, section 4.4).

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use troop_http::{Headers, query};
use troop_runtime::services::http::HttpRequest;
use troop_runtime::shared_results::result_key;

use super::cache::ListenerCache;
use super::sources::Source;
use crate::kit::error::{RpcError, RpcResult};
use crate::kit::json;

/// The headers for fetching a source's tools, if it has credentials for that.
pub async fn credentials(cache: &ListenerCache, source: &Source) -> RpcResult<Option<Headers>> {
    let auth = &source.policy.config.server.tools_list_auth;
    let Some(url) = auth.token_endpoint.as_deref() else {
        return Ok(None);
    };
    let key = result_key(&[&format!("{auth:?}")]);
    let headers = cache.tokens.get(key, || async {
        match fetch(source, url).await {
            Ok((headers, lifetime)) => (Ok(headers), lifetime),
            Err(reason) => (Err(reason), Duration::from_secs(1)),
        }
    });
    let headers = headers
        .await
        .map_err(|reason| format!("No token for tools_list_auth: {reason}"));
    headers
        .map(Some)
        .map_err(|message| RpcError::new(502, message))
}

async fn fetch(source: &Source, url: &str) -> Result<(Headers, Duration), String> {
    let auth = &source.policy.config.server.tools_list_auth;
    let client = [&auth.client_id, &auth.client_secret]
        .map(|part| query::encode(part.as_deref().unwrap_or_default()));
    let basic = format!("Basic {}", BASE64_STANDARD.encode(client.join(":")));
    let mut body = "grant_type=client_credentials".to_owned();
    if let Some(scope) = &auth.scope {
        body = format!("{body}&scope={}", query::encode(scope));
    }
    let request = HttpRequest {
        method: "POST".to_owned(),
        url: url.to_owned(),
        headers: vec![
            ("Authorization".to_owned(), basic),
            (
                "Content-Type".to_owned(),
                "application/x-www-form-urlencoded".to_owned(),
            ),
        ],
        body: body.into(),
        timeout: source.timeout,
        keep_alive: false,
        verify: true,
        max_response: 256 * 1024,
    };
    let response = source
        .policy
        .services
        .http
        .send(request)
        .await
        .map_err(|error| error.to_string())?;
    let (status, tokens) = (
        response.status,
        json::parse(&response.body).unwrap_or_default(),
    );
    let mut headers = Headers::new();
    let for_access = auth
        .access_token_header
        .as_deref()
        .or(Some("Authorization"));
    for (field, header) in [
        ("access_token", for_access),
        ("id_token", auth.id_token_header.as_deref()),
    ] {
        let Some(header) = header else { continue };
        let token = tokens[field]
            .as_str()
            .ok_or_else(|| format!("status {status} without {field}"))?;
        let (name, prefix) = match header.split_once([':', ' ']) {
            Some(parts) => parts,
            None if header.eq_ignore_ascii_case("authorization") => (header, "Bearer"),
            None => (header, ""),
        };
        headers.set(name, format!("{} {token}", prefix.trim()).trim());
    }
    let lifetime = tokens["expires_in"].as_u64().unwrap_or(60);
    Ok((headers, Duration::from_secs(lifetime / 2)))
}
