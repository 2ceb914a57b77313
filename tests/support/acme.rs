//! A server for `acme` that verifies challenges through the gateway.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Client, Folder, Node, Request, Response, Upstream, shell, wait_for};

/// A small ACME server (RFC 8555). It doesn't verify signatures.
pub struct AcmeServer {
    pub upstream: Upstream,
    pub state: Arc<AcmeServerState>,
}

pub struct AcmeServerState {
    /// Where to look for challenges, as if the names pointed there.
    gateways: Mutex<Vec<SocketAddr>>,
    /// The account's key, and the name and request of the last order.
    pub account: Mutex<Value>,
    /// Key ID of the external account that the account belongs to.
    pub external: Mutex<Value>,
    name: Mutex<String>,
    orders: AtomicUsize,
    /// The number of accounts that were created.
    pub registrations: AtomicUsize,
    /// Whether the last order has a certificate.
    is_issued: AtomicBool,
    /// For how many of their 90 days certificates are already valid.
    pub age: AtomicUsize,
    /// Whether the next request for renewal information gets a time in the past.
    pub has_revoked: AtomicBool,
    /// Whether orders get 429.
    pub is_limited: AtomicBool,
    pub files: Folder,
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
            registrations: AtomicUsize::new(0),
            is_issued: AtomicBool::new(false),
            age: AtomicUsize::new(0),
            has_revoked: AtomicBool::new(false),
            is_limited: AtomicBool::new(false),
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

    /// Verifies challenges with no other gateway from now on.
    pub fn verify_only_with(&self, node: &Node) {
        let gateways = self.state.gateways.lock();
        *gateways.unwrap_or_else(PoisonError::into_inner) = vec![node.proxy.address];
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
                "newOrder": format!("{url}/order"), "renewalInfo": format!("{url}/info"),
            }),
            path if path.starts_with("/info/")
                && self.has_revoked.swap(false, Ordering::Relaxed) =>
            {
                let [start, end] = ["2020-01-01T00:00:00Z", "2020-01-02T00:00:00Z"];
                json!({"suggestedWindow": {"start": start, "end": end}})
            }
            "/order" if self.is_limited.load(Ordering::Relaxed) => {
                let problem = json!({"type": "urn:ietf:params:acme:error:rateLimited"});
                let response = Response::ok(problem.to_string()).with("Retry-After", "3600");
                return Response {
                    status: 429,
                    ..response
                };
            }
            "/nonce" => return Response::ok(""),
            "/account" => {
                self.registrations.fetch_add(1, Ordering::Relaxed);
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
             x509_extensions=e\n[e]\nauthorityKeyIdentifier=keyid\n\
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
