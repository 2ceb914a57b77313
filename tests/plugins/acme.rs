//! `acme` with an ACME server that verifies challenges through the gateway.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::support::redis::RedisServer;
use crate::support::{Client, Folder, Node, Request, Response, Upstream, shell, wait_for};

/// A small ACME server (RFC 8555). It doesn't verify signatures.
pub struct AcmeServer {
    upstream: Upstream,
    state: Arc<AcmeServerState>,
}

struct AcmeServerState {
    /// Where to look for challenges, as if the names pointed there.
    gateways: Mutex<Vec<SocketAddr>>,
    /// The account's key, and the name and request of the last order.
    account: Mutex<Value>,
    /// Key ID of the external account that the account belongs to.
    external: Mutex<Value>,
    name: Mutex<String>,
    orders: AtomicUsize,
    /// Whether the last order has a certificate.
    is_issued: AtomicBool,
    /// For how many of their 90 days certificates are already valid.
    age: AtomicUsize,
    files: Folder,
}

fn decode(text: &Value) -> Value {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.as_str().unwrap_or_default());
    serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
}

impl AcmeServer {
    pub fn start() -> Self {
        let files = Folder::create();
        let script = format!(
            "cd {} && openssl req -x509 -newkey rsa:2048 -nodes -subj '/CN=ACME CA' \
             -keyout ca.key -out ca.crt",
            files.as_ref().display()
        );
        assert!(shell(&script).success);
        let state = Arc::new(AcmeServerState {
            gateways: Mutex::default(),
            account: Mutex::default(),
            external: Mutex::default(),
            name: Mutex::default(),
            orders: AtomicUsize::new(0),
            is_issued: AtomicBool::new(false),
            age: AtomicUsize::new(0),
            files,
        });
        let shared = Arc::clone(&state);
        let upstream = Upstream::respond(move |request| {
            let url = format!("http://{}", request.header("Host").unwrap_or_default());
            let response = shared.respond(request, &url);
            response.with("Replay-Nonce", "nonce")
        });
        Self { upstream, state }
    }

    /// Verifies challenges with this gateway from now on.
    pub fn verify_with(&self, node: &Node) {
        let gateways = self.state.gateways.lock();
        gateways
            .unwrap_or_else(PoisonError::into_inner)
            .push(node.proxy.address);
    }

    pub fn orders(&self) -> usize {
        self.state.orders.load(Ordering::Relaxed)
    }

    /// The configuration of a plugin that uses this server.
    pub fn config(&self) -> Value {
        json!({
            "account_email": "a@b.test", "api_uri": format!("{}/directory", self.upstream.url()),
            "tos_accepted": true, "domains": ["a.test"], "cert_type": "ecc",
        })
    }
}

impl AcmeServerState {
    fn respond(&self, request: &Request, url: &str) -> Response {
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let (header, payload) = (decode(&body["protected"]), decode(&body["payload"]));
        let mut name = self.name.lock().unwrap_or_else(PoisonError::into_inner);
        let order = json!({
            "status": "ready", "identifiers": [{"type": "dns", "value": *name}],
            "authorizations": [format!("{url}/authorization")],
            "finalize": format!("{url}/finalize"), "certificate": format!("{url}/certificate"),
        });
        let json = match request.path.as_str() {
            "/directory" | "/own" => json!({
                "newNonce": format!("{url}/nonce"), "newAccount": format!("{url}/account"),
                "newOrder": format!("{url}/order"),
            }),
            "/nonce" => return Response::ok(""),
            "/account" => {
                assert_eq!(payload["termsOfServiceAgreed"], true);
                *self.account.lock().unwrap_or_else(PoisonError::into_inner) =
                    header["jwk"].clone();
                let binding = decode(&payload["externalAccountBinding"]["protected"]);
                let mut external = self.external.lock().unwrap_or_else(PoisonError::into_inner);
                *external = binding["kid"].clone();
                let response = Response::ok(json!({"status": "valid"}).to_string());
                return response.with("Location", &format!("{url}/account/1"));
            }
            "/order" if self.account.lock().is_ok_and(|account| account.is_null()) => {
                let problem = json!({"type": "urn:ietf:params:acme:error:accountDoesNotExist"});
                return Response {
                    status: 400,
                    ..Response::ok(problem.to_string())
                };
            }
            "/order" => {
                self.orders.fetch_add(1, Ordering::Relaxed);
                self.is_issued.store(false, Ordering::Relaxed);
                *name = payload["identifiers"][0]["value"]
                    .as_str()
                    .expect("a name")
                    .to_owned();
                let mut order = order;
                order["status"] = "pending".into();
                let response = Response::ok(order.to_string());
                return response.with("Location", &format!("{url}/order/1"));
            }
            "/authorization" => json!({
                "status": "pending", "identifier": {"type": "dns", "value": *name},
                "challenges": [challenge(url)],
            }),
            "/challenge" => challenge(url),
            "/order/1" if self.is_issued.load(Ordering::Relaxed) => {
                let mut order = order;
                order["status"] = "valid".into();
                order
            }
            "/order/1" if self.verify(&name) => order,
            "/order/1" => {
                let mut order = order;
                order["status"] = "invalid".into();
                order
            }
            "/finalize" => {
                let request = payload["csr"].as_str().expect("a request");
                let request = BASE64_URL_SAFE_NO_PAD.decode(request).expect("a request");
                self.files.write("request.der", request);
                self.is_issued.store(true, Ordering::Relaxed);
                let mut order = order;
                order["status"] = "valid".into();
                order
            }
            "/certificate" => return Response::ok(self.issue()),
            _ => {
                return Response {
                    status: 404,
                    ..Response::ok("")
                };
            }
        };
        Response::ok(json.to_string())
    }

