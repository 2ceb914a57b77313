//! Logins and tokens of an identity provider.

mod access;
mod admin_sign_in;
mod certified;
mod mtls;
mod provider;
mod recipients;
mod requests;
mod sessions;

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};

use provider::{ANNA, CLIENT, IdentityProvider, value};
use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Client, Connection, Node, Response, Upstream, wait_for};

/// A gateway with the plugin, with these options besides the provider's.
fn gateway(provider: &IdentityProvider, upstream: &Upstream, more: Value) -> Node {
    let node = Node::with_route_to(upstream, &[]);
    configure(&node, provider, more);
    node
}

/// Replaces the plugin by one with these options.
fn configure(node: &Node, provider: &IdentityProvider, more: Value) {
    let plugins = node.admin.get("/plugins").expect(200);
    for plugin in plugins["data"].as_array().into_iter().flatten() {
        let id = plugin["id"].as_str().expect("an ID");
        assert_eq!(node.admin.delete(&format!("/plugins/{id}")).status, 204);
    }
    let mut config = json!({
        "issuer": provider.url(),
        "client_id": [CLIENT.0],
        "client_secret": [CLIENT.1],
        "rediscovery_lifetime": 1,
        "accept_any_audience": true,
    });
    let more = more.as_object().expect("an object").clone();
    config.as_object_mut().expect("an object").extend(more);
    node.add_plugin("openid-connect", config);
}

/// The status of a request with an access token.
fn status(node: &Node, token: &str) -> u16 {
    let authorization = format!("Bearer {token}");
    let headers = [("Authorization", authorization.as_str())];
    node.proxy.send("GET", "/", &headers, "").status
}

/// A browser: it keeps cookies.
#[derive(Clone, Default)]
struct Browser(Vec<(String, String)>);

impl Browser {
    fn cookies(&self) -> String {
        let cookies = self.0.iter().map(|(name, value)| format!("{name}={value}"));
        cookies.collect::<Vec<_>>().join("; ")
    }

    fn send(&mut self, client: &Client, method: &str, path: &str) -> Response {
        let response = client.send(method, path, &[("Cookie", &self.cookies())], "");
        for cookie in response.header_values("Set-Cookie") {
            let pair = cookie
                .split(';')
                .next()
                .and_then(|pair| pair.split_once('='));
            let (name, value) = pair.expect("a cookie");
            self.0.retain(|(known, _)| known != name);
            if !cookie.contains("Max-Age=0") {
                self.0.push((name.to_owned(), value.to_owned()));
            }
        }
        response
    }

    fn get(&mut self, client: &Client, path: &str) -> Response {
        self.send(client, "GET", path)
    }

    /// Requests a page, and logs in at the provider. Returns the path to which the provider sends
    /// the browser.
    fn log_in(&mut self, node: &Node, path: &str) -> String {
        let response = self.get(&node.proxy, path);
        let login = location(&response);
        let (server, path) = login["http://".len()..].split_once('/').expect("a path");
        let provider = Client::to(server.parse().expect("an address"));
        let returned = location(&self.get(&provider, &format!("/{path}")));
        let path = returned.splitn(4, '/').nth(3).expect("a path");
        format!("/{path}")
    }
}

/// Where a response redirects to.
#[track_caller]
fn location(response: &Response) -> String {
    assert_eq!(response.status, 302, "{}", response.text());
    response.header("Location").expect("a URL").to_owned()
}

#[test]
fn tokens_are_accepted_after_the_provider_has_changed_its_key() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = gateway(&provider, &upstream, json!({"auth_methods": ["bearer"]}));
    let old = provider.token(json!({}));
    assert_eq!(status(&node, &old), 200);
    provider.rotate_key("k2");
    let new = provider.token(json!({}));
    wait_for("the new key is known", || status(&node, &new) == 200);
    assert_eq!(status(&node, &old), 401);
    let issuers = node.admin.get("/openid-connect/issuers").expect(200);
    assert_eq!(issuers["data"][0]["keys"][0]["kid"], "k2");
}

