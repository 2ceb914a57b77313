//! The user and password for PostgreSQL change while a node runs.

use std::sync::{Arc, Mutex};

use serde_json::json;
use support::{Folder, Node, PostgresServer, Response, Upstream, troop, wait_for};

/// The password `first` as the server stores it (RFC 5803), with one iteration. With the usual
/// 4,096, logins of an unoptimized gateway time out on a busy machine instead of being refused.
const FIRST: &str = "SCRAM-SHA-256$1:c2FsdC1vZi10aGUtdGVzdHMh$\
    KuFZqKlVl50HzlSitjn6nUNJ9nDjyNs5/3IKMg2AOQA=:dC76KAVRQMFwEqqxCKknM/teJCrer0SquwDu4WO1TFs=";
/// The same for `second-secret`.
const SECOND: &str = "SCRAM-SHA-256$1:c2FsdC1vZi10aGUtdGVzdHMh$\
    lg4M6CVlxIRdC0gvSlKhDzcko0TKWILAAWIl7Bj97+Q=:bbnoHsauzg1p+1AKlJR4CCbeBDCl61uvtlbW72Mc6Tk=";

/// A bootstrapped database with the users `blue` and `green`, whose password is `first`.
fn database() -> PostgresServer {
    let server = PostgresServer::start();
    server.bootstrap();
    for user in ["blue", "green"] {
        server.query(&format!(
            "CREATE ROLE {user} LOGIN PASSWORD '{FIRST}'; \
             GRANT ALL ON ALL TABLES IN SCHEMA public TO {user}"
        ));
    }
    server
}

fn start(server: &PostgresServer, login: &[(&str, &str)]) -> Node {
    let port = server.port.to_string();
    Node::start(&[&[("pg_port", port.as_str())], login].concat())
}

fn end_sessions(server: &PostgresServer) {
    server.query(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'troop'",
    );
}

/// Waits until the node can change the configuration, and gets the changes of others unasked.
fn wait_until_connected(node: &Node, server: &PostgresServer) {
    wait_for("the node accepts a change", || {
        node.admin.put("/consumers/anna", json!({})).status < 300
    });
    server.node(&[]).admin.delete("/consumers/anna").expect(204);
    wait_for("the node follows the others", || {
        node.admin.responds_with(404, "/consumers/anna")
    });
}

#[test]
#[ignore = "needs postgres"]
fn a_refused_node_reads_its_password_file_again() {
    let (server, folder) = (database(), Folder::create());
    let file = folder.write("password", "first\n");
    let node = start(&server, &[("pg_user", "blue"), ("pg_password_file", &file)]);

    // A mounted secret often changes a while after the server's password.
    server.query(&format!("ALTER ROLE blue PASSWORD '{SECOND}'"));
    wait_for("the node says that it is refused", || {
        // A login that was under way still succeeds, and PostgreSQL only lists its session then.
        end_sessions(&server);
        node.status.get("/status").text().contains("refuses")
    });
    assert_eq!(node.metric("kong_datastore_reachable"), 0.0);

    folder.write("password", "second-secret\n");
    wait_until_connected(&node, &server);
    assert_eq!(node.metric("kong_datastore_reachable"), 1.0);
    assert!(!node.log().contains("second-secret"));
}

