//! Certificates of upstreams, certificates for clients, and certificates that are rejected.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use serde_json::json;
use support::{Client, Folder, Node, Process, free_ports, output, shell, wait_for};

/// A private key with an X.509 version 1 certificate, the default of `openssl x509 -req` in OpenSSL
/// 3.0.
pub struct KeyPair {
    folder: tempfile::TempDir,
}

impl KeyPair {
    /// Takes arguments for `openssl genpkey` and `openssl x509 -req`.
    fn new(key: &[&str], sign: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let pair = Self { folder };
        pair.openssl(&[&["genpkey", "-out", "key.pem"], key].concat());
        pair.openssl(&[
            "req",
            "-new",
            "-key",
            "key.pem",
            "-subj",
            "/CN=a.test",
            "-out",
            "request.pem",
        ]);
        pair.openssl(
            &[
                &[
                    "x509",
                    "-req",
                    "-in",
                    "request.pem",
                    "-signkey",
                    "key.pem",
                    "-out",
                    "cert.pem",
                ],
                sign,
            ]
            .concat(),
        );
        pair
    }

    fn rsa(bits: &str) -> Self {
        Self::new(
            &[
                "-algorithm",
                "RSA",
                "-pkeyopt",
                &format!("rsa_keygen_bits:{bits}"),
            ],
            &[],
        )
    }

    pub fn ec(curve: &str) -> Self {
        Self::new(
            &[
                "-algorithm",
                "EC",
                "-pkeyopt",
                &format!("ec_paramgen_curve:{curve}"),
            ],
            &[],
        )
    }

    fn openssl(&self, arguments: &[&str]) {
        let mut command = Command::new("openssl");
        command.args(arguments).current_dir(self.folder.path());
        let done = output(&mut command);
        assert!(done.success, "openssl {arguments:?}: {}", done.stderr);
    }

    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    pub fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect("a file")
    }
}

/// `openssl s_server`, which responds to all requests with 200. It accepts keys and signatures that
/// are too weak for other servers.
pub struct OpensslServer {
    pub address: SocketAddr,
    _process: Process,
}

