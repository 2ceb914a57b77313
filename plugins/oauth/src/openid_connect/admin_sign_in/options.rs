//! Turns the options in `admin_gui_auth_conf` into a configuration of the plugin.

use schema::{Object, RecordType, ValidationContext, Value, Violations, json, validate};

use crate::openid_connect::config::{self, Config};
use crate::openid_connect::random_text;

/// The options of the plugin that have an effect on signing in. Its others are about consumers,
/// upstreams and ways to authenticate that the Admin API doesn't have.
#[rustfmt::skip] // several a line
const SUPPORTED: &[&str] = &[
    // The provider, and how to reach it.
    "issuer", "issuers_allowed", "using_pseudo_issuer", "extra_jwks_uris", "rediscovery_lifetime",
    "discovery_headers_names", "discovery_headers_values", "cache_ttl", "authorization_endpoint",
    "token_endpoint", "userinfo_endpoint", "revocation_endpoint", "end_session_endpoint", "timeout",
    "ssl_verify", "keepalive", "http_proxy", "http_proxy_authorization", "https_proxy",
    "https_proxy_authorization", "no_proxy",
    // The client that is registered there.
    "client_id", "client_secret", "client_auth", "client_jwk", "client_alg",
    "token_endpoint_auth_method", "revocation_endpoint_auth_method", "redirect_uri",
    "logout_redirect_uri",
    // Requests to the provider.
    "scopes", "audience", "authorization_query_args_names", "authorization_query_args_values",
    "authorization_rolling_timeout", "require_proof_key_for_code_exchange", "token_headers_names",
    "token_headers_values", "token_post_args_names", "token_post_args_values", "search_user_info",
    // Who may sign in.
    "authenticated_groups_claim", "audience_required", "groups_required", "groups_claim",
    "roles_required", "roles_claim", "claims_forbidden", "domains", "max_age", "leeway",
];

/// The lists in which the plugin has an element for each of its clients. The console is one client.
const OF_EACH_CLIENT: [&str; 7] = [
    "client_id",
    "client_secret",
    "client_auth",
    "client_jwk",
    "client_alg",
    "redirect_uri",
    "logout_redirect_uri",
];

/// The validated options.
pub struct SignInOptions {
    pub config: Config,
    /// The path of the claim with a person's name.
    pub name_claim: Vec<String>,
    /// Tokens for the Admin API need one of these audiences. If there are none, it accepts none.
    pub audiences: Vec<String>,
}

impl SignInOptions {
    /// The error lists everything that is wrong. Each text starts with the name of an option.
    pub fn read(given: &Object) -> Result<Self, Vec<String>> {
        let (mut options, mut errors) = (given.clone(), Vec::new());

        let name_claim = name_claim(options.remove("admin_claim")).unwrap_or_else(|| {
            errors.push("admin_claim: expected the name of a claim".to_owned());
            Vec::new()
        });
        options.retain(|name, _| {
            let is_supported = SUPPORTED.contains(&name.as_str());
            if !is_supported {
                errors.push(unsupported(name));
            }
            is_supported
        });
        add_defaults(&mut options);
        check_requirements(&options, &mut errors);

        match plugin_config(options) {
            Ok(mut config) if errors.is_empty() => {
                // The tokens of a login are for the console, whatever the Admin API's audience is.
                let audiences = config.access.audience_required.take().unwrap_or_default();
                return Ok(Self {
                    config,
                    name_claim,
                    audiences,
                });
            }
            Ok(_) => {}
            Err(violations) => {
                let texts = violations.texts();
                let texts = texts.iter().map(|text| text.trim_start_matches("config."));
                errors.extend(texts.map(str::to_owned));
            }
        }
        Err(errors)
    }
}

/// Kong's manual writes `admin_claim` both as a text and as a path. `None` if it is neither.
fn name_claim(given: Option<Value>) -> Option<Vec<String>> {
    let path: Vec<String> = match given {
        None => vec!["email".to_owned()],
        Some(Value::String(name)) => vec![name],
        Some(path) => serde_json::from_value(path).ok()?,
    };
    (!path.is_empty()).then_some(path)
}

/// The error for an option that would have no effect.
fn unsupported(name: &str) -> String {
    let is_of_plugin = Config::record().get(name).is_some();
    let known = SUPPORTED.iter().copied();
    match schema::closest(name, known.chain(["admin_claim", "group_roles"])) {
        Some(meant) if !is_of_plugin => format!("{name}: unknown option; did you mean {meant}?"),
        _ => format!("{name}: not supported for signing in; remove it"),
    }
}

/// Adds Kong's defaults, and what the plugin needs although no user can set it here.
fn add_defaults(options: &mut Object) {
    for (name, value) in [
        ("scopes", json!(["openid", "email", "offline_access"])),
        ("authenticated_groups_claim", json!(["groups"])),
        ("auth_methods", json!(["authorization_code", "bearer"])),
        ("cache_tokens_salt", json!("admin_gui_auth")),
        // The plugin's own sessions and cookies aren't used, so nothing is encrypted with this.
        ("session_secret", json!(random_text())),
    ] {
        options.entry(name).or_insert(value);
    }
}

/// Checks what is optional for the plugin, but not for signing in.
fn check_requirements(options: &Object, errors: &mut Vec<String>) {
    let list = |name: &str| options.get(name).and_then(Value::as_array);

    for name in OF_EACH_CLIENT {
        if list(name).is_some_and(|list| list.len() != 1) {
            errors.push(format!("{name}: expected exactly one element"));
        }
    }
    if !options.contains_key("redirect_uri") {
        errors.push("redirect_uri: required; set it to the URL of the console".to_owned());
    }
    if list("scopes").is_some_and(|scopes| !scopes.iter().any(|scope| scope == "openid")) {
        errors.push("scopes: must contain openid".to_owned());
    }
    if list("authenticated_groups_claim").is_some_and(Vec::is_empty) {
        errors.push("authenticated_groups_claim: expected the path of a claim".to_owned());
    }
}

/// Validates the options as the Admin API would for a plugin.
fn plugin_config(options: Object) -> Result<Config, Violations> {
    let complete = validate::record(Config::record(), options, &ValidationContext::bare())?;
    let row = Object::from_iter([("config".to_owned(), complete.clone().into())]);
    config::check(&row)?;

    let config = schema::read::<Config>(Config::record(), complete.into());
    let mut config = config.map_err(|_| Violations::entity("the options can't be read"))?;
    config.unset_empty_lists();
    let clients = config.clients.registered();
    clients.map_err(|text| Violations::field("client_jwk", text))?;
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plugin_has_all_supported_options() {
        for name in SUPPORTED {
            assert!(Config::record().get(name).is_some(), "{name}");
        }
    }
}
