//! Secrets of vaults on other servers, which respond like the real ones.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rcgen::{KeyPair, PKCS_RSA_SHA256};
use serde_json::{Value, json};
use support::{Folder, Node, Request, Response, Upstream, wait_for};

use super::certificates::{self, OpensslServer};

/// The secret in HashiCorp Vault; null if the vault denies access.
type VaultContent = Arc<Mutex<Value>>;

fn set(content: &VaultContent, value: Value) {
    *content.lock().expect("no panic") = value;
}

/// HashiCorp Vault with an AppRole and version 2 of its secrets engine.
fn hashicorp(content: &VaultContent) -> Upstream {
    let content = Arc::clone(content);
    Upstream::respond(move |request| {
        let secret = content.lock().expect("no panic").clone();
        let is_known = request.header("X-Vault-Token") == Some("t1") && !secret.is_null();
        let login = json!({"role_id": "r1", "secret_id": "s1"});
        let response = match &*request.path {
            "/v1/auth/approle/login" if json(request) == login => {
                json!({"auth": {"client_token": "t1", "lease_duration": 3600}})
            }
            "/v1/kv/data/team/gateway" if is_known => {
                json!({"data": {"data": secret, "metadata": {"version": 1}}})
            }
            _ => return denied(),
        };
        Response::ok(response.to_string())
    })
}

fn json(request: &Request) -> Value {
    serde_json::from_slice(&request.body).unwrap_or_default()
}

fn denied() -> Response {
    Response {
        status: 403,
        ..Response::ok(r#"{"errors": ["permission denied"]}"#)
    }
}

/// The header that the last request to the upstream had.
fn last(upstream: &Upstream) -> Option<String> {
    let requests = upstream.requests();
    requests.last()?.header("X-Secret").map(str::to_owned)
}

#[test]
fn a_start_asks_again_for_secrets_that_got_429() {
    let rejections_left = Arc::new(Mutex::new(0_u32));
    let left = Arc::clone(&rejections_left);
    let vault = Upstream::respond(move |request| {
        let mut left = left.lock().expect("no panic");
        let status = if *left > 0 { 429 } else { 200 };
        *left = left.saturating_sub(1);
        let name = request.path.rsplit('/').next().unwrap_or_default();
        let secret = json!({"data": {"header": format!("X-Secret-{name}:known")}});
        Response {
            status,
            ..Response::ok(secret.to_string())
        }
    });

    let upstream = Upstream::start("");
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "token": "t1"});
    let entity = json!({"name": "hcv", "prefix": "my-vault", "config": config});
    node.admin.add("/vaults", entity);
    let references = (0..20).map(|name| format!("{{vault://my-vault/{name}/header}}"));
    let headers = json!({"add": {"headers": references.collect::<Vec<_>>()}});
    node.add_plugin("request-transformer-advanced", headers);

    *rejections_left.lock().expect("no panic") = 3;
    let node = node.restart();
    assert_eq!(node.proxy.get("/").status, 200);
    assert_eq!(upstream.requests()[0].header("X-Secret-19"), Some("known"));
    assert_eq!(*rejections_left.lock().expect("no panic"), 0);
}

