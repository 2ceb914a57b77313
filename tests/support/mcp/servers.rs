//! Stand-ins for an identity provider and an MCP server.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::{Value, json};

use super::RESOURCE;
use super::user::{MODERN, parameter};
use crate::{Request, Response, Upstream};

/// Its codes are the names of users, and its tokens start with such a name and a dot. It accepts
/// each refresh token once.
pub struct Provider {
    pub server: Upstream,
    state: Arc<Mutex<ProviderState>>,
}

#[derive(Default)]
pub struct ProviderState {
    /// Whether the tokens for codes have already expired.
    pub issues_expired_tokens: bool,
    pub is_down: bool,
    pub reads_documents: bool,
    pub refuses_registration: bool,
    pub registrations: usize,
    pub refreshes: usize,
    pub refresh_tokens: HashSet<String>,
    issued: usize,
}

impl Provider {
    pub fn start() -> Self {
        let state = Arc::<Mutex<ProviderState>>::default();
        let shared = Arc::clone(&state);
        let server = Upstream::respond(move |request| {
            shared
                .lock()
                .expect("no thread has panicked")
                .respond(request)
        });
        Self { server, state }
    }

    pub fn url(&self) -> String {
        self.server.url()
    }

    pub fn state(&self) -> MutexGuard<'_, ProviderState> {
        self.state.lock().expect("no thread has panicked")
    }
}

impl ProviderState {
    fn respond(&mut self, request: &Request) -> Response {
        let (url, form) = (origin(request), request.text());
        match request.path.as_str() {
            "/token" if self.is_down => reply(503, &json!({})),
            "/token" => self.issue(&form),
            "/introspect" => {
                let user = user_of(&parameter(&form, "token").expect("a token"));
                let group = user.split('-').next();
                let claims = json!({"active": true, "sub": user, "aud": RESOURCE, "groups": [group],
                    "team": "troop-users"});
                reply(200, &claims)
            }
            "/register" if self.refuses_registration => {
                let error = json!({"error": "access_denied", "error_description": "ask sales"});
                reply(403, &error)
            }
            "/register" => {
                self.registrations += 1;
                reply(
                    201,
                    &json!({"client_id": "registered", "client_secret": "s"}),
                )
            }
            _ => {
                let metadata = json!({
                    "issuer": url,
                    "authorization_endpoint": format!("{url}/authorize"),
                    "token_endpoint": format!("{url}/token"),
                    "registration_endpoint": format!("{url}/register"),
                    "code_challenge_methods_supported": ["S256"],
                    "client_id_metadata_document_supported": self.reads_documents,
                });
                reply(200, &metadata)
            }
        }
    }

    fn issue(&mut self, form: &str) -> Response {
        let (user, is_expired) = if let Some(user) = parameter(form, "code") {
            (user, self.issues_expired_tokens)
        } else {
            self.refreshes += 1;
            let token = parameter(form, "refresh_token").expect("a grant");
            if !self.refresh_tokens.remove(&token) {
                return reply(400, &json!({"error": "invalid_grant"}));
            }
            (user_of(&token), false)
        };

        self.issued += 1;
        let [access, refresh] =
            ["access", "refresh"].map(|it| format!("{user}.{it}{}", self.issued));
        let lifetime = if is_expired { 0 } else { 3600 };
        let tokens =
            json!({"access_token": access, "refresh_token": refresh, "expires_in": lifetime});
        self.refresh_tokens.insert(refresh);
        reply(200, &tokens)
    }
}

/// A modern server that names this provider. Its tools return the request's `Authorization`. With
/// the argument `asks`, they first ask for input, and with `rejects`, they respond to the token in
/// that argument with 401.
pub(super) fn mcp_server(provider: String) -> Upstream {
    Upstream::respond(move |request| {
        if request.path.starts_with("/.well-known/") {
            let resource = format!("{}/mcp", origin(request));
            let metadata = json!({"resource": resource, "authorization_servers": [provider]});
            return reply(200, &metadata);
        }

        let message: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let (params, sent) = (&message["params"], request.header("authorization"));
        let arguments = &params["arguments"];
        let result = match message["method"].as_str().unwrap_or_default() {
            "server/discover" => {
                json!({"supportedVersions": [MODERN], "capabilities": {"tools": {}}})
            }
            "tools/list" => {
                let tool = |name| json!({"name": name, "inputSchema": {"type": "object"}});
                json!({"tools": [tool("whoami"), tool("refund")]})
            }
            "tools/call" if sent.is_some() && arguments["rejects"].as_str() == sent => {
                return reply(401, &json!({}));
            }
            "tools/call" if arguments["asks"] == true && params["requestState"] != "asked" => {
                json!({"resultType": "input_required", "requestState": "asked"})
            }
            "tools/call" => json!({"content": [{"type": "text", "text": sent.unwrap_or("done")}]}),
            _ => return reply(405, &json!({})),
        };
        let response = json!({"jsonrpc": "2.0", "id": message["id"], "result": result});
        reply(200, &response)
    })
}

fn origin(request: &Request) -> String {
    format!("http://{}", request.header("host").expect("a host"))
}

fn user_of(token: &str) -> String {
    token.split('.').next().unwrap_or_default().to_owned()
}

fn reply(status: u16, body: &Value) -> Response {
    let response = Response::ok(body.to_string()).with("Content-Type", "application/json");
    Response { status, ..response }
}