    /// Whether all gateways have the response to the challenge.
    fn verify(&self, name: &str) -> bool {
        let account = self.account.lock().unwrap_or_else(PoisonError::into_inner);
        let key = format!(
            r#"{{"crv":"P-256","kty":"EC","x":{},"y":{}}}"#,
            account["x"], account["y"]
        );
        let thumbprint = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(key));
        let gateways = self.gateways.lock().unwrap_or_else(PoisonError::into_inner);
        gateways.iter().all(|gateway| {
            let path = "/.well-known/acme-challenge/token-1";
            let response = Client::to(*gateway).send("GET", path, &[("Host", name)], "");
            response.text() == format!("token-1.{thumbprint}")
        })
    }

    fn issue(&self) -> String {
        let script = format!(
            "cd {} && printf '[ca]\ndefault_ca=c\n[c]\ndatabase=index\nnew_certs_dir=.\n\
             default_md=sha256\npolicy=p\ncopy_extensions=copy\nserial=serial\nunique_subject=no\n\
             [p]\ncommonName=supplied\n' > ca.cnf && touch index && \
             start=$(date -u -d '-{} days' +%s) && \
             openssl ca -batch -notext -config ca.cnf -cert ca.crt -keyfile ca.key -rand_serial \
             -inform DER -in request.der -startdate $(date -u -d @$start +%Y%m%d%H%M%SZ) \
             -enddate $(date -u -d @$((start + 90 * 86400)) +%Y%m%d%H%M%SZ)",
            self.files.as_ref().display(),
            self.age.load(Ordering::Relaxed)
        );
        let issued = shell(&script);
        assert!(issued.success, "{}", issued.stderr);
        issued.stdout
    }
}

fn challenge(url: &str) -> Value {
    json!({"type": "http-01", "url": format!("{url}/challenge"), "token": "token-1",
        "status": "pending"})
}

/// Issuer and serial number of the certificate for this name.
pub fn certificate(node: &Node, name: &str) -> String {
    let script = format!(
        "openssl s_client -connect {} -servername {name} < /dev/null 2> /dev/null \
         | openssl x509 -noout -issuer -serial",
        node.tls
    );
    shell(&script).stdout
}

pub fn wait_for_certificate(node: &Node) {
    wait_for("a.test has a certificate of the ACME server", || {
        certificate(node, "a.test").contains("ACME CA")
    });
}

#[test]
fn certificates_are_ordered_stored_and_renewed() {
    let server = AcmeServer::start();
    let node = Node::start(&[]);
    server.verify_with(&node);
    assert_eq!(
        node.admin.post("/acme", json!({"host": "a.test"})).status,
        404
    );
    server.state.age.store(89, Ordering::Relaxed);
    let mut config = server.config();
    config["api_uri"] = format!("{}/own", server.upstream.url()).into();
    let plugin = node.add_plugin("acme", config);
    wait_for_certificate(&node);
    assert!(!certificate(&node, "b.test").contains("ACME CA"));
    let stored = node.admin.get("/certificates").expect(200);
    assert_eq!(stored["data"][0]["tags"], json!(["managed-by-acme"]));
    assert_eq!(stored["data"][0]["snis"], json!(["a.test"]));
    let shown = node.admin.get("/acme/certificates").expect(200);
    assert_eq!(shown["data"][0]["issuer_cn"], "ACME CA");
    assert_eq!(shown["data"][0]["pubkey_type"], "id-ecPublicKey");
    let invalid = node.admin.get("/acme/certificates?invalid_only=true");
    assert_eq!(invalid.expect(200)["data"], json!([]));
    let one = node.admin.get("/acme/certificates/a.test").expect(200);
    assert_eq!(one["data"], shown["data"][0]);
    assert_eq!(node.admin.get("/acme/certificates/b.test").status, 404);

    // it expires in a day, so it is renewed
    let before = certificate(&node, "a.test");
    server.state.age.store(0, Ordering::Relaxed);
    let renewing = node.admin.patch("/acme", json!({})).expect(202);
    assert_eq!(renewing["message"], "Renewal process started successfully");
    wait_for("the certificate is renewed", || {
        certificate(&node, "a.test") != before
    });
    let orders = server.orders();
    // the renewal may not be over yet
    wait_for("the certificate is replaced", || {
        let replaced = node.admin.post("/acme", json!({"host": "a.test"}));
        replaced.status == 201 && replaced.text().contains("is created")
    });
    assert_eq!(server.orders(), orders + 1);

    let id = plugin["id"].as_str().expect("an ID");
    node.admin.delete(&format!("/plugins/{id}"));
    assert!(certificate(&node, "a.test").contains("ACME CA"));
}

