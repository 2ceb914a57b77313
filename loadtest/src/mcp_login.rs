//! A user who logs in to an MCP listener and connects their own account, and their provider.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::documents::SECRET;
use crate::load::http1::connect;

const RESOURCE: &str = "https://mcp.test/mcp";
const PAGE: &str = "/mcp/oauth/connections";
/// The name of the server's route.
pub const SERVER: &str = "mcp-server";
/// The provider's paths start like those of the MCP server, whose connections they share.
const PROVIDER: &str = "/mcp-provider";

/// The provider's response to a request with this first line. It accepts any code and token.
pub fn provider_response(line: &str, live: SocketAddr) -> Option<Value> {
    let path = line.split(' ').nth(1)?.strip_prefix(PROVIDER)?;
    let issuer = format!("http://{live}{PROVIDER}");
    Some(match path {
        // Real tokens are about this long.
        "/token" => json!({"access_token": "t".repeat(800), "expires_in": 3600}),
        "/introspect" => json!({"active": true, "sub": "anna", "aud": RESOURCE}),
        _ => json!({"issuer": issuer, "authorization_endpoint": format!("{issuer}/authorize"),
            "token_endpoint": format!("{issuer}/token")}),
    })
}

/// The plugin for the listener's route.
pub fn authentication(live: SocketAddr) -> Value {
    let issuer = format!("http://{live}{PROVIDER}");
    json!({"name": "ai-mcp-oauth2", "config": {"resource": RESOURCE,
        "authorization_servers": [issuer], "introspection_endpoint": format!("{issuer}/introspect"),
        "client_id": "troop", "client_secret": SECRET,
        "authorization_proxy": {"secrets": [SECRET]}}})
}

/// The plugin for the server's route.
pub fn user_login(live: SocketAddr) -> Value {
    json!({"name": "user-login", "config": {"resource": RESOURCE, "client_id": "troop",
        "issuer": format!("http://{live}{PROVIDER}"), "secrets": [SECRET]}})
}

/// What the same server gets without a user's login: one token for everybody.
pub fn shared_token() -> Value {
    let header = format!("Authorization:Bearer {}", "t".repeat(800));
    json!({"name": "request-transformer", "config": {"add": {"headers": [header]}}})
}

/// Signs in on the gateway's page, and connects the account at the server.
pub async fn connect_account(at: SocketAddr) -> Result<()> {
    let mut browser = Browser {
        at,
        cookies: String::new(),
    };
    let to_provider = browser.send("GET", PAGE, "").await?;
    browser
        .come_back("/mcp/oauth/callback", &to_provider)
        .await?;

    let page = browser.send("GET", PAGE, "").await?;
    let token = value_after(&page, r#"name="token" value=""#)?;
    let form = format!("token={token}&server={SERVER}&action=connect");
    let to_provider = browser.send("POST", PAGE, &form).await?;
    let callback = format!("{PAGE}/{SERVER}");
    browser.come_back(&callback, &to_provider).await
}

struct Browser {
    at: SocketAddr,
    cookies: String,
}

impl Browser {
    /// Returns from the provider that a response has redirected to.
    async fn come_back(&mut self, callback: &str, redirect: &str) -> Result<()> {
        let target = format!(
            "{callback}?code=any&state={}",
            value_after(redirect, "state=")?
        );
        self.send("GET", &target, "").await.map(drop)
    }

    /// Returns the whole response.
    async fn send(&mut self, method: &str, target: &str, form: &str) -> Result<String> {
        let request = format!(
            "{method} {target} HTTP/1.1\r\nHost: mcp.test\r\nConnection: close\r\nCookie: {}\r\n\
                Content-Type: application/x-www-form-urlencoded\r\n\
                Content-Length: {}\r\n\r\n{form}",
            self.cookies,
            form.len()
        );
        let (mut stream, mut response) = (connect(self.at).await?, String::new());
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await?;

        for (name, value) in response.lines().filter_map(|line| line.split_once(": ")) {
            if name.eq_ignore_ascii_case("set-cookie") {
                self.cookies += value.split_inclusive(';').next().unwrap_or_default();
            }
        }
        Ok(response)
    }
}

/// The value of a parameter or an attribute that starts after this text.
fn value_after<'r>(response: &'r str, start: &str) -> Result<&'r str> {
    let (_, rest) = response.split_once(start).context(response.to_owned())?;
    Ok(rest.split(['&', '"', '\r']).next().unwrap_or_default())
}
