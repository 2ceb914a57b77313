//! Tests without a provider. `tests/stock/mcp/test_authorization_proxy.py` has those with one.

use std::time::Duration;

use schema::url::Url;
use troop_plugin::testing::{exchange, mutations, plugin, rejected_config};

use super::sealed::{SealedClient, SealedCode, SealedRefreshToken};
use super::*;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn config(resource: &str, mut options: Value) -> Value {
    if options["secrets"].is_null() {
        options["secrets"] = json!([SECRET]);
    }
    json!({
        "resource": resource,
        "authorization_servers": ["https://id.test"],
        "client_id": "gateway",
        "authorization_proxy": options,
    })
}

fn proxy(resource: &str, options: Value) -> AuthorizationProxy {
    let plugin: AiMcpOAuth2 = plugin(config(resource, options));
    plugin.authorization_proxy.expect("it is configured")
}

fn code() -> SealedCode {
    SealedCode {
        redirect_uri: "https://app.test/".to_owned(),
        code_challenge: "challenge".to_owned(),
        scopes: Vec::new(),
        provider_code: "code".to_owned(),
        provider_verifier: "verifier".to_owned(),
    }
}

#[test]
fn errors_name_the_option() {
    for (options, name) in [
        (json!({"secrets": ["short"]}), "secrets"),
        (json!({"scopes": ["a b"]}), "scopes"),
        (json!({"scope_prefix": "a b"}), "scope_prefix"),
        (json!({"applications": ["a"]}), "audience"),
        (
            json!({"applications": ["a"], "audience": "a"}),
            "applications",
        ),
        (
            json!({"authorization_args": {"state": "a"}}),
            "authorization_args",
        ),
        (
            json!({"allowed_redirect_uris": ["http://app.test/"]}),
            "allowed_redirect_uris",
        ),
        (
            json!({"allowed_redirect_uris": ["app.test"]}),
            "allowed_redirect_uris",
        ),
    ] {
        let errors = rejected_config::<AiMcpOAuth2>(config("https://mcp.test/a", options));
        let error = &errors["config"]["authorization_proxy"][name];
        assert!(!error.is_null(), "{name}: {errors}");
    }
}

#[test]
fn it_needs_https_and_a_client_at_the_provider() {
    let mut config = config("http://mcp.test/a", json!({}));
    config["client_id"] = Value::Null;
    let errors = rejected_config::<AiMcpOAuth2>(config);
    for name in ["resource", "client_id"] {
        assert!(errors["config"][name].is_string(), "{name}: {errors}");
    }
}

#[test]
fn the_endpoints_are_below_the_resource() {
    for (resource, issuer, path) in [
        ("https://mcp.test/a/?b", "https://mcp.test/a", "/a"),
        ("https://mcp.test", "https://mcp.test/", ""),
    ] {
        let proxy = proxy(resource, json!({}));
        assert_eq!(proxy.issuer(), issuer);
        assert_eq!(proxy.url(TOKEN), format!("https://mcp.test{path}{TOKEN}"));
        for (path, is_endpoint) in [
            (format!("{OAUTH_METADATA}{path}"), true),
            (format!("{path}{OPENID_METADATA}"), true),
            (format!("{path}{TOKEN}"), true),
            (format!("{path}{TOKEN}/more"), false),
            (format!("{path}/"), false),
        ] {
            assert_eq!(proxy.endpoint_at(&path).is_some(), is_endpoint, "{path}");
        }
    }
}

#[test]
fn a_sealed_value_only_opens_as_what_it_is() {
    let keys = |resource, provider| LoginKeys::new(&[SECRET.to_owned()], resource, provider);
    let (own, x) = (keys("resource", "provider"), exchange("GET", "/", &[]));
    let text = own.seal(&x, "owner", &code());

    assert!(own.open::<SealedCode>(&x, "owner", &text).is_some());
    assert!(own.open::<SealedCode>(&x, "other", &text).is_none());
    for other in [keys("other", "provider"), keys("resource", "other")] {
        assert!(other.open::<SealedCode>(&x, "owner", &text).is_none());
    }

    // A refresh token has all fields of an access token.
    let refresh = SealedRefreshToken {
        provider_token: "token".to_owned(),
        provider_scope: String::new(),
        scopes: Vec::new(),
        logged_in_at: 0,
        rotation: None,
    };
    let text = own.seal(&x, "", &refresh);
    assert!(own.open::<SealedAccessToken>(&x, "", &text).is_none());
}

#[test]
fn a_code_expires_after_five_minutes() {
    let keys = LoginKeys::new(&[SECRET.to_owned()], "resource", "provider");
    let mut x = exchange("GET", "/", &[]);
    let text = keys.seal(&x, "", &code());

    x.timing.started_at += Duration::from_secs(299);
    assert!(keys.open::<SealedCode>(&x, "", &text).is_some());
    x.timing.started_at += Duration::from_secs(1);
    assert!(keys.open::<SealedCode>(&x, "", &text).is_none());
}