#[test]
#[ignore = "slow"]
fn secrets_follow_the_vault_and_survive_its_failure() {
    let content = VaultContent::new(Mutex::new(json!({"header": "X-Secret:one"})));
    let (vault, upstream) = (hashicorp(&content), Upstream::start(""));
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "kv": "v2",
        "mount": "kv", "auth_method": "approle", "approle_role_id": "r1",
        "approle_secret_id": "s1", "approle_auth_path": null, "ttl": 1});
    let entity = json!({"name": "hcv", "prefix": "my-vault", "config": config});
    node.admin.add("/vaults", entity);

    let reference = "{vault://my-vault/team/gateway/header}";
    let headers = json!({"add": {"headers": [reference]}});
    let plugin = node.add_plugin("request-transformer-advanced", headers);
    assert_eq!(plugin["config"]["add"]["headers"][0], reference);
    assert_eq!(node.proxy.get("/").status, 200);
    assert_eq!(last(&upstream).as_deref(), Some("one"));

    set(&content, json!({"header": "X-Secret:two"}));
    wait_for("the new secret is in effect", || {
        node.proxy.get("/").status == 200 && last(&upstream).as_deref() == Some("two")
    });
    let code = format!("kong.response.set_header('X-Of-Lua', kong.vault.get('{reference}'))");
    let function = node.add_plugin("post-function", json!({"header_filter": [code]}));
    let response = node.proxy.get("/");
    assert_eq!(response.header("X-Of-Lua"), Some("X-Secret:two"));
    let path = format!("/plugins/{}", function["id"].as_str().expect("an ID"));
    node.admin.delete(&path).expect(204);
    let read = node.run(&["vault", "get", "my-vault/team/gateway/header"]);
    assert_eq!(read.stdout, "X-Secret:two\n", "{}", read.stderr);

    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    let wrong = json!({"config": {"add": {"headers": ["{vault://my-vault/team/gateway/x:y}"]}}});
    let rejected = node.admin.patch(&path, wrong);
    assert!(
        rejected.text().contains("subfield x:y not found"),
        "{}",
        rejected.text()
    );

    set(&content, Value::Null);
    wait_for("the vault denies access", || {
        node.log().contains("its last value stays in effect")
    });
    let longer = json!({"config": {"resurrect_ttl": 999_999}});
    node.admin.patch("/vaults/my-vault", longer).expect(200);
    wait_for("the failure is an alert", || {
        assert_eq!(node.proxy.get("/").status, 200);
        node.admin.get("/alerts").expect(200)["data"][0]["rule"] == "vault"
    });
    assert_eq!(last(&upstream).as_deref(), Some("two"));

    // without its secret, the plugin must not let requests through
    let node = node.restart();
    assert_eq!(node.proxy.get("/").status, 503);
    assert!(
        node.log()
            .contains("the vault responds with 403 permission denied")
    );
    wait_for("the alert says that the node has no value", || {
        let alerts = node.admin.get("/alerts").expect(200);
        let alert = &alerts["data"][0];
        alert["message"] == "my-vault doesn't return the secret team/gateway"
            && alert["severity"] == "failing"
    });
    set(&content, json!({"header": "X-Secret:three"}));
    wait_for("the plugin has its secret", || {
        node.proxy.get("/").status == 200
    });
    assert_eq!(last(&upstream).as_deref(), Some("three"));
}

#[test]
fn a_new_wrapping_token_is_unwrapped() {
    // the wrapping token becomes the secret ID, the client token and the secret
    let vault = Upstream::respond(|request| {
        let token = request.header("X-Vault-Token").unwrap_or_default();
        let login = json!({"client_token": json(request)["secret_id"], "lease_duration": 2});
        let data = json!({"secret_id": token, "header": format!("X-Secret:{token}")});
        Response::ok(json!({"auth": login, "data": data}).to_string())
    });
    let (folder, upstream) = (Folder::create(), Upstream::start(""));
    let file = folder.write("token", "one");
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "kv": "v1", "ttl": 1,
        "auth_method": "approle", "approle_role_id": "r1", "approle_secret_id_file": file,
        "approle_response_wrapping": true});
    let entity = json!({"name": "hcv", "prefix": "my-vault", "config": config});
    node.admin.add("/vaults", entity);
    let headers = json!({"add": {"headers": ["{vault://my-vault/gateway/header}"]}});
    node.add_plugin("request-transformer-advanced", headers);
    for token in ["one", "two"] {
        folder.write("token", token);
        wait_for("the token is in use", || {
            node.proxy.get("/").status == 200 && last(&upstream).as_deref() == Some(token)
        });
    }
}

