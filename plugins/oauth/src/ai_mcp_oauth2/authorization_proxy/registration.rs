//! Registers clients (RFC 7591). A client's ID contains its registration, or is the URL of a
//! document with the same fields.

use schema::{Value, json};
use troop_plugin::{Exchange, Reply};

use super::AuthorizationProxy;
use super::documents::{self, ClientDocuments};
use super::messages::{LoginError, read_body};
use super::redirect_uris::MAX_URI;
use super::sealed::SealedClient;

/// Maximum length of a client's ID, in bytes. It must fit into the URL of the consent page.
const MAX_CLIENT_ID: usize = 2048;
/// Longer names are shortened, so that they can't push the rest of the consent page out of sight.
const MAX_NAME_CHARACTERS: usize = 100;

impl AuthorizationProxy {
    /// The response has the values that are registered. They can differ from those that the client
    /// has asked for, and unknown fields are ignored (sections 2 and 3.2.1).
    pub(super) async fn register(&self, x: &mut Exchange) -> Result<Reply, LoginError> {
        let body = read_body(x).await?;
        let metadata = troop_json::uncounted_object(&body).map(Value::Object);
        let metadata = metadata
            .ok_or_else(|| invalid_metadata("the body must be a JSON object with unique names"))?;

        let client = self.described_client(&metadata)?;
        let client_id = self.keys.seal(x, "", &client);
        if client_id.len() > MAX_CLIENT_ID {
            return Err(invalid_metadata("redirect_uris are too long together"));
        }
        tracing::debug!(
            resource = self.resource,
            name = client.name,
            redirect_uris = ?client.redirect_uris,
            "registered an MCP client"
        );

        // A secret that anybody can get proves nothing, so all clients are public, and need PKCE.
        let mut registered = json!({
            "client_id": client_id,
            "client_id_issued_at": x.timing.unix_time().as_secs(),
            "redirect_uris": client.redirect_uris,
            "token_endpoint_auth_method": "none",
            "response_types": ["code"],
            "grant_types": ["authorization_code"],
        });
        if client.refreshes {
            registered["grant_types"] = json!(["authorization_code", "refresh_token"]);
        }
        if let Some(name) = client.name {
            registered["client_name"] = name.into();
        }
        Ok(Reply::json(201, &registered))
    }

    /// The client in a registration or a metadata document.
    fn described_client(&self, metadata: &Value) -> Result<SealedClient, LoginError> {
        let grant_types = texts(metadata, "grant_types")?;
        let has_grant = |name: &str| grant_types.is_empty() || grant_types.contains(&name);
        if !has_grant("authorization_code") {
            return Err(invalid_metadata("grant_types must have authorization_code"));
        }

        Ok(SealedClient {
            name: metadata["client_name"].as_str().and_then(displayed_name),
            redirect_uris: self.usable_redirect_uris(metadata)?,
            refreshes: has_grant("refresh_token"),
        })
    }

    /// Editors register the URIs of all their editions at once, so one that isn't allowed is only
    /// left out.
    fn usable_redirect_uris(&self, metadata: &Value) -> Result<Vec<String>, LoginError> {
        let mut uris = texts(metadata, "redirect_uris")?;
        uris.retain(|uri| self.options.allows_redirect_to(uri));
        if uris.is_empty() {
            let description = format!(
                "redirect_uris must have a URI of at most {MAX_URI} bytes that the gateway's \
                 allowed_redirect_uris permit (by default, https or a loopback address)"
            );
            return Err(LoginError::new("invalid_redirect_uri", description));
        }
        Ok(uris.into_iter().map(str::to_owned).collect())
    }

    /// The client with this ID.
    pub(super) async fn client(
        &self,
        x: &Exchange,
        client_id: &str,
    ) -> Result<SealedClient, LoginError> {
        match self.documents_for(client_id) {
            Some(documents) => self.described_client(&*documents.get(x, client_id).await?),
            None => self.registered_client(x, client_id),
        }
    }

    /// Like [`Self::client`], for a client that has a refresh token. Its document isn't fetched
    /// again, so that an outage of its website logs nobody out.
    pub(super) fn refreshing_client(
        &self,
        x: &Exchange,
        client_id: &str,
    ) -> Result<SealedClient, LoginError> {
        let Some(documents) = self.documents_for(client_id) else {
            return self.registered_client(x, client_id);
        };

        documents.url(client_id)?;
        Ok(SealedClient {
            name: Some(client_id.to_owned()),
            redirect_uris: Vec::new(),
            refreshes: true,
        })
    }

    fn documents_for(&self, client_id: &str) -> Option<&ClientDocuments> {
        self.documents
            .as_ref()
            .filter(|_| documents::is_url(client_id))
    }

    /// The registration in a client's ID. SDKs register again after this error.
    fn registered_client(&self, x: &Exchange, client_id: &str) -> Result<SealedClient, LoginError> {
        let description = "the client is not registered here; it must forget its ID and register";
        self.keys
            .open(x, "", client_id)
            .ok_or_else(|| LoginError::new("invalid_client", description))
    }
}

fn invalid_metadata(description: impl Into<String>) -> LoginError {
    LoginError::new("invalid_client_metadata", description)
}

/// The texts in a field with a list. A missing field has none.
fn texts<'m>(metadata: &'m Value, name: &str) -> Result<Vec<&'m str>, LoginError> {
    let texts = match &metadata[name] {
        Value::Null => Some(Vec::new()),
        Value::Array(list) => list.iter().map(Value::as_str).collect(),
        _ => None,
    };
    texts.ok_or_else(|| invalid_metadata(format!("{name} must be a list of strings")))
}

/// A name without control characters, and without those that change the direction of text.
fn displayed_name(name: &str) -> Option<String> {
    let is_directional = |c: char| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let name: String = name
        .trim()
        .chars()
        .filter(|c| !c.is_control() && !is_directional(*c))
        .take(MAX_NAME_CHARACTERS)
        .collect();
    (!name.is_empty()).then_some(name)
}