#[test]
#[ignore = "needs postgres"]
fn a_node_that_stays_refused_accepts_no_consumers_until_it_has_caught_up() {
    let (server, folder, upstream) = (database(), Folder::create(), Upstream::start("hello"));
    let other = server.node(&[]);
    let admin = &other.admin;
    admin.add("/services", json!({"name": "s", "url": upstream.url()}));
    for name in ["open", "closed"] {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        admin.add("/services/s/routes", route);
    }
    admin.add("/routes/closed/plugins", json!({"name": "key-auth"}));
    admin.add("/consumers", json!({"username": "ben"}));
    for key in ["kept", "revoked"] {
        admin.add("/consumers/ben/key-auth", json!({ "key": key }));
    }

    let file = folder.write("password", "first");
    let login = [("pg_user", "blue"), ("pg_password_file", &*file)];
    let patient = start(&server, &login);
    let strict = start(&server, &[&login[..], &[("pg_max_refusal", "1")]].concat());
    let status = |node: &Node, key: &str| node.proxy.get(&format!("/closed?apikey={key}")).status;
    assert_eq!(status(&strict, "revoked"), 200);

    server.query(&format!("ALTER ROLE blue PASSWORD '{SECOND}'"));
    wait_for("both nodes say that they are refused", || {
        server
            .query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'blue'");
        let mut nodes = [&patient, &strict].into_iter();
        nodes.all(|node| node.status.get("/status").text().contains("refuses"))
    });
    admin.delete("/consumers/ben/key-auth/revoked").expect(204);
    wait_for("the node fails closed", || {
        status(&strict, "revoked") == 503
    });
    assert_eq!(strict.proxy.get("/open").status, 200);
    assert_eq!(status(&patient, "kept"), 200);

    folder.write("password", "second-secret");
    wait_for("the node recovers", || status(&strict, "kept") == 200);
    assert_eq!(status(&strict, "revoked"), 401);
}

#[test]
#[ignore = "needs postgres"]
fn check_names_a_password_that_a_running_node_cannot_read_again() {
    let (server, folder) = (database(), Folder::create());
    let (port, prefix) = (server.port.to_string(), folder.path("prefix"));
    let file = folder.write("password", "first");

    for (password, is_named) in [
        (("pg_password", "first"), true),
        (("pg_password_file", &*file), false),
    ] {
        let settings = [
            ("prefix", &*prefix),
            ("pg_port", &*port),
            ("pg_user", "blue"),
            password,
        ];
        let checked = troop(&["check"], &settings);
        assert!(checked.success, "{checked:?}");
        assert_eq!(checked.stdout.contains("[refused-nodes]"), is_named);
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_refused_node_fetches_its_user_and_password_from_the_vault_again() {
    let server = database();
    let secret = Arc::new(Mutex::new(json!({"user": "blue", "password": "first"})));
    let served = Arc::clone(&secret);
    let vault = Upstream::respond(move |_| {
        let secret = served.lock().expect("no panic").clone();
        Response::ok(json!({ "data": secret }).to_string())
    });
    let node = start(
        &server,
        &[
            ("vault_hcv_port", &vault.address.port().to_string()),
            ("vault_hcv_token", "token"),
            ("pg_user", "{vault://hcv/database/user}"),
            ("pg_password", "{vault://hcv/database/password}"),
        ],
    );

    *secret.lock().expect("no panic") = json!({"user": "green", "password": "second-secret"});
    server.query(&format!(
        "ALTER ROLE green PASSWORD '{SECOND}'; ALTER ROLE blue NOLOGIN"
    ));
    end_sessions(&server);
    wait_until_connected(&node, &server);
}

#[test]
#[ignore = "needs postgres"]
fn a_reload_changes_the_login_if_the_new_one_works() {
    let (server, folder) = (database(), Folder::create());
    let [user, password] = [folder.write("user", "blue"), folder.write("pw", "first")];
    let login = [("pg_user_file", &*user), ("pg_password_file", &*password)];
    let node = start(&server, &login);
    let users = "SELECT DISTINCT usename FROM pg_stat_activity WHERE usename IN ('blue', 'green')";

    folder.write("user", "green");
    folder.write("pw", "wrong");
    let reload = node.run(&["reload"]);
    assert!(reload.stderr.contains("former login"), "{reload:?}");
    end_sessions(&server);
    wait_until_connected(&node, &server);
    assert_eq!(server.query(users), "blue");

    // The server still accepts the former user, so only the reload can cause the change.
    folder.write("pw", "first");
    let reload = node.run(&["reload"]);
    assert!(
        reload.success && !reload.stderr.contains("pg_"),
        "{reload:?}"
    );
    end_sessions(&server);
    wait_until_connected(&node, &server);
    assert_eq!(server.query(users), "green");
}