impl OpensslServer {
    pub fn start(pair: &KeyPair, options: &[&str]) -> Self {
        let [address] = free_ports();
        let process = Command::new("openssl")
            .args([
                "s_server",
                "-www",
                "-quiet",
                "-accept",
                &address.to_string(),
            ])
            .args(["-cert", "cert.pem", "-key", "key.pem"])
            .args(options)
            .current_dir(pair.folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("openssl runs");
        wait_for("the upstream listens", || Client::to(address).accepts());
        Self {
            address,
            _process: Process(process),
        }
    }
}

/// Adds a service for this upstream with more fields. Returns the status of its response.
fn status(node: &Node, name: &str, upstream: &OpensslServer, terms: serde_json::Value) -> u16 {
    let url = format!("https://{}/", upstream.address);
    let mut service = json!({"name": name, "url": url, "retries": 0});
    for (field, value) in terms.as_object().expect("fields") {
        service[field] = value.clone();
    }
    node.admin.add("/services", service);
    let route = json!({"paths": [format!("/{name}")]});
    let routes = format!("/services/{name}/routes");
    node.admin.add(&routes, route);
    node.proxy.get(&format!("/{name}")).status
}

#[test]
#[ignore = "needs openssl"]
fn unverified_upstreams_can_have_any_certificate() {
    let node = Node::start(&[]);
    let tls12 = ["-tls1_2", "-cipher", "DEFAULT@SECLEVEL=0"];
    let cases = [
        ("version-1", KeyPair::rsa("2048"), &[][..]),
        ("version-1-tls12", KeyPair::rsa("2048"), &["-tls1_2"]),
        ("p256", KeyPair::ec("P-256"), &[]),
        ("p521", KeyPair::ec("P-521"), &[]),
        (
            "ed25519",
            KeyPair::new(&["-algorithm", "ED25519"], &[]),
            &[],
        ),
        (
            "rsa-1024",
            KeyPair::rsa("1024"),
            &["-cipher", "DEFAULT@SECLEVEL=0"],
        ),
        ("rsa-1024-tls12", KeyPair::rsa("1024"), &tls12),
        (
            "sha1",
            KeyPair::new(&["-algorithm", "RSA"], &["-sha1"]),
            &[
                "-tls1_2",
                "-cipher",
                "DEFAULT@SECLEVEL=0",
                "-sigalgs",
                "RSA+SHA1",
            ],
        ),
    ];
    for (name, pair, options) in &cases {
        let upstream = OpensslServer::start(pair, options);
        assert_eq!(
            status(&node, name, &upstream, json!({"tls_verify": false})),
            200,
            "{name}: {}",
            node.log()
        );
        assert_eq!(
            status(&node, &format!("{name}-verified"), &upstream, json!({})),
            502,
            "{name}"
        );
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_log_explains_why_tls_to_an_upstream_fails() {
    let pair = KeyPair::rsa("2048");
    let node = Node::start(&[]);
    let upstream = OpensslServer::start(&pair, &[]);
    assert_eq!(
        status(&node, "unknown", &upstream, json!({"tls_verify": true})),
        502
    );
    let strict = OpensslServer::start(&pair, &["-Verify", "1"]);
    assert_eq!(
        status(&node, "strict", &strict, json!({"tls_verify": false})),
        502
    );
    for (service, sentence) in [
        ("unknown", "'tls_verify' of the service"),
        ("strict", "set 'client_certificate' of the service"),
    ] {
        let service = format!("service=\"{service}\"");
        wait_for("the log explains the error", || {
            node.log()
                .lines()
                .any(|line| line.contains(&service) && line.contains(sentence))
        });
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_self_signed_certificate_of_an_upstream_can_be_trusted() {
    let pair = KeyPair::rsa("2048");
    let args = [
        "req",
        "-x509",
        "-key",
        "key.pem",
        "-subj",
        "/CN=localhost",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-out",
        "cert.pem",
    ];
    pair.openssl(&args);
    let upstream = OpensslServer::start(&pair, &[]);
    let node = Node::start(&[]);
    let authority = node
        .admin
        .add("/ca_certificates", json!({"cert": pair.text("cert.pem")}));
    let terms = json!({"tls_verify": true, "ca_certificates": [authority["id"]]});
    assert_eq!(
        status(&node, "trusted", &upstream, terms.clone()),
        200,
        "{}",
        node.log()
    );

    // the same certificate for another name
    pair.openssl(&[
        "req",
        "-x509",
        "-key",
        "key.pem",
        "-subj",
        "/CN=localhost",
        "-addext",
        "subjectAltName=DNS:b.test",
        "-out",
        "cert.pem",
    ]);
    let authority = node
        .admin
        .add("/ca_certificates", json!({"cert": pair.text("cert.pem")}));
    let upstream = OpensslServer::start(&pair, &[]);
    let terms = json!({"tls_verify": true, "ca_certificates": [authority["id"]]});
    assert_eq!(status(&node, "other", &upstream, terms), 502);
}

#[test]
#[ignore = "needs openssl"]
fn x509_version_1_certificates_work_for_clients_and_upstreams() {
    let (own, configured) = (KeyPair::rsa("2048"), KeyPair::ec("P-384"));
    let (cert, key) = (own.path("cert.pem"), own.path("key.pem"));
    let node = Node::start(&[("ssl_cert", &cert), ("ssl_cert_key", &key)]);
    let body = json!({"cert": configured.text("cert.pem"), "key": configured.text("key.pem"),
        "snis": ["configured.test"]});
    let certificate = node.admin.add("/certificates", body);
    for (name, pair) in [("own.test", &own), ("configured.test", &configured)] {
        let script = format!(
            "openssl s_client -connect {} -servername {name} < /dev/null 2> /dev/null | openssl \
                x509",
            node.tls
        );
        let shown = shell(&script);
        assert_eq!(shown.stdout, pair.text("cert.pem"), "{name}");
    }

    let upstream = OpensslServer::start(&own, &["-Verify", "1"]);
    let shown = json!({"client_certificate": {"id": certificate["id"]}, "tls_verify": false});
    assert_eq!(
        status(&node, "shown", &upstream, shown),
        200,
        "{}",
        node.log()
    );
}

#[test]
#[ignore = "needs openssl"]
fn unusable_certificates_are_rejected_by_the_admin_api() {
    let node = Node::start(&[]);
    let (good, other) = (KeyPair::rsa("2048"), KeyPair::rsa("2048"));
    good.openssl(&[
        "pkey",
        "-in",
        "key.pem",
        "-aes256",
        "-passout",
        "pass:secret",
        "-out",
        "encrypted.pem",
    ]);
    good.openssl(&[
        "rsa",
        "-in",
        "key.pem",
        "-aes256",
        "-passout",
        "pass:secret",
        "-traditional",
        "-out",
        "old-encrypted.pem",
    ]);
    let (cert, chain) = (
        good.text("cert.pem"),
        other.text("cert.pem") + &good.text("cert.pem"),
    );
    let weak = KeyPair::rsa("1024");
    let unsupported = KeyPair::new(&["-algorithm", "ED448"], &[]);
    for (cert, key, why) in [
        (&cert, other.text("key.pem"), "does not match key"),
        (&chain, good.text("key.pem"), "does not match key"),
        (&cert, good.text("encrypted.pem"), "the key is encrypted"),
        (
            &cert,
            good.text("old-encrypted.pem"),
            "the key is encrypted",
        ),
        (
            &weak.text("cert.pem"),
            weak.text("key.pem"),
            "RSA with 2048 to 8192 bits",
        ),
        (
            &unsupported.text("cert.pem"),
            unsupported.text("key.pem"),
            "unsupported type or size of key",
        ),
    ] {
        let response = node
            .admin
            .post("/certificates", json!({"cert": cert, "key": key}));
        assert_eq!(response.status, 400, "{}", response.text());
        assert!(response.text().contains(why), "{}", response.text());
    }
    // all formats in which OpenSSL writes keys are accepted
    good.openssl(&["rsa", "-in", "key.pem", "-traditional", "-out", "pkcs1.pem"]);
    let ec = KeyPair::ec("P-521");
    ec.openssl(&["ec", "-in", "key.pem", "-out", "sec1.pem"]);
    for (pair, key) in [
        (&good, "key.pem"),
        (&good, "pkcs1.pem"),
        (&ec, "key.pem"),
        (&ec, "sec1.pem"),
    ] {
        node.admin.add(
            "/certificates",
            json!({"cert": pair.text("cert.pem"), "key": pair.text(key)}),
        );
    }
}

#[test]
fn certificates_are_filtered_by_their_snis() {
    let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("valid");
    let node = Node::start(&[]);
    let [used, unused] = [json!(["a.test"]), json!([])].map(|snis| {
        let key = made.signing_key.serialize_pem();
        node.admin.add(
            "/certificates",
            json!({"cert": made.cert.pem(), "key": key, "snis": snis}),
        )
    });
    for (filter, expected) in [("=a.test", &used), ("!=null", &used), ("=null", &unused)] {
        let found = node.admin.get(&format!("/certificates?where=snis{filter}"));
        assert_eq!(found.expect(200)["data"], json!([expected]), "{filter}");
    }
}

#[test]
fn a_certificate_for_another_name_is_an_alert() {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut fields = rcgen::CertificateParams::new(["*.shop.test".to_owned()]).expect("a name");
    fields.not_after = time::OffsetDateTime::now_utc() + time::Duration::days(3);
    let certificate = fields.self_signed(&key).expect("a certificate");
    let node = Node::start(&[]);
    let body = json!({"cert": certificate.pem(), "key": key.serialize_pem(),
        "snis": ["*", "*.shop.test", "www.shop.test", "shop.test"]});
    node.admin.add("/certificates", body);
    let alerts = || node.admin.get("/alerts").expect(200)["data"].clone();
    wait_for("the alert", || {
        alerts()[0]["message"] == "the certificate of shop.test is not valid for that name"
    });
    node.admin.delete("/snis/shop.test").expect(204);
    wait_for("the less urgent alert", || {
        alerts().to_string().contains("expires in 2 days")
    });
    let id = &node.admin.get("/snis/www.shop.test").expect(200)["certificate"];
    node.admin
        .add("/snis", json!({"name": "*.other.test", "certificate": id}));
    wait_for("the wildcard's alert", || {
        alerts().to_string().contains("*.other.test is not valid")
    });
}

#[test]
fn an_invalid_certificate_in_the_settings_is_an_alert() {
    let folder = Folder::create();
    let valid_between = |from, until| {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut fields = rcgen::CertificateParams::default();
        fields.not_before = rcgen::date_time_ymd(from, 1, 1);
        fields.not_after = rcgen::date_time_ymd(until, 1, 1);
        let certificate = fields.self_signed(&key).expect("a certificate");
        [
            folder.write("cert.pem", certificate.pem()),
            folder.write("key.pem", key.serialize_pem()),
        ]
    };
    let [certificate, key] = valid_between(2000, 2001);
    let node = Node::start(&[
        ("ssl_cert", &certificate),
        ("ssl_cert_key", &key),
        ("admin_ssl_cert", &certificate),
        ("admin_ssl_cert_key", &key),
    ]);
    let alerts = || node.admin.get("/alerts").expect(200).to_string();
    assert!(alerts().contains("; also renew "), "{}", alerts());
    // the node doesn't use the new file yet
    valid_between(2200, 2201);
    assert!(
        alerts().contains("has expired") && alerts().contains("ssl_cert"),
        "{}",
        alerts()
    );
    node.reload();
    wait_for("the new alert", || {
        alerts().contains("is not valid until 2200")
    });
}

#[test]
fn an_expired_authority_does_not_prevent_a_restore() {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(2000, 1, 1);
    let key = rcgen::KeyPair::generate().expect("a key");
    let id = "00000000-0000-4000-8000-000000000001";
    let authority = json!({"id": id, "cert": params.self_signed(&key).expect("signed").pem()});
    let node = Node::start(&[]);
    node.admin
        .post("/ca_certificates", authority.clone())
        .expect(400);
    let file = format!("{}/kong.json", node.prefix_text());
    let document = json!({"_format_version": "3.0", "ca_certificates": [authority]});
    std::fs::write(&file, document.to_string()).expect("written");
    let path = format!("/ca_certificates/{id}");
    for command in [
        &["config", "sync", &file][..],
        &["undo", "--force"],
        &["config", "db_import", &file],
    ] {
        let done = node.run(command);
        assert!(done.success, "{command:?}: {}", done.stderr);
        assert!(
            command[0] == "undo" || done.stderr.contains("has expired"),
            "{done:?}"
        );
        node.admin.get(&path).expect(200);
        node.admin.delete(&path).expect(204);
    }
}
