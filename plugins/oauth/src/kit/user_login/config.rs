//! The configuration of `user-login`.

use schema::types::HttpUrl;
use schema::{Check, Record};
use serde::Deserialize;

use crate::kit::provider::resource::check_scope;

#[derive(Deserialize, Record)]
#[record(
    check(Check::only_one_of(&["issuer", "token_endpoint"])),
    check(Check::mutually_required(&["authorization_endpoint", "token_endpoint"]))
)]
#[record(important(&["resource", "issuer", "client_id", "client_secret", "scopes"]))]
pub struct Config {
    /// The `resource` of `ai-mcp-oauth2` on the listener's route. Its page offers this server.
    #[field(reaches_all_services)]
    pub resource: HttpUrl,
    /// URL of the server's identity provider, whose metadata names its endpoints.
    pub issuer: Option<HttpUrl>,
    /// The login page of a provider without metadata.
    pub authorization_endpoint: Option<HttpUrl>,
    /// The token endpoint of such a provider.
    pub token_endpoint: Option<HttpUrl>,
    /// ID with which the gateway is registered at that provider.
    #[field(referenceable)]
    pub client_id: String,
    /// Secret of this client, if it has one.
    #[field(referenceable, encrypted)]
    pub client_secret: Option<String>,
    /// The scopes to ask for.
    #[field(len_max(100), comma_separated)]
    #[field(elements(|scope| scope.check("scope", check_scope)))]
    pub scopes: Option<Vec<String>>,
    /// Secrets of at least 32 characters, which encrypt the users' tokens. The first one encrypts,
    /// and all decrypt.
    #[field(len_min(1), len_max(8), encrypted)]
    #[field(elements(|secret| secret.len_min(32).referenceable()))]
    pub secrets: Vec<String>,
}
