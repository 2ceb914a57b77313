//! Each TLS connection verifies its server, unless its own option says otherwise.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};
use support::{
    Connection, Folder, Node, Response, Upstream, certificates, free_ports, troop, wait_for,
};

use super::callers::{Caller, CallingNode, Place, callers, good_body};

const UNTRUSTED: &str = "the server's certificate is not signed by a trusted authority";
const CA_SETTING: &str = "'lua_ssl_trusted_certificate'";
const OFF: (&str, &str) = ("nginx_proxy_proxy_ssl_verify", "off");

/// A server for 127.0.0.1 with a certificate of a private CA. Another gateway terminates its TLS.
struct PrivateServer {
    place: Place,
    /// The path of the CA's certificate.
    authority: String,
    behind: Upstream,
    _running: (Node, Folder),
}

impl PrivateServer {
    fn start() -> Self {
        let folder = Folder::create();
        let files = certificates::create(Path::new(&folder.path("")), "127.0.0.1");
        Self::with(files.map(|path| path.display().to_string()), folder)
    }

    /// A server whose chain has three intermediate CAs, as during a public CA's change of roots.
    fn with_long_chain() -> Self {
        let authority = |name: &str| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let own = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");

        let (mut params, mut key) = (authority("root"), KeyPair::generate().expect("a key"));
        let root = params.self_signed(&key).expect("a root").pem();
        let mut chain = String::new();
        for next in [authority("a"), authority("b"), authority("c"), own] {
            let next_key = KeyPair::generate().expect("a key");
            let signed = next.signed_by(&next_key, &Issuer::from_params(&params, &key));
            chain.insert_str(0, &signed.expect("a certificate").pem());
            (params, key) = (next, next_key);
        }

        let folder = Folder::create();
        let files = [("ca", root), ("chain", chain), ("key", key.serialize_pem())];
        Self::with(files.map(|(name, pem)| folder.write(name, pem)), folder)
    }

    fn with([authority, certificate, key]: [String; 3], folder: Folder) -> Self {
        let behind = Upstream::respond(|request| {
            Response::ok(good_body(request, "https")).with("Content-Type", "application/json")
        });
        let settings = [
            ("ssl_cert", certificate.as_str()),
            ("ssl_cert_key", key.as_str()),
        ];
        let front = Node::with_route_to(&behind, &settings);
        Self {
            place: Place {
                scheme: "https",
                address: front.tls,
            },
            authority,
            behind,
            _running: (front, folder),
        }
    }

    /// Adds the CA to a node's entities, and returns its ID.
    fn add_authority(&self, node: &Node) -> Value {
        let pem = std::fs::read_to_string(&self.authority).expect("a certificate");
        node.admin.add("/ca_certificates", json!({"cert": pem}))["id"].take()
    }
}

fn wait_for_explanation(node: &Node, who: &str) {
    wait_for(&format!("the log explains the failure of {who}"), || {
        let log = node.log();
        let mut lines = log.lines();
        lines.any(|line| line.contains(UNTRUSTED) && line.contains(CA_SETTING))
    });
}

/// Callers with other protocols than HTTP. They get as far as the handshake with any TLS server.
fn other_callers(place: Place) -> Vec<Caller> {
    let port = place.address.port();
    let redis = json!({"host": "127.0.0.1", "port": port, "ssl": true});
    let ldap = json!({"ldap_host": "127.0.0.1", "ldap_port": port, "ldaps": true,
        "base_dn": "dc=test", "attribute": "uid"});
    let socket = format!(
        "local socket = ngx.socket.tcp()
         assert(socket:connect('127.0.0.1', {port}))
         assert(socket:sslhandshake())"
    );
    let client = format!(
        "assert(require('resty.redis'):new():connect('127.0.0.1', {port}, {{ ssl = true }}))"
    );

    vec![
        Caller::Log(
            "tcp-log",
            json!({"host": "127.0.0.1", "port": port, "tls": true}),
        ),
        Caller::Guard("ldap-auth", ldap.clone()),
        Caller::Guard("ldap-auth-advanced", ldap),
        Caller::Guard(
            "rate-limiting",
            json!({"hour": 9, "policy": "redis", "redis": redis}),
        ),
        Caller::Guard(
            "rate-limiting-advanced",
            json!({"limit": [9], "window_size": [60], "strategy": "redis", "sync_rate": 0,
                "redis": redis}),
        ),
        Caller::Guard("pre-function", json!({"access": [socket]})),
        Caller::Guard("post-function", json!({"access": [client]})),
    ]
}

