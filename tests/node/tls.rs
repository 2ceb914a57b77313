//! Listeners with TLS, HTTP/2 and the PROXY protocol, and changing certificates at runtime.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Client, Folder, Node, Upstream, curl, shell, wait_for};

/// The body and the HTTP version of a response. Nothing if there is none.
fn fetch(url: &str, option: &[&str]) -> String {
    let arguments = [&["-w", " %{http_version}", url], option].concat();
    let done = curl(&arguments);
    if done.success {
        done.stdout
    } else {
        String::new()
    }
}

/// The subject of the certificate that a server presents for this name.
fn subject(address: SocketAddr, name: &str) -> String {
    let done = shell(&format!(
        "openssl s_client -connect {address} -servername {name} < /dev/null 2> /dev/null \
         | openssl x509 -noout -subject"
    ));
    done.stdout.trim().to_owned()
}

/// Writes a certificate for this name and its key. Returns their paths.
fn write_pair(folder: &Folder, name: &str) -> [String; 2] {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).expect("a good name");
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, name);
    let certificate = params.self_signed(&key).expect("a certificate");
    [
        folder.write("cert.pem", certificate.pem()),
        folder.write("key.pem", key.serialize_pem()),
    ]
}

#[test]
#[ignore = "needs curl"]
fn the_tls_listener_supports_both_versions_of_http() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let url = format!("https://{}/", node.tls);
    assert_eq!(fetch(&url, &["--http2"]), "hello 2");
    assert_eq!(fetch(&url, &["--http1.1"]), "hello 1.1");
    assert_eq!(fetch(&url, &["--tls-max", "1.2", "--http2"]), "hello 2");
    assert_eq!(fetch(&url, &["--tls-max", "1.1"]), "");
    let response = Client::to(node.tls).get("/");
    assert_eq!(response.status, 400);
    let text = response.text();
    let wanted = "The plain HTTP request was sent to HTTPS port";
    assert!(text.contains(wanted), "{text}");
}

#[test]
#[ignore = "needs curl"]
fn responses_have_the_gateways_own_version_of_http() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let url = format!("http://{}/", node.proxy);
    assert_eq!(fetch(&url, &["--http1.0"]), "hello 1.1");
}

#[test]
#[ignore = "needs curl"]
fn listeners_support_http2_only_with_the_http2_flag() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let url = format!("http://{}/", node.proxy);
    assert_eq!(fetch(&url, &["--http2-prior-knowledge"]), "");

    let settings = [("proxy_listen", "PROXY http2, TLS ssl")];
    let node = Node::with_route_to(&upstream, &settings);
    let url = format!("http://{}/", node.proxy);
    assert_eq!(fetch(&url, &["--http2-prior-knowledge"]), "hello 2");
    assert_eq!(fetch(&url, &["--http1.1"]), "hello 1.1");
    let url = format!("https://{}/", node.tls);
    assert_eq!(fetch(&url, &["--http2"]), "hello 1.1");
}

#[test]
#[ignore = "needs curl"]
fn the_modern_cipher_suite_requires_tls_1_3() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[("ssl_cipher_suite", "modern")]);
    let url = format!("https://{}/", node.tls);
    assert_eq!(fetch(&url, &["--http1.1"]), "hello 1.1");
    assert_eq!(fetch(&url, &["--tls-max", "1.2"]), "");
}

/// The status for a client with this address in the PROXY protocol.
fn status_of(proxy: Client, client: &str) -> u16 {
    let mut connection = proxy.connect();
    connection.send(format!("PROXY TCP4 {client} 127.0.0.1 4000 80\r\n"));
    connection.send(proxy.request("GET", "/", &[], b""));
    connection.response().status
}

#[test]
#[ignore = "needs curl"]
fn the_proxy_protocol_sets_the_address_of_the_client() {
    let upstream = Upstream::start("hello");
    let settings = [
        (
            "proxy_listen",
            "PROXY proxy_protocol, TLS ssl proxy_protocol",
        ),
        ("trusted_ips", "127.0.0.1"),
        ("real_ip_header", "proxy_protocol"),
    ];
    let node = Node::with_route_to(&upstream, &settings);
    node.add_plugin("ip-restriction", json!({"allow": ["198.51.100.7"]}));
    assert_eq!(status_of(node.proxy, "198.51.100.7"), 200);
    assert_eq!(status_of(node.proxy, "198.51.100.8"), 403);
    // The header comes before TLS. curl sends its own address.
    let (plain, tls) = (
        format!("http://{}/", node.proxy),
        format!("https://{}/", node.tls),
    );
    let status = ["-o", "/dev/null", "-w", "%{http_code}"];
    let done = curl(&[&status[..], &["--haproxy-protocol", &tls]].concat());
    assert_eq!(done.stdout, "403");
    // Without the header, the connection is closed.
    assert!(!curl(&[&plain]).success);
    assert!(!curl(&[&tls]).success);
}

fn read(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance/tls");
    std::fs::read_to_string(folder.join(name)).expect("a file")
}

#[test]
#[ignore = "needs openssl"]
fn certificates_changed_with_the_admin_api_are_used_immediately() {
    let node = Node::start(&[]);
    let default = subject(node.tls, "a.test");
    let first = json!({"cert": read("exact.crt"), "key": read("exact.key"), "snis": ["a.test"]});
    let certificate = node.admin.add("/certificates", first);
    let configured = subject(node.tls, "a.test");
    assert_ne!(configured, default);
    let path = format!(
        "/certificates/{}",
        certificate["id"].as_str().expect("an ID")
    );
    let second = json!({"cert": read("wild.crt"), "key": read("wild.key")});
    node.admin.patch(&path, second).expect(200);
    assert_ne!(subject(node.tls, "a.test"), configured);
}

#[test]
#[ignore = "needs openssl"]
fn a_reload_reads_the_certificate_files_again() {
    let folder = Folder::create();
    let [cert, key] = write_pair(&folder, "first.test");
    let node = Node::start(&[("ssl_cert", &cert), ("ssl_cert_key", &key)]);
    assert!(subject(node.tls, "a.test").ends_with("first.test"));
    write_pair(&folder, "second.test");
    node.reload();
    wait_for("the new certificate is used", || {
        subject(node.tls, "a.test").ends_with("second.test")
    });
    // An invalid file changes nothing.
    std::fs::write(&key, "no key").expect("written");
    node.signal(Signal::SIGHUP);
    wait_for("the reload fails", || node.log().contains("reload failed"));
    assert!(subject(node.tls, "a.test").ends_with("second.test"));
}

#[test]
fn a_reload_loses_no_requests() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mut clients = Vec::new();
        for _ in 0..4 {
            clients.push(scope.spawn(|| {
                let mut responses = 0;
                while !stop.load(Ordering::Relaxed) {
                    assert_eq!(node.proxy.get("/").status, 200);
                    responses += 1;
                }
                responses
            }));
        }
        for _ in 0..5 {
            node.reload();
        }
        stop.store(true, Ordering::Relaxed);
        for client in clients {
            assert!(client.join().expect("a client") > 0);
        }
    });
}