#[test]
fn lua_code_does_not_let_requests_through_without_its_secret() {
    let content = VaultContent::new(Mutex::new(json!({"key": "one"})));
    let (vault, upstream) = (hashicorp(&content), Upstream::start(""));
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "kv": "v2",
        "mount": "kv", "token": "t1"});
    let entity = json!({"name": "hcv", "prefix": "my-vault", "config": config});
    node.admin.add("/vaults", entity);
    let guard = |reference: &str| {
        let code = format!(
            "if kong.request.get_header('x-key') ~= kong.vault.get({reference}) then \
                return kong.response.exit(401) end"
        );
        json!({"access": [code]})
    };
    let whole = guard("'{vault://my-vault/team/gateway/key}'");
    let plugin = node.add_plugin("pre-function", whole);
    let built = guard("'{vault:' .. '//my-vault/team/gateway/key}'");
    node.add_plugin("post-function", built);
    assert_eq!(node.proxy.get("/").status, 401);

    set(&content, Value::Null);
    let node = node.restart();
    assert_eq!(node.proxy.get("/").status, 503);
    let status = node.admin.get("/status").expect(200);
    assert_eq!(status["unusable_plugins"][0]["id"], plugin["id"]);

    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    node.admin.delete(&path).expect(204);
    assert_eq!(node.proxy.get("/").status, 500);
}

#[test]
fn lua_code_fails_without_its_variable_unless_it_asks_for_an_optional_one() {
    let upstream = Upstream::start("");
    let reference = "'{vault://env/unset-gateway-key}'";
    let required = format!(
        "if kong.request.get_header('x-key') ~= kong.vault.get({reference}) then \
            return kong.response.exit(401) end"
    );
    let optional =
        format!("if not pcall(kong.vault.get, {reference}) then kong.response.exit(204) end");

    for (code, status) in [(required, 500), (optional, 204)] {
        let node = Node::with_route_to(&upstream, &[]);
        node.add_plugin("pre-function", json!({"access": [code]}));
        assert_eq!(node.proxy.get("/").status, status, "{code}");
    }
    assert_eq!(upstream.count(), 0);
}

#[test]
fn settings_refer_to_a_vault_that_settings_configure() {
    let secret = json!({"new": "n".repeat(32), "old": "o".repeat(32), "level": "info"});
    let content = VaultContent::new(Mutex::new(secret));
    let vault = hashicorp(&content);
    let port = vault.address.port().to_string();
    let keys = "{vault://hcv/team/gateway/new}, {vault://hcv/team/gateway/old}";
    let settings = [
        ("vault_hcv_port", port.as_str()),
        ("vault_hcv_mount", "kv"),
        ("vault_hcv_kv", "v2"),
        ("vault_hcv_token", "t1"),
        ("encryption_keys", keys),
        ("log_level", "{vault://hcv/team/gateway/level}"),
    ];
    let node = Node::start(&settings);
    let shown = node.admin.get("/").expect(200);
    assert_eq!(shown["configuration"]["log_level"], "info");
    let read = node.run_with(&["vault", "get", "hcv/team/gateway/level"], &settings);
    assert_eq!(read.stdout, "info\n", "{}", read.stderr);
    let error = node.run(&["vault", "get", "foo/bar"]).stderr;
    assert!(error.contains("env, hcv, aws, gcp, azure"), "{error}");
    let reload = node.run_with(&["reload"], &settings);
    assert!(reload.success, "{}", reload.stderr);

    set(&content, Value::Null);
    let error = node.run_with(&["reload"], &settings).stderr;
    assert!(
        error.contains("config option 'encryption_keys'") && error.contains("permission denied"),
        "{error}"
    );
    let asked = vault.requests().len();
    let health = node.run_with(&["health"], &settings);
    assert!(health.success, "{}", health.stderr);
    assert_eq!(vault.requests().len(), asked);
}

