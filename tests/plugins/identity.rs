//! Headers that identify the client to an upstream come from the gateway. Clients can't add, change
//! or remove them.

use serde_json::{Value, json};
use support::http2::{self, DATA, END_STREAM, Frames, HEADERS, frame, post};
use support::{HTTP2, Node, Request, Upstream};

/// Names that an upstream may read as a header of the gateway, as they are or as CGI variables.
const FORGED: &[(&str, &str)] = &[
    ("X-Consumer-ID", "forged"),
    ("X-Consumer-Custom-ID", "forged"),
    ("X-Consumer-Username", "forged"),
    ("X-Consumer-Groups", "forged"),
    ("X-Credential-Identifier", "forged"),
    ("X-Credential-Username", "forged"),
    ("X-Authenticated-Scope", "forged"),
    ("X-Authenticated-UserId", "forged"),
    ("X-Authenticated-Groups", "forged"),
    ("X-Anonymous-Consumer", "forged"),
    ("X_Consumer_Username", "forged"),
    ("x.consumer.username", "forged"),
    ("X-Consumer_Groups", "forged"),
    ("X_AUTHENTICATED_GROUPS", "forged"),
    ("X_Anonymous_Consumer", "forged"),
];

/// A gateway where `bob` has the key `secret`, with an upstream.
struct IdentityGateway {
    node: Node,
    upstream: Upstream,
}

impl IdentityGateway {
    fn start(settings: &[(&str, &str)]) -> Self {
        let upstream = Upstream::start("ok");
        let node = Node::with_route_to(&upstream, settings);
        node.admin.add("/consumers", json!({"username": "bob"}));
        node.admin.add("/consumers", json!({"username": "nobody"}));
        let key = json!({"key": "secret"});
        node.admin.add("/consumers/bob/key-auth", key);
        let group = json!({"group": "gold"});
        node.admin.add("/consumers/bob/acls", group);
        Self { node, upstream }
    }

    /// Sends a request. Returns what the upstream received.
    fn forwarded(&self, method: &str, headers: &[(&str, &str)]) -> Request {
        let response = self.node.proxy.send(method, "/", headers, "");
        assert_eq!(response.status, 200, "{}", response.text());
        self.upstream.requests().pop().expect("a request")
    }
}

#[test]
fn without_authentication_only_trusted_proxies_can_send_identity_headers() {
    for (trusted, expected) in [("192.0.2.1", 0), ("127.0.0.1", FORGED.len())] {
        let setup = IdentityGateway::start(&[("trusted_ips", trusted)]);
        for header in FORGED {
            let request = setup.forwarded("GET", &[*header]);
            assert_eq!(
                request.header(header.0).is_some(),
                expected > 0,
                "{header:?}"
            );
        }

        let headers = setup.forwarded("GET", FORGED).headers;
        let forged = headers.iter().filter(|(_, value)| value == "forged");
        assert_eq!(forged.count(), expected);
    }
}

#[test]
fn plugins_do_not_see_the_identity_that_a_client_claims() {
    let setup = IdentityGateway::start(&[]);
    let copy = "X-User:$(headers['x-consumer-username'] or 'nobody')";
    let config = json!({"add": {"headers": [copy]}});
    setup.node.add_plugin("request-transformer", config);
    let request = setup.forwarded("GET", FORGED);
    assert_eq!(request.header("X-User"), Some("nobody"));
}

#[test]
fn a_key_can_be_in_a_header_that_starts_like_an_identity_header() {
    let setup = IdentityGateway::start(&[]);
    let config = json!({"key_names": ["X-Consumer-Key"]});
    setup.node.add_plugin("key-auth", config);
    let request = setup.forwarded("GET", &[("X-Consumer-Key", "secret")]);
    assert_eq!(request.header("X-Consumer-Username"), Some("bob"));
}

#[test]
fn with_authentication_identity_headers_of_clients_are_removed() {
    let setup = IdentityGateway::start(&[]);
    let config = json!({"anonymous": "nobody", "run_on_preflight": false});
    setup.node.add_plugin("key-auth", config);
    for (case, method, key, username) in [
        ("a key", "GET", &[("apikey", "secret")][..], vec!["bob"]),
        ("no key", "GET", &[], vec!["nobody"]),
        ("preflight", "OPTIONS", &[], vec![]),
    ] {
        let request = setup.forwarded(method, &[FORGED, key].concat());
        let text = request.shown();
        assert!(!text.contains("forged"), "{case}: {text}");
        let usernames = request.header_values("X-Consumer-Username");
        assert_eq!(usernames, username, "{case}");
    }
    // One of several authentication plugins is enough.
    let anonymous = json!({"anonymous": "nobody"});
    setup.node.add_plugin("basic-auth", anonymous);
    setup.node.add_plugin("acl", json!({"allow": ["gold"]}));
    let request = setup.forwarded("GET", &[FORGED, &[("apikey", "secret")]].concat());
    let text = request.shown();
    assert!(!text.contains("forged"), "{text}");
    assert_eq!(request.header_values("X-Consumer-Username"), ["bob"]);
    assert_eq!(request.header_values("X-Consumer-Groups"), ["gold"]);
}

