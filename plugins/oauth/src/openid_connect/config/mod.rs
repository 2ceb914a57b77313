//! The configuration, in groups. [`other`] lists Kong's other options.

mod access;
mod clients;
mod credentials;
mod headers;
mod login;
mod other;
mod provider;
mod requests;
mod session;

use std::sync::LazyLock;

use schema::{Check, Field, FieldType, RecordSchema, RecordType, Value, Violations};
use serde::{Deserialize, Serialize};
use serde_json::Map;
use troop_http::syntax::is_token;

pub use access::AccessOptions;
pub use clients::{ClientOptions, element};
pub use credentials::{CredentialOptions, ParamType};
pub use headers::HeaderOptions;
pub use login::{LoginAction, LoginOptions, LoginToken};
pub use other::ENTERPRISE;
pub use provider::ProviderOptions;
pub use requests::RequestOptions;
pub use session::{SessionBinding, SessionOptions};

#[derive(Deserialize)]
pub struct Config {
    #[serde(flatten)]
    pub provider: ProviderOptions,
    #[serde(flatten)]
    pub credentials: CredentialOptions,
    #[serde(flatten)]
    pub clients: ClientOptions,
    #[serde(flatten)]
    pub access: AccessOptions,
    #[serde(flatten)]
    pub headers: HeaderOptions,
    #[serde(flatten)]
    pub login: LoginOptions,
    #[serde(flatten)]
    pub session: SessionOptions,
    #[serde(flatten)]
    pub requests: RequestOptions,
}

impl RecordType for Config {
    fn record() -> &'static RecordSchema {
        static SCHEMA: LazyLock<RecordSchema> = LazyLock::new(|| {
            let mut record = RecordSchema::merged(&[
                ProviderOptions::record(),
                CredentialOptions::record(),
                ClientOptions::record(),
                AccessOptions::record(),
                HeaderOptions::record(),
                LoginOptions::record(),
                SessionOptions::record(),
                RequestOptions::record(),
            ]);
            record.fields.extend(other::fields());
            let record = record.important(&[
                "issuer",
                "client_id",
                "client_secret",
                "auth_methods",
                "scopes",
                "session_storage",
            ]);
            record.check(Check::mutually_exclusive(&[
                "consumer_claim",
                "consumer_groups_claim",
            ]))
        });
        &SCHEMA
    }
}

/// How a client authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthMethod {
    Password,
    ClientCredentials,
    AuthorizationCode,
    /// A JSON Web Token.
    Bearer,
    Introspection,
    Userinfo,
    /// A token of the plugin `oauth2`.
    KongOauth2,
    RefreshToken,
    Session,
}

impl AuthMethod {
    const NAMES: &[&str] = &[
        "password",
        "client_credentials",
        "authorization_code",
        "bearer",
        "introspection",
        "userinfo",
        "kong_oauth2",
        "refresh_token",
        "session",
    ];

    /// Whether the plugin must be registered at the provider.
    pub fn needs_client(self) -> bool {
        matches!(
            self,
            Self::Password | Self::AuthorizationCode | Self::Introspection | Self::RefreshToken
        )
    }

    /// Whether clients send an access token.
    pub fn uses_access_tokens(self) -> bool {
        matches!(
            self,
            Self::Bearer | Self::Introspection | Self::Userinfo | Self::KongOauth2
        )
    }
}

impl FieldType for AuthMethod {
    fn field() -> Field {
        String::field().one_of(Self::NAMES)
    }
}

pub fn checks() -> Vec<Check> {
    vec![Check::custom(&["config"], check)]
}

/// Lists whose elements belong together.
const PAIRS: [(&str, &str); 10] = [
    ("discovery_headers_names", "discovery_headers_values"),
    ("upstream_headers_claims", "upstream_headers_names"),
    ("downstream_headers_claims", "downstream_headers_names"),
    (
        "authorization_query_args_names",
        "authorization_query_args_values",
    ),
    ("token_headers_names", "token_headers_values"),
    ("token_post_args_names", "token_post_args_values"),
    (
        "introspection_headers_names",
        "introspection_headers_values",
    ),
    (
        "introspection_post_args_names",
        "introspection_post_args_values",
    ),
    ("userinfo_headers_names", "userinfo_headers_values"),
    ("userinfo_query_args_names", "userinfo_query_args_values"),
];

