//! The page on which users connect their own accounts at servers with `user-login`.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use troop_kit::mcp_user::{CONNECTIONS_PAGE, McpUser};
use troop_kit::page::{escape, page};
use troop_model::Service;
use troop_plugin::{Exchange, Plugin, Reply, inner};
use uuid::Uuid;

use super::AuthorizationProxy;
use super::messages::{LoginError, LoginParameters, redirect, with_cookies};
use super::sealed::{PAGE_TIME, SealedValue, digest, random_text};
use crate::kit::session::CookieSettings;
use crate::kit::user_login::row::UserTokens;
use crate::kit::user_login::{Account, Connector, UserLogin};

/// A browser at a server's provider, as a cookie. Its owner is the `state` of that login.
#[derive(Deserialize, Serialize)]
struct SealedConnecting {
    user: String,
    plugin: Uuid,
    /// The server's URL, which may change during the login.
    server: String,
    verifier: String,
}

impl SealedValue for SealedConnecting {
    const KIND: &'static str = "connecting";
    const LIFETIME: Option<Duration> = Some(PAGE_TIME);
}

/// A server at which users can connect their accounts.
struct ConnectableServer {
    connector: Arc<Connector>,
    service: Arc<Service>,
    /// The name of its route, or else the ID.
    name: String,
}

impl AuthorizationProxy {
    fn connectable_servers(&self, x: &Exchange) -> Vec<ConnectableServer> {
        let routes = inner::sender(x).map(|sender| sender.routes_with(x, UserLogin::NAME));
        let servers = routes.unwrap_or_default().into_iter();
        let servers = servers.filter_map(|(handle, instance)| {
            let name = handle.route.name.as_deref();
            Some(ConnectableServer {
                connector: Arc::clone(&instance.plugin::<UserLogin>()?.0),
                name: name.map_or_else(|| handle.route.id.to_string(), str::to_owned),
                service: handle.service?,
            })
        });

        let mut servers: Vec<_> = servers.collect();
        servers.retain(|server| server.connector.resource == self.resource);
        servers.sort_by(|one, other| one.name.cmp(&other.name));
        servers
    }

    /// Shows the page, or follows its `form`. Both only ever concern the user who has signed in.
    pub(super) async fn connections(
        &self,
        x: &Exchange,
        user: &McpUser,
        form_token: &str,
        form: Option<LoginParameters>,
    ) -> Result<Reply, LoginError> {
        let servers = self.connectable_servers(x);
        let Some(form) = form else {
            if let Some(link) = LoginParameters::of_query(x).optional("for")? {
                let mut all = servers.iter();
                let recipient = all.find_map(|server| server.connector.user_of_link(&link));
                if recipient.as_deref() != Some(&*user.id) {
                    let description = "this link is for another user than the one who is signed in";
                    return Err(LoginError::new("access_denied", description).with_status(403));
                }
            }
            return Ok(self.list_connections(x, user, &servers, form_token));
        };

        let name = form.required("server")?;
        let server = servers.iter().find(|server| server.name == name);
        let server =
            server.ok_or_else(|| LoginError::invalid_request("there is no such server"))?;
        let account = server.connector.account(&user.id, &server.service);
        if form.required("action")? == "connect" {
            return self.start_connecting(x, user, server, account).await;
        }

        server
            .connector
            .disconnect(&account)
            .await
            .map_err(unstored)?;
        Ok(redirect(&self.url(CONNECTIONS_PAGE), &[]))
    }

    fn list_connections(
        &self,
        x: &Exchange,
        user: &McpUser,
        servers: &[ConnectableServer],
        form_token: &str,
    ) -> Reply {
        let name = x
            .authenticated
            .consumer
            .as_ref()
            .and_then(|own| own.username.as_deref());
        let mut content = format!(
            "<p>You are signed in as <strong><bdi>{}</bdi></strong>. Your applications can use the \
             servers that you connect. Some only notice a change after a restart.</p>",
            escape(name.unwrap_or(&user.id))
        );
        if servers.is_empty() {
            content.push_str("<p>No server needs an account of yours.</p>");
        }

        let url = escape(&self.url(CONNECTIONS_PAGE));
        for server in servers {
            let account = server.connector.account(&user.id, &server.service);
            let (state, action, label) = match server.connector.tokens(&account) {
                Some(_) => ("Connected", "disconnect", "Disconnect"),
                None => ("Not connected", "connect", "Connect"),
            };
            let name = escape(&server.name);
            let _ = write!(
                content,
                r#"
<h2>{name}</h2>
<form method="post" action="{url}">{state}<br>
<input type="hidden" name="token" value="{form_token}">
<input type="hidden" name="server" value="{name}">
<button name="action" value="{action}">{label}</button>
</form>"#
            );
        }
        page(200, "Your accounts", &content)
    }

