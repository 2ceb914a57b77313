//! `mtls-auth` and `header-cert-auth` with clients that connect over TLS, and with servers that
//! know which certificates are revoked.

use std::fs::File;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    CrlDistributionPoint, CustomExtension, DnType, IsCa, KeyIdMethod, KeyPair, RevokedCertParams,
    SerialNumber,
};
use serde_json::{Value, json};
use support::{Folder, Node, Process, Response, Upstream, curl, free_ports, shell, wait_for};
use time::macros::datetime;
use time::{Duration, OffsetDateTime};

/// An authority that issues certificates for clients.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    files: Folder,
}

impl Authority {
    fn new() -> Self {
        Self::issued_by(None)
    }

    /// An authority whose certificate is issued by another one.
    fn issued_by(parent: Option<&Self>) -> Self {
        Self::with(parent, CertificateParams::default())
    }

    fn with(parent: Option<&Self>, mut params: CertificateParams) -> Self {
        let name = if parent.is_some() {
            "Issuer"
        } else {
            "Test CA"
        };
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let files = Folder::create();
        files.write("ca.key", key.serialize_pem());
        let issuer = match parent {
            None => CertifiedIssuer::self_signed(params, key),
            Some(parent) => CertifiedIssuer::signed_by(params, key, &parent.issuer),
        };
        let issuer = issuer.expect("a certificate");
        files.write("ca.crt", issuer.pem());
        Self { issuer, files }
    }

    /// Issues a certificate with this name. Returns curl's arguments to send it.
    fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> [String; 4] {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let cert = self.files.write(&format!("{name}.crt"), certificate.pem());
        let key = self
            .files
            .write(&format!("{name}.key"), key.serialize_pem());
        ["--cert".to_owned(), cert, "--key".to_owned(), key]
    }

    /// A revocation list with the serial number 2.
    fn revocation_list(&self) -> String {
        let list = CertificateRevocationListParams {
            this_update: datetime!(2025-01-01 0:00 UTC),
            next_update: datetime!(2100-01-01 0:00 UTC),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from(2),
                revocation_time: datetime!(2025-01-01 0:00 UTC),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).expect("a list");
        list.pem().expect("a text")
    }

    /// Adds `mtls-auth` or, with the name of a header, `header-cert-auth` to everything below
    /// `path`. The plugin trusts this authority.
    fn protect(&self, node: &Node, path: &str, config: Value) -> Value {
        let authority = node.admin.get("/ca_certificates").expect(200);
        let authority = match authority["data"].as_array().and_then(|list| list.first()) {
            Some(known) => known.clone(),
            None => node
                .admin
                .add("/ca_certificates", json!({"cert": self.issuer.pem()})),
        };
        let mut config = config;
        config["ca_certificates"] = json!([authority["id"]]);
        let name = match config.get("certificate_header_name") {
            Some(_) => "header-cert-auth",
            None => "mtls-auth",
        };
        let plugin = json!({"name": name, "config": config});
        node.admin.add(&format!("{path}/plugins"), plugin)
    }
}

/// The status and body of a response from the TLS listener, to a client that connects to `name`.
fn get(node: &Node, name: &str, arguments: &[&str]) -> String {
    let port = node.tls.port();
    let (url, address) = (
        format!("https://{name}:{port}/"),
        format!("{name}:{port}:127.0.0.1"),
    );
    let fixed = ["--resolve", &address, &url, "-w", " %{http_code}"];
    curl(&[&fixed, arguments].concat()).stdout
}

fn texts(arguments: &[String; 4]) -> [&str; 4] {
    arguments.each_ref().map(String::as_str)
}