/// Clients keep their ID for as long as they are installed.
#[test]
fn a_recorded_client_id_still_opens() {
    let client_id = "cRN8yatfW_fboVuD6trFxECg1ZYGUdsGDzSI_Ymx6HAXkmz46MTkf88pjbYDM-tS4LCYGF\
        u2ZAO39oQHEpPbdtM5J3RELuU-vXYiE9TaBuFN2IgTvFCSzVcypcik5nCiEzmZe_D2-Q";
    let keys = LoginKeys::new(
        &[SECRET.to_owned()],
        "https://mcp.test/a",
        "https://id.test",
    );
    let client: Option<SealedClient> = keys.open(&exchange("GET", "/", &[]), "", client_id);
    assert_eq!(
        client.expect("it opens").redirect_uris,
        ["https://app.test/"]
    );
}

#[test]
fn by_default_codes_only_go_to_https_and_loopback() {
    let options = proxy("https://mcp.test/a", json!({})).options;
    for (uri, expected) in [
        ("https://app.test/back?a=b", true),
        ("https://[2001:db8::1]:8443/", true),
        ("http://127.0.0.1:33418", true),
        ("http://[::1]/back", true),
        ("http://localhost:1/back", true),
        ("http://app.test/", false),
        ("HTTP://app.test/", false),
        ("http://localhost.app.test/", false),
        ("http://localhost:80@app.test/", false),
        ("http://app.test\\@localhost/", false),
        ("http://localhost:app.test/", false),
        ("https://good.test@app.test/", false),
        ("https://%61pp.test/", false),
        ("https://\u{430}pp.test/", false),
        ("https:app.test", false),
        ("https:///app.test", false),
        ("https://app.test/#a", false),
        ("https://app.test/\r\nA: b", false),
        ("//app.test/", false),
        ("javascript:alert(1)", false),
        ("cursor://editor/back", false),
    ] {
        assert_eq!(options.allows_redirect_to(uri), expected, "{uri}");
    }
}

#[test]
fn the_operator_lists_schemes_and_whole_uris() {
    let rules = ["cursor:", "https://app.test/back", "http://localhost/back"];
    let options = proxy(
        "https://mcp.test/a",
        json!({"allowed_redirect_uris": rules}),
    )
    .options;
    for (uri, expected) in [
        ("cursor://editor/back", true),
        ("https://app.test/back", true),
        ("http://localhost:4000/back", true),
        ("cursors://editor/back", false),
        ("https://app.test/back/more", false),
        ("https://app.test:8443/back", false),
        ("http://localhost:4000/other", false),
        ("http://localhost:4000/back?more", false),
        ("http://127.0.0.1:4000/back", false),
    ] {
        assert_eq!(options.allows_redirect_to(uri), expected, "{uri}");
    }
}

#[test]
fn another_parser_finds_the_host_that_the_user_sees() {
    let seeds = ["https://app.test:8443/a?b=c", "http://localhost:4000/back"];
    let mut compared = 0;
    for bytes in mutations(&seeds, 5000) {
        let uri = String::from_utf8_lossy(&bytes);
        let url = Url::parse(&uri);
        if redirect_uris::is_valid(&uri)
            && matches!(url.scheme, Some("http" | "https"))
            && let Ok(other) = uri.parse::<http::Uri>()
        {
            let other_host = other.host().map(|host| host.trim_matches(['[', ']']));
            assert_eq!(other_host, url.host, "{uri}");
            compared += 1;
        }
    }
    assert!(compared > 0);
}

#[test]
fn only_access_tokens_of_listed_applications_are_admitted() {
    let options = json!({"audience": "notes", "applications": ["reports"]});
    let proxy = proxy("https://mcp.test/a", options);
    for (claims, server, expected) in [
        (json!({"aud": "notes", "azp": "reports"}), 0, true),
        (json!({"aud": ["notes"], "cid": "reports"}), 0, true),
        (json!({"aud": "notes", "azp": "reports"}), 1, false),
        (json!({"aud": "notes", "azp": "other"}), 0, false),
        (json!({"aud": "other", "azp": "reports"}), 0, false),
        // These are the ID tokens of the gateway, and of the application.
        (json!({"aud": "notes"}), 0, false),
        (
            json!({"aud": ["reports", "notes"], "azp": "reports"}),
            0,
            false,
        ),
    ] {
        let claims = Arc::new(claims.as_object().cloned().expect("an object"));
        let token = VerifiedClaims { claims, server };
        assert_eq!(
            proxy.admits_application(&token),
            expected,
            "{:?}",
            token.claims
        );
    }
}

#[test]
fn scopes_that_were_not_approved_are_removed() {
    let claims = json!({"sub": "anna", "scope": "read write", "scp": ["write", "read"]});
    let claims = Arc::new(claims.as_object().cloned().expect("an object"));
    let limited = limit_to_approved(claims, &["read".to_owned(), "other".to_owned()]);
    let expected = json!({"sub": "anna", "scope": "read", "scp": ["read"]});
    assert_eq!(Some(&*limited), expected.as_object());
}