#[test]
fn a_certificate_in_a_vault_is_an_alert_if_it_expires_or_is_invalid() {
    let key = KeyPair::generate().expect("a key");
    let mut fields = rcgen::CertificateParams::new(["v.test".to_owned()]).expect("a name");
    fields.not_after = time::OffsetDateTime::now_utc() + Duration::from_secs(300_000);
    let certificate = fields.self_signed(&key).expect("a certificate");
    let secret = json!({"cert": certificate.pem(), "key": key.serialize_pem()});
    let content = VaultContent::new(Mutex::new(secret));
    let vault = hashicorp(&content);
    let node = Node::start(&[]);
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "kv": "v2",
        "mount": "kv", "token": "t1", "ttl": 1});
    let entity = json!({"name": "hcv", "prefix": "tls", "config": config});
    node.admin.add("/vaults", entity);
    let entity = json!({"cert": "{vault://tls/team/gateway/cert}",
        "key": "{vault://tls/team/gateway/key}", "snis": ["v.test"]});
    node.admin.add("/certificates", entity);
    let listed = node.admin.get("/certificates?details=1").expect(200);
    assert_eq!(listed["data"][0]["details"]["names"], json!(["v.test"]));
    wait_for("it is an alert", || {
        let alerts = node.admin.get("/alerts").expect(200);
        alerts["data"][0]["message"] == "the certificate of v.test expires in 3 days"
    });

    let other = KeyPair::generate().expect("a key").serialize_pem();
    set(&content, json!({"cert": certificate.pem(), "key": other}));
    let wait_for_alert = |node: &Node, severity: &str| {
        wait_for("the wrong key is an alert", || {
            let alert = &node.admin.get("/alerts").expect(200)["data"][0];
            alert["message"] == "the certificate of v.test can't be used"
                && alert["severity"] == severity
        });
    };
    wait_for_alert(&node, "warning");
    let status = node.admin.get("/status").expect(200);
    assert_eq!(status["unusable_certificates"][0]["uses_earlier"], true);
    let node = node.restart();
    wait_for_alert(&node, "failing");
    let health = node.run(&["health"]).stdout;
    assert!(health.contains("can't use all certificates"), "{health}");
}

#[test]
#[ignore = "needs openssl"]
fn requests_and_health_checks_use_the_last_valid_client_certificate() {
    let [server, old, new] = ["P-256"; 3].map(certificates::KeyPair::ec);
    let trusted = new.path("cert.pem");
    let options = ["-Verify", "1", "-verify_return_error", "-CAfile", &trusted];
    let server = OpensslServer::start(&server, &options);
    let secret = |cert: &certificates::KeyPair, key: &certificates::KeyPair| {
        let (cert, key) = (cert.text("cert.pem"), key.text("key.pem"));
        json!({"cert": cert, "key": key})
    };
    let content = VaultContent::new(Mutex::new(secret(&old, &old)));
    let vault = hashicorp(&content);
    let node = Node::start(&[]);
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "kv": "v2",
        "mount": "kv", "token": "t1", "ttl": 1});
    let entity = json!({"name": "hcv", "prefix": "tls", "config": config});
    node.admin.add("/vaults", entity);
    let entity = json!({"cert": "{vault://tls/team/gateway/cert}",
        "key": "{vault://tls/team/gateway/key}"});
    let id = node.admin.add("/certificates", entity)["id"].clone();
    let checks = json!({"type": "https", "https_verify_certificate": false,
        "healthy": {"interval": 0.1, "successes": 1},
        "unhealthy": {"interval": 0.1, "tcp_failures": 1, "http_failures": 1}});
    let entity = json!({"name": "pool", "client_certificate": {"id": id},
        "healthchecks": {"active": checks}});
    node.admin.add("/upstreams", entity);
    let target = json!({"target": server.address.to_string()});
    node.admin.add("/upstreams/pool/targets", target);
    let service = json!({"name": "s", "url": "https://pool", "tls_verify": false});
    node.admin.add("/services", service);
    let route = json!({"paths": ["/"]});
    node.admin.add("/services/s/routes", route);
    wait_for("the target is unhealthy", || {
        node.proxy.get("/").status == 503
    });

    set(&content, secret(&new, &new));
    wait_for("the target is healthy", || {
        node.proxy.get("/").status == 200
    });

    set(&content, secret(&old, &new));
    wait_for("the node has the wrong pair", || {
        node.admin.get("/status").expect(200)["unusable_certificates"].is_array()
    });
    assert_eq!(node.proxy.get("/").status, 200);
}