#[test]
fn an_issuer_is_listed_once() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = gateway(&provider, &upstream, json!({"auth_methods": ["bearer"]}));
    let token = provider.token(json!({}));
    assert_eq!(status(&node, &token), 200);
    let routes = node.admin.get("/routes").expect(200);
    let plugins = node.admin.get("/plugins").expect(200);
    let mut config = plugins["data"][0]["config"].clone();
    config["timeout"] = json!(4321);
    let route = json!({"id": routes["data"][0]["id"]});
    let plugin = json!({"name": "openid-connect", "route": route, "config": config});
    node.admin.post("/plugins", plugin).expect(201);
    assert_eq!(status(&node, &token), 200);
    let issuers = node.admin.get("/openid-connect/issuers").expect(200);
    assert_eq!(issuers["data"].as_array().map(Vec::len), Some(1));
}

#[test]
fn a_new_key_is_fetched_if_it_has_the_old_id_or_the_document_fails() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = gateway(&provider, &upstream, json!({"auth_methods": ["bearer"]}));
    assert_eq!(status(&node, &provider.token(json!({}))), 200);
    let document = ("/.well-known/openid-configuration", "server_error");
    for (id, failing) in [("k1", None), ("k2", Some(document))] {
        provider.state().failing = failing;
        provider.rotate_key(id);
        let new = provider.token(json!({}));
        wait_for("the new key is known", || status(&node, &new) == 200);
    }
}

#[test]
fn unknown_keys_do_not_cause_many_requests_to_the_provider() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["bearer"], "rediscovery_lifetime": 3600});
    let node = gateway(&provider, &upstream, config);
    let known = provider.token(json!({}));
    assert_eq!(status(&node, &known), 200);
    provider.rotate_key("k2");
    let other_id = provider.token(json!({}));
    provider.rotate_key("k1");
    let unknown = provider.token(json!({}));
    std::thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(|| assert_eq!(status(&node, &unknown), 401));
            scope.spawn(|| assert_eq!(status(&node, &other_id), 401));
        }
    });
    assert_eq!(status(&node, &known), 200);
    assert_eq!(provider.requests("/keys").len(), 1);
    let issuer = troop_http::query::encode(&provider.url()).into_owned();
    let path = format!("/openid-connect/issuers/{issuer}");
    assert_eq!(node.admin.delete(&path).status, 204);
    wait_for("the new key is known", || status(&node, &unknown) == 200);
    assert_eq!(provider.requests("/keys").len(), 2);
    assert_eq!(node.admin.delete("/openid-connect/issuers").status, 204);
    let shown = node.admin.get(&path).expect(200);
    assert_eq!(shown["issuer"], provider.url());
}

#[test]
fn a_provider_that_is_down_only_matters_if_it_is_needed() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    provider.state().is_down = true;
    let node = gateway(
        &provider,
        &upstream,
        json!({"auth_methods": ["bearer", "introspection"]}),
    );
    let token = provider.token(json!({}));
    assert_eq!(status(&node, &token), 500);
    provider.state().is_down = false;
    wait_for("the provider is discovered", || {
        status(&node, &token) == 200
    });
    provider.state().is_down = true;
    assert_eq!(status(&node, &token), 200);
    assert_eq!(status(&node, "opaque"), 500);
}

#[test]
fn tokens_are_accepted_after_a_restart_while_the_provider_is_down() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = gateway(&provider, &upstream, json!({"auth_methods": ["bearer"]}));
    let token = provider.token(json!({}));
    assert_eq!(status(&node, &token), 200);
    provider.state().is_down = true;
    let node = node.restart();
    assert_eq!(status(&node, &token), 200);
    provider.rotate_key("second");
    provider.state().is_down = false;
    wait_for("the saved key is replaced", || status(&node, &token) == 401);
}

