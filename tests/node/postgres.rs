//! Nodes that share a PostgreSQL database.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Client, Folder, Node, PostgresServer, Upstream, shell, troop, wait_for};

/// The settings of a node, for commands.
fn settings<'a>(owned: &'a [(&'static str, String)]) -> Vec<(&'static str, &'a str)> {
    owned
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect()
}

#[test]
#[ignore = "needs postgres"]
fn changes_reach_all_nodes_and_can_be_read_with_sql() {
    let server = PostgresServer::start();
    let upstream = Upstream::start("hello");
    let (one, other) = (server.node(&[]), server.node(&[]));
    let service = json!({"name": "s", "url": upstream.url()});
    one.admin.add("/services", service);
    // the other node reads what it needs for this change
    let route = json!({"name": "r", "paths": ["/"]});
    other.admin.add("/services/s/routes", route);
    wait_for("both nodes have the route", || {
        [&one, &other]
            .iter()
            .all(|node| node.proxy.responds_with(200, "/"))
    });
    let taken = other
        .admin
        .post("/services", json!({"name": "s", "host": "h"}));
    assert_eq!(taken.status, 409, "{}", taken.text());
    let host = "SELECT fields->>'host' FROM troop_entities WHERE entity = 'services'";
    assert_eq!(server.query(host), "127.0.0.1");
    let origin = "SELECT origin->>'source' FROM troop_changes ORDER BY version LIMIT 1";
    assert_eq!(server.query(origin), "admin_api");
    one.admin.delete("/routes/r").expect(204);
    wait_for("the route is gone", || other.proxy.responds_with(404, "/"));
}

/// Changes only wait for nodes that report their versions.
fn wait_for_reporting_nodes(server: &PostgresServer, count: usize) {
    let notifying = "SELECT count(*) FROM pg_stat_activity \
        WHERE query ~ '^SELECT (current_setting|pg_notify)'";
    wait_for("the nodes report their versions", || {
        server.query(notifying) == count.to_string()
    });
}

#[test]
#[ignore = "needs postgres"]
fn a_change_is_in_effect_on_the_other_nodes_when_the_call_returns() {
    let server = PostgresServer::start();
    let (mut other, one) = (server.node(&[]), server.node(&[]));
    let add = |name: &str| one.admin.add("/consumers", json!({"username": name}));
    wait_for_reporting_nodes(&server, 2);
    for at in 0..30 {
        add(&format!("a{at}"));
        other.admin.get(&format!("/consumers/a{at}")).expect(200);
    }
    other.kill();
    let started = Instant::now();
    for at in 0..20 {
        add(&format!("b{at}"));
    }
    assert!(
        started.elapsed() < Duration::from_secs(10),
        "each change has waited for the dead node"
    );
}

#[test]
#[ignore = "needs postgres"]
fn nodes_share_rate_limits_and_count_for_themselves_without_the_database() {
    let mut server = PostgresServer::start();
    let upstream = Upstream::start("hello");
    let (one, other) = (server.node(&[]), server.node(&[]));
    let service = json!({"name": "s", "url": upstream.url()});
    one.admin.add("/services", service);
    let route = json!({"name": "r", "paths": ["/"]});
    one.admin.add("/services/s/routes", route);
    one.add_plugin("rate-limiting", json!({"year": 400, "policy": "cluster"}));
    let remaining = |node: &Node| {
        let response = node.proxy.get("/");
        let left = response.header("X-RateLimit-Remaining-Year");
        left.and_then(|left| left.parse::<usize>().ok())
    };
    wait_for("the other node has the plugin", || {
        remaining(&other).is_some()
    });
    // all before the last one were not counted
    let uncounted = upstream.requests().len() - 1;
    for _ in 0..200 {
        assert_eq!(one.proxy.get("/").status, 200);
    }
    wait_for("the other node knows all requests", || {
        let left = remaining(&other);
        left == (400 + uncounted).checked_sub(upstream.requests().len())
    });
    server.kill();
    assert_eq!(other.proxy.get("/").status, 200);
}

#[test]
#[ignore = "needs postgres"]
fn a_node_starts_without_the_database_and_catches_up() {
    let mut server = PostgresServer::start();
    let upstream = Upstream::start("hello");
    let other = server.node(&[]);
    let mut node = server.node(&[]);
    let service = json!({"name": "s", "url": upstream.url()});
    node.admin.add("/services", service);
    let route = json!({"name": "r", "paths": ["/"]});
    node.admin.add("/services/s/routes", route);
    node.kill();
    other.admin.add("/consumers", json!({"username": "anna"}));
    server.kill();

    let node = node.restart();
    assert_eq!(node.proxy.get("/").text(), "hello");
    assert_eq!(node.admin.get("/status/ready").status, 200);
    let status = node.admin.get("/status").expect(200);
    assert_eq!(status["database"]["reachable"], false);
    assert_eq!(node.metric("kong_datastore_reachable"), 0.0);
    let rejected = node.admin.post("/consumers", json!({"username": "ben"}));
    assert_eq!(rejected.status, 503);
    assert!(rejected.text().contains("could not read PostgreSQL"));
    // users may have been created or deleted while it was down
    assert_eq!(node.admin.get("/services").status, 503);
    assert!(node.run(&["admin", "list"]).success);

    server.restart();
    wait_for("the node has what it missed", || {
        node.admin.is_ok("/consumers/anna")
    });
    node.admin.add("/consumers", json!({"username": "ben"}));
    assert_eq!(node.metric("kong_datastore_reachable"), 1.0);
}

#[test]
#[ignore = "needs postgres"]
fn a_new_node_starts_with_the_configuration_of_the_replica() {
    let mut primary = PostgresServer::start();
    let node = primary.node(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let standby = primary.standby();
    primary.kill();
    let (owned, port) = (primary.settings(), standby.port.to_string());
    let replica = [("pg_ro_host", "127.0.0.1"), ("pg_ro_port", port.as_str())];
    let new = Node::start(&[&settings(&owned)[..], &replica].concat());
    assert_eq!(new.admin.get("/consumers/anna").status, 200);
    let rejected = new.admin.post("/consumers", json!({"username": "ben"}));
    assert_eq!(rejected.status, 503, "{}", rejected.text());
}

#[test]
#[ignore = "needs postgres"]
fn a_database_that_hangs_delays_changes_and_nothing_else() {
    let server = PostgresServer::start();
    let upstream = Upstream::start("hello");
    let node = server.node(&[("pg_timeout", "2000")]);
    node.admin
        .add("/services", json!({"name": "s", "url": upstream.url()}));
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    // the backends, not the process that accepts connections
    let backends = server.query(
        "SELECT pid FROM pg_stat_activity \
         WHERE application_name = 'troop' AND pid <> pg_backend_pid()",
    );
    let send = |signal: &str| {
        let sent = shell(&format!("kill {signal} {}", backends.replace('\n', " ")));
        assert!(sent.success, "{}", sent.stderr);
    };
    server.process.signal(Signal::SIGSTOP);
    send("-STOP");

    // The database hangs until the end, so only the node's timeout can lead to a response.
    let rejected = node.admin.post("/consumers", json!({"username": "anna"}));
    assert_eq!(rejected.status, 503, "{}", rejected.text());
    assert_eq!(node.proxy.get("/").text(), "hello");
    assert_eq!(node.admin.get("/services/s").status, 200);

    // The node now knows that the database hangs. If each change waited for `pg_timeout` again,
    // these would take 40 seconds.
    let started = Instant::now();
    for _ in 0..20 {
        let rejected = node.admin.post("/consumers", json!({"username": "anna"}));
        assert_eq!(rejected.status, 503, "{}", rejected.text());
    }
    let took = started.elapsed();
    assert!(took < Duration::from_secs(15), "{took:?}");

    send("-CONT");
    server.process.signal(Signal::SIGCONT);
    wait_for("changes are accepted again", || {
        let added = node.admin.put("/consumers/anna", json!({}));
        added.status == 200 || added.status == 201
    });
}

#[test]
#[ignore = "needs postgres"]
fn values_that_jsonb_cannot_have_are_stored() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    let name = "a\u{0}b";
    node.admin
        .add("/consumers", json!({"username": "x", "custom_id": name}));
    let other = server.node(&[]);
    let consumer = other.admin.get("/consumers/x").expect(200);
    assert_eq!(consumer["custom_id"], name);
}

#[test]
#[ignore = "needs postgres"]
fn migrations_have_kongs_messages_and_exit_codes() {
    let mut server = PostgresServer::start();
    let owned = server.settings();
    let mut settings = settings(&owned);
    settings.extend(["proxy_listen", "admin_listen", "status_listen"].map(|name| (name, "off")));
    let folder = Folder::create();
    let prefix = folder.path("prefix");
    let run = |arguments: &[&str]| troop(&[arguments, &["-p", &prefix]].concat(), &settings);
    let start = run(&["start"]);
    assert!(
        !start.success
            && start
                .stderr
                .starts_with("Error: Database needs bootstrapping"),
        "{start:?}"
    );
    assert!(
        run(&["migrations", "list"])
            .stdout
            .starts_with("Database needs bootstrapping")
    );
    let up = run(&["migrations", "up"]);
    assert!(
        !up.success && up.stderr.contains("Cannot run migrations"),
        "{up:?}"
    );
    let bootstrap = run(&["migrations", "bootstrap"]);
    assert!(
        bootstrap.success && bootstrap.stdout.ends_with("Database is up-to-date\n"),
        "{bootstrap:?}"
    );
    for (arguments, text) in [
        (&["bootstrap"][..], "Database already bootstrapped\n"),
        (&["up"], "Database is already up-to-date\n"),
        (&["finish"], "No pending migrations to finish\n"),
        (
            &["list"],
            "Executed migrations:\ncore: 000_base, 001_counters, 002_history, 003_commands\n",
        ),
        (&["up", "-q"], ""),
    ] {
        let done = run(&[&["migrations"], arguments].concat());
        assert!(done.success && done.stdout == text, "{done:?}");
    }
    server.query("INSERT INTO troop_migrations (name) VALUES ('900_later')");
    let start = run(&["start"]);
    assert!(start.stderr.contains("later version"), "{start:?}");
    let reset = run(&["migrations", "reset"]);
    assert!(reset.stderr.contains("not a tty"), "{reset:?}");
    assert!(run(&["migrations", "reset", "--yes"]).success);
    let again = run(&["migrations", "reset", "--yes"]);
    assert!(
        !again.success && again.stdout.contains("nothing to reset"),
        "{again:?}"
    );
    server.kill();
    let start = run(&["start"]);
    assert!(start.stderr.contains("cannot use PostgreSQL"), "{start:?}");
}

#[test]
#[ignore = "needs postgres"]
fn files_are_imported_and_exported() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    let owned = server.settings();
    let settings = settings(&owned);
    let folder = Folder::create();
    let file = folder.write(
        "in.yml",
        "_format_version: '3.0'\nservices:\n- name: s\n  host: h.test\n",
    );
    let (prefix, exported) = (folder.path("prefix"), folder.path("out.yml"));
    wait_for_reporting_nodes(&server, 1);
    let imported = troop(&["config", "db_import", &file, "-p", &prefix], &settings);
    assert!(imported.success, "{}", imported.stderr);
    assert!(!imported.stderr.contains("warning"), "{imported:?}");
    assert!(node.admin.is_ok("/services/s"));
    let done = troop(
        &["config", "db_export", &exported, "-p", &prefix],
        &settings,
    );
    assert!(done.success, "{}", done.stderr);
    assert!(folder.read("out.yml").contains("h.test"));
}