/// The APIs of AWS, Google Cloud and Azure.
fn cloud(request: &Request) -> Response {
    let (path, body) = (&*request.path, request.text());
    let authorization = request.header("Authorization").unwrap_or_default();
    let response = match path {
        "/" if request.header("X-Amz-Target") == Some("secretsmanager.GetSecretValue")
            && authorization.contains("/eu-west-1/secretsmanager/aws4_request")
            && body == r#"{"SecretId":"db","VersionStage":"AWSPREVIOUS"}"# =>
        {
            json!({"Name": "db", "SecretString": r#"{"password":"of aws"}"#})
        }
        "/google-login" if body.contains("assertion=ey") => {
            json!({"access_token": "g", "expires_in": 3599, "token_type": "Bearer"})
        }
        "/v1/projects/p1/secrets/db/versions/latest:access" if authorization == "Bearer g" => {
            json!({"name": "db", "payload": {"data": "b2YgZ29vZ2xl"}})
        }
        "/t1/oauth2/v2.0/token" if body.contains("client_id=c1") && body.contains("s%261") => {
            json!({"access_token": "a", "expires_in": 3599, "token_type": "Bearer"})
        }
        "/secrets/db/?api-version=7.4" if authorization == "Bearer a" => {
            json!({"id": "db", "value": "of azure"})
        }
        _ => return denied(),
    };
    Response::ok(response.to_string())
}

#[test]
fn secrets_of_cloud_providers() {
    let upstream = Upstream::respond(cloud);
    let url = upstream.url();
    let key = KeyPair::generate_for(&PKCS_RSA_SHA256).expect("a key");
    let account = json!({"client_email": "gateway@p1", "private_key": key.serialize_pem(),
        "token_uri": format!("{url}/google-login")});
    let account = account.to_string();
    let folder = tempfile::tempdir().expect("a directory");
    let environment = [
        ("AWS_ACCESS_KEY_ID", "k1"),
        ("AWS_SECRET_ACCESS_KEY", "s1"),
        ("GCP_SERVICE_ACCOUNT", account.as_str()),
        (
            "CLOUDSDK_API_ENDPOINT_OVERRIDES_SECRETMANAGER",
            url.as_str(),
        ),
        ("AZURE_AUTHORITY_HOST", url.as_str()),
        ("AZURE_TENANT_ID", "t1"),
        ("AZURE_CLIENT_ID", "c1"),
        ("AZURE_CLIENT_SECRET", "s&1"),
    ];
    let node = Node::start_in(folder.path().join("prefix"), &[], &environment);
    for (kind, config) in [
        ("aws", json!({"region": "eu-west-1", "endpoint_url": url})),
        ("gcp", json!({"project_id": "p1"})),
        ("azure", json!({"vault_uri": url})),
    ] {
        let vault = json!({"name": kind, "prefix": format!("my-{kind}"), "config": config});
        node.admin.add("/vaults", vault);
    }
    for (reference, expected) in [
        ("{vault://my-aws/db/password#AWSPREVIOUS}", "of aws\n"),
        ("{vault://my-aws/db/password#2}", "of aws\n"),
        ("{vault://my-gcp/db}", "of google\n"),
        ("{vault://my-azure/db}", "of azure\n"),
    ] {
        let read = node.run(&["vault", "get", reference]);
        assert_eq!(read.stdout, expected, "{reference}: {}", read.stderr);
    }
    let missing = node.run(&["vault", "get", "{vault://my-gcp/other}"]);
    assert!(!missing.success);
    assert!(
        missing.stderr.contains("permission denied"),
        "{}",
        missing.stderr
    );
}

#[test]
fn the_env_vault_has_the_configured_prefix() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start_in(
        folder.path().join("prefix"),
        &[("vault_env_prefix", "APP_")],
        &[("APP_HEADER", "X-Secret:one"), ("HEADER", "X-Secret:two")],
    );
    let upstream = Upstream::start("");
    let service = json!({"name": "s", "url": upstream.url()});
    node.admin.add("/services", service);
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    let headers = json!({"add": {"headers": ["{vault://env/header}"]}});
    node.add_plugin("request-transformer-advanced", headers);
    assert_eq!(node.proxy.get("/").status, 200);
    assert_eq!(last(&upstream).as_deref(), Some("one"));
}

#[test]
fn the_hint_for_an_unknown_vault_lists_the_names() {
    let node = Node::start(&[]);
    let vault = json!({"name": "hashicorp", "prefix": "my-vault"});
    let text = node.admin.post("/vaults", vault).text();
    assert!(text.contains("the vaults are env, hcv"), "{text}");
}

#[test]
fn a_wrong_token_is_rejected_if_a_plugin_needs_the_vault() {
    let content = VaultContent::new(Mutex::new(json!({"key": "sesame"})));
    let (vault, node) = (hashicorp(&content), Node::start(&[]));
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "kv": "v2",
        "mount": "kv", "token": "t1"});
    node.admin.add(
        "/vaults",
        json!({"name": "hcv", "prefix": "own", "config": config}),
    );
    node.admin
        .add("/services", json!({"name": "s", "host": "s.test"}));
    let plugin = json!({"name": "session", "config": {"secret": "{vault://own/team/gateway/key}"}});
    node.admin.add("/services/s/plugins", plugin);
    for _ in 0..2 {
        let (asked, typo) = (vault.count(), json!({"config": {"token": "typo"}}));
        node.admin.patch("/vaults/own", typo).expect(400);
        assert!(vault.count() > asked, "the token may be valid by now");
    }
    let hanging = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let moved = json!({"config": {"port": hanging.local_addr().expect("an address").port()}});
    node.admin.patch("/vaults/own", moved).expect(400);
    // the vault isn't asked
    let tried = json!({"config": {"token": "new"}});
    node.admin.patch("/vaults/own?dry_run=1", tried).expect(200);
    for (config, status) in [(json!({"token": "typo"}), 400), (json!({"ttl": 60}), 200)] {
        node.admin
            .patch("/vaults/own", json!({"config": config}))
            .expect(status);
    }
}