#[test]
#[ignore = "needs curl"]
fn clients_are_authenticated_by_their_certificates() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let (authority, other) = (Authority::new(), Authority::new());
    node.admin.add("/consumers", json!({"username": "anna"}));
    authority.protect(&node, "/services/s", json!({}));
    let (anna, forged) = (authority.issue("anna", |_| ()), other.issue("anna", |_| ()));
    for version in ["--http1.1", "--http2"] {
        let response = get(&node, "a.test", &[&texts(&anna)[..], &[version]].concat());
        assert_eq!(response, "hello 200", "{}", node.log());
        let request = upstream.requests().pop().expect("a request");
        assert_eq!(request.header("X-Consumer-Username"), Some("anna"));
        let response = get(&node, "a.test", &[&texts(&forged)[..], &[version]].concat());
        assert!(
            response.contains("TLS certificate failed verification"),
            "{response}"
        );
        let response = get(&node, "a.test", &[version]);
        assert!(
            response.contains("No required TLS certificate was sent"),
            "{response}"
        );
    }
    assert_eq!(node.proxy.get("/").status, 401);
    assert_eq!(upstream.count(), 2);
}

/// What `openssl` shows about the handshake of a client that connects to this name.
fn handshake(node: &Node, name: &str) -> String {
    let script = format!(
        "openssl s_client -connect {} -servername {name} < /dev/null 2> /dev/null",
        node.tls
    );
    shell(&script).stdout
}

#[test]
#[ignore = "needs curl, openssl"]
fn only_clients_of_protected_server_names_are_asked() {
    const ASKED: &str = "Requested Signature Algorithms";
    const NAMES: &str = "Acceptable client certificate CA names";
    let upstream = Upstream::start("hello");
    let node = Node::start(&[]);
    let service = json!({"name": "s", "url": upstream.url()});
    node.admin.add("/services", service);
    for name in ["a", "b"] {
        let host = format!("{name}.test");
        let route = json!({"name": name, "hosts": [host], "snis": [host], "protocols": ["https"]});
        node.admin.add("/services/s/routes", route);
    }
    let authority = Authority::new();
    authority.protect(
        &node,
        "/routes/a",
        json!({"send_ca_dn": true, "skip_consumer_lookup": true}),
    );
    let shown = handshake(&node, "a.test");
    assert!(shown.contains(ASKED) && shown.contains(NAMES), "{shown}");
    assert!(shown.contains("CN=Test CA"), "{shown}");
    assert!(!handshake(&node, "b.test").contains(ASKED));

    // a connection to one name can't be used for the other
    let anna = authority.issue("anna", |_| ());
    assert_eq!(get(&node, "b.test", &texts(&anna)), "hello 200");
    assert_eq!(get(&node, "a.test", &texts(&anna)), "hello 200");
    assert!(get(&node, "a.test", &["--http2"]).ends_with(" 401"));
    for host in [["-H", "Host: a.test"], ["-H", "Host: A.test."]] {
        let arguments = [&["--http2"], &texts(&anna)[..], &host].concat();
        assert!(get(&node, "b.test", &arguments).ends_with(" 404"));
    }
    assert_eq!(upstream.count(), 2);

    authority.protect(&node, "/services/s", json!({}));
    let shown = handshake(&node, "b.test");
    assert!(
        shown.contains(ASKED) && !shown.contains("Test CA"),
        "{shown}"
    );
}

/// Adds the URL of an OCSP server: authorityInfoAccess (RFC 5280, section 4.2.2.1).
fn add_ocsp_server(params: &mut CertificateParams, url: &str) {
    let url = [&[0x86, url.len() as u8], url.as_bytes()].concat();
    let ocsp = [&[6, 8, 0x2b, 6, 1, 5, 5, 7, 48, 1][..], &url].concat();
    let access = [&[0x30, ocsp.len() as u8][..], &ocsp].concat();
    let list = [&[0x30, access.len() as u8][..], &access].concat();
    let id = [1, 3, 6, 1, 5, 5, 7, 1, 1];
    let extension = CustomExtension::from_oid_content(&id, list);
    params.custom_extensions.push(extension);
}

