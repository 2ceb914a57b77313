//! The text of a reference to a vault never takes the place of a secret.

use std::sync::Arc;
use std::time::SystemTime;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Value, json};
use support::{Folder, Node, Upstream, oauth2, wait_for};
use troop_bundled as _;
use troop_catalog::{Edit, Row, StoredChange};
use troop_store::{EmbeddedStore, Store};

const REFERENCE: &str = "{vault://env/app-secret}";
/// Plugins, the field that names a credential, and the one with its secret.
const CREDENTIALS: [(&str, Option<&str>, &str); 5] = [
    ("basic-auth", Some("username"), "password"),
    ("key-auth", None, "key"),
    ("key-auth-enc", None, "key"),
    ("jwt", Some("key"), "secret"),
    ("hmac-auth", Some("username"), "secret"),
];

fn credential(name: Option<&str>, field: &str, secret: &str) -> Value {
    let name = name.map(|name| (name, "anna"));
    name.into_iter().chain([(field, secret)]).collect()
}

#[test]
fn credentials_with_a_reference_are_rejected() {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let others = [
        ("oauth2", Some("name"), "client_secret"),
        ("jwt", None, "key"),
    ];
    for (plugin, name, field) in CREDENTIALS.into_iter().chain(others) {
        let path = format!("/consumers/anna/{plugin}");
        let error = node
            .admin
            .post(&path, credential(name, field, REFERENCE))
            .expect(400);
        assert!(
            error["fields"][field].to_string().contains("vault"),
            "{error}"
        );
    }
    let user = json!({"name": "anna", "user_token": REFERENCE});
    node.admin.post("/rbac/users", user).expect(400);
}

#[test]
fn plugins_with_a_reference_that_would_stay_text_are_rejected() {
    let node = Node::start(&[]);
    let pair = format!("X-Key:{REFERENCE}");
    for (plugin, field, value, more) in [
        (
            "oauth2",
            "provision_key",
            REFERENCE,
            "&config.enable_password_grant=true",
        ),
        ("session", "secret", pair.as_str(), ""),
        ("request-transformer", "add.headers", &pair, ""),
        ("request-transformer", "add.querystring", REFERENCE, ""),
        ("request-transformer-advanced", "replace.body", &pair, ""),
        ("response-transformer", "add.headers", &pair, ""),
    ] {
        let form = format!("name={plugin}&config.{field}={value}{more}");
        let error = node.admin.form("POST", "/plugins", &form).expect(400);
        let text = field
            .split('.')
            .fold(&error["fields"]["config"], |at, name| &at[name]);
        assert!(text.to_string().contains("vault reference"), "{error}");
    }
}

/// Restarts a node with the reference in these fields, hashed if they are, as earlier versions
/// have stored it.
fn with_stored_references(mut node: Node, fields: &[&str]) -> Node {
    node.kill();
    let store = EmbeddedStore::open(node.prefix()).expect("a store");
    let mut edits = Vec::new();
    for row in store.load().expect("rows").rows {
        let mut body = Value::Object(row.object());
        let Some(field) = fields.iter().find(|field| body.pointer(field).is_some()) else {
            continue;
        };
        *body.pointer_mut(field).expect("a field") = REFERENCE.into();
        let body = body.as_object_mut().expect("a row");
        for transform in &row.schema.transforms {
            (transform.apply)(body).expect("a hash");
        }
        edits.push(Edit::Put(Arc::new(Row::new(row.schema, row.id, body))));
    }
    let origin = "{}".into();
    store
        .commit(&[StoredChange { origin, edits }])
        .expect("saved");
    drop(store);
    node.restart()
}