#[test]
fn a_login_cannot_carry_its_query_to_another_path() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    for (methods, status) in [
        (&["authorization_code", "session"][..], 302),
        (&["authorization_code"], 401),
    ] {
        let config = json!({"auth_methods": methods, "preserve_query_args": true});
        let (node, mut browser) = (gateway(&provider, &upstream, config), Browser::default());
        let callback = browser.log_in(&node, "/page?all=1");
        let moved = callback.replacen("/page", "/data", 1);
        assert_eq!(browser.get(&node.proxy, &moved).status, status);
        let next = if status == 302 {
            "/page?all=1"
        } else {
            &callback
        };
        assert_eq!(browser.get(&node.proxy, next).text(), "ok");
    }
    assert!(
        upstream
            .requests()
            .iter()
            .all(|request| request.path.starts_with("/page"))
    );
}

#[test]
fn a_login_returns_to_https_if_the_redirect_uri_has_it() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"redirect_uri": ["https://app.test/page"], "preserve_query_args": true});
    let (node, mut browser) = (gateway(&provider, &upstream, config), Browser::default());
    let callback = browser.log_in(&node, "/page?a=1");
    let headers = [("Cookie", &*browser.cookies()), ("Host", "app.test")];
    let response = node.proxy.send("GET", &callback, &headers, "");
    assert_eq!(location(&response), "https://app.test/page?a=1");
}

#[test]
fn a_login_with_a_form_cannot_bypass_a_route_for_get() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["authorization_code"], "response_mode": "form_post"});
    let node = gateway(&provider, &upstream, config);
    let stricter = json!({"paths": ["/admin"], "methods": ["GET"]});
    node.admin.add("/routes", stricter);
    for (path, status) in [("/page", 200), ("/admin", 401)] {
        let mut browser = Browser::default();
        let callback = browser.log_in(&node, path);
        let (_, form) = callback.split_once('?').expect("a query");
        let headers = [
            ("Cookie", &*browser.cookies()),
            ("Content-Type", "application/x-www-form-urlencoded"),
        ];
        assert_eq!(node.proxy.send("POST", path, &headers, form).status, status);
    }
    assert_eq!(upstream.requests().len(), 1);
}

#[test]
fn a_login_cannot_bypass_a_route_for_its_query() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = Node::with_route_to(&upstream, &[("router_flavor", "expressions")]);
    let config = json!({"auth_methods": ["authorization_code"], "preserve_query_args": true});
    configure(&node, &provider, config);
    let expression = r#"http.queries.op == "admin" && http.method == "DELETE""#;
    node.admin.add("/routes", json!({"expression": expression}));
    for (method, status) in [("GET", 200), ("DELETE", 401)] {
        let mut browser = Browser::default();
        let callback = browser.log_in(&node, "/?op=admin");
        assert_eq!(browser.send(&node.proxy, method, &callback).status, status);
    }
}

#[test]
fn tokens_are_not_called_invalid_before_the_keys_are_fetched() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    provider.state().failing = Some(("/keys", "server_error"));
    let node = gateway(&provider, &upstream, json!({"auth_methods": ["bearer"]}));
    let token = provider.token(json!({}));
    assert_eq!(status(&node, &token), 500);
    provider.state().failing = None;
    wait_for("the keys are fetched", || status(&node, &token) == 200);
}

