//! Which clients `openid-connect` lets in, and what it tells them and upstreams.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use support::Upstream;

use super::provider::{ANNA, IdentityProvider};
use super::{Browser, configure, gateway, location, status};

#[test]
fn which_claims_are_accepted() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = gateway(&provider, &upstream, json!({}));
    node.admin
        .add("/consumers", json!({"username": "anna", "custom_id": "a1"}));
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.expect("after 1970").as_secs();
    for (config, claims, expected) in [
        (
            json!({"scopes_required": ["read"]}),
            json!({"s": "read"}),
            403,
        ),
        (
            json!({"scopes_required": ["read"], "scopes_claim": ["s"]}),
            json!({"s": "read"}),
            200,
        ),
        (
            json!({"audience_required": ["web"], "audience_claim": ["a"]}),
            json!({"a": "web"}),
            200,
        ),
        (
            json!({"audience_required": ["app"]}),
            json!({"aud": "other app"}),
            403,
        ),
        (
            json!({"audience_required": ["app"]}),
            json!({"aud": "app"}),
            200,
        ),
        (
            json!({"scopes_required": [], "consumer_claim": [], "issuers_allowed": []}),
            json!({}),
            200,
        ),
        (json!({}), json!({"cnf": {"jkt": "key"}}), 401),
        (json!({"groups_required": ["x"]}), json!({"g": ["x"]}), 403),
        (
            json!({"groups_required": ["x"], "groups_claim": ["g"]}),
            json!({"g": ["x"]}),
            200,
        ),
        (json!({"roles_required": ["x"]}), json!({"r": ["x"]}), 403),
        (
            json!({"roles_required": ["x"], "roles_claim": ["r"]}),
            json!({"r": ["x"]}),
            200,
        ),
        (
            json!({"claims_forbidden": ["guest"]}),
            json!({"guest": true}),
            403,
        ),
        (json!({"claims_forbidden": ["guest"]}), json!({}), 200),
        (json!({"domains": ["a.test"]}), json!({"hd": "b.test"}), 403),
        (json!({"domains": ["a.test"]}), json!({"hd": "a.test"}), 200),
        (json!({"issuers_allowed": ["x"]}), json!({}), 401),
        (json!({"issuers_allowed": ["x"]}), json!({"iss": "x"}), 200),
        (json!({"leeway": 900}), json!({"exp": now - 600}), 200),
        (json!({"leeway": 300}), json!({"exp": now - 600}), 401),
        (
            json!({"consumer_claim": ["c"], "consumer_by": ["custom_id"]}),
            json!({"c": "anna"}),
            403,
        ),
        (
            json!({"consumer_claim": ["c"], "consumer_by": ["custom_id"]}),
            json!({"c": "a1"}),
            200,
        ),
        (
            json!({"consumer_claim": ["c"], "consumer_optional": true}),
            json!({"c": "eve"}),
            200,
        ),
        (
            json!({"consumer_groups_claim": ["c"], "consumer_groups_optional": true}),
            json!({"c": "gold"}),
            200,
        ),
    ] {
        let case = format!("{config} {claims}");
        configure(&node, &provider, config);
        assert_eq!(status(&node, &provider.token(claims)), expected, "{case}");
    }
}

#[test]
fn tokens_can_need_more_than_a_signature() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["bearer"], "jwt_session_cookie": "sid",
        "jwt_session_claim": "s", "credential_claim": ["email"]});
    let node = gateway(&provider, &upstream, config);
    let token = provider.token(json!({"s": "1", "email": "a@id.test"}));
    let authorization = format!("Bearer {token}");
    for (cookie, expected) in [("sid=1", 200), ("sid=2", 401)] {
        let headers = [("Authorization", &*authorization), ("Cookie", cookie)];
        assert_eq!(node.proxy.send("GET", "/", &headers, "").status, expected);
    }
    let identifier = upstream.requests()[0]
        .header("X-Credential-Identifier")
        .map(str::to_owned);
    assert_eq!(identifier.as_deref(), Some("a@id.test"));

    let config = json!({"auth_methods": ["bearer"], "introspect_jwt_tokens": true});
    configure(&node, &provider, config);
    assert_eq!(status(&node, &token), 401);
    provider.state().active.insert(token.clone());
    assert_eq!(status(&node, &token), 200);

    // without the user info, nobody knows whether it has the claim
    let config = json!({"auth_methods": ["bearer"], "search_user_info": true,
        "claims_forbidden": ["blocked"]});
    configure(&node, &provider, config);
    assert_eq!(status(&node, &token), 200);
    assert_eq!(status(&node, &provider.token(json!({"s": "2"}))), 401);

    provider.state().active.insert("good".to_owned());
    for (searches, expected) in [(false, 403), (true, 200)] {
        let config = json!({"auth_methods": ["introspection"], "search_user_info": searches,
            "scopes_required": ["u1@id.test"], "scopes_claim": ["email"]});
        configure(&node, &provider, config);
        assert_eq!(status(&node, "good"), expected);
    }
}

