//! A valid token only counts for the service that it was issued for, and from its owner.

use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::json;
use support::{Folder, Node, Response, Upstream, curl};

use super::provider::{CLIENT, IdentityProvider};
use super::{configure, status};

#[test]
fn a_token_for_another_application_is_rejected() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "other"}));
    let (own, uri) = (CLIENT.0, format!("api://{}", CLIENT.0));

    for (mut config, claims, expected) in [
        (json!({}), json!({"azp": "other"}), 403),
        // Keycloak gives this audience to the tokens of all applications.
        (json!({}), json!({"aud": "account"}), 403),
        (json!({}), json!({"aud": format!("other {own}")}), 403),
        (json!({}), json!({"aud": null}), 403),
        (json!({}), json!({"aud": own}), 200),
        (json!({}), json!({"aud": ["other", own]}), 200),
        (json!({}), json!({"aud": uri}), 200),
        (json!({}), json!({"azp": own}), 200),
        (json!({}), json!({"client_id": own}), 200),
        (json!({}), json!({"appid": own}), 200),
        (json!({}), json!({"cid": own}), 200),
        (
            json!({"client_id": null, "client_secret": null}),
            json!({}),
            403,
        ),
        (json!({"audience_required": ["api"]}), json!({}), 200),
        (
            json!({"scopes_required": ["a"]}),
            json!({"scope": "a"}),
            200,
        ),
        (json!({"accept_any_audience": true}), json!({}), 200),
        (
            json!({"consumer_claim": ["azp"]}),
            json!({"azp": "other"}),
            200,
        ),
        (
            json!({"consumer_claim": ["sub"]}),
            json!({"sub": "other"}),
            403,
        ),
    ] {
        // This replaces the default of these tests with that of the plugin.
        config["accept_any_audience"] = config["accept_any_audience"].take();
        let case = format!("{config} {claims}");
        configure(&node, &provider, config);
        assert_eq!(status(&node, &provider.token(claims)), expected, "{case}");
    }
}

#[test]
fn the_providers_confirmation_does_not_make_a_token_ours() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = Node::with_route_to(&upstream, &[]);
    let tokens = [
        (provider.token(json!({"azp": CLIENT.0})), 200),
        (provider.token(json!({"azp": "other"})), 403),
        ("opaque".to_owned(), 403),
    ];

    for method in ["introspection", "userinfo"] {
        let config = json!({"auth_methods": [method], "accept_any_audience": null});
        configure(&node, &provider, config);
        for (token, expected) in &tokens {
            provider.state().active.insert(token.clone());
            assert_eq!(status(&node, token), *expected, "{method} {token}");
        }
    }
}

#[test]
fn a_string_of_groups_admits_as_one_name() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = Node::with_route_to(&upstream, &[]);
    let token = provider.token(json!({"groups": "Printer Admins", "roles": "Printer Admins"}));

    for option in ["groups_required", "roles_required"] {
        for (required, expected) in [("Admins", 403), ("Printer Admins", 200)] {
            configure(&node, &provider, json!({option: [required]}));
            assert_eq!(status(&node, &token), expected, "{option} {required}");
        }
    }

    // The provider may have meant a list, so each word can deny.
    for (list, group, expected) in [
        ("allow", "Admins", 403),
        ("allow", "Printer Admins", 200),
        ("deny", "Admins", 403),
        ("deny", "Printer Admins", 403),
        ("deny", "Guests", 200),
    ] {
        let config = json!({"authenticated_groups_claim": ["groups"]});
        configure(&node, &provider, config);
        node.add_plugin("acl", json!({list: [group]}));
        assert_eq!(status(&node, &token), expected, "{list} {group}");
    }
}

#[test]
#[ignore = "needs curl"]
fn a_bound_token_needs_its_certificate() {
    let files = Folder::create();
    let [owner, thief] = ["owner", "thief"].map(|name| {
        let own = rcgen::generate_simple_self_signed([name.to_owned()]).expect("a certificate");
        let pem = own.cert.pem() + &own.signing_key.serialize_pem();
        let thumbprint = BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, own.cert.der()));
        (files.write(name, pem), thumbprint)
    });

    // This response is both the discovery document and the result of each introspection.
    let (resource, thumbprint) = ("https://api.test", owner.1.clone());
    let server = Upstream::respond(move |request| {
        let issuer = format!("http://{}", request.header("Host").unwrap_or_default());
        let claims = json!({"issuer": issuer, "active": true, "sub": "u1", "aud": resource,
            "cnf": {"x5t#S256": thumbprint}});
        Response::ok(claims.to_string()).with("Content-Type", "application/json")
    });
    let url = server.url();
    let openid = json!({"issuer": url, "introspection_endpoint": url,
        "auth_methods": ["introspection"], "audience_required": [resource],
        "client_id": ["gateway"], "client_secret": ["secret"]});
    let mcp = json!({"resource": resource, "authorization_servers": [url],
        "introspection_endpoint": url, "client_id": "gateway", "client_secret": "secret"});
    let introspection = json!({"introspection_url": url, "authorization_value": "Basic eDp5"});

    for (name, config) in [
        ("openid-connect", openid),
        ("ai-mcp-oauth2", mcp),
        ("oauth2-introspection", introspection),
    ] {
        let node = Node::with_route_to(&server, &[]);
        node.add_plugin("tls-handshake-modifier", json!({}));
        let plugin = node.add_plugin(name, config);

        let address = format!("https://{}/", node.tls);
        for (certificate, expected) in [(&owner.0, "200"), (&thief.0, "401")] {
            let token = "Authorization: Bearer bound";
            let request = [&*address, "--cert", certificate, "-H", token];
            let output = ["-o", "/dev/null", "-w", "%{http_code}"];
            let found = curl(&[&request[..], &output].concat()).stdout;
            assert_eq!(found, expected, "{name} with {certificate}");
        }
        assert_eq!(status(&node, "bound"), 401, "{name}");

        let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
        let change = json!({"config": {"ignore_certificate_binding": true}});
        node.admin.patch(&path, change).expect(200);
        assert_eq!(status(&node, "bound"), 200, "{name}");
    }
}
