//! Connects to the Admin API that a command is about: of the node in the data directory, or at an
//! address.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use schema::url::Url;
use serde_json::Value;

use super::api::{self, ApiResponse};
use super::args::NodeAccess;
use super::{Program, fail, process, running_settings};
use crate::settings::Settings;
use crate::snapshot::UpstreamTls;

/// decK's variables for the address and headers, so that its users need no other ones.
const ADDRESS_VARIABLE: &str = "DECK_KONG_ADDR";
const HEADERS_VARIABLE: &str = "DECK_HEADERS";
/// Timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for each part of a response. A large configuration takes some time.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum length of a certificate chain.
const VERIFY_DEPTH: usize = 10;
/// The hint for a response of the console, the proxy or the status API.
const NOT_ADMIN_API: &str = "this isn't the Admin API, whose default port is 8001";

/// The Admin API of a node.
pub enum NodeConnection {
    /// Through the control socket in the data directory.
    Local(Box<Settings>),
    Remote(RemoteAddress),
}

/// The address of an Admin API, and how to reach it.
pub struct RemoteAddress {
    /// As the user has written it, for messages.
    url: String,
    host: String,
    port: u16,
    /// The path before that of endpoints; usually empty.
    base: String,
    tls: Option<Arc<ClientConfig>>,
    /// Lines with additional headers.
    headers: String,
}

impl NodeConnection {
    pub fn open(node: &NodeAccess, name: Program) -> anyhow::Result<Self> {
        let variable = std::env::var(ADDRESS_VARIABLE).ok();
        let variable = variable.filter(|_| node.location.prefix.is_none());
        if variable.is_some() && node.address.is_none() && node.location.conf.is_some() {
            return fail(format!(
                "both -c and {ADDRESS_VARIABLE} name a node; choose one with --address or -p"
            ));
        }
        if let Some(url) = node.address.clone().or(variable) {
            return RemoteAddress::new(url, node).map(Self::Remote);
        }
        let remote_options = [
            ("--token", node.token.is_some()),
            ("--admin-header", !node.admin_headers.is_empty()),
            ("--ca-cert", node.ca_cert.is_some()),
            ("--tls-skip-verify", node.tls_skip_verify),
        ];
        if let Some((option, _)) = remote_options.iter().find(|(_, is_given)| *is_given) {
            return fail(format!(
                "{option} needs --address; leave it out to use the node in the data directory, \
                 with full rights"
            ));
        }
        let settings = running_settings(&node.location)?;
        process::must_respond(&settings, name)
            .map_err(|error| anyhow!("{error}; or name another node with --address"))?;
        Ok(Self::Local(Box::new(settings)))
    }

    /// Sends a request with a JSON body.
    pub fn call(&self, method: &str, path: &str, body: &str) -> anyhow::Result<ApiResponse> {
        match self {
            Self::Local(settings) => api::call(settings, method, path, body),
            Self::Remote(remote) => remote.send(method, path, body).map_err(|error| {
                let hint = match error.kind() {
                    io::ErrorKind::ConnectionRefused => "; is this the address of the Admin API?",
                    io::ErrorKind::InvalidData if remote.tls.is_some() => {
                        "; --ca-cert trusts another certificate authority"
                    }
                    _ => "",
                };
                anyhow!("{} doesn't respond: {error}{hint}", remote.url)
            }),
        }
    }

    /// What the connection is to, for messages.
    pub fn target(&self) -> String {
        match self {
            Self::Local(settings) => format!("the node in {}", settings.prefix.display()),
            Self::Remote(remote) => remote.url.clone(),
        }
    }
}

impl RemoteAddress {
    fn new(written: String, node: &NodeAccess) -> anyhow::Result<Self> {
        let url = match written.contains("://") {
            true => written,
            false => format!("http://{written}"),
        };
        let parsed = Url::parse(&url);
        let (is_tls, default_port) = match parsed.scheme {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => {
                return fail(format!(
                    "{url}: the address begins with http:// or https://"
                ));
            }
        };
        let port = match parsed.port.map(str::parse) {
            None => default_port,
            Some(Ok(port)) => port,
            Some(Err(_)) => return fail(format!("{url}: invalid port")),
        };
        let Some(host) = parsed.host.filter(|host| !host.is_empty()) else {
            return fail(format!("{url}: the host is missing"));
        };
        let tls = match (is_tls, node.tls_skip_verify, &node.ca_cert) {
            (false, ..) => None,
            (true, true, _) => Some(UpstreamTls::unverified().config()),
            (true, false, file) => {
                let authorities = file.as_deref().map(authorities).transpose()?;
                let authorities = authorities.unwrap_or_default();
                Some(UpstreamTls::trusting(authorities, VERIFY_DEPTH).config())
            }
        };
        Ok(Self {
            host: host.to_owned(),
            port,
            base: parsed
                .path
                .unwrap_or_default()
                .trim_end_matches('/')
                .to_owned(),
            tls,
            headers: headers(node)?,
            url: url.trim_end_matches('/').to_owned(),
        })
    }