#[test]
#[ignore = "needs postgres"]
fn certificates_are_verified() {
    let (server, authority) = PostgresServer::with_tls();
    let authority = authority.to_str().expect("a readable path");
    let owned = server.settings();
    let folder = Folder::create();
    let list = |more: &[(&'static str, &str)]| {
        let settings = [&settings(&owned)[..], &[("pg_ssl", "on")], more].concat();
        let done = troop(&["migrations", "list", "-p", &folder.path("p")], &settings);
        done.stdout + &done.stderr
    };
    let verify = ("pg_ssl_verify", "on");
    let trusted = ("lua_ssl_trusted_certificate", authority);
    let connected = "Database needs bootstrapping";
    assert!(list(&[]).starts_with(connected));
    assert!(list(&[verify, trusted, ("pg_host", "localhost")]).starts_with(connected));
    // another name, and an unknown authority
    assert!(!list(&[verify, trusted]).starts_with(connected));
    assert!(!list(&[verify, ("pg_host", "localhost")]).starts_with(connected));
}

/// Sends requests until `stop` is true. Returns the number of requests, and those that failed.
fn load(proxy: &Client, stop: &AtomicBool) -> (usize, usize) {
    let (mut sent, mut failed) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        sent += 1;
        failed += usize::from(!proxy.responds_with(200, "/"));
        std::thread::sleep(Duration::from_millis(2));
    }
    (sent, failed)
}

