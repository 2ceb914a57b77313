//! Servers that receive log records and traces over HTTP.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use schema::url::Url;

use crate::services::delivery::SentBatch;
use crate::services::http::{HttpClient, HttpClientError, HttpRequest};

/// The URL of a server. It can contain credentials in two places.
#[derive(Debug, PartialEq)]
pub struct ServerUrl {
    /// The URL without username, password and query. Contains no secrets.
    pub address: String,
    pub query: Option<String>,
    /// The `Authorization` header for the username and password.
    pub authorization: Option<(String, String)>,
}

impl ServerUrl {
    pub fn parse(url: &str) -> Self {
        let url = Url::parse(url);
        let mut address = format!("{}://", url.scheme.unwrap_or_default());
        match url.host.unwrap_or_default() {
            ip if ip.contains(':') => address.push_str(&format!("[{ip}]")),
            host => address.push_str(host),
        }
        if let Some(port) = url.port {
            address.push_str(&format!(":{port}"));
        }
        address.push_str(url.path.unwrap_or_default());
        let authorization = url.userinfo.map(|login| {
            let encoded = STANDARD.encode(crate::http::percent::decode(login.as_bytes()));
            ("Authorization".to_owned(), format!("Basic {encoded}"))
        });
        Self {
            address,
            query: url.query.map(str::to_owned),
            authorization,
        }
    }
}

/// Sends a request. Returns why the server didn't accept it.
pub async fn deliver(http: &HttpClient, request: HttpRequest) -> Result<SentBatch, String> {
    let status = match http.send(request).await {
        Ok(response) => response.status,
        // only the status matters
        Err(HttpClientError::NoLength(status)) => status,
        Err(error) => return Err(error.to_string()),
    };
    if status < 300 {
        Ok(SentBatch::default())
    } else {
        Err(format!("status {status}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_contains_no_credentials() {
        let url = ServerUrl::parse("https://ann:p%20w@[::1]:9200/x?token=secret");
        assert_eq!(url.address, "https://[::1]:9200/x");
        assert_eq!(url.query.as_deref(), Some("token=secret"));
        // ann:p w
        let authorization = ("Authorization".to_owned(), "Basic YW5uOnAgdw==".to_owned());
        assert_eq!(url.authorization, Some(authorization));
    }
}