/// A configuration with a global plugin that needs a vault.
fn with_global_plugin(vault: &Upstream, prefix: &str, token: &str) -> String {
    let config = json!({"host": "127.0.0.1", "port": vault.address.port(), "kv": "v2",
        "mount": "kv", "token": token});
    let key = format!("{{vault://{prefix}/team/gateway/key}}");
    let document = json!({"_format_version": "3.0",
        "vaults": [{"name": "hcv", "prefix": prefix, "config": config}],
        "plugins": [{"name": "csrf", "config": {"key": key}}]});
    document.to_string()
}

#[test]
fn sync_and_reload_check_the_secrets_of_the_whole_change() {
    let content = VaultContent::new(Mutex::new(json!({"key": "k".repeat(32)})));
    let (vault, moved, folder) = (hashicorp(&content), hashicorp(&content), Folder::create());
    let file = folder.write("kong.json", r#"{"_format_version": "3.0"}"#);
    let declared = Node::start(&[("database", "off"), ("declarative_config", &file)]);
    let synced = Node::start(&[]);
    for (vault, prefix, token) in [
        (&vault, "own", "t1"),
        (&moved, "own", "typo"),
        (&moved, "own", "t1"),
        (&moved, "renamed", "t1"),
    ] {
        folder.write("kong.json", with_global_plugin(vault, prefix, token));
        for done in [
            synced.run(&["config", "sync", &file]),
            declared.run(&["reload"]),
        ] {
            assert_eq!(done.success, token == "t1", "{done:?}");
            assert!(!done.stderr.contains("are in effect"), "{done:?}");
        }
        assert_eq!(
            [&synced, &declared].map(|node| node.proxy.get("/").status),
            [404; 2]
        );
    }
}