#[test]
fn no_caller_sends_anything_to_an_untrusted_server() {
    let server = PrivateServer::start();
    let place = server.place;
    for caller in callers(place).into_iter().chain(other_callers(place)) {
        // The setting for services has no say in this.
        let (calling, name) = (CallingNode::start(place, &[OFF]), caller.name());
        let added = caller.add_to(&calling.node).text();
        caller.request(&calling.node, 1);
        if name.starts_with("ldap") {
            let host = format!("{name}.test");
            let headers = [("Host", host.as_str()), ("Authorization", "ldap YTpi")];
            calling.node.proxy.send("GET", "/", &headers, "");
        }

        if !(added.contains(UNTRUSTED) && added.contains(CA_SETTING)) {
            wait_for_explanation(&calling.node, name);
        }
        assert_eq!(server.behind.count(), 0, "{name}");
    }
}

#[test]
fn all_callers_use_a_server_whose_ca_is_trusted() {
    let server = PrivateServer::with_long_chain();
    let trusted = ("lua_ssl_trusted_certificate", server.authority.as_str());
    let calling = CallingNode::start(server.place, &[trusted]);
    for caller in callers(server.place) {
        caller.expect_success(&calling.node);
    }
}

/// Adds a service with a route, and returns the status of a request to it.
fn status_of(node: &Node, name: &str, mut service: Value, plugin: Option<Value>) -> u16 {
    service["name"] = name.into();
    service["retries"] = 0.into();
    node.admin.add("/services", service);

    // The server's certificate isn't for the name that the route preserves.
    let host = format!("{name}.test");
    let route = json!({"hosts": [host], "preserve_host": true});
    node.admin.add(&format!("/services/{name}/routes"), route);
    if let Some(plugin) = plugin {
        node.admin.add(&format!("/services/{name}/plugins"), plugin);
    }

    let headers = [
        ("Host", host.as_str()),
        ("Content-Type", "application/json"),
    ];
    let chat = r#"{"messages": [{"role": "user", "content": "Hello"}]}"#;
    node.proxy.send("POST", "/", &headers, chat).status
}

#[test]
fn services_are_verified_unless_an_option_says_otherwise() {
    let (server, other) = (PrivateServer::start(), PrivateServer::start());
    let (url, port) = (server.place.url(""), server.place.address.port());
    let provider = json!({"name": "ai-proxy", "config": {"route_type": "llm/v1/chat",
        "auth": {"header_name": "Authorization", "header_value": "Bearer key"},
        "model": {"provider": "openai", "name": "m", "options": {"upstream_url": url}}}});
    let code = "kong.service.request.set_scheme('https')";
    let to_https = json!({"name": "pre-function", "config": {"access": [code]}});
    let trusted = ("lua_ssl_trusted_certificate", server.authority.as_str());

    for (column, settings) in [&[][..], &[OFF], &[trusted]].into_iter().enumerate() {
        let node = Node::start(settings);
        let [own, foreign] = [&server, &other].map(|server| [server.add_authority(&node)]);
        let (plain, unused) = (format!("http://127.0.0.1:{port}"), "https://127.0.0.1:1");

        // The statuses are for the defaults, the setting `off`, and a node that trusts the CA.
        let cases = [
            ("unset", json!({"url": url}), None, [502, 200, 200]),
            (
                "on",
                json!({"url": url, "tls_verify": true}),
                None,
                [502, 502, 200],
            ),
            (
                "off",
                json!({"url": url, "tls_verify": false}),
                None,
                [200; 3],
            ),
            (
                "own-ca",
                json!({"url": url, "ca_certificates": own}),
                None,
                [200; 3],
            ),
            (
                "other-ca",
                json!({"url": url, "ca_certificates": foreign}),
                None,
                [502; 3],
            ),
            (
                "other-name",
                json!({"url": format!("https://localhost:{port}"), "ca_certificates": own}),
                None,
                [502; 3],
            ),
            (
                "scheme",
                json!({"url": plain}),
                Some(&to_https),
                [502, 200, 200],
            ),
            (
                "llm-http",
                json!({"url": plain}),
                Some(&provider),
                [502, 502, 200],
            ),
            (
                "llm-https",
                json!({"url": unused}),
                Some(&provider),
                [502, 502, 200],
            ),
            (
                "llm-off",
                json!({"url": unused, "tls_verify": false}),
                Some(&provider),
                [200; 3],
            ),
            (
                "llm-ca",
                json!({"url": unused, "ca_certificates": own}),
                Some(&provider),
                [200; 3],
            ),
        ];
        for (name, service, plugin, expected) in cases {
            let before = server.behind.count();
            let status = status_of(&node, name, service, plugin.cloned());
            assert_eq!(
                status,
                expected[column],
                "{name} with {settings:?}: {}",
                node.log()
            );
            assert_eq!(server.behind.count() > before, status == 200, "{name}");
        }
    }
}