#[test]
fn users_log_in_with_their_browser() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["authorization_code", "session"],
        "login_action": "redirect", "preserve_query_args": true});
    let node = gateway(&provider, &upstream, config);
    let mut browser = Browser::default();
    let (callback, other_tab) = (
        browser.log_in(&node, "/page?a=1"),
        browser.log_in(&node, "/other"),
    );
    // somebody else can't log in with this link
    assert_eq!(node.proxy.get(&callback).status, 401);
    let from_other_issuer = callback.replace("&iss=http", "&iss=https");
    assert_eq!(browser.get(&node.proxy, &from_other_issuer).status, 401);
    let page = format!("http://{}/page?a=1", node.proxy);
    assert_eq!(location(&browser.get(&node.proxy, &callback)), page);
    assert_eq!(browser.get(&node.proxy, "/page?a=1").text(), "ok");
    let requests = upstream.requests();
    let sent = requests[0].header("Authorization").expect("a token");
    assert!(sent.starts_with("Bearer ey"), "{sent}");
    // going back isn't an error, and the other tab works, too
    assert_eq!(location(&browser.get(&node.proxy, &callback)), page);
    location(&browser.get(&node.proxy, &other_tab));
    // providers revoke the tokens of a code that is used twice
    assert_eq!(provider.requests("/token").len(), 1);
}

#[test]
fn users_log_in_again_after_a_failed_refresh() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["authorization_code", "session"],
        "login_action": "redirect"});
    let node = gateway(&provider, &upstream, config);
    let mut browser = Browser::default();
    provider.state().lifetime = 1;
    let callback = browser.log_in(&node, "/page");
    location(&browser.get(&node.proxy, &callback));
    provider.state().refresh_tokens.clear();
    provider.state().lifetime = 60;
    wait_for("the end of the session", || {
        browser.get(&node.proxy, "/page").status == 302
    });
    let callback = browser.log_in(&node, "/page");
    location(&browser.get(&node.proxy, &callback));
    assert_eq!(browser.get(&node.proxy, "/page").text(), "ok");
}

#[test]
fn requests_at_the_same_time_share_a_refreshed_token() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let config = json!({"auth_methods": ["authorization_code", "session"]});
    let node = gateway(&provider, &upstream, config);
    let mut browser = Browser::default();
    provider.state().lifetime = 1;
    let callback = browser.log_in(&node, "/");
    assert_eq!(browser.get(&node.proxy, &callback).text(), "ok");
    provider.state().lifetime = 60;
    std::thread::scope(|scope| {
        for _ in 0..10 {
            let mut tab = browser.clone();
            let node = &node;
            scope.spawn(move || assert_eq!(tab.get(&node.proxy, "/").status, 200));
        }
    });
    assert_eq!(provider.requests("/token").len(), 2);
    assert_eq!(browser.get(&node.proxy, "/").status, 200);
    assert_eq!(browser.get(&node.proxy, "/").status, 200);
    assert_eq!(provider.requests("/token").len(), 2);
}

#[test]
fn a_refreshed_token_is_not_shared_after_it_has_expired() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    provider.state().keeps_refresh_tokens = true;
    let (node, cookie) = expired_session(&provider, &upstream, None);
    provider.state().lifetime = 0;
    let before = provider.requests("/token").len();
    for _ in 0..2 {
        node.proxy.send("GET", "/", &[("Cookie", &cookie)], "");
    }
    assert_eq!(provider.requests("/token").len(), before + 2);
}

/// A node, and the cookie of a session whose access token has expired. Sessions are in cookies
/// unless there is a server.
fn expired_session(
    provider: &IdentityProvider,
    upstream: &Upstream,
    server: Option<&RedisServer>,
) -> (Node, String) {
    let mut config = json!({"auth_methods": ["password", "session"],
        "logout_uri_suffix": "/logout", "cache_tokens": false});
    if let Some(server) = server {
        config["session_storage"] = "redis".into();
        config["redis"] = json!({"port": server.port});
    }
    let node = gateway(provider, upstream, config);
    provider.state().lifetime = 1;
    let mut cookie = String::new();
    wait_for("a login", || {
        let response = node.proxy.send("GET", "/", &[ANNA], "");
        let set = response.header("Set-Cookie").unwrap_or_default();
        cookie = set.split(';').next().unwrap_or_default().to_owned();
        response.status == 200
    });
    provider.state().lifetime = 60;
    (node, cookie)
}

