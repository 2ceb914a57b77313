//! Operating nodes that share a PostgreSQL database: commands, new keys, a database that refuses
//! changes.

use serde_json::json;
use support::{Client, Folder, PostgresServer, free_ports, troop, wait_for};

#[test]
#[ignore = "needs postgres"]
fn commands_know_that_the_store_is_in_the_database() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    // with the node's settings, as in a container, and in another shell
    for settings in [&[("database", "postgres")][..], &[]] {
        let health = node.run_with(&["health"], settings);
        assert!(health.success, "{settings:?}: {}", health.stderr);
    }
    // the setting is the only reason against a restart
    let refused = node.run_with(&["restart"], &[("router_flavor", "nothing")]);
    assert!(
        !refused.success
            && refused.stderr.contains("router_flavor")
            && !refused.stderr.contains("was deleted"),
        "{}",
        refused.stderr
    );
}

#[test]
#[ignore = "needs postgres"]
fn check_finds_that_a_new_node_lacks_the_key_of_the_database() {
    let (right, wrong) = ("r".repeat(32), "w".repeat(32));
    let server = PostgresServer::start();
    let node = server.node(&[("encryption_keys", &right)]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let (folder, database) = (Folder::create(), server.settings());
    for (key, is_valid) in [(&wrong, false), (&right, true)] {
        let prefix = folder.path("prefix");
        let mut settings = vec![("encryption_keys", key.as_str()), ("prefix", &prefix)];
        settings.extend(database.iter().map(|(name, value)| (*name, value.as_str())));
        let check = troop(&["check"], &settings);
        assert_eq!(check.success, is_valid, "{}", check.stderr);
        assert_eq!(check.stderr.contains("which is missing"), !is_valid);
    }
}

#[test]
#[ignore = "needs postgres"]
fn the_database_is_encrypted_with_a_key_that_can_be_replaced() {
    let (old, new) = ("o".repeat(32), "n".repeat(32));
    let server = PostgresServer::start();
    let node = server.node(&[]);
    let anna = json!({"username": "anna", "custom_id": "a\u{0}b"});
    node.admin.add("/consumers", anna);
    let plain = "SELECT \
        (SELECT count(*) FROM troop_entities WHERE concat(fields, exact) LIKE '%anna%'), \
        (SELECT count(*) FROM troop_changes WHERE edits::text LIKE '%anna%'), \
        (SELECT count(*) FROM troop_history WHERE edits::text LIKE '%anna%')";
    assert_eq!(server.query(plain), "1|1|1");
    let node = node.restart_with(&[("encryption_keys", old.clone())]);
    wait_for("the database is encrypted", || {
        node.log().contains("encrypted again")
    });
    assert_eq!(server.query(plain), "0|0|0");

    let [address] = free_ports();
    let (listen, console) = (address.to_string(), Client::to(address));
    let outdated = server.node(&[("encryption_keys", &*old), ("admin_gui_listen", &*listen)]);
    let node = node.restart_with(&[("encryption_keys", format!("{new}, {old}"))]);
    wait_for("the database is encrypted with the new key", || {
        node.log().matches("encrypted again").count() == 2
    });
    let latest = server.node(&[("encryption_keys", &new)]);
    let anna = latest.admin.get("/consumers/anna").expect(200);
    assert_eq!(anna["custom_id"], "a\u{0}b");

    // a node that lacks the new key says so
    node.admin.add("/consumers", json!({"username": "ben"}));
    let cleo = json!({"username": "cleo"});
    let refused = outdated.admin.post("/consumers", cleo);
    assert_eq!(refused.status, 503);
    let reason = refused.text();
    assert!(reason.contains("add it to encryption_keys"), "{reason}");
    assert!(outdated.log().contains("which is missing"));
    assert_eq!(outdated.admin.get("/consumers").status, 503);
    let ready = outdated.status.get("/status/ready").expect(503);
    assert!(ready.to_string().contains("which is missing"), "{ready}");
    let status = outdated.status.get("/status").expect(200);
    assert_eq!(status["database"]["reachable"], true);
    assert!(!outdated.run(&["health"]).success);
    // so does its console, except when the page only asks for a sign of life
    let session = [("X-Troop-Session", "a.b"), ("Cookie", "troop_session_a=c")];
    for method in ["GET", "POST"] {
        let refused = console.send(method, "/session", &session, "").expect(503);
        assert!(refused.to_string().contains("is missing"), "{refused}");
    }
    assert_eq!(console.get("/session").status, 200);

    // it recovers when it can read the database again
    drop(latest);
    let _node = node.restart_with(&[("encryption_keys", format!("{old}, {new}"))]);
    wait_for("the node has caught up", || {
        outdated.admin.is_ok("/consumers/ben")
    });
    assert_eq!(outdated.status.get("/status/ready").status, 200);
}

#[test]
#[ignore = "needs postgres"]
fn all_nodes_stay_ready_while_a_key_is_replaced_as_documented() {
    let (old, new) = ("o".repeat(32), "n".repeat(32));
    let server = PostgresServer::start();
    let start = || server.node(&[("encryption_keys", &old)]);
    let (mut one, mut other) = (start(), start());
    let steps = [format!("{old}, {new}"), format!("{new}, {old}"), new];
    for (number, keys) in steps.iter().flat_map(|keys| [keys, keys]).enumerate() {
        let done = |log: String| log.matches("uses the first of encryption_keys").count();
        wait_for("the node has encrypted everything", || {
            done(one.log()) > number / 2
        });
        (other, one) = (
            one.restart_with(&[("encryption_keys", keys.clone())]),
            other,
        );
        wait_for("the node has encrypted everything again", || {
            done(other.log()) > number / 2 + 1
        });
        for (writer, reader, name) in [(&one, &other, "anna"), (&other, &one, "ben")] {
            let path = format!("/consumers/{name}-{number}");
            writer.admin.put(&path, json!({})).expect(200);
            wait_for("the other node follows", || reader.admin.is_ok(&path));
        }
    }
    for node in [one, other] {
        assert!(!node.log().contains("cannot follow"));
    }
}

/// Raises the error of a server whose disk is full.
const FULL: &str = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS \
    $$BEGIN RAISE 'could not extend file' USING ERRCODE = 'disk_full'; END$$; \
    CREATE TRIGGER refuse BEFORE INSERT ON troop_entities EXECUTE FUNCTION refuse()";

#[test]
#[ignore = "needs postgres"]
fn a_database_that_refuses_changes_is_the_reason_for_503() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    let mut number = 0;
    let mut add = || {
        number += 1;
        let consumer = json!({"username": format!("user-{number}")});
        node.admin.post("/consumers", consumer)
    };
    for (refuse, accept, reason) in [
        (
            "ALTER SYSTEM SET default_transaction_read_only = on",
            "ALTER SYSTEM RESET default_transaction_read_only",
            "is read-only",
        ),
        (
            FULL,
            "DROP TRIGGER refuse ON troop_entities",
            "has no space left",
        ),
    ] {
        server.query(refuse);
        server.query("SELECT pg_reload_conf()");
        wait_for("changes are rejected with the reason", || {
            let added = add();
            added.status == 503 && added.text().contains(reason)
        });
        assert_eq!(node.admin.get("/status/ready").status, 200);
        wait_for("the alert gives the reason", || {
            node.admin.get("/alerts").text().contains(reason)
        });
        server.query(accept);
        server.query("SELECT pg_reload_conf()");
        wait_for("changes are accepted again", || add().status == 201);
    }
}