#[test]
#[ignore = "needs postgres"]
fn no_change_is_lost_when_a_standby_takes_over() {
    fail_over(80, Duration::from_secs(3));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn none_of_a_thousand_changes_is_lost_when_a_standby_takes_over() {
        fail_over(1_000, Duration::from_secs(60));
    }

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn a_node_that_cannot_read_all_counters_at_its_start_still_renews_no_large_quota() {
        let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
        let first = server.node(&[]);
        let service = json!({"name": "s", "url": upstream.url()});
        first.admin.add("/services", service);
        let route = json!({"paths": ["/"]});
        first.admin.add("/services/s/routes", route);
        first.add_plugin("rate-limiting", json!({"year": 2, "policy": "cluster"}));
        assert_eq!([0; 3].map(|_| first.proxy.get("/").status), [200, 200, 429]);
        wait_for("the database has the count", || {
            server.query("SELECT sum(count) FROM troop_counters") == "2"
        });

        // As many other clients as a node reads have each made one request.
        server.query(
            "INSERT INTO troop_counters SELECT lpad(to_hex(n), 32, '0')::uuid, node, 1, expires_at \
             FROM troop_counters, generate_series(1, 262144) n",
        );
        let second = server.node(&[("pg_timeout", "40000")]);
        assert_eq!(second.proxy.get("/").status, 429);
        assert!(second.log().contains("too many rate-limit counters"));
    }
}