    async fn start_connecting(
        &self,
        x: &Exchange,
        user: &McpUser,
        server: &ConnectableServer,
        account: Account,
    ) -> Result<Reply, LoginError> {
        let provider = &server.connector.provider;
        let (state, verifier) = (random_text(), random_text());
        let (callback, challenge) = (self.callback_of(server), digest(&verifier));
        let mut parameters = vec![
            ("response_type", "code"),
            ("client_id", provider.client_id()),
            ("redirect_uri", callback.as_str()),
            ("state", state.as_str()),
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
            ("resource", account.server.as_str()),
        ];
        if !provider.scope.is_empty() {
            parameters.push(("scope", provider.scope.as_str()));
        }
        let reply = redirect(&provider.login_page().await?, &parameters);

        // Only this browser gets the cookie, so nobody can send a victim the link to the provider.
        let connecting = SealedConnecting {
            user: user.id.to_string(),
            plugin: server.connector.id,
            server: account.server,
            verifier,
        };
        let sealed = self.keys.seal(x, &state, &connecting);
        let cookies = self.connecting_cookie(&state).split(&sealed);
        Ok(with_cookies(reply, cookies.unwrap_or_default()))
    }

    /// Receives the user from a server's provider, and stores their tokens.
    pub(super) async fn finish_connecting(&self, x: &Exchange) -> Result<Reply, LoginError> {
        let parameters = LoginParameters::of_query(x);
        let state = parameters.required("state")?;
        let ended = || {
            let description = "the login has expired, or wasn't started in this browser";
            LoginError::invalid_request(description).with_status(403)
        };

        let cookie = self.connecting_cookie(&state);
        let sealed = cookie.joined(x).ok_or_else(ended)?;
        let connecting = self.keys.open::<SealedConnecting>(x, &state, &sealed);
        let connecting = connecting.ok_or_else(ended)?;

        let mut servers = self.connectable_servers(x).into_iter();
        let server = servers.find(|server| server.connector.id == connecting.plugin);
        let server = server.ok_or_else(ended)?;
        let (connector, provider) = (&server.connector, &server.connector.provider);
        let account = connector.account(&connecting.user.into(), &server.service);

        // One provider must not get the code of another (RFC 9700, section 4.4).
        if x.path.rsplit('/').next() != Some(&server.name)
            || account.server != connecting.server
            || !provider
                .has_responded(parameters.optional("iss")?.as_deref())
                .await?
        {
            let description = "the response is not from this server's identity provider";
            return Err(LoginError::invalid_request(description));
        }

        let (code, callback) = (parameters.code()?, self.callback_of(&server));
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code.as_str()),
            ("code_verifier", connecting.verifier.as_str()),
            ("redirect_uri", callback.as_str()),
        ];
        let issued = self
            .limit_failures(x, provider.redeem(&grant, &account.server))
            .await?;
        let tokens = UserTokens::new(issued, None);
        let tokens = tokens.map_err(|error| LoginError::of_provider(error.to_string()))?;
        connector
            .connect(&account, &tokens)
            .await
            .map_err(unstored)?;

        let reply = redirect(&self.url(CONNECTIONS_PAGE), &[]);
        Ok(with_cookies(reply, cookie.clear_parts(x)))
    }

    fn callback_of(&self, server: &ConnectableServer) -> String {
        let name = troop_http::query::encode(&server.name);
        self.url(&format!("{CONNECTIONS_PAGE}/{name}"))
    }

    fn connecting_cookie(&self, state: &str) -> CookieSettings {
        self.cookie(&format!("troop-connect-{}", &digest(state)[..8]))
    }
}

fn unstored(error: impl std::error::Error) -> LoginError {
    let description = "the gateway cannot store this at the moment; try again later";
    let unavailable = LoginError::new("temporarily_unavailable", description);
    unavailable.with_status(503).because(error.to_string())
}