/// Sends a request, and waits until the provider has received the refresh token.
fn begin_refresh(provider: &IdentityProvider, node: &Node, cookie: &str) -> Connection {
    let before = provider.received("/token").len();
    let mut client = node.proxy.connect();
    client.send(format!(
        "GET / HTTP/1.1\r\nHost: a\r\nCookie: {cookie}\r\n\r\n"
    ));
    wait_for("the refresh", || provider.received("/token").len() > before);
    client
}

/// Another node with the same plugin.
fn second_node(node: &Node, upstream: &Upstream) -> Node {
    let other = Node::with_route_to(upstream, &[]);
    let plugin = &node.admin.get("/plugins").expect(200)["data"][0];
    other.add_plugin("openid-connect", plugin["config"].clone());
    // gets the provider's endpoints
    wait_for("a login", || {
        other.proxy.send("GET", "/", &[ANNA], "").status == 200
    });
    other
}

#[test]
fn a_session_survives_its_refresh_on_two_nodes() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let (node, cookie) = expired_session(&provider, &upstream, None);
    let other = second_node(&node, &upstream);
    let paused = provider.state();
    let clients = [&node, &other].map(|node| begin_refresh(&provider, node, &cookie));
    drop(paused);
    let responses = clients.map(|mut client| client.response());
    let mut rejected = responses.iter().filter(|response| response.status != 200);
    assert_eq!(rejected.clone().count(), 1);
    assert!(rejected.all(|response| response.header("Set-Cookie").is_none()));
}

#[test]
#[ignore = "needs redis"]
fn only_one_node_refreshes_a_stored_session() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let server = RedisServer::start();
    let (node, cookie) = expired_session(&provider, &upstream, Some(&server));
    let other = second_node(&node, &upstream);
    let before = provider.received("/token").len();
    let paused = provider.state();
    let mut first = begin_refresh(&provider, &node, &cookie);
    let mut monitor = TcpStream::connect(("127.0.0.1", server.port)).expect("a connection");
    let timeout = Some(std::time::Duration::from_secs(10));
    monitor.set_read_timeout(timeout).expect("a timeout");
    monitor.write_all(b"MONITOR\r\n").expect("a connection");
    let lines = BufReader::new(monitor).lines();
    let mut commands = lines.map(|line| line.expect("a command"));
    assert_eq!(commands.next().as_deref(), Some("+OK"));
    let mut second = other.proxy.connect();
    second.send(format!(
        "GET / HTTP/1.1\r\nHost: a\r\nCookie: {cookie}\r\n\r\n"
    ));
    // the other node has asked for the lock twice, so it is waiting
    let mut attempts = commands.filter(|command| command.contains("lua] \"SET\""));
    let attempt = attempts.nth(1).expect("a second attempt");
    // the lock outlasts the requests for tokens and keys, of 10 seconds each
    assert!(attempt.ends_with("\"PX\" \"40000\""), "{attempt}");
    drop(paused);
    assert_eq!(first.response().status, 200);
    assert_eq!(second.response().status, 200);
    assert_eq!(provider.received("/token").len(), before + 1);
}

#[test]
#[ignore = "needs redis"]
fn a_refresh_does_not_undo_a_logout() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let server = RedisServer::start();
    let (node, cookie) = expired_session(&provider, &upstream, Some(&server));
    let headers = [("Cookie", &*cookie)];
    let paused = provider.state();
    let mut client = begin_refresh(&provider, &node, &cookie);
    assert_eq!(node.proxy.send("POST", "/logout", &headers, "").status, 302);
    drop(paused);
    assert_eq!(client.response().status, 401);
    assert_eq!(node.proxy.send("GET", "/", &headers, "").status, 401);
}

#[test]
fn a_refresh_sets_no_cookie_after_a_logout() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let (node, cookie) = expired_session(&provider, &upstream, None);
    let paused = provider.state();
    let mut client = begin_refresh(&provider, &node, &cookie);
    let logout = node
        .proxy
        .send("POST", "/logout", &[("Cookie", &cookie)], "");
    assert_eq!(logout.status, 302);
    drop(paused);
    assert_eq!(client.response().header("Set-Cookie"), None);
}

