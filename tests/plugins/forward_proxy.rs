//! `forward-proxy` with a proxy that understands requests and opens tunnels.

use std::io::{Result, Write, copy};
use std::net::{Shutdown, TcpStream};

use serde_json::json;
use support::{Connection, Node, Request, Response, Upstream};

/// Responds to requests, and forwards the bytes of tunnels. Requires a password.
fn proxy(request: &Request, connection: &mut Connection) -> Result<()> {
    if request.header("Proxy-Authorization") != Some("Basic YW5uOnB3") {
        let rejected = Response::default().with("Proxy-Authenticate", "Basic");
        let rejected = Response {
            status: 407,
            ..rejected
        };
        return connection.write_all(&rejected.to_bytes(&request.method));
    }
    if request.method != "CONNECT" {
        return connection.write_all(&Response::ok("from the proxy").to_bytes(&request.method));
    }
    let server = TcpStream::connect(&request.path)?;
    connection.write_all(b"HTTP/1.1 200 Connected\r\n\r\n")?;
    let (mut client, mut to_server) = (connection.stream().try_clone()?, server.try_clone()?);
    std::thread::spawn(move || {
        let _ = copy(&mut client, &mut to_server);
        let _ = to_server.shutdown(Shutdown::Both);
    });
    copy(&mut &server, &mut connection.stream())?;
    Ok(())
}

fn config(proxy: &Upstream) -> serde_json::Value {
    json!({
        "http_proxy_host": "127.0.0.1", "http_proxy_port": proxy.address.port(),
        "auth_username": "ann", "auth_password": "pw",
    })
}

#[test]
fn a_proxy_gets_requests_with_the_whole_url() {
    let (direct, proxy) = (Upstream::start("direct"), Upstream::serve(proxy));
    let node = Node::start(&[]);
    let service = json!({"name": "s", "url": "http://unknown.test:81/base"});
    node.admin.add("/services", service);
    node.admin
        .add("/services/s/routes", json!({"paths": ["/s"]}));
    let plugin = json!({"name": "forward-proxy", "config": config(&proxy)});
    let plugin = node.admin.add("/services/s/plugins", plugin);
    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    // the same address without the plugin
    node.admin
        .add("/services", json!({"name": "d", "url": direct.url()}));
    node.admin
        .add("/services/d/routes", json!({"paths": ["/d"]}));

    let sent = [
        ("X-Forwarded-For", "192.0.2.1"),
        ("Proxy-Authorization", "forged"),
    ];
    assert_eq!(
        node.proxy.send("GET", "/s/a?b=c", &sent, "").text(),
        "from the proxy"
    );
    assert_eq!(node.proxy.get("/d").text(), "direct");
    let request = &proxy.requests()[0];
    assert_eq!(request.path, "http://unknown.test:81/base/a?b=c");
    assert_eq!(request.header_values("Host"), ["unknown.test:81"]);
    assert_eq!(
        request.header_values("Proxy-Authorization"),
        ["Basic YW5uOnB3"]
    );
    assert_eq!(
        request.header("X-Forwarded-For"),
        Some("192.0.2.1, 127.0.0.1")
    );

    for (x_headers, expected) in [("transparent", Some("192.0.2.1")), ("delete", None)] {
        let changed = json!({"config": {"x_headers": x_headers}});
        node.admin.patch(&path, changed).expect(200);
        let before = proxy.count();
        assert_eq!(node.proxy.send("GET", "/s", &sent, "").status, 200);
        let request = &proxy.requests()[before];
        assert_eq!(request.header("X-Forwarded-For"), expected, "{x_headers}");
        assert_eq!(
            (request.header("Via"), request.header("X-Real-IP")),
            (None, None)
        );
    }

    node.admin
        .patch(&path, json!({"config": {"auth_password": "wrong"}}))
        .expect(200);
    assert_eq!(node.proxy.get("/s").status, 407);
}