    fn send(&self, method: &str, path: &str, body: &str) -> io::Result<ApiResponse> {
        let mut connected = Err(io::Error::other("the host name has no address"));
        for address in (&*self.host, self.port).to_socket_addrs()? {
            connected = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
            if connected.is_ok() {
                break;
            }
        }
        let stream = connected?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        stream.set_write_timeout(Some(READ_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let host = match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        };
        let path = format!("{}{path}", self.base);
        let head = format!(
            "{method} {path} HTTP/1.0\r\nHost: {host}\r\n{}",
            self.headers
        );
        match &self.tls {
            None => api::transfer(stream, &head, body),
            Some(tls) => {
                let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
                let session = ClientConnection::new(Arc::clone(tls), name);
                let session = session.map_err(io::Error::other)?;
                api::transfer(StreamOwned::new(session, stream), &head, body)
            }
        }
    }
}

fn authorities(file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    match read {
        Ok(certificates) if Vec::is_empty(&certificates) => {
            fail(format!("{} has no certificates", file.display()))
        }
        Ok(certificates) => Ok(certificates),
        Err(error) => fail(format!("cannot read {}: {error}", file.display())),
    }
}

/// The lines of the headers that the user wants to send.
fn headers(node: &NodeAccess) -> anyhow::Result<String> {
    let mut headers = node.admin_headers.clone();
    if headers.is_empty()
        && let Ok(variable) = std::env::var(HEADERS_VARIABLE)
    {
        headers.extend(variable.split(',').map(str::to_owned));
    }
    if let Some(token) = &node.token {
        let token = match token.strip_prefix('@') {
            None => token.clone(),
            Some(file) => std::fs::read_to_string(file)
                .map_err(|error| anyhow!("cannot read {file}: {error}"))?,
        };
        headers.push(format!("Kong-Admin-Token: {}", token.trim()));
    }
    let mut lines = String::new();
    for header in headers.iter().filter(|header| !header.trim().is_empty()) {
        let Some((name, value)) = header.split_once(':') else {
            // the text may be a secret
            return fail("a header must be written as 'Name: value'");
        };
        if header.contains(['\r', '\n']) {
            return fail("a header can't contain line breaks");
        }
        lines.push_str(&format!("{}: {}\r\n", name.trim(), value.trim()));
    }
    Ok(lines)
}

impl ApiResponse {
    /// The body of a successful response. `what` is the request, for the error message.
    pub fn json(&self, what: &str) -> anyhow::Result<Value> {
        let body = serde_json::from_str::<Value>(&self.body);
        if self.status < 300 {
            return body.map_err(|_| anyhow!("{what}: the response isn't JSON; {NOT_ADMIN_API}"));
        }
        fail(self.error(&body.unwrap_or_default(), what))
    }

    fn error(&self, body: &Value, what: &str) -> String {
        let message = body["message"].as_str().unwrap_or("no further information");
        let text = format!("{what} failed with {}: {message}", self.status);
        // the responses of the status API and of the proxy
        let is_unknown = message == "Not found" || message.starts_with("no Route matched");
        let hint = match (body["hint"].as_str(), self.status) {
            (_, 401) => "send a valid token with --token @FILE; 'troop admin create' creates one",
            (_, 404) if what == "GET /" => NOT_ADMIN_API,
            (Some(hint), _) => hint,
            (None, 404) if is_unknown => {
                "is this the Admin API, whose default port is 8001? If so, the node may be older \
                    than this program"
            }
            _ => return text,
        };
        format!("{text}; {hint}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_web_page_is_not_the_admin_api() {
        let (status, body) = (200, "<html>".to_owned());
        let page = ApiResponse { status, body };
        let error = page.json("GET /").expect_err("not JSON");
        assert!(error.to_string().contains(NOT_ADMIN_API), "{error}");
    }
}
