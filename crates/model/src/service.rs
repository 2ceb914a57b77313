//! Services: the upstream applications of routes.

use schema::check::Condition;
use schema::types::{ForeignKey, Host, Id, Path, Tags, UtfName};
use schema::url::Url;
use schema::{Check, Entity, Field, FieldType, Object, Value, json};
use serde::Deserialize;
use uuid::Uuid;

use crate::reserved_tags::HTTP2;

pub(crate) const TLS_PROTOCOLS: [&str; 3] = ["https", "grpcs", "tls"];

/// An upstream application: where requests of its routes go.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "services", endpoint_key = "name")]
#[record(
    expand(url(), expand_url),
    check(Check::conditional("protocol", Condition::one_of(&["tcp", "tls", "udp", "grpc", "grpcs"]),
        "path", Condition::Null)),
    check(only_with_tls("client_certificate")),
    check(only_with_tls("tls_verify")),
    check(only_with_tls("tls_verify_depth")),
    check(only_with_tls("ca_certificates")),
)]
#[record(important(&["name", "protocol", "host", "port", "path", "enabled", "tags"]))]
pub struct Service {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    /// A unique name, which you can use instead of the ID.
    #[field(unique)]
    pub name: Option<UtfName>,
    /// How many more attempts are made after a connection error or timeout.
    #[field(default = 5, between(0, 32767))]
    pub retries: Option<i64>,
    /// The protocol with which Troop connects to the service.
    #[field(default = "http", one_of(&["grpc", "grpcs", "http", "https", "tcp", "tls",
        "tls_passthrough", "udp"]))]
    pub protocol: String,
    /// The service's host name or IP address, or the name of an upstream.
    pub host: Host,
    /// The service's port. The targets of an upstream have their own.
    #[field(default = 80, between(0, 65535))]
    pub port: u16,
    /// A prefix for the path of each request to the service, such as `/api`.
    pub path: Option<Path>,
    /// How long to wait for a connection, in milliseconds.
    #[field(default = 60000, between(1, 2147483646))]
    pub connect_timeout: Option<u64>,
    /// The longest pause while sending the request, in milliseconds.
    #[field(default = 60000, between(1, 2147483646))]
    pub write_timeout: Option<u64>,
    /// The longest wait for the response or its next part, in milliseconds.
    #[field(default = 60000, between(1, 2147483646))]
    pub read_timeout: Option<u64>,
    pub tags: Option<Tags>,
    /// The certificate that Troop presents to the service, for mutual TLS.
    #[field(parent("certificates"))]
    pub client_certificate: Option<ForeignKey>,
    /// Whether to verify the service's certificate. Unset: yes with `ca_certificates`, or else as
    /// in `nginx_proxy_proxy_ssl_verify`, which verifies by default.
    pub tls_verify: Option<bool>,
    /// The maximum depth of the service's certificate chain.
    #[field(default = (), between(0, 64))]
    pub tls_verify_depth: Option<i64>,
    /// The CAs to trust when verifying the service's certificate.
    #[field(elements(|id| id.names_entity("ca_certificates")))]
    pub ca_certificates: Option<Vec<Uuid>>,
    #[field(default = true, doc("Whether the Service is active. "))]
    pub enabled: bool,
}

impl Service {
    /// Whether it gets HTTP/2 although it isn't gRPC.
    pub fn uses_http2(&self) -> bool {
        HTTP2.is_in(self.tags.as_ref())
    }

    /// Whether the gateway connects to it with TLS.
    pub fn uses_tls(&self) -> bool {
        TLS_PROTOCOLS.contains(&self.protocol.as_str())
    }
}

fn only_with_tls(field: &'static str) -> Check {
    Check::conditional(
        "protocol",
        Condition::not_one_of(&TLS_PROTOCOLS),
        field,
        Condition::Null,
    )
}

fn url() -> Field {
    String::field()
        .named("url")
        .nullable()
        .check("url", check_url)
}

/// What a service has no field for is rejected, because it would be lost. Kong ignores it.
fn check_url(value: &Value) -> Result<(), String> {
    let url = Url::parse(value.as_str().unwrap_or_default());
    let mut wrong = Vec::new();
    if let Some(port) = url.port.filter(|port| port.parse::<u64>().is_err()) {
        wrong.push(format!("the port must be a number, got '{port}'"));
    }
    // not repeated, because it may be a password
    if url.userinfo.is_some() {
        wrong.push(
            "remove the username and password; to send them, add an Authorization header \
            with request-transformer"
                .to_owned(),
        );
    }
    if url.query.is_some() {
        wrong.push("remove the query string; to send it, use request-transformer".to_owned());
    }
    if url.fragment.is_some() {
        wrong.push("remove the part after '#'".to_owned());
    }
    if wrong.is_empty() {
        Ok(())
    } else {
        Err(wrong.join("; "))
    }
}

/// `url` is a shorthand for protocol, host, port and path.
fn expand_url(value: &Value) -> Object {
    let Some(text) = value.as_str() else {
        return Object::new();
    };
    let url = Url::parse(text);
    let port: Option<u64> = url.port.and_then(|port| port.parse().ok());
    let protocol = url
        .scheme
        .unwrap_or(if port == Some(443) { "https" } else { "http" });
    let port = port.unwrap_or(if protocol == "https" { 443 } else { 80 });
    Object::from_iter([
        ("protocol".to_owned(), json!(protocol)),
        ("host".to_owned(), json!(url.host)),
        ("port".to_owned(), json!(port)),
        ("path".to_owned(), json!(url.path)),
    ])
}