/// The statuses with each revocation mode.
fn statuses(authority: &Authority, certificate: &[String; 4]) -> [String; 3] {
    let upstream = Upstream::start("hello");
    ["SKIP", "IGNORE_CA_ERROR", "STRICT"].map(|mode| {
        let node = Node::with_route_to(&upstream, &[]);
        let config = json!({"revocation_check_mode": mode, "skip_consumer_lookup": true});
        authority.protect(&node, "", config);
        let response = get(&node, "a.test", &texts(certificate));
        let (_, status) = response.rsplit_once(' ').expect("a status");
        status.to_owned()
    })
}

/// Starts an OCSP server that knows the serial numbers 1 and 2, of which the last is revoked.
fn start_ocsp_server(authority: &Authority, server: SocketAddr) -> Process {
    authority.files.write(
        "index.txt",
        "V\t400101000000Z\t\t01\tunknown\t/CN=good\n\
         R\t400101000000Z\t250101000000Z\t02\tunknown\t/CN=revoked\n",
    );
    let port = server.port().to_string();
    let process = Command::new("openssl")
        .args(["ocsp", "-index", "index.txt", "-CA", "ca.crt", "-nmin", "5"])
        .args(["-rsigner", "ca.crt", "-rkey", "ca.key", "-port", &port])
        .current_dir(&authority.files)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(File::create(authority.files.path("log")).expect("a file"))
        .spawn()
        .expect("openssl runs");
    // it doesn't survive a connection without a request
    wait_for("the OCSP server listens", || {
        authority
            .files
            .read("log")
            .contains("waiting for OCSP client")
    });
    Process(process)
}

