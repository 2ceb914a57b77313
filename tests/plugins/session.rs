//! Which changes the sessions of the plugin `session` survive.

use std::sync::{Arc, Barrier};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use support::oauth2::{add_oauth2, post};
use support::{Folder, Node, Request, Response, Upstream, program, wait_for};

const ANNA: &str = "c1f7cb2e-5d7c-4a43-8f2e-5a56b26d7b4b";
const SESSION_PLUGIN: &str = "7a0ed5f0-6b50-4c46-a1d5-0a4a3f2c1e11";
const KEY: &str = "/consumers/anna/key-auth/k";

/// What an operator does after a login.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Applies a file in which Anna has these keys.
    Load(&'static [&'static str]),
    LoadWithTaggedAnna,
    LoadWithoutAnna,
    Reload,
    Restart,
    /// Moves to a new node that has the same file.
    UseOtherNode,
    PutConsumer,
    PutPlugin,
    PutKey,
    ChangeKey,
    DeleteKey,
    /// Deletes Anna, and creates her with the same ID and this key, as decK does.
    Recreate(&'static str),
}

use Step::*;

/// Steps, and whether a session that the key `k` has started still works after them.
type Situation = (&'static [Step], bool);

const WITH_FILES: &[Situation] = &[
    (&[Load(&["k"])], true),
    (&[LoadWithTaggedAnna], true),
    (&[Load(&["k", "second"])], true),
    (&[Load(&["new"])], false),
    (&[Load(&[])], false),
    (&[Reload], true),
    (&[Restart], true),
    (&[LoadWithTaggedAnna, Restart], true),
    (&[LoadWithoutAnna], false),
    (&[LoadWithoutAnna, Load(&["new"])], false),
    (&[LoadWithoutAnna, Load(&["new"]), Restart], false),
];

const WITHOUT_DATABASE: &[Situation] = &[
    (&[UseOtherNode], true),
    (&[LoadWithoutAnna, Load(&["new"]), UseOtherNode], false),
    // Nothing tells this from a restart with the same file.
    (&[LoadWithoutAnna, Load(&["k"])], true),
    (&[Load(&["new"]), UseOtherNode], false),
];

const WITH_ADMIN_API: &[Situation] = &[
    (&[PutConsumer], true),
    (&[PutPlugin], true),
    (&[PutKey], true),
    (&[PutConsumer, PutPlugin, Restart], true),
    (&[Recreate("k")], false),
    (&[Recreate("new")], false),
    (&[Recreate("new"), PutPlugin], false),
    (&[Recreate("new"), Restart], false),
    (&[DeleteKey, Recreate("new")], false),
    (&[ChangeKey], false),
    (&[DeleteKey], false),
    (&[DeleteKey, Restart], false),
];

/// Where a gateway keeps its configuration and its sessions.
#[derive(Clone, Copy, PartialEq)]
enum Storage {
    File,
    Database,
    DatabaseWithSessions,
}

/// A gateway whose upstream responds with the consumer's name.
struct Gateway {
    node: Node,
    storage: Storage,
    upstream: Upstream,
    folder: Folder,
}

impl Gateway {
    fn start(program: &str, storage: Storage) -> Self {
        let (upstream, folder) = (Upstream::respond(consumer_name), Folder::create());
        let path = folder.path("kong.yml");
        std::fs::write(&path, r#"{"_format_version": "3.0"}"#).expect("a file");
        let node = match storage {
            Storage::File => start_with_file(program, &path),
            _ => Node::start_program(program, &[]),
        };

        let gateway = Self {
            node,
            storage,
            upstream,
            folder,
        };
        gateway.load(Some(anna(&["k"])));
        gateway
    }

    fn session_plugin(&self) -> Value {
        let storage = match self.storage {
            Storage::DatabaseWithSessions => "kong",
            _ => "cookie",
        };
        json!({"id": SESSION_PLUGIN, "name": "session",
            "config": {"secret": "a secret of the tests", "storage": storage}})
    }

    fn load(&self, anna: Option<Value>) {
        let mut consumers = vec![json!({"username": "anonymous"})];
        consumers.extend(anna);
        let file = json!({
            "_format_version": "3.0",
            "services": [{"name": "s", "url": self.upstream.url(), "routes": [{"paths": ["/"]}]}],
            "consumers": consumers,
            "plugins": [
                self.session_plugin(),
                {"name": "key-auth", "config": {"anonymous": "anonymous"}},
            ],
        });
        let path = self.folder.path("kong.yml");
        std::fs::write(&path, file.to_string()).expect("a file");

        if self.storage == Storage::File {
            self.node.admin.post("/config", file).expect(201);
        } else {
            let synced = self.node.run(&["config", "sync", &path]);
            assert!(synced.success, "{}", synced.stderr);
        }
    }

    fn log_in(&self) -> String {
        let cookie = cookie_of(&self.node.proxy.get("/?apikey=k"));
        if self.storage == Storage::DatabaseWithSessions {
            wait_for("the session is stored", || {
                self.node.admin.get("/sessions").json()["data"][0].is_object()
            });
        }
        cookie
    }

    fn apply(mut self, step: Step) -> Self {
        let (admin, consumer) = (&self.node.admin, format!("/consumers/{ANNA}"));
        match step {
            Load(keys) => self.load(Some(anna(keys))),
            LoadWithTaggedAnna => {
                let mut tagged = anna(&["k"]);
                tagged["tags"] = json!(["sales"]);
                self.load(Some(tagged));
            }
            LoadWithoutAnna => self.load(None),
            Reload => self.node.reload(),
            Restart => self.node = self.node.restart(),
            UseOtherNode => self.node = start_with_file(program(), &self.folder.path("kong.yml")),
            PutConsumer => {
                let changed = json!({"username": "anna", "custom_id": "7"});
                admin.put(&consumer, changed).expect(200);
            }
            PutPlugin => {
                let path = format!("/plugins/{SESSION_PLUGIN}");
                admin.put(&path, self.session_plugin()).expect(200);
            }
            PutKey => drop(admin.put(KEY, json!({"tags": ["laptop"]})).expect(200)),
            ChangeKey => drop(admin.patch(KEY, json!({"key": "new"})).expect(200)),
            DeleteKey => assert_eq!(admin.delete(KEY).status, 204),
            Recreate(key) => {
                assert_eq!(admin.delete(&consumer).status, 204);
                admin.add("/consumers", json!({"id": ANNA, "username": "anna"}));
                admin.add("/consumers/anna/key-auth", json!({"key": key}));
            }
        }
        self
    }
}

fn start_with_file(program: &str, path: &str) -> Node {
    Node::start_program(
        program,
        &[("database", "off"), ("declarative_config", path)],
    )
}

fn anna(keys: &[&str]) -> Value {
    let keys: Vec<Value> = keys.iter().map(|key| json!({"key": key})).collect();
    json!({"id": ANNA, "username": "anna", "keyauth_credentials": keys})
}

fn consumer_name(request: &Request) -> Response {
    Response::ok(request.header("X-Consumer-Username").unwrap_or_default())
}

fn cookie_of(response: &Response) -> String {
    let cookie = response.header("Set-Cookie").expect("a session");
    cookie.split(';').next().expect("a value").to_owned()
}

fn is_anna(node: &Node, cookie: &str) -> bool {
    let response = node.proxy.send("GET", "/", &[("Cookie", cookie)], "");
    assert_eq!(response.status, 200);
    response.text() == "anna"
}

/// Waits until whatever is written next has a clearly later `created_at`.
fn let_the_clock_advance() {
    let now = || {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("a time")
    };
    let start = now().as_secs();
    wait_for("the clock has advanced", || now().as_secs() >= start + 3);
}

fn check(storage: Storage, tables: [&[Situation]; 2]) {
    let mut logins = Vec::new();
    for situation in tables.concat() {
        let gateway = Gateway::start(program(), storage);
        let cookie = gateway.log_in();
        assert!(is_anna(&gateway.node, &cookie));
        logins.push((situation, gateway, cookie));
    }
    let_the_clock_advance();

    let mut failures = Vec::new();
    for ((steps, survives), gateway, cookie) in logins {
        let gateway = steps.iter().copied().fold(gateway, Gateway::apply);
        if is_anna(&gateway.node, &cookie) != survives {
            failures.push(format!("{steps:?}: the session should survive: {survives}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_session_lasts_as_long_as_its_credential_without_a_database() {
    check(Storage::File, [WITH_FILES, WITHOUT_DATABASE]);
}

#[test]
#[ignore = "slow"]
fn a_session_lasts_as_long_as_its_credential_with_a_database() {
    check(Storage::Database, [WITH_FILES, WITH_ADMIN_API]);
}

#[test]
#[ignore = "slow"]
fn a_stored_session_lasts_as_long_as_its_credential() {
    check(Storage::DatabaseWithSessions, [WITH_FILES, WITH_ADMIN_API]);
}

/// `PREVIOUS_TROOP` can have the path of an earlier version's program.
#[test]
fn a_session_survives_an_upgrade_and_a_rollback() {
    let previous = std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned());
    for storage in [
        Storage::File,
        Storage::Database,
        Storage::DatabaseWithSessions,
    ] {
        let gateway = Gateway::start(&previous, storage);
        let old_cookie = gateway.log_in();
        let gateway = gateway.apply(LoadWithTaggedAnna).apply(Restart);
        assert!(is_anna(&gateway.node, &old_cookie));

        let new_cookie = gateway.log_in();
        if storage == Storage::DatabaseWithSessions {
            wait_for("both sessions are stored", || {
                gateway.node.admin.get("/sessions").json()["data"][1].is_object()
            });
        }
        let node = gateway.node.restart_program(&previous, &[]);
        assert!(is_anna(&node, &old_cookie) && is_anna(&node, &new_cookie));
    }
}

#[test]
fn put_resets_the_creation_time_of_a_consumer_as_in_kong() {
    let node = Node::start(&[]);
    let anna = json!({"username": "anna", "created_at": 1000});
    assert_eq!(node.admin.add("/consumers", anna)["created_at"], 1000);

    let replaced = node.admin.put("/consumers/anna", json!({})).expect(200);
    assert_ne!(replaced["created_at"], 1000);
}

/// A gateway on which a request logs in as Anna with the credential whose ID is in its query.
fn node_that_trusts_credential_ids(upstream: &Upstream) -> Node {
    let code = "local id = kong.request.get_query_arg('id')
        local anna = kong.client.load_consumer('anna', true)
        if id then kong.client.authenticate(anna, {id = id}) end";
    let node = Node::with_route_to(upstream, &[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.add_plugin("pre-function", json!({"access": [code]}));
    node.add_plugin("session", json!({}));
    node
}

#[test]
fn each_kind_of_credential_identifies_its_consumer_until_it_is_changed_or_deleted() {
    let upstream = Upstream::respond(consumer_name);
    let node = node_that_trusts_credential_ids(&upstream);
    let public_key = include_str!("../conformance/tls/exact.pub");
    let with_public_key = json!({"key": "r", "algorithm": "RS256", "rsa_public_key": public_key});
    let client = json!({"name": "app", "client_id": "c", "hash_secret": true});

    for (kind, credential, secret) in [
        ("key-auth", json!({"key": "k"}), "key"),
        ("key-auth-enc", json!({"key": "k"}), "key"),
        (
            "basic-auth",
            json!({"username": "a", "password": "p"}),
            "password",
        ),
        (
            "hmac-auth",
            json!({"username": "a", "secret": "s"}),
            "secret",
        ),
        ("jwt", json!({"key": "h", "secret": "s"}), "secret"),
        ("jwt", with_public_key, "key"),
        ("oauth2", client, "client_id"),
        ("mtls-auth", json!({"subject_name": "a"}), "subject_name"),
        (
            "header-cert-auth",
            json!({"subject_name": "a"}),
            "subject_name",
        ),
    ] {
        let collection = format!("/consumers/anna/{kind}");
        let created = node.admin.add(&collection, credential.clone());
        let id = created["id"].as_str().expect("an ID");
        let path = format!("{collection}/{id}");
        let cookie = cookie_of(&node.proxy.get(&format!("/?id={id}")));

        node.admin.put(&path, credential).expect(200);
        assert!(is_anna(&node, &cookie), "{kind}");

        let change = json!({secret: format!("new-{id}")});
        node.admin.patch(&path, change).expect(200);
        assert!(!is_anna(&node, &cookie), "{kind}");

        let cookie = cookie_of(&node.proxy.get(&format!("/?id={id}")));
        assert!(is_anna(&node, &cookie), "{kind}");
        node.admin.delete(&path).expect(204);
        assert!(!is_anna(&node, &cookie), "{kind}");
    }
}

#[test]
fn a_session_ends_when_its_key_expires() {
    let gateway = Gateway::start(program(), Storage::Database);
    let (node, cookie) = (&gateway.node, gateway.log_in());
    node.admin.patch(KEY, json!({"ttl": 3600})).expect(200);
    assert!(is_anna(node, &cookie));

    node.admin.patch(KEY, json!({"ttl": 1})).expect(200);
    wait_for("the key expires", || node.admin.responds_with(404, KEY));
    assert!(!is_anna(node, &cookie));
}

#[test]
fn a_session_ends_with_the_access_token_that_has_started_it() {
    let upstream = Upstream::respond(consumer_name);
    let node = Node::with_route_to(&upstream, &[("trusted_ips", "127.0.0.1")]);
    let admin = &node.admin;
    add_oauth2(&node);
    admin.add("/consumers", json!({"username": "anonymous"}));
    let renamed = json!({"username": "anna"});
    admin.patch("/consumers/bob", renamed).expect(200);

    let plugins = admin.get("/plugins").expect(200);
    let oauth2 = plugins["data"][0]["id"].as_str().expect("an ID");
    let optional = json!({"config": {"anonymous": "anonymous"}});
    admin
        .patch(&format!("/plugins/{oauth2}"), optional)
        .expect(200);
    node.add_plugin("session", json!({}));

    let [revoked, expired, kept] = [(); 3].map(|()| {
        let form = "grant_type=client_credentials&client_id=app&client_secret=secret";
        let issued = post(&node.proxy, "/oauth2/token", form).expect(200);
        let token = issued["access_token"].as_str().expect("a token");
        let cookie = cookie_of(&node.proxy.get(&format!("/?access_token={token}")));
        assert!(is_anna(&node, &cookie));
        (format!("/oauth2_tokens/{token}"), cookie)
    });

    admin.delete(&revoked.0).expect(204);
    admin
        .patch(&expired.0, json!({"expires_in": 1}))
        .expect(200);
    assert!(!is_anna(&node, &revoked.1));
    wait_for("the token expires", || !is_anna(&node, &expired.1));
    assert!(is_anna(&node, &kept.1));
}

#[test]
fn a_session_of_an_external_user_ends_when_its_consumer_stands_for_another() {
    let upstream = Upstream::respond(consumer_name);
    let node = node_that_trusts_credential_ids(&upstream);
    let cookie = cookie_of(&node.proxy.get("/?id=a-subject"));

    for (consumer, survives) in [
        (json!({"tags": ["sales"]}), true),
        (json!({"custom_id": "another-subject"}), false),
    ] {
        node.admin.put("/consumers/anna", consumer).expect(200);
        assert_eq!(is_anna(&node, &cookie), survives);
    }
}

/// A request to a service with a long timeout sees the current configuration in its response.
#[test]
fn a_slow_login_gets_no_session_for_a_key_that_has_replaced_its_own() {
    let barrier = Arc::new(Barrier::new(2));
    let of_upstream = Arc::clone(&barrier);
    let mut gateway = Gateway::start(program(), Storage::Database);
    gateway.upstream = Upstream::respond(move |request| {
        if request.path.starts_with("/slow") {
            of_upstream.wait();
            of_upstream.wait();
        }
        consumer_name(request)
    });
    let node = &gateway.node;
    let service = json!({"url": gateway.upstream.url(), "read_timeout": 600_000});
    node.admin.patch("/services/s", service).expect(200);

    let proxy = &node.proxy;
    let response = std::thread::scope(|scope| {
        let login = scope.spawn(|| proxy.get("/slow?apikey=k"));
        barrier.wait();
        let changed = node.admin.patch(KEY, json!({"key": "new"}));
        barrier.wait();
        changed.expect(200);
        login.join().expect("a response")
    });

    assert!(!is_anna(node, &cookie_of(&response)));
    assert!(is_anna(node, &cookie_of(&proxy.get("/?apikey=new"))));
}