/// Replaces the database by its standby while two nodes make this number of changes, and proxy
/// requests for at least this time.
fn fail_over(writes: usize, duration: Duration) {
    let mut primary = PostgresServer::start();
    let upstream = Upstream::start("hello");
    let nodes: [Node; 2] = std::array::from_fn(|_| primary.node(&[]));
    nodes[0]
        .admin
        .add("/services", json!({"name": "s", "url": upstream.url()}));
    nodes[0]
        .admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    wait_for("both nodes have the route", || {
        nodes.iter().all(|node| node.proxy.responds_with(200, "/"))
    });
    let mut standby = primary.standby();
    let (stop, made) = (AtomicBool::new(false), AtomicUsize::new(0));
    let started = Instant::now();
    let (stop, made, nodes) = (&stop, &made, &nodes);
    std::thread::scope(|threads| {
        let loads: Vec<_> = nodes
            .iter()
            .map(|node| threads.spawn(move || load(&node.proxy, stop)))
            .collect();
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                threads.spawn(move || {
                    let (mut accepted, mut refused) = (Vec::new(), Vec::new());
                    for number in 0..writes / 4 {
                        let name = format!("user-{writer}-{number}");
                        let mut may_exist = false;
                        loop {
                            let admin = &nodes[writer % 2].admin;
                            let added = admin.post("/consumers", json!({"username": name}));
                            match added.status {
                                201 => break accepted.push(name),
                                // an earlier response said that this is possible
                                409 if may_exist => break accepted.push(name),
                                _ => refused.push((added.status, added.text().to_owned())),
                            }
                            may_exist |= added.text().contains("may have stored it");
                            std::thread::sleep(Duration::from_millis(50));
                        }
                        made.fetch_add(1, Ordering::Relaxed);
                    }
                    (accepted, refused)
                })
            })
            .collect();
        while made.load(Ordering::Relaxed) < writes / 2 {
            std::thread::sleep(Duration::from_millis(10));
        }
        primary.kill();
        standby.take_over(primary.port);
        let mut accepted = Vec::new();
        let mut refused = Vec::new();
        for writer in writers {
            let (own, rejected) = writer.join().expect("it ends");
            accepted.extend(own);
            refused.extend(rejected);
        }
        std::thread::sleep(duration.saturating_sub(started.elapsed()));
        stop.store(true, Ordering::Relaxed);
        let (mut sent, mut failed) = (0, 0);
        for load in loads {
            let (requests, failures) = load.join().expect("it ends");
            sent += requests;
            failed += failures;
        }
        assert_eq!(failed, 0, "of {sent} requests");
        for (status, text) in &refused {
            let has_reason = text.contains("PostgreSQL") || text.contains("another node");
            assert!(*status == 503 && has_reason, "{status}: {text}");
        }
        let stored = "SELECT count(*), count(DISTINCT fields->>'username') FROM troop_entities \
            WHERE entity = 'consumers'";
        let count = accepted.len();
        assert_eq!(standby.query(stored), format!("{count}|{count}"));
        for node in nodes {
            wait_for("each node has all changes", || {
                accepted
                    .iter()
                    .all(|name| node.admin.is_ok(&format!("/consumers/{name}")))
            });
        }
        use std::io::Write;
        let _ = writeln!(
            std::io::stderr(),
            "{count} changes, {} refused, {sent} requests in {:?}",
            refused.len(),
            started.elapsed()
        );
    });
}

#[test]
#[ignore = "needs postgres"]
fn a_node_notices_without_a_write_that_the_database_is_no_longer_read_only() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    let set = |value: &str| {
        server.query(&format!(
            "ALTER SYSTEM SET default_transaction_read_only = {value}"
        ));
        server.query("SELECT pg_reload_conf()");
    };
    let problem = || node.admin.get("/status").expect(200)["store_problem"].clone();
    set("on");
    wait_for("the node says that it can't write", || {
        node.admin.post("/services", json!({"host": "a.test"}));
        problem().to_string().contains("read-only")
    });
    set("off");
    wait_for("the problem has ended", || problem().is_null());
}