#[test]
fn a_proxy_opens_tunnels_for_tls() {
    let (upstream, proxy) = (Upstream::start("hello"), Upstream::serve(proxy));
    let node = Node::with_route_to(&upstream, &[]);
    // the gateway itself is the service with TLS
    let tls = format!("https://localhost:{}", node.tls.port());
    node.admin.add(
        "/services",
        json!({"name": "tls", "url": tls, "retries": 0}),
    );
    node.admin.add(
        "/services/tls/routes",
        json!({"name": "tls", "paths": ["/tls"]}),
    );
    let mut config = config(&proxy);
    config["https_verify"] = false.into();
    let plugin = json!({"name": "forward-proxy", "config": config.clone()});
    let plugin = node.admin.add("/services/tls/plugins", plugin);
    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    for _ in 0..10 {
        assert_eq!(node.proxy.get("/tls/a").text(), "hello");
    }
    let tunnels = proxy.requests();
    assert!(tunnels.len() <= 2, "one per worker: {}", tunnels.len());
    assert_eq!(tunnels[0].path, format!("localhost:{}", node.tls.port()));
    assert_eq!(upstream.requests()[0].path, "/a");

    // tunnels to another host or with other credentials are separate
    let other = json!({"host": "127.0.0.1"});
    node.admin.patch("/services/tls", other).expect(200);
    assert_eq!(node.proxy.get("/tls").text(), "hello");
    let last = proxy.requests().pop().expect("a tunnel");
    assert_eq!(last.path, node.tls.to_string());
    config["auth_username"] = "eve".into();
    node.admin
        .patch(&path, json!({ "config": config }))
        .expect(200);
    assert_eq!(node.proxy.get("/tls").status, 502);

    let verified = json!({"config": {"auth_username": "ann", "https_verify": true}});
    node.admin.patch(&path, verified).expect(200);
    assert_eq!(node.proxy.get("/tls").status, 502);
}

#[test]
fn a_verified_tunnel_keeps_the_names_and_the_certificate_of_its_service() {
    let folder = tempfile::tempdir().expect("a directory");
    let files = support::certificates::create(folder.path(), "orders.test");
    let [authority, certificate, key] = files.map(|path| path.display().to_string());
    let (upstream, proxy) = (Upstream::start("hello"), Upstream::serve(proxy));
    let settings = [
        ("ssl_cert", &*certificate),
        ("ssl_cert_key", &*key),
        ("lua_ssl_trusted_certificate", &*authority),
    ];
    let node = Node::with_route_to(&upstream, &settings);

    // The gateway itself is the service with TLS.
    let authority = std::fs::read_to_string(authority).expect("a certificate");
    let authority = node
        .admin
        .add("/ca_certificates", json!({"cert": authority}));
    let service = json!({"name": "tls", "url": format!("https://{}", node.tls), "retries": 0,
        "ca_certificates": [authority["id"]]});
    node.admin.add("/services", service);
    node.admin
        .add("/services/tls/routes", json!({"paths": ["/tls"]}));
    let mut config = config(&proxy);
    config["https_verify"] = true.into();
    let plugin = json!({"name": "forward-proxy", "config": config});
    node.admin.add("/services/tls/plugins", plugin);

    for (tag, status) in [
        ("troop:tls_san=orders.test", 200),
        ("troop:tls_san=other.test", 502),
        ("troop:tls_name=orders.test", 200),
        ("troop:tls_name=other.test", 502),
    ] {
        let tags = json!({"tags": [tag]});
        node.admin.patch("/services/tls", tags).expect(200);
        assert_eq!(node.proxy.get("/tls").status, status, "{tag}");
    }

    // The server asks for a certificate now, and names it to its own upstream.
    let asking = json!({"tls_client_certificate": "REQUEST"});
    node.add_plugin("tls-handshake-modifier", asking);
    let naming = json!({"inject_client_cert_details": true});
    node.add_plugin("tls-metadata-headers", naming);

    let [cert, key] = [certificate, key].map(|path| std::fs::read_to_string(path).expect("PEM"));
    let identity = node
        .admin
        .add("/certificates", json!({"cert": cert, "key": key}));
    let change = json!({"tags": ["troop:tls_name=orders.test"],
        "client_certificate": {"id": identity["id"]}});
    node.admin.patch("/services/tls", change).expect(200);

    assert_eq!(node.proxy.get("/tls").status, 200);
    let requests = upstream.requests();
    let request = requests.last().expect("a request");
    assert!(request.header("X-Client-Cert-Serial").is_some());
}

#[test]
fn upstreams_cannot_be_behind_a_proxy() {
    let (upstream, proxy) = (Upstream::start("hello"), Upstream::serve(proxy));
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("forward-proxy", config(&proxy));
    node.admin.add("/upstreams", json!({"name": "u"}));
    let target = json!({"target": upstream.address.to_string()});
    node.admin.add("/upstreams/u/targets", target);
    node.admin
        .patch("/services/s", json!({"host": "u"}))
        .expect(200);
    assert_eq!(node.proxy.get("/").status, 500);
    assert_eq!((upstream.count(), proxy.count()), (0, 0));
}