#[test]
fn expired_tokens_are_rejected_whatever_the_provider_has_said() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let [valid, expired] = [json!({}), json!({"exp": 1})].map(|claims| provider.token(claims));
    let tokens = [valid.clone(), expired.clone()];
    provider.state().active.extend(tokens);
    for method in ["userinfo", "introspection"] {
        let node = gateway(&provider, &upstream, json!({"auth_methods": [method]}));
        assert_eq!(status(&node, &valid), 200, "{method}");
        assert_eq!(status(&node, &expired), 401, "{method}");
    }
}

#[test]
fn allowed_issuers_apply_to_introspection_and_do_not_prevent_logins() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    provider.state().active.insert("good".to_owned());
    provider.state().issues_opaque = true;
    let node = gateway(&provider, &upstream, json!({}));
    for (issuer, expected) in [(provider.url(), 200), ("https://v1.test".to_owned(), 401)] {
        let config = json!({"issuers_allowed": [issuer], "introspect_jwt_tokens": true});
        configure(&node, &provider, config);
        assert_eq!(status(&node, "good"), expected, "{issuer}");
        let mut browser = Browser::default();
        let callback = browser.log_in(&node, "/");
        assert_eq!(browser.get(&node.proxy, &callback).status, 200, "{issuer}");
    }
}

#[test]
fn where_credentials_can_be() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["password"],
        "downstream_refresh_token_header": "x-refresh"});
    let node = gateway(&provider, &upstream, config);
    let response = node.proxy.send("GET", "/", &[ANNA], "");
    let refresh = response.header("x-refresh").expect("a token").to_owned();
    let refresh_query = format!("/?x-refresh={refresh}");
    let token = provider.token(json!({}));
    let (bearer, cookie) = (format!("Bearer {token}"), format!("t={token}"));
    // app:s&cret
    let app = ("Authorization", "Basic YXBwOnMmY3JldA==");
    let none = ("X-None", "");
    for (config, wrong, right) in [
        (
            json!({"auth_methods": ["bearer"], "bearer_token_param_type": ["cookie"],
                "bearer_token_cookie_name": "t"}),
            ("/", ("Authorization", &*bearer)),
            ("/", ("Cookie", &*cookie)),
        ),
        (
            json!({"auth_methods": ["password"], "password_param_type": ["query"]}),
            ("/", ANNA),
            ("/?username=anna&password=p%20w", none),
        ),
        (
            json!({"auth_methods": ["client_credentials"],
                "client_credentials_param_type": ["query"]}),
            ("/", app),
            ("/?client_id=app&client_secret=s%26cret", none),
        ),
        (
            json!({"auth_methods": ["refresh_token"], "refresh_token_param_type": ["header"],
                "refresh_token_param_name": "x-refresh"}),
            (&refresh_query, none),
            ("/", ("X-Refresh", &*refresh)),
        ),
    ] {
        configure(&node, &provider, config.clone());
        for ((path, header), expected) in [(wrong, 401), (right, 200)] {
            let response = node.proxy.send("GET", path, &[header], "");
            assert_eq!(response.status, expected, "{config} {path}");
        }
    }
}

#[test]
fn credentials_can_be_hidden_and_preflight_requests_have_none() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["bearer"], "hide_credentials": true,
        "upstream_access_token_header": null, "run_on_preflight": false});
    let node = gateway(&provider, &upstream, config);
    let token = provider.token(json!({}));
    assert_eq!(status(&node, &token), 200);
    let path = format!("/?a=1&access_token={token}");
    assert_eq!(node.proxy.get(&path).status, 200);
    let requests = upstream.requests();
    assert_eq!(requests[0].header("Authorization"), None);
    assert_eq!(requests[1].path, "/?a=1");
    assert_eq!(node.proxy.send("OPTIONS", "/", &[], "").status, 200);
    configure(&node, &provider, json!({"auth_methods": ["bearer"]}));
    assert_eq!(node.proxy.send("OPTIONS", "/", &[], "").status, 401);
}

