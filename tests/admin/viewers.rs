//! The built-in role `viewer`, which reads everything except secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use support::{Node, Response, certificates, free_ports, moment, wait_for};

use crate::access::{User, add_user};

/// All secrets of these tests contain this text, except private keys.
const MARK: &str = "s3cret";

/// What viewers can't read at all, because it can have secrets that no schema knows.
const CLOSED: [&str; 4] = [
    "/cache/",
    "/proxy-cache/",
    "/proxy-cache-advanced/",
    "/graphql-proxy-cache-advanced/",
];

/// A node with secrets in its settings, in all kinds of entities, and in its history.
struct Installation {
    node: Node,
    /// By the name of a variable in the paths of endpoints, the values that it can have.
    names: BTreeMap<&'static str, Vec<String>>,
    /// A line of the certificate's private key.
    private_key: String,
    /// A time at which there was a key that has been replaced since.
    earlier: String,
}

impl Installation {
    fn start(settings: &[(&str, &str)]) -> Self {
        let secret_settings = [
            ("audit_log", "on"),
            ("encryption_keys", "s3cret-of-the-disk-with-32-characters"),
            ("vault_hcv_token", "s3cret-of-the-vault"),
            ("admin_gui_session_conf", r#"{"secret": "s3cret-session"}"#),
        ];
        let mut this = Self {
            node: Node::start(&[&secret_settings[..], settings].concat()),
            names: BTreeMap::new(),
            private_key: String::new(),
            earlier: String::new(),
        };
        wait_for("the node is ready", || {
            this.node.status.is_ok("/status/ready")
        });
        this.add_services();
        this.add_credentials();
        this.add_private_keys();

        this.earlier = moment();
        let admin = &this.node.admin;
        let key = format!("/key-auths/{}", this.names["keyauth_credentials"][0]);
        admin.patch(&key, json!({"key": "s3cret-key"})).expect(200);
        let transformer = format!("/plugins/{}", this.names["plugins"][0]);
        let headers = json!({"config": {"add": {"headers": ["X-Gateway-Key:s3cret-new"]}}});
        admin.patch(&transformer, headers).expect(200);

        let changes = admin.get("/changes?size=1000").expect(200);
        let changes = changes["data"].as_array().expect("a list").iter();
        let ids = changes.map(|change| change["id"].as_str().expect("an ID").to_owned());
        this.names.insert("change", ids.collect());

        // The endpoints of a cluster find a record by its kind and ID.
        let kinds = ["certificates", "keyauth_credentials", "plugins"];
        let ids = kinds.map(|kind| this.names[kind][0].clone());
        this.names.insert("kind", kinds.map(str::to_owned).into());
        this.names.insert("id", ids.into());
        this
    }

    fn add(&mut self, variable: &'static str, path: &str, entity: Value) {
        let added = self.node.admin.add(path, entity);
        let id = added["id"].as_str().expect("an ID").to_owned();
        self.names.entry(variable).or_default().push(id);
    }

    fn add_services(&mut self) {
        let service = json!({"name": "shop", "url": "https://pool", "tags": ["key:public"]});
        self.add("services", "/services", service);
        let route = json!({"name": "cart", "paths": ["/cart"]});
        self.add("routes", "/services/shop/routes", route);
        let checks = json!({"active": {"headers": {"X-Probe": ["s3cret-probe"]}}});
        let upstream = json!({"name": "pool", "healthchecks": checks});
        self.add("upstreams", "/upstreams", upstream);
        let target = json!({"target": "127.0.0.1:1"});
        self.add("targets", "/upstreams/pool/targets", target);

        let added = json!({"headers": ["X-Gateway-Key:s3cret-old", "X-Env:prod"],
            "querystring": ["appid:s3cret-app"]});
        let redis = json!({"host": "127.0.0.1", "port": 1, "password": "s3cret-redis"});
        for (name, config) in [
            ("request-transformer", json!({"add": added})),
            ("key-auth", json!({})),
            ("rate-limiting", json!({"minute": 5, "redis": redis})),
            ("session", json!({"secret": "s3cret-of-sessions"})),
            (
                "oauth2",
                json!({"provision_key": "s3cret-provision", "enable_password_grant": true}),
            ),
            (
                "http-log",
                json!({"http_endpoint": "http://log:s3cret-log@127.0.0.1:1/",
                    "headers": {"X-Tenant": "s3cret-tenant"}}),
            ),
            (
                "openid-connect",
                json!({"issuer": "http://127.0.0.1:1", "client_id": ["app"],
                    "client_secret": ["s3cret-client"]}),
            ),
        ] {
            let plugin = json!({"name": name, "config": config});
            self.add("plugins", "/routes/cart/plugins", plugin);
        }

        let config = json!({"host": "127.0.0.1", "port": 1, "token": "s3cret-vault"});
        let vault = json!({"name": "hcv", "prefix": "team", "config": config});
        self.add("vaults", "/vaults", vault);
    }

    fn add_credentials(&mut self) {
        self.add("consumers", "/consumers", json!({"username": "anna"}));
        for (variable, path, credential) in [
            (
                "keyauth_credentials",
                "key-auth",
                json!({"key": "s3cret-earlier-key"}),
            ),
            (
                "keyauth_credentials",
                "key-auth",
                json!({"key": "s3cret-second-key"}),
            ),
            (
                "keyauth_enc_credentials",
                "key-auth-enc",
                json!({"key": "s3cret-encrypted"}),
            ),
            (
                "basicauth_credentials",
                "basic-auth",
                json!({"username": "anna", "password": "s3cret-password"}),
            ),
            (
                "hmacauth_credentials",
                "hmac-auth",
                json!({"username": "anna", "secret": "s3cret-hmac"}),
            ),
            ("jwt_secrets", "jwt", json!({"secret": "s3cret-jwt"})),
            (
                "oauth2_credentials",
                "oauth2",
                json!({"name": "app", "client_secret": "s3cret-oauth"}),
            ),
        ] {
            self.add(variable, &format!("/consumers/anna/{path}"), credential);
        }

        let token = json!({"credential": {"id": self.names["oauth2_credentials"][0]},
            "service": {"id": self.names["services"][0]}, "expires_in": 3600,
            "access_token": "s3cret-access", "refresh_token": "s3cret-refresh"});
        self.add("oauth2_tokens", "/oauth2_tokens", token);
        let session = json!({"session_id": "s3cret-session-id"});
        self.add("sessions", "/sessions", session);
    }

    fn add_private_keys(&mut self) {
        let folder = tempfile::tempdir().expect("a directory");
        let [_, cert, key] = certificates::create(folder.path(), "shop.test")
            .map(|path| std::fs::read_to_string(path).expect("a file"));
        self.private_key = key.lines().nth(1).expect("a line").to_owned();

        let certificate = json!({"cert": cert, "key": key, "snis": ["shop.test"]});
        self.add("certificates", "/certificates", certificate);
        let client = json!({"client_certificate": {"id": self.names["certificates"][0]}});
        for path in ["/services/shop", "/upstreams/pool"] {
            self.node.admin.patch(path, client.clone()).expect(200);
        }

        self.add("key_sets", "/key-sets", json!({"name": "signing"}));
        let jwk = json!({"kty": "oct", "kid": "1", "k": "s3cret-jwk-of-at-least-32-characters"});
        let key = json!({"kid": "1", "jwk": jwk.to_string()});
        self.add("keys", "/key-sets/signing/keys", key);
    }

    /// All paths that a pattern stands for here.
    fn paths(&self, pattern: &str) -> Vec<String> {
        let Some((start, rest)) = pattern.split_once('{') else {
            return vec![pattern.to_owned()];
        };
        let (variable, rest) = rest.split_once('}').expect("the end of a variable");
        let unknown = vec!["none".to_owned()];
        let values = self.names.get(variable).unwrap_or(&unknown).iter();
        let paths = values.map(|value| self.paths(&format!("{start}{value}{rest}")));
        paths.flatten().collect()
    }

    fn has_secret(&self, response: &Response) -> bool {
        let text = response.text();
        text.contains(MARK) || text.contains(&self.private_key)
    }
}

fn get(user: &User, path: &str) -> Response {
    user.send("GET", path, Value::Null)
}

fn endpoints(user: &User) -> Vec<String> {
    serde_json::from_value(get(user, "/endpoints").expect(200)["data"].clone()).expect("paths")
}

#[test]
#[ignore = "slow"]
fn no_endpoint_shows_a_secret_or_accepts_a_change() {
    // A cluster has the most endpoints.
    let [listen] = free_ports();
    let installation = Installation::start(&[
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", &listen.to_string()),
    ]);
    let admin = &installation.node.admin;
    let create = ["admin", "create", "root", "--role", "super-admin"];
    let root = User::with_token(admin, installation.node.run(&create).stdout.trim());
    let reader = add_user(admin, Some(&root), "rita", "read-only");
    let viewer = add_user(admin, Some(&root), "vera", "viewer");

    let queries = [
        String::new(),
        "?details=1".to_owned(),
        format!("?at={}", installation.earlier),
    ];
    let (mut with_secrets, mut faults) = (BTreeSet::new(), Vec::new());
    for pattern in endpoints(&root) {
        let paths = installation.paths(&pattern);
        let options = admin.send("OPTIONS", &paths[0], &[], "");
        let methods = Vec::from_iter(options.header("allow").expect("methods").split(", "));

        for method in ["POST", "PUT", "PATCH", "DELETE"] {
            if methods.contains(&method) && pattern != "/explain" {
                // Endpoints for Kong's WebAssembly filters reject everybody with 400.
                let expected = if pattern.contains("/filter-chains") {
                    400
                } else {
                    403
                };
                let status = viewer.send(method, &paths[0], json!({})).status;
                if status != expected {
                    faults.push(format!("{method} {pattern}: {status}"));
                }
            }
        }

        // The stream of events never ends. `changes_are_followed_without_secrets` reads it.
        if !methods.contains(&"GET") || pattern == "/events" {
            continue;
        }
        for path in &paths {
            for query in &queries {
                let path = format!("{path}{query}");
                let (seen, whole) = (get(&viewer, &path), get(&reader, &path));
                let is_closed = CLOSED.iter().any(|start| path.starts_with(start));
                let expected = if is_closed { 403 } else { whole.status };
                if seen.status != expected || installation.has_secret(&seen) {
                    faults.push(format!("GET {path}: {} {}", seen.status, seen.text()));
                }
                if installation.has_secret(&whole) {
                    with_secrets.insert(pattern.clone());
                }
            }
        }
    }

    assert!(faults.is_empty(), "{}", faults.join("\n"));

    // The same requests show secrets to the role `read-only`, so they do reach them.
    for pattern in [
        "/certificates",
        "/config",
        "/consumers/{consumers}/key-auth",
        "/keys/{keys}",
        "/oauth2_tokens",
        "/plugins/{plugins}",
        "/services/{services}/client_certificate",
        "/upstreams",
        "/vaults",
    ] {
        assert!(with_secrets.contains(pattern), "{pattern}");
    }
}

#[test]
fn everything_else_is_visible_and_follows_changes() {
    let installation = Installation::start(&[]);
    let admin = &installation.node.admin;
    let root = add_user(admin, None, "root", "super-admin");
    let viewer = add_user(admin, Some(&root), "vera", "viewer");

    let keys = || get(&viewer, "/consumers/anna/key-auth").expect(200)["data"].clone();
    assert_eq!(keys().as_array().map(Vec::len), Some(2));
    assert_eq!(keys()[0]["key"], "******");
    let id = &installation.names["keyauth_credentials"][0];
    let deleted = root.send("DELETE", &format!("/key-auths/{id}"), Value::Null);
    assert_eq!(deleted.status, 204);
    assert_eq!(keys().as_array().map(Vec::len), Some(1));

    let service = get(&viewer, "/services/shop").expect(200);
    assert_eq!(service, get(&root, "/services/shop").expect(200));
    let certificate = &get(&viewer, "/certificates").expect(200)["data"][0];
    assert_eq!(certificate["snis"], json!(["shop.test"]));

    // A hash of the password could be used to guess it.
    let logins = get(&viewer, "/basic-auths").expect(200);
    assert_eq!(logins["data"][0]["username"], "anna");
    assert_eq!(logins["data"][0]["password"], "******");
}

#[test]
fn guesses_are_not_confirmed() {
    let installation = Installation::start(&[]);
    let admin = &installation.node.admin;
    let root = add_user(admin, None, "root", "super-admin");
    let viewer = add_user(admin, Some(&root), "vera", "viewer");

    // The right guess and a wrong one must get the same response.
    let assert_same = |right: &str, send: &dyn Fn(&str) -> Response| {
        let [right, wrong] = [right, "wr0ng"].map(|guess| {
            let response = send(guess);
            (response.status, response.text().replace(guess, "GUESS"))
        });
        assert_eq!(right, wrong);
    };
    for (right, path) in [
        ("s3cret-key", "/key-auths/GUESS"),
        ("s3cret-key", "/key-auths/GUESS/consumer"),
        ("s3cret-key", "/consumers/anna/key-auth/GUESS"),
        ("s3cret-key", "/cache/keyauth_credentials:GUESS:::::"),
        ("s3cret-key", "/key-auths?where=key=GUESS"),
        ("s3cret-key", "/key-auths?q=GUESS"),
        ("s3cret-key", "/search?q=GUESS"),
        ("s3cret-access", "/oauth2_tokens/GUESS"),
        ("s3cret-session-id", "/sessions/GUESS"),
        ("s3cret", "/plugins?where=config.http_endpoint~GUESS"),
        ("s3cret", "/plugins?where=config.add.headers~GUESS"),
        ("s3cret", "/plugins?where=config.redis~GUESS"),
        ("s3cret", "/vaults?where=config~GUESS"),
        ("s3cret", "/changes?q=GUESS"),
    ] {
        assert_same(right, &|guess| get(&viewer, &path.replace("GUESS", guess)));
    }
    assert_same("s3cret-key", &|guess| {
        viewer.send("POST", "/search", json!({"credential": guess}))
    });

    for name in ["oauth2", "openid-connect", "session"] {
        let plugins = get(&root, &format!("/plugins?where=name={name}")).expect(200);
        let id = plugins["data"][0]["id"].as_str().expect("an ID");
        root.send("DELETE", &format!("/plugins/{id}"), Value::Null);
    }
    let explain = |user: &User, guess: &str| {
        let request = json!({"url": "http://shop.test/cart", "headers": {"apikey": guess}});
        user.send("POST", "/explain", request)
    };
    assert_eq!(
        explain(&root, "wr0ng").expect(200)["response"]["status"],
        401
    );
    assert_same("s3cret-key", &|guess| explain(&viewer, guess));
    let explained = explain(&viewer, "wr0ng");
    assert_eq!(explained.expect(200)["route"]["name"], "cart");
    assert!(!installation.has_secret(&explained), "{}", explained.text());
}

#[test]
fn explanations_hide_the_secrets_that_routes_require() {
    let node = Node::start(&[]);
    let headers = json!({"x-origin-token": ["s3cret-of-the-cdn"]});
    let route = json!({"name": "cdn", "paths": ["/cart"], "headers": headers});
    node.admin.add("/routes", route);
    let root = add_user(&node.admin, None, "root", "super-admin");
    let viewer = add_user(&node.admin, Some(&root), "vera", "viewer");

    for headers in [json!({"accept": "*/*"}), json!({"x-origin-token": "wr0ng"})] {
        let request = json!({"url": "http://shop.test/cart", "headers": headers});
        let text = viewer.send("POST", "/explain", request).text();
        assert!(text.contains("/cart x-origin-token: ******"), "{text}");
        assert!(!text.contains(MARK), "{text}");
    }
    for path in ["/routes/cdn?details=1", "/routes/cdn/effective"] {
        let route = get(&viewer, path).expect(200).to_string();
        assert!(!route.contains(MARK), "{path}: {route}");
    }
}

#[test]
fn changes_are_followed_without_secrets() {
    let node = Node::start(&[]);
    let root = add_user(&node.admin, None, "root", "super-admin");
    let viewer = json!({"name": "vera", "user_token": "her-token", "roles": "viewer"});
    root.send("POST", "/rbac/users", viewer).expect(201);

    let mut events = node.admin.connect();
    events.send(
        "GET /events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\
         Kong-Admin-Token: her-token\r\n\r\n",
    );
    events.read_until("\r\n\r\n");
    let anna = json!({"username": "anna"});
    root.send("POST", "/consumers", anna).expect(201);
    let key = json!({"key": "s3cret-key"});
    root.send("POST", "/consumers/anna/key-auth", key)
        .expect(201);

    let text = events.read_until("keyauth_credentials") + &events.read_until("\n\n");
    assert!(!text.contains(MARK), "{text}");
}

#[test]
fn a_node_without_a_database_exports_no_secrets() {
    let document = json!({"_format_version": "3.0",
        "consumers": [{"username": "anna", "keyauth_credentials": [{"key": "s3cret-key"}]}]});
    let document = document.to_string();
    let node = Node::start(&[
        ("database", "off"),
        ("declarative_config_string", &document),
    ]);
    let root = add_user(&node.admin, None, "root", "super-admin");
    let viewer = add_user(&node.admin, Some(&root), "vera", "viewer");

    assert!(get(&root, "/config").text().contains(MARK));
    let exported = get(&viewer, "/config").text();
    assert!(exported.contains("anna"), "{exported}");
    assert!(!exported.contains(MARK), "{exported}");
    assert!(!get(&viewer, "/").text().contains(MARK));
}

#[test]
fn other_roles_keep_their_rights_and_get_no_more_secrets() {
    let installation = Installation::start(&[]);
    let admin = &installation.node.admin;
    let root = add_user(admin, None, "root", "super-admin,viewer");
    assert!(get(&root, "/key-auths").text().contains(MARK));
    let cached = get(&root, "/cache/keyauth_credentials:s3cret-key:::::");
    assert_eq!(cached.status, 200);

    // Operators edit plugins, so they must not get asterisks that they would then save.
    let operator = add_user(admin, Some(&root), "olga", "viewer,operator");
    assert!(get(&operator, "/plugins").text().contains(MARK));
    let retries = json!({"retries": 1});
    operator
        .send("PATCH", "/services/shop", retries)
        .expect(200);

    let past = format!("/config?at={}", installation.earlier);
    for path in ["/key-auths", "/certificates", past.as_str()] {
        let response = get(&operator, path);
        assert_eq!(response.status, 200, "{path}");
        assert!(!installation.has_secret(&response), "{path}");
    }
    let requests = json!({"requests": [{"method": "GET", "path": "/key-auths"}]});
    assert!(!installation.has_secret(&operator.send("POST", "/batch", requests)));
}

#[test]
fn a_custom_role_keeps_the_name_viewer() {
    let node = Node::start(&[]);
    let built_in = node.admin.get("/rbac/roles/viewer").expect(200)["id"].clone();
    let built_in = built_in.as_str().expect("an ID");

    // This is what a script for an earlier version does.
    let custom = node.admin.add("/rbac/roles", json!({"name": "viewer"}));
    let permission = json!({"endpoint": "/routes", "actions": "read"});
    node.admin.add("/rbac/roles/viewer/endpoints", permission);
    let root = add_user(&node.admin, None, "root", "super-admin");
    let by_name = add_user(&node.admin, Some(&root), "nina", "viewer");
    let by_id = add_user(&node.admin, Some(&root), "ida", built_in);

    assert_eq!(get(&by_name, "/routes").status, 200);
    assert_eq!(get(&by_name, "/services").status, 403);
    assert_eq!(get(&by_id, "/services").status, 200);
    let roles = get(&root, "/rbac/roles").expect(200);
    let roles = roles["data"].as_array().expect("a list").iter();
    let named = Vec::from_iter(roles.filter(|role| role["name"] == "viewer"));
    assert_eq!(named, [&custom]);

    // Its users keep it under another name, and the built-in role has its name again.
    let renamed = json!({"name": "route-viewer"});
    root.send("PATCH", "/rbac/roles/viewer", renamed)
        .expect(200);
    assert_eq!(get(&root, "/rbac/roles/viewer").expect(200)["id"], built_in);
    assert_eq!(get(&by_name, "/services").status, 403);
}

#[test]
fn a_user_who_is_called_viewer_gets_no_role_for_that() {
    let node = Node::start(&[]);
    node.admin.add("/rbac/users", json!({"name": "viewer"}));
    let roles = node.admin.get("/rbac/users/viewer/roles").expect(200);
    assert_eq!(roles["roles"], json!([]));
}