/// The status of a request to the route of a plugin, by a client that knows this secret.
fn status(node: &Node, plugin: &str, secret: &str) -> u16 {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let date = httpdate::fmt_http_date(SystemTime::now());
    let authorization = match plugin {
        "jwt" => {
            let parts = [r#"{"alg":"HS256"}"#, r#"{"iss":"anna"}"#];
            let signed = parts
                .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part))
                .join(".");
            let signature = BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes()));
            format!("Bearer {signed}.{signature}")
        }
        "hmac-auth" => format!(
            r#"hmac username="anna", algorithm="hmac-sha256", headers="date", signature="{}""#,
            BASE64_STANDARD.encode(hmac::sign(&key, format!("date: {date}").as_bytes()))
        ),
        _ => format!("Basic {}", BASE64_STANDARD.encode(format!("anna:{secret}"))),
    };
    let headers = [
        ("apikey", secret),
        ("Date", &date),
        ("Authorization", &authorization),
    ];
    node.proxy
        .send("GET", &format!("/{plugin}"), &headers, "")
        .status
}

#[test]
fn stored_credentials_with_a_reference_let_nobody_in() {
    let node = Node::with_route_to(&Upstream::start("hello"), &[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    for (plugin, name, field) in CREDENTIALS {
        let route = json!({"name": plugin, "paths": [format!("/{plugin}")]});
        node.admin.add("/services/s/routes", route);
        node.admin.add(
            &format!("/routes/{plugin}/plugins"),
            json!({"name": plugin}),
        );
        let path = format!("/consumers/anna/{plugin}");
        node.admin.add(&path, credential(name, field, "s3cret"));
        assert_eq!(status(&node, plugin, "s3cret"), 200, "{plugin}");
    }
    let node = with_stored_references(node, &["/password", "/secret", "/key"]);
    assert_eq!(node.proxy.get("/").text(), "hello");
    let statuses = CREDENTIALS.map(|(plugin, ..)| status(&node, plugin, REFERENCE));
    assert_eq!(statuses, [401; 5]);
    let lint = node.run(&["config", "lint"]);
    assert!(lint.stdout.contains("[literal-reference]"), "{lint:?}");
}

#[test]
fn stored_secrets_of_oauth2_with_a_reference_let_nobody_in() {
    let node = Node::with_route_to(&Upstream::start("ok"), &[("trusted_ips", "127.0.0.1")]);
    oauth2::add_oauth2(&node);
    let token = |node: &Node, secret: &str| {
        let form = format!("grant_type=client_credentials&client_id=app&client_secret={secret}");
        oauth2::post(&node.proxy, "/oauth2/token", &form).status
    };
    assert_eq!(token(&node, "secret"), 200);
    let node = with_stored_references(node, &["/client_secret", "/access_token"]);
    assert_eq!(token(&node, REFERENCE), 400);
    assert_eq!(
        oauth2::status(&node.proxy, &json!({"access_token": REFERENCE})),
        401
    );
    let node = with_stored_references(node, &["/config/provision_key"]);
    assert_eq!(node.proxy.get("/oauth2/authorize").status, 503);
    assert!(node.log().contains("provision_key"));
}

#[test]
fn a_stored_reference_in_an_outgoing_header_closes_no_route() {
    let tracing = troop_plugin::registry::plugin("opentelemetry").expect("a plugin");
    let config = json!({"headers": {"Authorization": format!("Bearer {REFERENCE}")}});
    let config = config.as_object().expect("an object");
    assert!(schema::references::check_secrets((tracing.config)(), config).is_ok());
}

#[test]
fn an_error_of_lua_code_does_not_log_a_value_from_a_vault() {
    let (folder, variables) = (Folder::create(), [("APP_SECRET", "s3cret-of-the-vault")]);
    let node = Node::start_in(folder.as_ref().to_owned(), &[], &variables);
    node.admin.add("/routes", json!({"paths": ["/"]}));
    let code = r#"error("bad " .. kong.vault.get("{vault://env/app-secret}"))"#;
    node.add_plugin("pre-function", json!({"access": [code]}));

    assert_eq!(node.proxy.get("/").status, 500);
    wait_for("the error is logged", || {
        node.log().contains("bad REDACTED")
    });
    assert!(!node.log().contains("s3cret-of-the-vault"));
}
