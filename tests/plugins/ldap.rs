//! `ldap-auth` with an OpenLDAP server that requires encryption.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use nix::sys::signal::Signal;
use serde_json::json;
use support::{Client, Folder, Node, Upstream, free_ports, output, tool_path, wait_for};

/// A running server with one user, `admin`. Dropping it kills the process.
pub struct OpenLdap {
    process: Child,
    pub plain: SocketAddr,
    pub encrypted: SocketAddr,
    _folder: Folder,
}

impl OpenLdap {
    fn start(certificates: &Path) -> Self {
        Self::launch(certificates, "")
    }

    /// Starts a server with these entries, in LDIF format, besides the user `admin`.
    pub fn with_entries(entries: &str) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        Self::launch(&root.join("tests/conformance/tls"), entries)
    }

    fn launch(certificates: &Path, entries: &str) -> Self {
        let folder = Folder::create();
        let [plain, encrypted] = free_ports();
        std::fs::create_dir(folder.path("data")).expect("created");
        let (data, certificates) = (folder.path("data"), certificates.display());
        let (schemas, modules) = (tool_path("LDAP_SCHEMAS"), tool_path("LDAP_MODULES"));
        let config = folder.write(
            "slapd.conf",
            format!(
                "include {schemas}/core.schema\n\
                 modulepath {modules}\n\
                 moduleload back_mdb\n\
                 moduleload memberof\n\
                 TLSCACertificateFile {certificates}/ca.crt\n\
                 TLSCertificateFile {certificates}/upstream.crt\n\
                 TLSCertificateKeyFile {certificates}/upstream.key\n\
                 security simple_bind=1\n\
                 database mdb\n\
                 suffix dc=test\n\
                 rootdn uid=admin,dc=test\n\
                 rootpw right\n\
                 directory {data}\n\
                 overlay memberof\n"
            ),
        );
        if !entries.is_empty() {
            let file = folder.write("entries.ldif", entries);
            let mut command = Command::new("slapadd");
            let done = output(command.args(["-f", &config, "-l", &file]));
            assert!(done.success, "{}", done.stderr);
        }
        let addresses = format!("ldap://{plain} ldaps://{encrypted}");
        let process = Command::new("slapd")
            .args(["-d", "0", "-f", &config, "-h", &addresses])
            .stderr(Stdio::null())
            .spawn()
            .expect("slapd starts");
        wait_for("slapd accepts connections", || {
            Client::to(plain).accepts() && Client::to(encrypted).accepts()
        });
        Self {
            process,
            plain,
            encrypted,
            _folder: folder,
        }
    }
}

impl OpenLdap {
    fn signal(&self, signal: Signal) {
        support::send_signal(&self.process, signal);
    }
}

impl Drop for OpenLdap {
    fn drop(&mut self) {
        // it may have ended already
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// `admin:right` and `admin:wrong`
const RIGHT: &str = "Basic YWRtaW46cmlnaHQ=";
const WRONG: &str = "Basic YWRtaW46d3Jvbmc=";

/// The status of a request with these credentials.
fn log_in(node: &Node, credentials: &str) -> u16 {
    let headers = [("Authorization", credentials)];
    node.proxy.send("GET", "/", &headers, "").status
}

#[test]
#[ignore = "needs slapd"]
fn only_new_passwords_need_the_server() {
    let certificates = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance/tls");
    let server = OpenLdap::start(&certificates);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "nobody"}));
    let config = json!({
        "ldap_host": "127.0.0.1", "ldap_port": server.encrypted.port(), "ldaps": true,
        "base_dn": "dc=test", "attribute": "uid", "header_type": "basic", "verify_ldap_host": false,
        // The first login must succeed within this too, including its TLS handshake.
        "timeout": 2000, "cache_ttl": 600, "anonymous": "nobody",
    });
    node.add_plugin("ldap-auth", config);
    assert_eq!(log_in(&node, RIGHT), 200);
    server.signal(Signal::SIGSTOP);
    let started = Instant::now();
    let statuses = [log_in(&node, RIGHT), log_in(&node, WRONG)];
    assert_eq!(statuses, [200, 500], "{}", node.log());
    assert_eq!(node.proxy.get("/").status, 200, "without a password");
    assert!(started.elapsed() < Duration::from_secs(5));
    server.signal(Signal::SIGCONT);
    wait_for("the server is asked again", || log_in(&node, WRONG) == 200);
    let seen = upstream.requests();
    let last = seen.last().expect("a request");
    assert_eq!(last.header("X-Consumer-Username"), Some("nobody"));
}

#[test]
#[ignore = "needs slapd"]
fn connections_are_encrypted_and_certificates_verified() {
    let certificates = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance/tls");
    let server = OpenLdap::start(&certificates);
    let upstream = Upstream::start("ok");
    let authority = certificates.join("ca.crt").display().to_string();
    let trusting = Node::with_route_to(&upstream, &[("lua_ssl_trusted_certificate", &authority)]);
    let other = Node::with_route_to(&upstream, &[]);
    let (ldaps, start_tls) = (json!({"ldaps": true}), json!({"start_tls": true}));
    for (case, node, address, encryption, statuses) in [
        ("LDAPS", &trusting, server.encrypted, &ldaps, [200, 401]),
        ("StartTLS", &trusting, server.plain, &start_tls, [200, 401]),
        ("none", &trusting, server.plain, &json!({}), [500, 500]),
        ("untrusted", &other, server.encrypted, &ldaps, [500, 500]),
        ("untrusted", &other, server.plain, &start_tls, [500, 500]),
    ] {
        let mut config = json!({
            "ldap_host": "127.0.0.1", "ldap_port": address.port(),
            "base_dn": "dc=test", "attribute": "uid", "header_type": "basic",
        });
        for (name, value) in encryption.as_object().expect("an object") {
            config[name] = value.clone();
        }
        let plugin = node.add_plugin("ldap-auth", config);
        let found = [RIGHT, WRONG].map(|credentials| log_in(node, credentials));
        assert_eq!(found, statuses, "{case}: {}", node.log());
        let id = plugin["id"].as_str().expect("an ID");
        node.admin.delete(&format!("/plugins/{id}"));
    }
}

#[test]
#[ignore = "needs slapd"]
fn all_spellings_of_a_name_share_a_rate_limit() {
    let certificates = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance/tls");
    let server = OpenLdap::start(&certificates);
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({
        "ldap_host": "127.0.0.1", "ldap_port": server.encrypted.port(), "ldaps": true,
        "base_dn": "dc=test", "attribute": "uid", "header_type": "basic", "verify_ldap_host": false,
    });
    node.add_plugin("ldap-auth", config);
    let limit = json!({"year": 1, "limit_by": "credential", "policy": "local"});
    node.add_plugin("rate-limiting", limit);
    let found = ["admin", "ADMIN", "admin ", "Admin"].map(|name| {
        let credentials = BASE64_STANDARD.encode(format!("{name}:right"));
        log_in(&node, &format!("Basic {credentials}"))
    });
    assert_eq!(found, [200, 429, 429, 429], "{}", node.log());
}
