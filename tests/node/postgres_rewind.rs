//! A PostgreSQL database goes back in time under running nodes: a standby takes over without the
//! last changes, a backup is restored, or the database is replaced by an empty one.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Folder, Node, PostgresServer, Upstream, program, troop, wait_for};

/// A route that needs a key, and the consumer `anna` with the keys `kept` and `revoked`.
fn configure(node: &Node, upstream: &Upstream) {
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "url": upstream.url()}));
    admin.add("/services/s/routes", json!({"name": "r", "paths": ["/"]}));
    admin.add("/routes/r/plugins", json!({"name": "key-auth"}));
    admin.add("/consumers", json!({"username": "anna"}));
    add_key(node, "kept");
    add_key(node, "revoked");
}

fn add_key(node: &Node, key: &str) {
    let key = json!({ "key": key });
    node.admin.add("/consumers/anna/key-auth", key);
}

fn delete_key(node: &Node, key: &str) {
    let path = format!("/consumers/anna/key-auth/{key}");
    node.admin.delete(&path).expect(204);
}

fn status_with(node: &Node, key: &str) -> u16 {
    node.proxy.get(&format!("/?apikey={key}")).status
}

fn wait_for_status(nodes: &[&Node], key: &str, status: u16) {
    wait_for(&format!("the key '{key}' gets {status}"), || {
        nodes.iter().all(|node| status_with(node, key) == status)
    });
}

/// The result of `troop changes lost`, which first makes the node look at the database.
fn lost(node: &Node) -> Value {
    let listed = node.run(&["changes", "lost", "--json"]);
    assert!(listed.success, "{listed:?}");
    serde_json::from_str(&listed.stdout).expect("JSON")
}

/// The entity and action of each lost change.
fn lost_actions(node: &Node) -> Vec<String> {
    let listed = lost(node);
    let rows = listed["data"].as_array().expect("a list").iter();
    let actions = rows.map(|row| format!("{} {}", row["entity"], row["action"]));
    actions.map(|action| action.replace('"', "")).collect()
}

/// Runs `troop changes lost` with options, and returns its output.
fn decide(node: &Node, options: &[&str]) -> String {
    let done = node.run(&[&["changes", "lost"], options].concat());
    assert!(done.success, "{done:?}");
    done.stdout
}

/// Waits for the alert whose message or detail has a text, and returns it.
fn alert_with(node: &Node, text: &str) -> Value {
    let mut found = None;
    wait_for(&format!("an alert says '{text}'"), || {
        let alerts = node.admin.get("/alerts").json();
        let mut alerts = alerts["data"].as_array().into_iter().flatten();
        found = alerts
            .find(|alert| alert.to_string().contains(text))
            .cloned();
        found.is_some()
    });
    found.unwrap_or_default()
}

fn wait_until_writable(nodes: &[&Node]) {
    for node in nodes {
        wait_for("the node accepts a change", || {
            node.admin.put("/upstreams/probe", json!({})).status < 300
        });
        assert_eq!(node.status.get("/status/ready").status, 200);
    }
}

/// How many changes of the log write lost ones again.
fn replays(server: &PostgresServer) -> String {
    server.query("SELECT count(*) FROM troop_changes WHERE origin->'recovery' IS NOT NULL")
}