#[test]
fn requests_that_need_no_credentials_keep_their_method() {
    let setup = IdentityGateway::start(&[]);
    let config = json!({"run_on_preflight": false});
    setup.node.add_plugin("key-auth", config);
    let config = json!({"http_method": "POST"});
    setup.node.add_plugin("request-transformer", config);
    assert_eq!(setup.forwarded("OPTIONS", &[]).method, "OPTIONS");
    let key = [("apikey", "secret")];
    assert_eq!(setup.forwarded("GET", &key).method, "POST");
}

#[test]
fn clients_cannot_remove_headers_with_connection() {
    let setup = IdentityGateway::start(&[]);
    let anonymous = json!({"anonymous": "nobody"});
    setup.node.add_plugin("key-auth", anonymous);
    let config = json!({"add": {"headers": ["X-Added:1"]}});
    setup.node.add_plugin("request-transformer", config);
    let connection = "close, X-Anonymous-Consumer, x-consumer-username, X-Added, X-Mine, \
        X-Forwarded-For, X-Real-IP, Host";
    let headers = [
        ("Connection", connection),
        ("X-Mine", "1"),
        ("X-Forwarded-For", "192.0.2.1"),
    ];
    let request = setup.forwarded("GET", &headers);
    for (name, values) in [
        ("X-Anonymous-Consumer", &["true"][..]),
        ("X-Consumer-Username", &["nobody"]),
        ("X-Added", &["1"]),
        ("X-Mine", &[]),
        ("X-Forwarded-For", &["192.0.2.1, 127.0.0.1"]),
    ] {
        assert_eq!(request.header_values(name), values, "{name}");
    }
    assert_eq!(request.header_values("X-Real-IP").len(), 1);
    assert_eq!(request.header_values("Host").len(), 1);
}

#[test]
fn other_spellings_of_forwarding_headers_are_removed() {
    let setup = IdentityGateway::start(&[]);
    let headers = [
        ("X_Forwarded_For", "forged"),
        ("X.Real.IP", "forged"),
        ("X_Real-IP", "forged"),
        ("X_FORWARDED_PROTO", "forged"),
        ("X_Forwarded_Host", "forged"),
        ("x_forwarded_port", "forged"),
        ("X_Forwarded_Prefix", "forged"),
        ("X_Other", "1"),
    ];
    let request = setup.forwarded("GET", &headers);
    let text = request.shown();
    assert!(!text.contains("forged"), "{text}");
    assert_eq!(request.header_values("X_Other"), ["1"]);
}

/// Some servers add trailers to the headers of a request.
#[test]
fn trailers_are_removed() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let streaming = json!({"request_buffering": false});
    node.admin.patch("/routes/r", streaming).expect(200);
    let headers = [
        ("Transfer-Encoding", "chunked"),
        ("Trailer", "X-Consumer-Username"),
    ];
    let body = "5\r\nhello\r\n0\r\nX-Consumer-Username: forged\r\n\r\n";
    assert_eq!(node.proxy.send("POST", "/", &headers, body).status, 200);
    let request = upstream.requests().pop().expect("a request");
    assert_eq!(
        (request.text().as_str(), request.trailers),
        ("hello", vec![])
    );
}

#[test]
fn identity_headers_over_http2_are_removed() {
    let setup = IdentityGateway::start(&[HTTP2]);
    let anonymous = json!({"anonymous": "nobody"});
    setup.node.add_plugin("key-auth", anonymous);
    http2::run(async {
        let mut frames = Frames::open(setup.node.proxy.address).await;
        let forged = [
            ("x-consumer-username", "forged"),
            ("x_consumer_username", "forged"),
            ("x-authenticated-groups", "forged"),
        ];
        let request = [post(1, "/", &forged), frame(DATA, END_STREAM, 1, "")];
        frames.send(request.concat()).await;
        assert_eq!(frames.until(|f| f.kind == HEADERS).await.status(), "200");
    });
    let request = setup.upstream.requests().pop().expect("a request");
    let text = request.shown();
    assert!(!text.contains("forged"), "{text}");
    assert_eq!(request.header_values("X-Consumer-Username"), ["nobody"]);
}