#[test]
fn refresh_tokens_in_headers_can_be_hidden() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = gateway(&provider, &upstream, json!({}));
    for hides in [true, false] {
        let config = json!({"auth_methods": ["password", "refresh_token"], "cache_tokens": false,
            "refresh_token_param_name": "x_refresh", "hide_credentials": hides,
            "downstream_refresh_token_header": "x-new"});
        configure(&node, &provider, config);
        let login = node.proxy.send("GET", "/", &[ANNA], "");
        let token = login.header("x-new").expect("a token").to_owned();
        let headers = [("X-Refresh", &*token)];
        let response = node.proxy.send("GET", "/", &headers, "");
        assert_eq!(response.status, 200);
        let request = upstream.requests().pop().expect("a request");
        assert_eq!(request.header("X-Refresh"), (!hides).then_some(&*token));
        // as in Kong's documentation
        let token = response.header("x-new").expect("a token").to_owned();
        let headers = [("x_refresh", &*token)];
        assert_eq!(node.proxy.send("GET", "/", &headers, "").status, 200);
    }
}

#[test]
fn upstreams_and_clients_are_told_about_a_login() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["password", "session"],
        "upstream_access_token_header": "x-access", "downstream_access_token_header": "x-access",
        "upstream_id_token_header": "x-id", "downstream_id_token_header": "x-id",
        "upstream_refresh_token_header": "x-refresh",
        "downstream_refresh_token_header": "x-refresh",
        "upstream_session_id_header": "x-session", "downstream_session_id_header": "x-session",
        "downstream_headers_claims": ["sub"], "downstream_headers_names": ["x-sub"]});
    let node = gateway(&provider, &upstream, config);
    let response = node.proxy.send("GET", "/", &[ANNA], "");
    let request = &upstream.requests()[0];
    for (name, start) in [
        ("x-access", "ey"),
        ("x-id", "ey"),
        ("x-refresh", "refresh-"),
        ("x-session", ""),
    ] {
        let value = request.header(name).expect("a header");
        assert!(value.starts_with(start) && !value.is_empty(), "{value}");
        assert_eq!(response.header(name), Some(value));
    }
    assert_eq!(response.header("x-sub"), Some("u1"));

    provider.state().active.insert("good".to_owned());
    let config = json!({"auth_methods": ["introspection"],
        "upstream_introspection_header": "x-token", "downstream_introspection_header": "x-token",
        "upstream_user_info_header": "x-user", "downstream_user_info_header": "x-user"});
    configure(&node, &provider, config);
    let headers = [("Authorization", "Bearer good")];
    let response = node.proxy.send("GET", "/", &headers, "");
    let request = &upstream.requests()[1];
    for (name, claim, expected) in [
        ("x-token", "scope", "read"),
        ("x-user", "email", "u1@id.test"),
    ] {
        let value = request.header(name).expect("a header");
        assert_eq!(response.header(name), Some(value));
        let text = BASE64_STANDARD.decode(value).expect("Base64");
        let claims: Value = serde_json::from_slice(&text).expect("JSON");
        assert_eq!(claims[claim], expected);
    }
}

#[test]
fn rejected_clients_get_a_message_or_another_page() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"scopes_required": ["none"], "forbidden_error_message": "No"});
    let node = gateway(&provider, &upstream, config);
    let authorization = format!("Bearer {}", provider.token(json!({})));
    let headers = [("Authorization", &*authorization)];
    let response = node.proxy.send("GET", "/", &headers, "");
    assert_eq!(response.expect(403)["message"], "No");
    let pages = json!({"scopes_required": ["none"], "auth_methods": ["bearer", "introspection"],
        "forbidden_redirect_uri": ["http://app.test/no"],
        "unexpected_redirect_uri": ["http://app.test/down"]});
    configure(&node, &provider, pages);
    let response = node.proxy.send("GET", "/", &headers, "");
    assert_eq!(location(&response), "http://app.test/no");
    provider.state().is_down = true;
    let headers = [("Authorization", "Bearer opaque")];
    let response = node.proxy.send("GET", "/", &headers, "");
    assert_eq!(location(&response), "http://app.test/down");
}

#[test]
fn acl_denies_a_consumer_for_a_group_of_the_provider() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let options = json!({"consumer_claim": ["name"], "authenticated_groups_claim": ["groups"],
        "cache_tokens": false});
    let node = gateway(&provider, &upstream, options);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.add_plugin("acl", json!({"deny": ["interns"]}));

    for (groups, expected) in [(json!(["staff"]), 200), (json!(["interns"]), 403)] {
        provider.state().claims = json!({"name": "anna", "groups": groups});
        let response = node.proxy.send("GET", "/", &[ANNA], "");
        assert_eq!(response.status, expected, "{groups}");
    }
}