#[test]
fn streams_mirrors_and_all_protocols_verify_their_service() {
    let server = PrivateServer::start();
    let address = server.place.address;
    for (scheme, tags) in [
        ("https", vec![]),
        ("https", vec!["troop:http2"]),
        ("grpcs", vec![]),
    ] {
        let node = Node::start(&[]);
        let service = json!({"url": format!("{scheme}://{address}"), "tags": tags});
        status_of(&node, "direct", service, None);
        wait_for_explanation(&node, scheme);
    }

    let node = Node::with_route_to(&Upstream::start("hello"), &[]);
    let copies = json!({"name": "copies", "url": server.place.url("")});
    node.admin.add("/services", copies);
    let config = json!({"mirrors": [{"service": "copies"}]});
    let plugin = json!({"name": "request-mirror", "config": config});
    node.admin.add("/routes/r/plugins", plugin);
    assert_eq!(node.proxy.get("/").status, 200);
    wait_for_explanation(&node, "a mirror");

    let [port] = free_ports();
    let node = Node::start(&[("stream_listen", &port.to_string())]);
    let service = json!({"name": "stream", "url": format!("tls://{address}")});
    node.admin.add("/services", service);
    let route = json!({"protocols": ["tcp"], "destinations": [{"port": port.port()}]});
    node.admin.add("/services/stream/routes", route);
    let mut client = Connection::open(port).expect("a connection");
    client.send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n");
    wait_for_explanation(&node, "a stream");

    assert_eq!(server.behind.count(), 0);
}

#[test]
fn the_schema_of_a_graphql_service_is_fetched_with_its_tls_options() {
    let server = PrivateServer::start();
    for (has_authority, expected) in [(false, 0), (true, 2)] {
        let node = Node::start(&[]);
        let cost = json!({"type_path": "User.name", "add_constant": 5});
        node.admin
            .add("/graphql-rate-limiting-advanced/costs", cost);
        let limit = json!({"limit": [1000], "window_size": [60], "sync_rate": -1});
        node.add_plugin("graphql-rate-limiting-advanced", limit);

        let authorities = has_authority.then(|| [server.add_authority(&node)]);
        let service = json!({"name": "s", "url": server.place.url(""),
            "ca_certificates": authorities});
        node.admin.add("/services", service);
        node.admin
            .add("/services/s/routes", json!({"paths": ["/"]}));

        node.proxy.post("/", json!({"query": "{user{name}}"}));
        wait_for("the query and that for the schema arrive", || {
            server.behind.count() == expected
        });
    }
}

#[test]
fn check_names_what_may_need_a_ca() {
    let config = r"
_format_version: '3.0'
services:
  - {name: unset, url: 'https://a.test'}
  - {name: chosen, url: 'https://a.test', tls_verify: false}
  - {name: plain, url: 'http://a.test'}
plugins:
  - {name: http-log, config: {http_endpoint: 'https://a.test'}}
  - {name: tcp-log, config: {host: a.test, port: 1, tls: true, ssl_verify: false}}
  - {name: rate-limiting, config: {hour: 1, policy: redis, redis: {host: a.test, ssl: true}}}
  - {name: ldap-auth, config: {ldap_host: a.test, base_dn: dc=a, attribute: uid}}
";
    let folder = Folder::create();
    let (file, prefix) = (folder.write("kong.yml", config), folder.path("prefix"));
    let affected = |more: &[(&str, &str)], name: &str| -> Vec<String> {
        let settings = [
            ("database", "off"),
            ("declarative_config", &file),
            ("prefix", &prefix),
        ];
        let output = troop(&["check", "--json"], &[&settings[..], more].concat());
        let report: Value = serde_json::from_str(&output.stdout).expect("JSON");
        let mut notices = report["changed_defaults"].as_array().into_iter().flatten();
        let notice = notices.find(|notice| notice["name"] == name);
        let entities = notice.and_then(|notice| notice["affects"].as_array());
        entities
            .into_iter()
            .flatten()
            .map(Value::to_string)
            .collect()
    };

    let services = affected(&[], "verified-services");
    assert!(
        matches!(&services[..], [only] if only.contains("unset")),
        "{services:?}"
    );
    assert!(affected(&[OFF], "verified-services").is_empty());

    let plugins = affected(&[], "verified-plugin-servers");
    assert_eq!(plugins.len(), 2, "{plugins:?}");
    assert!(plugins[0].contains("http-log") && plugins[1].contains("rate-limiting"));
}