/// Upstreams must not get a forged credential together with a valid one.
#[test]
fn unchecked_credentials_do_not_reach_upstreams() {
    // bob:pw and admin:forged
    let (bob, forged) = ("Basic Ym9iOnB3", "Basic YWRtaW46Zm9yZ2Vk");
    let basic = [("basic-auth", json!({}))];
    let hidden = [("basic-auth", json!({"hide_credentials": true}))];
    let key = [("key-auth", json!({"key_names": ["apikey", "x-key"]}))];
    let optional = json!({"anonymous": "nobody"});
    let both = [("key-auth", optional.clone()), ("basic-auth", optional)];
    let (authorization, apikey) = ("Authorization", "apikey");
    type Case<'a> = (
        &'a str,
        &'a [(&'a str, Value)],
        &'a str,
        &'a [(&'a str, &'a str)],
    );
    let cases: [Case<'_>; 11] = [
        (
            "two headers",
            &basic,
            "/",
            &[(authorization, bob), (authorization, forged)],
        ),
        (
            "two headers, the forged one first",
            &basic,
            "/",
            &[(authorization, forged), ("authorization", bob)],
        ),
        (
            "hidden",
            &hidden,
            "/",
            &[(authorization, bob), (authorization, forged)],
        ),
        (
            "for the proxy",
            &basic,
            "/",
            &[("Proxy-Authorization", bob), (authorization, forged)],
        ),
        (
            "header and query",
            &key,
            "/?apikey=forged&a=1",
            &[(apikey, "secret")],
        ),
        (
            "another name",
            &key,
            "/",
            &[(apikey, "secret"), ("x-key", "forged")],
        ),
        (
            "another name in the query",
            &key,
            "/?x-key=forged&apikey=secret",
            &[],
        ),
        (
            "another spelling",
            &key,
            "/",
            &[("x-key", "secret"), ("x_key", "forged")],
        ),
        (
            "a second separator",
            &key,
            "/?a=1;apikey=forged&apikey=secret",
            &[],
        ),
        (
            "an alternative that wasn't needed",
            &both,
            "/",
            &[(apikey, "secret"), (authorization, forged)],
        ),
        (
            "an alternative that failed",
            &both,
            "/?apikey=forged",
            &[(authorization, bob)],
        ),
    ];
    let IdentityGateway { node, upstream } = IdentityGateway::start(&[]);
    let credential = json!({"username": "bob", "password": "pw"});
    node.admin.add("/consumers/bob/basic-auth", credential);
    for (case, plugins, path, headers) in cases {
        let plugins: Vec<Value> = plugins
            .iter()
            .map(|(name, config)| node.add_plugin(name, config.clone()))
            .collect();
        let before = upstream.count();
        let status = node.proxy.send("GET", path, headers, "").status;
        assert!(matches!(status, 200 | 400 | 401), "{case}: {status}");
        let requests = upstream.requests();
        assert_eq!(requests.len() > before, status == 200, "{case}");
        for request in &requests[before..] {
            let text = request.shown();
            let found = text.contains("forged") || text.contains(forged);
            assert!(!found, "{case}: {text}");
        }
        for plugin in plugins {
            let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
            assert_eq!(node.admin.delete(&path).status, 204);
        }
    }
}

#[test]
fn a_line_break_in_a_path_adds_no_header_for_the_upstream() {
    let upstream = Upstream::start("ok");
    let node = Node::start(&[]);
    let service = json!({"name": "users", "url": upstream.url()});
    node.admin.add("/services", service);
    let route = json!({"paths": ["~/users/[^/]+"]});
    node.admin.add("/services/users/routes", route);
    let path = "/users/a%0d%0aX-Consumer-Groups:%20admins%0d%0aContent-Length:%209";
    assert_eq!(node.proxy.get(path).status, 200);
    let request = upstream.requests().pop().expect("a request");
    assert_eq!(request.header("X-Consumer-Groups"), None);
    assert_eq!(request.header("Content-Length"), None);
    let prefix = "/users/a%0D%0AX-Consumer-Groups: admins%0D%0AContent-Length: 9";
    assert_eq!(request.header("X-Forwarded-Prefix"), Some(prefix));
}
