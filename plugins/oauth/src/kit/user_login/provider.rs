//! The identity provider of a server, at which the gateway logs in on behalf of users.

use std::sync::Arc;
use std::time::Duration;

use schema::Violations;
use troop_kit::auth::grant::values;
use troop_plugin::{Services, unix_now};
use troop_runtime::services::http::{HttpClient, HttpRequest};

use super::config::Config;
use crate::kit::provider::client::RegisteredClient;
use crate::kit::provider::discovery::{Provider, ProviderSource};
use crate::kit::provider::issued::OidcTokens;
use crate::kit::provider::messages::{MAX_RESPONSE, NamedValues, ProviderError, tokens};
use crate::kit::provider::proxies::ProviderProxies;
use crate::kit::provider::resource::metadata_urls;

const TIMEOUT: Duration = Duration::from_secs(8);

pub struct ServerProvider {
    /// Tells this provider and client from all others.
    pub identity: String,
    pub scope: String,
    client: RegisteredClient,
    endpoints: Endpoints,
    http: HttpClient,
}

enum Endpoints {
    Discovered(Arc<Provider>),
    Configured {
        authorization: String,
        token: String,
    },
}

impl ServerProvider {
    pub fn new(config: &Config, services: &Services) -> Result<Self, Violations> {
        let text = |url: &Option<schema::types::HttpUrl>| url.as_deref().unwrap_or_default().into();
        let endpoints = match &config.issuer {
            Some(issuer) => Endpoints::Discovered(Provider::of(source(issuer), services)),
            None => Endpoints::Configured {
                authorization: text(&config.authorization_endpoint),
                token: text(&config.token_endpoint),
            },
        };

        let (id, secret) = (&config.client_id, config.client_secret.clone());
        let client = RegisteredClient::new(id, secret, None, None, None);
        let parts: [String; 3] = [
            text(&config.issuer),
            text(&config.token_endpoint),
            id.clone(),
        ];
        Ok(Self {
            identity: parts.join(" "),
            scope: config.scopes.as_deref().unwrap_or_default().join(" "),
            client: client.map_err(|problem| Violations::field("client_id", problem))?,
            endpoints,
            http: services.http.clone(),
        })
    }

    pub fn client_id(&self) -> &str {
        &self.client.id
    }

    pub async fn login_page(&self) -> Result<String, ProviderError> {
        match &self.endpoints {
            Endpoints::Configured { authorization, .. } => Ok(authorization.clone()),
            Endpoints::Discovered(provider) => endpoint(provider, "authorization_endpoint").await,
        }
    }

    /// Whether a response with this `iss` is from this provider. Without metadata, only the
    /// callback's URL tells, which differs for each server.
    pub async fn has_responded(&self, issuer: Option<&str>) -> Result<bool, ProviderError> {
        match &self.endpoints {
            Endpoints::Configured { .. } => Ok(true),
            Endpoints::Discovered(provider) => Ok(provider.data().await?.has_responded(issuer)),
        }
    }

    /// Redeems a code or a refresh token for the server with this URL (RFC 8707).
    pub async fn redeem(
        &self,
        grant: &[(&str, &str)],
        server: &str,
    ) -> Result<OidcTokens, ProviderError> {
        let (url, methods) = match &self.endpoints {
            Endpoints::Configured { token, .. } => (token.clone(), Vec::new()),
            Endpoints::Discovered(provider) => {
                let data = provider.data().await?;
                let methods = data.document.get("token_endpoint_auth_methods_supported");
                let methods = methods.map(values).unwrap_or_default();
                (endpoint(provider, "token_endpoint").await?, methods)
            }
        };

        let (now, methods) = (unix_now(), Vec::from_iter(methods.iter().map(|own| &**own)));
        let method = self.client.method(None, &methods);
        let proof = self.client.prove(method, &url, now.as_secs());

        let fields = grant.iter().copied().chain([("resource", server)]);
        let form: NamedValues = fields
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let mut headers = vec![("Accept".to_owned(), "application/json".to_owned())];
        let body = proof
            .map_err(ProviderError::Failed)?
            .into_form(form, &mut headers);

        // The grant only works once, so the request is never repeated, and needs a new connection.
        let request = HttpRequest {
            method: "POST".to_owned(),
            url,
            headers,
            body,
            timeout: TIMEOUT,
            keep_alive: false,
            verify: true,
            max_response: MAX_RESPONSE,
        };
        let response = self.http.send(request).await;
        let response = response.map_err(|error| ProviderError::Failed(error.to_string()))?;
        tokens(&response, now.as_secs_f64(), false)
    }
}

async fn endpoint(provider: &Arc<Provider>, name: &str) -> Result<String, ProviderError> {
    let url = provider.data().await?.text(name).map(str::to_owned);
    url.ok_or_else(|| ProviderError::Failed(format!("its metadata has no {name}")))
}

fn source(issuer: &str) -> ProviderSource {
    ProviderSource {
        issuer: issuer.to_owned(),
        has_document: true,
        documents: metadata_urls(issuer),
        key_sets: Vec::new(),
        headers: Vec::new(),
        timeout: TIMEOUT,
        verify: true,
        keep_alive: false,
        proxies: ProviderProxies::default(),
        lifetime: Duration::from_secs(3600),
        pause: Duration::from_secs(30),
    }
}