#[test]
#[ignore = "needs curl, openssl"]
fn a_longer_chain_or_a_plugin_edit_does_not_hide_that_a_certificate_is_revoked() {
    let (authority, upstream) = (Authority::new(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let [server] = free_ports();
    let process = start_ocsp_server(&authority, server);
    let revoked = authority.issue("revoked", |params| {
        params.serial_number = Some(SerialNumber::from(2));
        add_ocsp_server(params, &format!("http://{server}"));
    });
    let plugin = authority.protect(&node, "", json!({"skip_consumer_lookup": true}));
    assert!(get(&node, "a.test", &texts(&revoked)).ends_with(" 401"));
    drop(process);
    let own = std::fs::read_to_string(&revoked[1]).expect("a certificate");
    std::fs::write(&revoked[1], own + &authority.issuer.pem()).expect("written");
    assert!(get(&node, "a.test", &texts(&revoked)).ends_with(" 401"));
    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    for (config, status) in [
        (json!({"authenticated_group_by": "DN"}), " 401"),
        (json!({"http_timeout": 1234}), " 401"),
        (json!({"revocation_check_mode": "SKIP"}), " 200"),
    ] {
        let edit = json!({"config": config});
        node.admin.patch(&path, edit).expect(200);
        let response = get(&node, "a.test", &texts(&revoked));
        assert!(response.ends_with(status), "{config}: {response}");
    }
}

#[test]
#[ignore = "needs curl, openssl"]
fn ocsp_servers_know_which_certificates_are_revoked() {
    let authority = Authority::new();
    let [server, nobody] = free_ports();
    let _process = start_ocsp_server(&authority, server);
    for (name, serial, server, expected) in [
        ("good", 1, server, ["200", "200", "200"]),
        ("revoked", 2, server, ["200", "401", "401"]),
        ("unknown", 3, server, ["200", "200", "401"]),
        ("good", 1, nobody, ["200", "200", "401"]),
    ] {
        let certificate = authority.issue(name, |params| {
            params.serial_number = Some(SerialNumber::from(serial));
            add_ocsp_server(params, &format!("http://{server}"));
        });
        assert_eq!(statuses(&authority, &certificate), expected, "{name}");
    }
}

#[test]
#[ignore = "needs curl"]
fn revocation_lists_contain_revoked_certificates() {
    let authority = Authority::new();
    let list = authority.revocation_list();
    let server = Upstream::respond(move |_| Response::ok(list.clone()));
    for (name, serial, expected) in [
        ("good", 1, ["200", "200", "200"]),
        ("revoked", 2, ["200", "401", "401"]),
    ] {
        let certificate = authority.issue(name, |params| {
            params.serial_number = Some(SerialNumber::from(serial));
            params.crl_distribution_points = vec![CrlDistributionPoint {
                uris: vec![server.url()],
            }];
        });
        assert_eq!(statuses(&authority, &certificate), expected, "{name}");
    }
}

/// Gives a certificate this serial number, and the list that the server has.
fn add_list(params: &mut CertificateParams, serial: u64, server: &Upstream) {
    params.serial_number = Some(SerialNumber::from(serial));
    let uris = vec![server.url()];
    params.crl_distribution_points = vec![CrlDistributionPoint { uris }];
}

fn serve(list: String) -> Upstream {
    Upstream::respond(move |_| Response::ok(list.clone()))
}

#[test]
#[ignore = "needs curl, openssl"]
fn lists_of_openssl_with_and_without_extensions() {
    let scope = |only| format!("crl_extensions=e\n[e]\nissuingDistributionPoint=critical,{only}");
    let (read, ignored) = ([["200", "200"], ["401", "401"]], [["200", "401"]; 2]);
    // with a reason, the list has version 2
    for (reason, more, expected) in [
        ("", String::new(), read),
        (",keyCompromise", String::new(), read),
        ("", scope("onlyuser:TRUE"), read),
        ("", scope("onlyCA:TRUE"), ignored),
        ("", scope("fullname:URI:http://other.test"), ignored),
    ] {
        let authority = Authority::new();
        let index = format!("R\t400101000000Z\t250101000000Z{reason}\t02\tunknown\t/CN=a\n");
        authority.files.write("index.txt", index);
        let config = format!("[ca]\ndefault_ca=a\n[a]\ndatabase=index.txt\n{more}\n");
        authority.files.write("ca.cnf", config);
        let output = Command::new("openssl")
            .args(["ca", "-gencrl", "-config", "ca.cnf", "-crldays", "1"])
            .args(["-cert", "ca.crt", "-keyfile", "ca.key", "-md", "sha256"])
            .current_dir(&authority.files)
            .output()
            .expect("openssl runs");
        assert!(output.status.success(), "{output:?}");
        let server = serve(String::from_utf8(output.stdout).expect("a text"));
        for (serial, expected) in (1..).zip(expected) {
            let anna = authority.issue("anna", |params| add_list(params, serial, &server));
            assert_eq!(statuses(&authority, &anna)[1..], expected, "{reason}{more}");
        }
    }
}

#[test]
#[ignore = "needs curl"]
fn certificates_of_revoked_authorities_are_rejected() {
    let root = Authority::new();
    let of_root = serve(root.revocation_list());
    for (serial, expected) in [
        (None, ["200", "200", "200"]),
        (Some(1), ["200", "200", "200"]),
        (Some(2), ["200", "401", "401"]),
    ] {
        let mut params = CertificateParams::default();
        if let Some(serial) = serial {
            add_list(&mut params, serial, &of_root);
        }
        let authority = Authority::with(Some(&root), params);
        let server = serve(authority.revocation_list());
        let anna = authority.issue("anna", |params| add_list(params, 1, &server));
        let own = std::fs::read_to_string(&anna[1]).expect("a certificate");
        std::fs::write(&anna[1], own + &authority.issuer.pem()).expect("written");
        assert_eq!(statuses(&root, &anna), expected, "{serial:?}");
    }
}

#[test]
#[ignore = "needs curl"]
fn accepting_an_unknown_status_is_logged_once() {
    let (authority, upstream) = (Authority::new(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    authority.protect(&node, "", json!({"skip_consumer_lookup": true}));
    let forged = serve(Authority::new().revocation_list());
    let anna = authority.issue("anna", |params| add_list(params, 2, &forged));
    for _ in 0..3 {
        assert_eq!(status(&node, &anna), "200");
    }
    wait_for("the warning", || node.log().contains("isn't signed by"));
    assert_eq!(node.log().matches("it may be revoked").count(), 1);
}

/// These options for `mtls-auth` and for `header-cert-auth`.
fn for_both(options: &Value) -> [Value; 2] {
    let mut with_header = options.clone();
    with_header["certificate_header_name"] = "X-Cert".into();
    with_header["certificate_header_format"] = "url_encoded".into();
    with_header["secure_source"] = false.into();
    [options.clone(), with_header]
}

/// The status for a client that sends its certificate in the handshake and in a header.
fn status(node: &Node, certificate: &[String; 4]) -> String {
    let pem = std::fs::read_to_string(&certificate[1]).expect("a certificate");
    let header = format!("X-Cert: {}", troop_http::query::encode(&pem));
    let arguments = [&texts(certificate)[..], &["-H", &header]].concat();
    let response = get(node, "a.test", &arguments);
    let (_, status) = response.rsplit_once(' ').expect("a status");
    status.to_owned()
}

fn remove(node: &Node, plugin: &Value) {
    let id = plugin["id"].as_str().expect("an ID");
    node.admin.delete(&format!("/plugins/{id}"));
}

#[test]
#[ignore = "needs curl"]
fn how_clients_are_identified() {
    let (authority, upstream) = (Authority::new(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    for name in ["anna", "guest"] {
        node.admin.add("/consumers", json!({"username": name}));
    }
    let anna = authority.issue("anna", |_| ());
    let consumer = "X-Consumer-Username";
    let with_default = json!({"consumer_by": ["custom_id"], "default_consumer": "guest"});
    let without_consumer = json!({"skip_consumer_lookup": true});
    for (options, header, expected) in [
        (json!({"consumer_by": ["username"]}), consumer, Some("anna")),
        (json!({"consumer_by": ["custom_id"]}), consumer, None),
        (with_default, consumer, Some("guest")),
        (without_consumer, "X-Client-Cert-Dn", Some("CN=anna")),
    ] {
        for config in for_both(&options) {
            let before = upstream.count();
            let plugin = authority.protect(&node, "", config);
            let accepted = status(&node, &anna) == "200";
            let requests = upstream.requests();
            let found = requests.get(before).and_then(|sent| sent.header(header));
            let expected = (expected.is_some(), expected);
            assert_eq!((accepted, found), expected, "{plugin}");
            remove(&node, &plugin);
        }
    }
}

#[test]
#[ignore = "needs curl"]
fn names_in_certificates_can_be_groups() {
    let (authority, upstream) = (Authority::new(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let acl = json!({"allow": ["CN=anna"], "always_use_authenticated_groups": true});
    node.add_plugin("acl", acl);
    let anna = authority.issue("anna", |_| ());
    for (group_by, expected) in [("CN", "403"), ("DN", "200")] {
        let options = json!({"skip_consumer_lookup": true, "authenticated_group_by": group_by});
        for config in for_both(&options) {
            let plugin = authority.protect(&node, "", config);
            assert_eq!(status(&node, &anna), expected, "{plugin}");
            remove(&node, &plugin);
        }
    }
}

#[test]
#[ignore = "needs curl"]
fn chains_without_a_root_and_certificates_that_expire() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let authority = Authority::issued_by(Some(&Authority::new()));
    let anna = authority.issue("anna", |_| ());
    for (allowed, expected) in [(false, "401"), (true, "200")] {
        let options = json!({"skip_consumer_lookup": true, "allow_partial_chain": allowed,
            "cache_ttl": 600});
        for config in for_both(&options) {
            let plugin = authority.protect(&node, "", config);
            assert_eq!(status(&node, &anna), expected, "{plugin}");
            if allowed {
                let end = OffsetDateTime::now_utc() + Duration::seconds(4);
                let brief = authority.issue("brief", |params| params.not_after = end);
                assert_eq!(status(&node, &brief), "200");
                wait_for("it has expired", || status(&node, &brief) == "401");
            }
            remove(&node, &plugin);
        }
    }
}

#[test]
#[ignore = "needs curl"]
fn how_revocation_lists_are_fetched() {
    let (authority, upstream) = (Authority::new(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let list = authority.revocation_list();
    let lists = Upstream::respond(move |_| Response::ok(list.clone()));
    let (silent, _connections) = Upstream::manual();
    let proxy = Upstream::respond(|_| Response {
        status: 403,
        ..Response::default()
    });
    let port = proxy.address.port();
    let http_proxy = json!({"http_proxy_host": "127.0.0.1", "http_proxy_port": port});
    let https_proxy = json!({"https_proxy_host": "127.0.0.1", "https_proxy_port": port});
    let with_tls = Node::with_route_to(&lists, &[]);
    let encrypted = format!("https://{}", with_tls.tls);
    for (options, url, expected) in [
        (json!({"cert_cache_ttl": 0}), lists.url(), "200"),
        (json!({"http_timeout": 100}), silent.url(), "401"),
        (json!({"ssl_verify": true}), encrypted.clone(), "401"),
        (json!({"ssl_verify": false}), encrypted, "200"),
        (http_proxy, "http://list.test".to_owned(), "401"),
        (https_proxy, "https://list.test".to_owned(), "401"),
    ] {
        for (at, mut config) in for_both(&options).into_iter().enumerate() {
            config["skip_consumer_lookup"] = true.into();
            config["revocation_check_mode"] = "STRICT".into();
            let plugin = authority.protect(&node, "", config);
            // the gateway doesn't ask for the same list soon after a failure
            let uris = vec![format!("{url}/{expected}/{at}")];
            let anna = authority.issue("anna", |params| {
                params.crl_distribution_points = vec![CrlDistributionPoint { uris }];
            });
            for _ in 0..2 {
                assert_eq!(status(&node, &anna), expected, "{plugin}");
            }
            remove(&node, &plugin);
        }
    }
    // the first lists are fetched for each request, the others once
    assert_eq!(lists.count(), 4 + 2);
    let tunnels = proxy.requests();
    let tunnels: Vec<_> = tunnels.iter().map(|sent| sent.path.as_str()).collect();
    let expected = [
        "list.test:80",
        "list.test:80",
        "list.test:443",
        "list.test:443",
    ];
    assert_eq!(tunnels, expected);
}

#[test]
#[ignore = "needs curl"]
fn upstreams_can_get_certificates_that_nobody_verifies() {
    let (authority, upstream) = (Authority::new(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let asking = json!({"tls_client_certificate": "REQUEST"});
    node.add_plugin("tls-handshake-modifier", asking);
    let names = json!({"inject_client_cert_details": true,
        "client_cert_header_name": "X-Pem", "client_serial_header_name": "X-Serial",
        "client_cert_issuer_dn_header_name": "X-Issuer",
        "client_cert_subject_dn_header_name": "X-Subject",
        "client_cert_fingerprint_header_name": "X-Fingerprint"});
    node.add_plugin("tls-metadata-headers", names);
    let anna = authority.issue("anna", |params| {
        params.serial_number = Some(SerialNumber::from(10));
    });
    assert_eq!(get(&node, "a.test", &texts(&anna)), "hello 200");
    let request = &upstream.requests()[0];
    for (name, expected) in [
        ("X-Serial", "0A"),
        ("X-Issuer", "CN=Test CA"),
        ("X-Subject", "CN=anna"),
    ] {
        assert_eq!(request.header(name), Some(expected), "{name}");
    }
    let pem = request.header("X-Pem").expect("a certificate");
    assert!(pem.starts_with("-----BEGIN%20CERTIFICATE-----"), "{pem}");
    let fingerprint = request.header("X-Fingerprint").expect("a fingerprint");
    assert_eq!(fingerprint.len(), 40);
}