#[test]
#[ignore = "needs postgres"]
fn alerts_say_what_a_node_cannot_know() {
    let mut server = PostgresServer::start();
    let node = server.node(&[]);
    let alerts = node.admin.get("/alerts").expect(200);
    let missing = &alerts["missing_nodes"];
    assert_eq!(missing[0], "other nodes with the same database");
    server.kill();
    wait_for("the alert warns of an outdated configuration", || {
        node.admin.get("/alerts").text().contains("outdated")
    });
}

#[test]
#[ignore = "needs postgres"]
fn the_admin_api_opens_when_the_database_returns_without_changes() {
    let mut server = PostgresServer::start();
    let node = server.node(&[]);
    server.kill();
    let node = node.restart();
    assert_eq!(node.admin.get("/services").status, 503);
    server.restart();
    wait_for("the Admin API responds", || node.admin.is_ok("/services"));
}

#[test]
#[ignore = "needs postgres"]
fn a_change_is_only_confirmed_when_the_synchronous_standby_has_it() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    server.standby().kill();
    let admin = node.admin;
    let added = std::thread::scope(|threads| {
        let adding = threads.spawn(|| admin.post("/consumers", json!({"username": "anna"})));
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
            WHERE wait_event = 'SyncRep'";
        wait_for("the commit waits", || !server.query(end).is_empty());
        adding.join().expect("a response")
    });
    assert_eq!(added.status, 503, "{}", added.text());
    assert!(added.text().contains("may have stored it"));
    wait_for("an alert names the standby", || {
        admin.get("/alerts").text().contains("synchronous standby")
    });
    server.query("ALTER SYSTEM RESET synchronous_standby_names");
    server.query("SELECT pg_reload_conf()");
    wait_for("the problem ends without another change", || {
        admin.get("/status").expect(200)["store_problem"].is_null()
    });
}

#[test]
#[ignore = "needs postgres"]
fn a_node_that_is_refused_closes_its_admin_api_and_says_why() {
    let server = PostgresServer::start();
    let other = server.node(&[]);
    let grant = "GRANT ALL ON ALL TABLES IN SCHEMA public TO own";
    server.query(&format!("CREATE ROLE own LOGIN PASSWORD 'own'; {grant}"));
    let own = [
        ("pg_user", "own".to_owned()),
        ("pg_password", "own".to_owned()),
    ];
    let node = server.node(&[]).restart_with(&own);
    let revoke = "REVOKE ALL ON ALL TABLES IN SCHEMA public FROM own";
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'own'";
    for (name, refuse, accept, reason) in [
        ("anna", &[revoke][..], grant, "permission denied"),
        (
            "ben",
            &["ALTER ROLE own NOLOGIN", end][..],
            "ALTER ROLE own LOGIN",
            "not permitted to log in",
        ),
    ] {
        for statement in refuse {
            server.query(statement);
        }
        other.admin.add("/consumers", json!({"username": name}));
        wait_for("the Admin API is closed", || {
            let response = node.admin.get("/consumers");
            response.status == 503 && response.text().contains(reason)
        });
        assert_eq!(node.status.get("/status/ready").status, 200);
        let status = node.status.get("/status").expect(200);
        assert_eq!(status["database"]["reachable"], false);
        assert!(status["outdated"].to_string().contains(reason), "{status}");
        let health = node.run(&["health"]);
        assert!(
            health.success && health.stdout.contains(reason),
            "{health:?}"
        );
        server.query(accept);
        wait_for("the node has caught up", || {
            node.admin.is_ok(&format!("/consumers/{name}"))
        });
        let status = node.status.get("/status").expect(200);
        assert!(status["outdated"].is_null(), "{status}");
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_node_starts_from_its_copy_while_a_table_is_locked() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    let lock = server.lock("troop_state");
    let node = node.restart();
    assert_eq!(node.admin.get("/services").status, 503);
    drop(lock);
    wait_for("the Admin API responds", || node.admin.is_ok("/services"));
}