#[test]
fn after_a_failure_the_plugin_waits() {
    let server = AcmeServer::start();
    let (node, other) = (Node::start(&[]), Node::start(&[]));
    server.verify_with(&other);
    node.add_plugin("acme", server.config());
    for (host, status, text) in [
        (json!("a.test"), 500, "could not verify"),
        (json!("a.test"), 500, "fail_backoff_minutes"),
        (json!("a.test:80"), 400, "port is not allowed in host"),
        (json!(null), 400, "host must be provided"),
    ] {
        let response = node
            .admin
            .post("/acme", json!({"host": host}))
            .expect(status);
        let message = response["message"].as_str().expect("a message");
        assert!(message.contains(text), "{message}");
    }
    assert_eq!(server.orders(), 1);
}

#[test]
fn an_account_that_the_server_has_lost_is_replaced() {
    let (server, node) = (AcmeServer::start(), Node::start(&[]));
    server.verify_with(&node);
    node.add_plugin("acme", server.config());
    // the last order only succeeds if the new account was stored
    for is_lost in [false, true, false] {
        if is_lost {
            let account = server.state.account.lock();
            *account.unwrap_or_else(PoisonError::into_inner) = Value::Null;
        }
        let ordered = node.admin.post("/acme", json!({"host": "a.test"}));
        ordered.expect(201);
    }
}

/// The document of nodes without a database.
fn document(config: &Value) -> String {
    json!({"_format_version": "3.0", "plugins": [{"name": "acme", "config": config}]}).to_string()
}

#[test]
fn nodes_without_a_database_share_certificates_in_redis() {
    let (server, redis) = (AcmeServer::start(), RedisServer::start());
    let mut config = server.config();
    config["storage"] = "redis".into();
    config["api_uri"] = server.upstream.url().into();
    config["storage_config"] = json!({"redis": {"host": "127.0.0.1", "port": redis.port}});
    let files = Folder::create();
    let file = files.write("kong.json", document(&config));
    let settings = [("database", "off"), ("declarative_config", &*file)];
    let nodes = [Node::start(&settings), Node::start(&settings)];
    nodes.iter().for_each(|node| server.verify_with(node));
    nodes.iter().for_each(wait_for_certificate);
    assert_eq!(
        certificate(&nodes[0], "a.test"),
        certificate(&nodes[1], "a.test")
    );
    assert_eq!(server.orders(), 1);

    redis.run::<()>("FLUSHALL", "SYNC");
    nodes[0].admin.patch("/acme", json!({})).expect(202);
    wait_for("the lost certificate is replaced", || server.orders() > 1);
}

#[test]
fn accounts_keys_and_renewals_as_configured() {
    let (server, redis) = (AcmeServer::start(), RedisServer::start());
    let node = Node::start(&[]);
    server.verify_with(&node);
    let mut config = server.config();
    for (name, value) in [
        ("eab_kid", json!("id-1")),
        ("eab_hmac_key", json!("c2VjcmV0")),
        ("cert_type", json!("rsa")),
        ("rsa_key_size", json!(2048)),
        // longer than certificates are valid
        ("renew_threshold_days", json!(100)),
        ("storage", json!("redis")),
    ] {
        config[name] = value;
    }
    config["storage_config"] = json!({"redis": {"host": "127.0.0.1", "port": redis.port,
        "extra_options": {"namespace": "own:"}}});
    node.add_plugin("acme", config);
    for orders in 1..3 {
        let ordered = node.admin.post("/acme", json!({"host": "a.test"}));
        ordered.expect(201);
        assert_eq!(server.orders(), orders);
    }
    let external = server.state.external.lock();
    assert_eq!(*external.unwrap_or_else(PoisonError::into_inner), "id-1");
    let request = server.state.files.path("request.der");
    let script = format!("openssl req -inform DER -noout -text -in {request}");
    assert!(shell(&script).stdout.contains("(2048 bit)"));
    let keys = redis.keys();
    assert!(!keys.is_empty() && keys.iter().all(|key| key.starts_with("own:")));
}