#[test]
#[ignore = "needs postgres"]
fn after_a_failover_the_lost_changes_are_written_again_once() {
    let (mut primary, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let (one, mut other) = (primary.node(&[]), primary.node(&[]));
    configure(&one, &upstream);
    let mut standby = primary.stopped_standby();

    delete_key(&one, "revoked");
    add_key(&other, "new");
    wait_for_status(&[&one], "new", 200);
    other.kill();
    primary.kill();
    standby.promote(primary.port);

    // This node only has its disk to tell what has happened.
    let other = other.restart();
    wait_until_writable(&[&one, &other]);
    for node in [&one, &other, &standby.node(&[])] {
        assert_eq!(status_with(node, "revoked"), 401);
        assert_eq!(status_with(node, "new"), 200);
        assert!(lost_actions(node).is_empty());
    }
    assert_eq!(replays(&standby), "1");
}

#[test]
#[ignore = "needs faketime, postgres"]
fn a_failover_to_a_standby_that_was_far_behind_undoes_no_revocation() {
    let (mut primary, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let (one, other) = (primary.node(&[]), primary.node(&[]));
    configure(&one, &upstream);
    let admin = one.admin;
    admin.add("/consumers", json!({"username": "ben"}));
    admin.add("/consumers/ben/key-auth", json!({"key": "bens"}));
    let plugin = json!({"name": "rate-limiting", "config": {"year": 1_000}});
    admin.add("/consumers/ben/plugins", plugin);
    let mut standby = primary.stopped_standby();

    // The first lost change is so old that this could also be a restored snapshot.
    admin.add("/consumers", json!({"username": "carl"}));
    primary.shift_clock(120);
    wait_for("the node deletes the consumer", || {
        admin.delete("/consumers/ben").status == 204
    });
    delete_key(&one, "revoked");
    wait_for_status(&[&other], "revoked", 401);
    primary.kill();
    standby.promote(primary.port);

    alert_with(&one, "has lost");
    for node in [&one, &other] {
        wait_for("the node follows the new primary", || {
            node.admin.get("/consumers/carl").status == 404
        });
        assert_eq!(status_with(node, "revoked"), 401);
        assert_eq!(node.admin.get("/consumers/ben").status, 404);
        assert_eq!(lost_actions(node), ["consumers created"]);
    }
    assert_eq!(status_with(&standby.node(&[]), "revoked"), 401);

    // Whoever has restored a snapshot to get the credentials back can still have them.
    let undone = one.run(&["undo", "--force"]);
    assert!(undone.success, "{undone:?}");
    wait_for_status(&[&one, &other], "revoked", 200);
    wait_for_status(&[&one, &other], "bens", 200);
}

#[test]
#[ignore = "needs postgres"]
fn a_used_quota_survives_a_crash_and_a_switchover() {
    let (mut primary, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let previous = std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned());
    let mut first = primary.node(&[]);
    configure(&first, &upstream);
    first.add_plugin("rate-limiting", json!({"year": 2, "policy": "cluster"}));
    first.kill();

    // An earlier version has counted the requests, in the table as it has left it.
    primary.query("ALTER TABLE troop_counters SET UNLOGGED");
    let first = first.restart_program(&previous, &[]);
    assert_eq!([0; 3].map(|_| status_with(&first, "kept")), [200, 200, 429]);
    let mut node = primary.node(&[]);
    let durable = "SELECT sum(count) FROM troop_counters, pg_class \
        WHERE relname = 'troop_counters' AND relpersistence = 'p'";
    wait_for("the count is durable", || primary.query(durable) == "2");

    // The process that has counted the requests ends, so it can't write them again.
    let mut first = first.restart_program(&previous, &[]);
    let mut standby = primary.stopped_standby();
    for is_switchover in [false, true] {
        first.kill();
        node.kill();
        primary.kill();
        if is_switchover {
            standby.promote(primary.port);
        } else {
            primary.restart();
        }

        (first, node) = (first.restart_program(&previous, &[]), node.restart());
        let statuses = [&first, &node].map(|node| status_with(node, "kept"));
        assert_eq!(statuses, [429; 2], "switchover: {is_switchover}");
    }
}

#[test]
#[ignore = "needs postgres"]
fn lost_changes_do_not_undo_newer_ones() {
    let (mut primary, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let node = primary.node(&[]);
    configure(&node, &upstream);
    add_key(&node, "edited");
    let mut standby = primary.stopped_standby();

    delete_key(&node, "revoked");
    delete_key(&node, "edited");
    let retries = |node: &Node, count: u32| {
        let patched = node.admin.patch("/services/s", json!({ "retries": count }));
        patched.expect(200);
    };
    retries(&node, 1);

    // A new node makes changes before the old one has noticed the failover.
    node.signal(Signal::SIGSTOP);
    primary.kill();
    standby.promote(primary.port);
    let new = standby.node(&[]);
    retries(&new, 2);
    delete_key(&new, "kept");
    let path = "/consumers/anna/key-auth/edited";
    new.admin.patch(path, json!({"tags": ["a"]})).expect(200);
    add_key(&new, "newer");
    node.signal(Signal::SIGCONT);

    wait_until_writable(&[&node]);
    wait_for_status(&[&node, &new], "revoked", 401);
    assert_eq!(status_with(&node, "kept"), 401);
    assert_eq!(status_with(&node, "newer"), 200);
    assert_eq!(node.admin.get("/services/s").expect(200)["retries"], 2);

    let conflicts = ["keyauth_credentials deleted", "services updated"];
    assert_eq!(lost_actions(&node), conflicts);
    let careful = node.run(&["changes", "lost", "--apply"]);
    let is_explained = careful.stderr.contains("(revocation) (changed since)");
    assert!(!careful.success && is_explained, "{careful:?}");

    decide(&node, &["--apply", "--force"]);
    wait_for_status(&[&node, &new], "edited", 401);
    assert_eq!(node.admin.get("/services/s").expect(200)["retries"], 1);
}

#[test]
#[ignore = "needs postgres"]
fn a_node_that_was_behind_does_not_bring_back_a_key_that_was_revoked_later() {
    let (mut primary, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let (ahead, mut behind) = (primary.node(&[]), primary.node(&[]));
    configure(&ahead, &upstream);
    let mut standby = primary.stopped_standby();

    add_key(&behind, "short-lived");
    behind.kill();
    delete_key(&ahead, "short-lived");
    primary.kill();
    standby.promote(primary.port);
    wait_until_writable(&[&ahead]);

    let behind = behind.restart();
    assert_eq!(status_with(&behind, "short-lived"), 401);
    assert!(lost_actions(&behind).is_empty());
}

/// Fails over to a standby that has never had the key `short-lived`. Returns it, a killed node that
/// has seen the key's revocation, and a suspended one that hasn't.
fn fail_over_with_a_lagging_node(upstream: &Upstream) -> (PostgresServer, Node, Node) {
    let mut primary = PostgresServer::start();
    let (mut ahead, behind) = (primary.node(&[]), primary.node(&[]));
    configure(&ahead, upstream);
    let mut standby = primary.stopped_standby();

    add_key(&behind, "short-lived");
    behind.signal(Signal::SIGSTOP);
    delete_key(&ahead, "short-lived");
    ahead.kill();
    primary.kill();

    // After two minutes, a node that restarts can't tell this from a restore.
    standby.promote(primary.port);
    standby.shift_clock(120);
    (standby, ahead, behind)
}

#[test]
#[ignore = "needs faketime, postgres"]
fn a_node_that_takes_a_failover_for_a_restore_still_keeps_others_from_bringing_back_a_key() {
    let upstream = Upstream::start("hello");
    let (_server, ahead, behind) = fail_over_with_a_lagging_node(&upstream);

    let ahead = ahead.restart();
    behind.signal(Signal::SIGCONT);
    wait_until_writable(&[&behind, &ahead]);
    for node in [&ahead, &behind] {
        assert_eq!(status_with(node, "short-lived"), 401);
        assert!(lost_actions(node).is_empty());
    }
}

#[test]
#[ignore = "needs faketime, postgres"]
fn a_node_that_restarts_later_revokes_a_key_that_a_lagging_node_has_written_again() {
    let upstream = Upstream::start("hello");
    let (server, ahead, behind) = fail_over_with_a_lagging_node(&upstream);

    behind.signal(Signal::SIGCONT);
    wait_for("the key is written again", || replays(&server) == "1");
    let ahead = ahead.restart();
    assert_eq!(status_with(&ahead, "short-lived"), 401);
    wait_for_status(&[&behind], "short-lived", 401);
}

#[test]
#[ignore = "needs postgres"]
fn after_a_restore_no_node_offers_to_create_a_key_that_was_revoked_later() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let (mut ahead, mut behind) = (server.node(&[]), server.node(&[]));
    configure(&ahead, &upstream);
    let backup = server.dump();

    add_key(&behind, "short-lived");
    behind.kill();
    delete_key(&ahead, "short-lived");
    ahead.kill();
    server.restore(&backup);

    let behind = behind.restart();
    assert_eq!(lost_actions(&behind), ["keyauth_credentials created"]);
    let _ahead = ahead.restart();
    assert!(lost_actions(&behind).is_empty());
}

#[test]
#[ignore = "needs postgres"]
fn a_restore_undoes_no_revocation_and_one_command_applies_the_other_lost_changes() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let secret = "k".repeat(32);
    let encrypted = [("encryption_keys", secret.as_str())];
    let (one, other) = (server.node(&encrypted), server.node(&encrypted));
    configure(&one, &upstream);
    let backup = server.dump();
    add_key(&one, "added-since");
    delete_key(&one, "revoked");
    wait_for_status(&[&other], "revoked", 401);

    server.restore(&backup);
    wait_until_writable(&[&one, &other]);
    for node in [&one, &other, &server.node(&encrypted)] {
        assert_eq!(status_with(node, "revoked"), 401);
        assert_eq!(status_with(node, "added-since"), 401);
    }
    let alert = alert_with(&one, "has lost 1 change");
    let detail = alert["detail"].as_str().expect("a text");
    assert!(detail.contains("of consumer anna created"), "{detail}");
    assert!(one.status.get("/metrics").text().contains("rule=\"store\""));

    let other = other.restart();
    assert_eq!(lost_actions(&other), ["keyauth_credentials created"]);
    let copy = std::fs::read(other.prefix().join("postgres/data/troop.redb")).expect("the copy");
    for shown in [
        String::from_utf8_lossy(&copy).into(),
        lost(&other).to_string(),
        other.log(),
    ] {
        assert!(!shown.contains("added-since"));
    }

    let applied = decide(&other, &["--apply"]);
    assert!(applied.contains("anna created"), "{applied}");
    wait_for_status(&[&one, &other], "revoked", 401);
    wait_for_status(&[&one, &other], "added-since", 200);
    assert!(lost_actions(&one).is_empty() && lost_actions(&other).is_empty());
}

#[test]
#[ignore = "needs postgres"]
fn a_recovery_to_a_point_in_time_is_not_undone_and_its_losses_can_be_discarded() {
    let (mut primary, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let (one, other) = (primary.node(&[]), primary.node(&[]));
    configure(&one, &upstream);
    let mut backup = primary.base_backup();
    one.admin.delete("/routes/r").expect(204);
    wait_for_status(&[&other], "kept", 404);

    primary.kill();
    backup.recover(primary.port);
    wait_until_writable(&[&one, &other]);
    assert_eq!(status_with(&one, "kept"), 200);
    assert_eq!(lost_actions(&other).len(), 2, "the route and its plugin");

    decide(&one, &["--discard"]);
    assert!(lost_actions(&other).is_empty() && lost_actions(&one.restart()).is_empty());
    assert_eq!(status_with(&other, "kept"), 200);
}

#[test]
#[ignore = "needs postgres"]
fn an_empty_database_is_filled_from_the_copy_of_a_node() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let (one, other) = (server.node(&[]), server.node(&[]));
    configure(&one, &upstream);
    delete_key(&other, "revoked");
    wait_for_status(&[&one], "revoked", 401);

    server.recreate();
    server.bootstrap();
    let other = other.restart();
    for node in [&one, &other] {
        wait_for("the node refuses the database", || {
            let status = node.status.get("/status").json();
            status["store_problem"].to_string().contains("was replaced")
        });
        assert_eq!(lost(node)["database_replaced"], true);
        assert_eq!(status_with(node, "kept"), 200);
        assert_eq!(node.status.get("/status/ready").status, 200);
        assert_eq!(node.metric("kong_datastore_reachable"), 0.0);
        let rejected = node.admin.post("/consumers", json!({"username": "ben"}));
        let is_explained = rejected.text().contains("changes lost --apply");
        assert!(
            rejected.status == 503 && is_explained,
            "{}",
            rejected.text()
        );
    }

    // A rolling update must not replace these nodes by some that have no routes.
    wait_for("the nodes guard the database", || {
        server.query("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") == "2"
    });
    let (owned, folder) = (server.settings(), Folder::create());
    let mut settings = Vec::from_iter(owned.iter().map(|(name, value)| (*name, value.as_str())));
    let listeners = [
        "proxy_listen",
        "admin_listen",
        "status_listen",
        "admin_gui_listen",
    ];
    settings.extend(listeners.map(|name| (name, "off")));
    let start = troop(&["start", "-p", &folder.path("new")], &settings);
    assert!(start.stderr.contains("database is empty"), "{start:?}");

    decide(&other, &["--apply"]);
    wait_until_writable(&[&one, &other]);
    for node in [&one, &other, &server.node(&[])] {
        assert_eq!(status_with(node, "kept"), 200);
        assert_eq!(status_with(node, "revoked"), 401);
        assert_eq!(node.metric("kong_datastore_reachable"), 1.0);
        assert!(lost_actions(node).is_empty());
    }
}

#[test]
#[ignore = "needs postgres"]
fn another_database_is_only_used_when_somebody_confirms_it() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let (one, mut other) = (server.node(&[]), server.node(&[]));
    configure(&other, &upstream);
    wait_for_status(&[&one], "revoked", 200);

    other.kill();
    one.signal(Signal::SIGSTOP);
    server.recreate();
    let new = server.node(&[]);
    new.admin.add("/consumers", json!({"username": "ben"}));
    one.signal(Signal::SIGCONT);

    wait_for("the node refuses the database", || {
        lost(&one)["database_replaced"] == true
    });
    assert_eq!(status_with(&one, "kept"), 200);
    let filled = one.run(&["changes", "lost", "--apply"]);
    assert!(filled.stderr.contains("isn't empty"), "{filled:?}");

    decide(&one, &["--discard"]);
    for node in [&one, &other.restart()] {
        assert_eq!(status_with(node, "kept"), 404);
        node.admin.get("/consumers/ben").expect(200);
        assert!(lost_actions(node).is_empty());
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_reset_confirms_the_empty_database_for_the_stopped_node_that_it_is_run_for() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let mut node = server.node(&[]);
    configure(&node, &upstream);
    node.kill();

    let owned = server.settings();
    let settings = Vec::from_iter(owned.iter().map(|(name, value)| (*name, value.as_str())));
    let reset = node.run_with(&["migrations", "reset", "--yes"], &settings);
    assert!(reset.success, "{reset:?}");
    server.bootstrap();

    let node = node.restart();
    assert_eq!(status_with(&node, "kept"), 404);
    node.admin.add("/consumers", json!({"username": "anna"}));
}

mod long {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::time::{Duration, Instant};

    use support::Client;

    use super::*;

    /// Clients of three nodes.
    #[derive(Default)]
    struct Traffic {
        /// Each valid key with 200, and each revoked one with 401.
        expected: Mutex<Vec<(String, u16)>>,
        sent: AtomicUsize,
        failures: Mutex<Vec<String>>,
        is_over: AtomicBool,
    }

    impl Traffic {
        fn expect(&self, key: &str, status: u16) {
            let mut expected = self.expected.lock().expect("no panic");
            expected.push((key.to_owned(), status));
        }

        /// Sends requests with all keys in turn, and a probe after each round.
        fn send(&self, proxy: Client, status: Client) {
            while !self.is_over.load(Ordering::Relaxed) {
                let expected = self.expected.lock().expect("no panic").clone();
                let requests = expected
                    .iter()
                    .map(|(key, status)| (&proxy, format!("/?apikey={key}"), *status));
                let probe = (&status, "/status/ready".to_owned(), 200);

                for (client, path, wanted) in requests.chain([probe]) {
                    let got = client.try_get(&path).map(|response| response.status);
                    if got != Some(wanted) {
                        let mut failures = self.failures.lock().expect("no panic");
                        failures.push(format!("{path}: {got:?} instead of {wanted}"));
                    }
                    std::thread::sleep(Duration::from_millis(5));
                }
                self.sent.fetch_add(expected.len(), Ordering::Relaxed);
            }
        }

        /// Waits until this many more requests were sent.
        fn continues_for(&self, requests: usize) {
            let goal = self.sent.load(Ordering::Relaxed) + requests;
            wait_for("requests are sent", || {
                self.sent.load(Ordering::Relaxed) >= goal
            });
        }
    }

    /// Ends the traffic, also if the trial fails.
    struct EndOfTraffic<'a>(&'a Traffic);

    impl Drop for EndOfTraffic<'_> {
        fn drop(&mut self) {
            self.0.is_over.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn three_nodes_pass_a_failover_a_restore_and_an_empty_database_under_traffic() {
        let (primary, upstream) = (PostgresServer::start(), Upstream::start("hello"));
        let secret = "k".repeat(32);
        let encrypted = [("encryption_keys", secret.as_str())];
        let nodes: [Node; 3] = std::array::from_fn(|_| primary.node(&encrypted));
        let nodes = nodes.each_ref();
        configure(nodes[0], &upstream);
        wait_for_status(&nodes, "revoked", 200);

        let (traffic, started) = (&Traffic::default(), Instant::now());
        traffic.expect("kept", 200);
        std::thread::scope(|threads| {
            let _end = EndOfTraffic(traffic);
            for node in nodes {
                let (proxy, status) = (node.proxy, node.status);
                threads.spawn(move || traffic.send(proxy, status));
            }

            let server = fail_over(primary, &nodes, traffic);
            restore(&server, &nodes, traffic);
            empty(&server, &nodes, traffic);

            // The database alone has everything again.
            let new = server.node(&encrypted);
            let expected = traffic.expected.lock().expect("no panic").clone();
            for (key, status) in expected {
                assert_eq!(status_with(&new, &key), status, "{key}");
            }
        });

        let sent = traffic.sent.load(Ordering::Relaxed);
        let failures = traffic.failures.lock().expect("no panic");
        assert!(failures.is_empty(), "of {sent} requests: {failures:?}");
        let report = format!("{sent} requests in {:?}\n", started.elapsed());
        let _ = std::io::Write::write_all(&mut std::io::stderr(), report.as_bytes());
    }

    /// Loses 30 new keys and a revocation, all of which clients keep testing. Returns the new
    /// primary.
    fn fail_over(
        mut primary: PostgresServer,
        nodes: &[&Node],
        traffic: &Traffic,
    ) -> PostgresServer {
        let mut standby = primary.stopped_standby();
        for number in 0..30 {
            let key = format!("issued-{number}");
            add_key(nodes[number % nodes.len()], &key);
            wait_for_status(nodes, &key, 200);
            traffic.expect(&key, 200);
        }
        delete_key(nodes[1], "revoked");
        wait_for_status(nodes, "revoked", 401);
        traffic.expect("revoked", 401);

        primary.kill();
        traffic.continues_for(1_000);
        standby.promote(primary.port);
        wait_until_writable(nodes);
        traffic.continues_for(1_000);

        assert_eq!(replays(&standby), "1");
        assert!(nodes.iter().all(|node| lost_actions(node).is_empty()));
        standby
    }

    fn restore(server: &PostgresServer, nodes: &[&Node], traffic: &Traffic) {
        add_key(nodes[0], "leaked");
        let backup = server.dump();
        delete_key(nodes[1], "leaked");
        add_key(nodes[2], "later");
        wait_for_status(nodes, "later", 200);
        traffic.expect("leaked", 401);

        // Nothing but their own checks tells the nodes.
        server.restore(&backup);
        for node in nodes {
            alert_with(node, "has lost 1 change");
        }
        wait_until_writable(nodes);
        traffic.continues_for(1_000);

        decide(nodes[2], &["--apply"]);
        wait_for_status(nodes, "later", 200);
        traffic.expect("later", 200);
        wait_until_alerts_end(nodes);
    }

    fn empty(server: &PostgresServer, nodes: &[&Node], traffic: &Traffic) {
        server.recreate();
        traffic.continues_for(1_000);
        server.bootstrap();
        for node in nodes {
            alert_with(node, "the database is empty or was replaced");
        }
        traffic.continues_for(1_000);

        decide(nodes[0], &["--apply"]);
        wait_until_writable(nodes);
        wait_until_alerts_end(nodes);
    }

    fn wait_until_alerts_end(nodes: &[&Node]) {
        for node in nodes {
            wait_for("the alert about the store ends", || {
                let alerts = node.admin.get("/alerts").expect(200);
                let mut alerts = alerts["data"].as_array().into_iter().flatten();
                alerts.all(|alert| alert["rule"] != "store")
            });
        }
    }
}