/// Checks the options of a plugin's row that depend on each other.
pub fn check(row: &Map<String, Value>) -> Result<(), Violations> {
    let config = row.get("config").unwrap_or(&Value::Null);
    let mut violations = Violations::default();
    for (names, values) in PAIRS {
        if length(&config[names]) != length(&config[values]) {
            let text = format!("must have as many elements as '{names}'");
            violations.set(&format!("config.{values}"), text.into());
        }
    }
    let methods = config["client_auth"].as_array().into_iter().flatten();
    let methods = methods.chain([
        &config["token_endpoint_auth_method"],
        &config["introspection_endpoint_auth_method"],
        &config["revocation_endpoint_auth_method"],
    ]);
    for method in methods.filter_map(Value::as_str) {
        let needed = match method {
            "private_key_jwt" => "client_jwk",
            "tls_client_auth" | "self_signed_tls_client_auth" => "tls_client_auth_cert_id",
            _ => continue,
        };
        if config[needed].is_null() {
            let text = format!("required for {method}");
            violations.set(&format!("config.{needed}"), text.into());
        }
    }
    let methods = config["auth_methods"].as_array();
    let methods: Vec<&str> = methods
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let needs_client = |name: &&&str| {
        AuthMethod::deserialize(Value::from(**name)).is_ok_and(AuthMethod::needs_client)
    };
    // the default has all methods, whether they can be used or not
    if methods.len() < AuthMethod::NAMES.len()
        && config["client_id"].is_null()
        && let Some(method) = methods.iter().find(needs_client)
    {
        let text = format!("required for {method}");
        violations.set("config.client_id", text.into());
    }
    for (name, value) in config.as_object().into_iter().flatten() {
        let headers: Vec<&Value> = match value {
            Value::String(_) if name.ends_with("_header") => vec![value],
            Value::Array(list) if name.ends_with("_headers_names") => list.iter().collect(),
            _ => continue,
        };
        for header in headers.into_iter().filter_map(Value::as_str) {
            // the way to send a token can follow, as in `authorization:bearer`
            let name_only = header.split(':').next().unwrap_or(header).trim();
            if !is_token(name_only.as_bytes()) {
                let text = format!("'{header}' is not a valid header");
                violations.set(&format!("config.{name}"), text.into());
            }
        }
    }
    if methods.contains(&"authorization_code")
        && !methods.contains(&"session")
        && config["login_action"] == "redirect"
        && config["login_redirect_uri"].is_null()
    {
        // users would have to log in again after each login
        let text = "must contain 'session' for login_action = redirect";
        violations.set("config.auth_methods", text.into());
    }
    match violations.is_empty() {
        true => Ok(()),
        false => Err(violations),
    }
}

impl Config {
    /// An empty list of requirements is the same as none. It would otherwise reject everybody.
    pub fn unset_empty_lists(&mut self) {
        let access = &mut self.access;
        for list in [
            &mut access.scopes_required,
            &mut access.audience_required,
            &mut access.groups_required,
            &mut access.roles_required,
            &mut access.claims_forbidden,
            &mut access.domains,
            &mut access.consumer_claim,
            &mut access.consumer_groups_claim,
            &mut access.authenticated_groups_claim,
            &mut self.provider.issuers_allowed,
        ] {
            list.take_if(|list| list.is_empty());
        }
    }
}

fn length(list: &Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

/// Names and values of two lists as pairs.
pub fn pairs(names: &Option<Vec<String>>, values: &Option<Vec<String>>) -> Vec<(String, String)> {
    let names = names.iter().flatten().cloned();
    names.zip(values.iter().flatten().cloned()).collect()
}

/// Whether the text after a comma in a form is another URL.
fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://") || text.starts_with("{vault://")
}
