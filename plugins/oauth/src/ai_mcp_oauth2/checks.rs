//! Rules for several options.

use schema::{Object, Value, Violations};

use super::authorization_proxy::options::is_secure;

/// Requires the options that the chosen methods need.
pub fn required_options(row: &Object) -> Result<(), Violations> {
    let config = row.get("config").unwrap_or(&Value::Null);
    let mut violations = Violations::default();
    let mut require = |path: &str, cause: &str| {
        if path
            .split('.')
            .fold(config, |value, name| &value[name])
            .is_null()
        {
            violations.set(
                &format!("config.{path}"),
                format!("required for {cause}").into(),
            );
        }
    };
    for credential in ["client_secret", "client_jwk", "tls_client_auth_cert"] {
        if !config[credential].is_null() {
            require("client_id", credential);
        }
    }
    match config["client_auth"].as_str() {
        None | Some("none") => {}
        Some(method @ "private_key_jwt") => require("client_jwk", method),
        Some(method @ ("tls_client_auth" | "self_signed_tls_client_auth")) => {
            require("tls_client_auth_cert", method)
        }
        Some(method) => require("client_secret", method),
    }
    if !config["mtls_introspection_endpoint"].is_null() {
        require("tls_client_auth_cert", "mtls_introspection_endpoint");
    }
    let exchange = &config["token_exchange"];
    if exchange["enabled"] == true {
        match exchange["client_auth"]
            .as_str()
            .unwrap_or("client_secret_basic")
        {
            "none" => {}
            "inherit" => require("client_id", "token_exchange.client_auth = inherit"),
            method => {
                require("token_exchange.client_id", method);
                require("token_exchange.client_secret", method);
            }
        }
        let cause = "this actor_token_source";
        match exchange["request"]["actor_token_source"].as_str() {
            Some("config") => require("token_exchange.request.actor_token", cause),
            Some("header") => require("token_exchange.request.actor_token_header", cause),
            _ => {}
        }
    }
    if !config["authorization_proxy"].is_null() {
        require("client_id", "authorization_proxy");
        let proxy = &config["authorization_proxy"];
        if let Some(applications) = proxy["applications"].as_array() {
            require("authorization_proxy.audience", "applications");
            if applications.contains(&proxy["audience"]) {
                let text = "must not contain the audience, as ID tokens look like its tokens";
                let path = "config.authorization_proxy.applications";
                violations.set(path, text.to_owned().into());
            }
        }
        if config["resource"]
            .as_str()
            .is_some_and(|url| !is_secure(url))
        {
            let text = "must be an https or loopback URL for authorization_proxy";
            violations.set("config.resource", text.to_owned().into());
        }
    }
    match violations.is_empty() {
        true => Ok(()),
        false => Err(violations),
    }
}