#[test]
#[ignore = "needs redis"]
fn a_client_that_disconnects_during_a_refresh_keeps_its_session() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let server = RedisServer::start();
    let (node, cookie) = expired_session(&provider, &upstream, Some(&server));
    let paused = provider.state();
    let mut client = begin_refresh(&provider, &node, &cookie);
    let stream = client.stream();
    stream.shutdown(Shutdown::Write).expect("a connection");
    client.rest();
    drop(paused);
    let response = node.proxy.send("GET", "/", &[("Cookie", &cookie)], "");
    assert_eq!(response.status, 200);
}

#[test]
#[ignore = "needs redis"]
fn a_logout_ends_the_session_everywhere() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let server = RedisServer::start();
    let config = json!({"auth_methods": ["authorization_code", "session"],
        "session_storage": "redis", "redis": {"port": server.port},
        "logout_uri_suffix": "/logout", "logout_revoke": true,
        "logout_redirect_uri": ["http://app.test/bye"]});
    let node = gateway(&provider, &upstream, config);
    let mut browser = Browser::default();
    wait_for("Redis is connected", || {
        let callback = browser.log_in(&node, "/");
        browser.get(&node.proxy, &callback).status == 200
    });
    let stolen = browser.clone();
    let end = location(&browser.send(&node.proxy, "POST", "/logout"));
    assert!(end.starts_with(&format!("{}/logout?id_token_hint=ey", provider.url())));
    assert!(end.ends_with("&post_logout_redirect_uri=http%3A%2F%2Fapp.test%2Fbye"));
    let revoked = provider.requests("/revoke");
    let hints = revoked.iter().map(|form| value(form, "token_type_hint"));
    assert_eq!(hints.collect::<Vec<_>>(), ["refresh_token", "access_token"]);
    let again = location(&browser.send(&node.proxy, "POST", "/logout"));
    assert!(
        again.starts_with(&format!("{}/logout?client_id=", provider.url())),
        "{again}"
    );
    for mut browser in [browser, stolen] {
        assert_eq!(browser.get(&node.proxy, "/").status, 302);
    }
}

#[test]
fn opaque_tokens_are_verified_by_the_provider_once() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    provider.state().active.insert("good".to_owned());
    for (method, path) in [("introspection", "/introspect"), ("userinfo", "/userinfo")] {
        let node = gateway(&provider, &upstream, json!({"auth_methods": [method]}));
        for _ in 0..3 {
            assert_eq!(status(&node, "good"), 200, "{method}");
        }
        assert_eq!(provider.requests(path).len(), 1);
        for token in ["bad", "empty", "error"] {
            assert_eq!(status(&node, token), 401, "{method}: {token}");
        }
        assert_eq!(status(&node, "maintenance"), 500, "{method}");
    }
}

#[test]
fn secrets_are_exchanged_for_tokens() {
    let (provider, upstream) = (IdentityProvider::start(), Upstream::start("ok"));
    let node = gateway(
        &provider,
        &upstream,
        json!({"auth_methods": ["password",
        "client_credentials"]}),
    );
    // anna:p w, eve:p w and app:s&cret
    for (login, expected) in [
        ("YW5uYTpwIHc=", 200),
        ("ZXZlOnAgdw==", 401),
        ("YXBwOnMmY3JldA==", 200),
    ] {
        let authorization = format!("Basic {login}");
        let headers = [("Authorization", authorization.as_str())];
        for _ in 0..2 {
            let response = node.proxy.send("GET", "/", &headers, "");
            assert_eq!(response.status, expected, "{login}");
        }
    }
    let sent = upstream.requests();
    let headers = sent.iter().map(|request| request.header("Authorization"));
    assert!(
        headers
            .flatten()
            .all(|value| value.starts_with("Bearer ey"))
    );
}
