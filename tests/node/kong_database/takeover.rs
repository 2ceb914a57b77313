//! The first start on a database of Kong.

use serde_json::json;
use support::{Folder, Output, free_ports};

use super::{EXPRESSIONS, UsedByKong, add_plugin, status_with_key};

#[test]
#[ignore = "needs postgres"]
fn each_way_to_start_takes_over_and_leaves_kongs_tables_alone() {
    let kong = UsedByKong::without_losses();
    let before = kong.dump();
    for job in [None, Some("bootstrap"), Some("up")] {
        if let Some(job) = job {
            let done = kong.run(&["migrations", job], &[]);
            assert!(done.success, "{done:?}");
            assert!(done.stdout.contains("consumers: 2 read"), "{done:?}");
            assert!(kong.run(&["migrations", "finish"], &[]).success);
        }

        let node = kong.start(&[("log_level", "info")]);
        assert_eq!(status_with_key(&node, "permanent"), 200, "{job:?}");
        assert_eq!(status_with_key(&node, "expired"), 401, "{job:?}");
        assert_eq!(node.proxy.get("/oauth2?access_token=token").status, 200);
        if job.is_none() {
            support::wait_for("the log shows the progress", || {
                node.log().contains("consumers: 2 read")
            });
        }

        drop(node);
        assert!(kong.run(&["migrations", "reset", "--yes"], &[]).success);
        assert!(!kong.has_tables_of_troop());
    }
    assert_eq!(kong.dump(), before);
}

#[test]
#[ignore = "needs postgres"]
fn nodes_that_start_together_take_over_once() {
    let kong = UsedByKong::without_losses();
    let nodes = std::thread::scope(|scope| {
        let starts = [(); 3].map(|()| scope.spawn(|| kong.start(&[])));
        starts.map(|start| start.join().expect("a node"))
    });
    for node in &nodes {
        assert_eq!(status_with_key(node, "permanent"), 200);
    }
    assert_eq!(kong.server.query("SELECT version FROM troop_state"), "1");
}

#[test]
#[ignore = "needs postgres"]
fn all_losses_are_named_in_one_run_and_nothing_is_stored() {
    let kong = UsedByKong::create();
    let statements = [
        &*add_plugin("in-house", "lists", "{}"),
        "CREATE TABLE rbac_users AS SELECT id('admin') AS id, 'admin' AS name",
        "CREATE TABLE unused (id uuid)",
        "ALTER TABLE routes ADD novelty text, ADD unset text",
        "UPDATE routes SET novelty = 'on' WHERE name = 'open'",
        "UPDATE schema_meta SET pending = '{025_next}'",
        "UPDATE hmacauth_credentials SET secret = '$ke$1$-hidden'",
        "UPDATE services SET port = 70000 WHERE name = 'secure'",
    ];
    kong.server.query(&statements.join(";"));
    let invalid = kong.server.query("SELECT 'row:services/' || id('secure')");
    let names = [
        "column:routes.novelty",
        "keyring:hmacauth_credentials",
        "migration:core",
        "plugin:in-house",
        &invalid,
        "table:filter_chains",
        "table:rbac_users",
        "workspace:other",
    ];

    let [proxy] = free_ports().map(|address| address.to_string());
    let off = ["admin_listen", "admin_gui_listen", "status_listen"].map(|name| (name, "off"));
    let settings = [
        &[EXPRESSIONS, ("proxy_listen", proxy.as_str())][..],
        &off[..],
    ]
    .concat();
    for command in ["check", "migrations bootstrap", "migrations up", "start"] {
        let refused = kong.run(&Vec::from_iter(command.split(' ')), &settings);
        let named = refused.stderr.lines().filter_map(|line| {
            let (_, name) = line.strip_suffix(" to accept_losses")?.rsplit_once(' ')?;
            Some(name)
        });
        assert_eq!(Vec::from_iter(named), names, "{refused:?}");
        assert!(!refused.success && !refused.stderr.contains("-hidden"));
        assert!(!kong.has_tables_of_troop(), "{command}");
    }

    let accepted = names.join(",");
    let settings = [EXPRESSIONS, ("accept_losses", accepted.as_str())];
    let checked = kong.run(&["check"], &settings);
    assert!(
        checked.success && !kong.has_tables_of_troop(),
        "{checked:?}"
    );
    assert!(kong.run(&["migrations", "up"], &settings).success);

    // The database remembers what was accepted, also for nodes without the setting.
    let node = kong.start(&[EXPRESSIONS]);
    for path in ["/open", "/lists", "/expression"] {
        assert_eq!(node.proxy.get(path).status, 200, "{path}");
    }
    assert_eq!(node.admin.get("/services/secure").status, 404);
}

#[test]
#[ignore = "needs postgres"]
fn a_job_without_the_custom_plugins_leaves_the_takeover_to_the_nodes() {
    let kong = UsedByKong::without_losses();
    kong.server
        .query(&add_plugin("in-house", "open", r#"{"former_option": 1}"#));
    let job = kong.run(&["migrations", "bootstrap"], &[]);
    assert!(
        job.success && job.stderr.contains("plugin:in-house"),
        "{job:?}"
    );
    assert_eq!(
        kong.server.query("SELECT count(*) FROM troop_entities"),
        "0"
    );

    // An import would become the first configuration, and the routes would lose their plugins.
    let imported = import_open_route(&kong);
    assert!(
        !imported.success && imported.stderr.contains("plugin:in-house"),
        "{imported:?}"
    );

    let code = Folder::create();
    std::fs::create_dir_all(code.path("kong/plugins/in-house")).expect("created");
    code.write(
        "kong/plugins/in-house/handler.lua",
        "return { PRIORITY = 1, VERSION = '1', access = function() kong.response.exit(402) end }",
    );
    code.write(
        "kong/plugins/in-house/schema.lua",
        "return { name = 'in-house', fields = { { config = { type = 'record', fields = {} } } } }",
    );
    let path = code.path("?.lua");
    let node = kong.start(&[("plugins", "bundled,in-house"), ("lua_package_path", &path)]);
    assert_eq!(node.proxy.get("/open").status, 402);
    assert_eq!(node.proxy.get("/key-auth").status, 401);
}

/// Imports a route without plugins, which also matches the requests of Kong's routes.
fn import_open_route(kong: &UsedByKong) -> Output {
    let service = json!({"name": "seed", "url": kong.upstream.url(), "routes": [{"paths": ["/"]}]});
    let document = json!({"_format_version": "3.0", "services": [service]});
    kong.folder.write("seed.json", document.to_string());
    kong.run(
        &["config", "db_import", &kong.folder.path("seed.json")],
        &[],
    )
}

#[test]
#[ignore = "needs postgres"]
fn an_import_takes_over_first() {
    let kong = UsedByKong::without_losses();
    kong.server.query(&add_plugin("in-house", "open", "{}"));
    assert!(kong.run(&["migrations", "bootstrap"], &[]).success);
    kong.server
        .query("DELETE FROM plugins WHERE name = 'in-house'");

    let imported = import_open_route(&kong);
    assert!(imported.success, "{imported:?}");
    let node = kong.start(&[]);
    assert_eq!(node.proxy.get("/key-auth").status, 401);
    assert_eq!(status_with_key(&node, "permanent"), 200);
    assert_eq!(node.proxy.get("/anything").status, 200);
}

#[test]
#[ignore = "needs postgres"]
fn a_running_node_stores_no_first_configuration_while_a_takeover_is_due() {
    // The node starts with empty tables, before Kong's are restored.
    let kong = UsedByKong::without_losses();
    kong.server.query("ALTER TABLE schema_meta RENAME TO later");
    assert!(kong.run(&["migrations", "bootstrap"], &[]).success);
    let early = kong.start(&[]);
    kong.server.query("ALTER TABLE later RENAME TO schema_meta");

    let route = json!({"paths": ["/key-auth"]});
    let refused = early.admin.post("/routes", route.clone());
    assert!(refused.status >= 500, "{refused:?}");
    assert!(refused.text().contains("restart this node"), "{refused:?}");
    assert_eq!(kong.server.query("SELECT version FROM troop_state"), "0");

    // Once another node has taken over, the first one has Kong's plugins and accepts changes.
    let _later = kong.start(&[]);
    support::wait_for("the first node has Kong's configuration", || {
        early.proxy.get("/key-auth").status == 401
    });
    early.admin.add("/routes", route);
}

#[test]
#[ignore = "needs postgres"]
fn the_tables_that_kong_enterprise_fills_by_itself_are_no_loss() {
    let kong = UsedByKong::without_losses();
    let tables = [
        "license_data",
        "oic_jwks",
        "rbac_role_endpoints",
        "rbac_roles",
        "vitals_locks",
        "workspace_entities",
    ];
    let tables = tables.map(|name| format!("CREATE TABLE {name} AS SELECT ws() AS ws_id"));
    kong.server.query(&tables.join(";"));
    kong.server.query("CREATE TABLE rbac_users (id uuid)");
    assert_eq!(status_with_key(&kong.start(&[]), "permanent"), 200);
}

#[test]
#[ignore = "needs postgres"]
fn an_empty_option_is_unset_and_an_invalid_one_names_the_route_that_would_open() {
    let kong = UsedByKong::without_losses();
    kong.server
        .query(&add_plugin("key-auth", "open", r#"{"anonymous": 1}"#));
    let refused = kong.run(&["check"], &[]);
    let consequence = "requests that it would reject are proxied, for route 'open'";
    assert!(refused.stderr.contains(consequence), "{refused:?}");

    kong.server.query(
        r#"UPDATE plugins SET config = '{"anonymous": ""}' WHERE id = id('key-auth of open')"#,
    );
    let node = kong.start(&[]);
    assert_eq!(node.proxy.get("/open").status, 401);
    assert_eq!(node.proxy.get("/open?apikey=permanent").status, 200);
}

#[test]
#[ignore = "needs postgres"]
fn an_unreadable_table_is_one_loss_and_does_not_stop_the_comparison() {
    let kong = UsedByKong::without_losses();
    kong.server.query(
        "CREATE ROLE gateway LOGIN PASSWORD 'gateway'; GRANT ALL ON SCHEMA public TO gateway; \
         GRANT SELECT ON ALL TABLES IN SCHEMA public TO gateway; \
         CREATE TABLE app_users AS SELECT id('other') AS ws_id",
    );
    let login = [("pg_user", "gateway"), ("pg_password", "gateway")];
    let refused = kong.run(&["migrations", "bootstrap"], &login);
    assert!(
        !refused.success && refused.stderr.contains("add table:app_users to"),
        "{refused:?}"
    );

    let node = kong.start(&[login[0], login[1], ("accept_losses", "table:app_users")]);
    assert_eq!(status_with_key(&node, "permanent"), 200);
    kong.change(
        &node,
        "CREATE TABLE app_orders (id uuid); DELETE FROM keyauth_credentials",
    );
    assert_eq!(status_with_key(&node, "permanent"), 401);
}

#[test]
#[ignore = "needs postgres"]
fn a_database_that_troop_has_configured_stays_as_it_is() {
    let kong = UsedByKong::without_losses();
    kong.server
        .query("ALTER TABLE schema_meta RENAME TO hidden");
    let node = kong.server.node(&[]);
    node.admin.add("/consumers", json!({"username": "own"}));
    kong.server
        .query("ALTER TABLE hidden RENAME TO schema_meta");

    assert!(kong.run(&["migrations", "up"], &[]).success);
    let node = node.restart();
    assert_eq!(node.proxy.get("/open").status, 404);
    let checked = kong.run(&["check"], &[]);
    assert!(
        checked.success && checked.stderr.contains("that Troop doesn't use"),
        "{checked:?}"
    );

    node.admin.delete("/consumers/own").expect(204);
    assert!(kong.run(&["migrations", "bootstrap"], &[]).success);
    assert_eq!(node.restart().proxy.get("/open").status, 404);
}

#[test]
#[ignore = "needs postgres"]
fn used_quotas_continue() {
    let kong = UsedByKong::without_losses();
    let limit = r#"{"year": 100, "policy": "cluster", "limit_by": "consumer"}"#;
    let of_responses = r#"{"limits": {"a_b": {"year": 5}}, "policy": "cluster", "limit_by": "ip"}"#;
    let counter = "date_trunc('year', now(), 'UTC'), '00000000-0000-0000-0000-000000000000'";
    let statements = [
        add_plugin("rate-limiting", "key-auth", limit),
        add_plugin("rate-limiting", "lists", limit),
        add_plugin("response-ratelimiting", "open", of_responses),
        "DELETE FROM plugins WHERE id = id('limit')".to_owned(),
        format!(
            "INSERT INTO ratelimiting_metrics VALUES \
             (id('anna'), 'year', {counter}, id('key-auth'), 90), \
             ('127.0.0.1', 'year', {counter}, id('lists'), 1)"
        ),
        format!(
            "INSERT INTO response_ratelimiting_metrics \
             VALUES ('127.0.0.1', 'a_b_year', {counter}, id('open'), 3)"
        ),
    ];
    kong.server.query(&statements.join(";"));

    let node = kong.start(&[]);
    let statuses = [(); 15].map(|()| status_with_key(&node, "permanent"));
    assert_eq!(statuses[..], [&[200; 10][..], &[429; 5]].concat());
    let response = node.proxy.get("/open");
    assert_eq!(response.header("X-RateLimit-Remaining-a_b-year"), Some("2"));

    // Kong's remaining nodes keep counting, and what was taken over before isn't added again.
    let counted = "SELECT max(count) FROM troop_counters WHERE count < 90";
    kong.change(
        &node,
        "UPDATE ratelimiting_metrics SET value = 40 WHERE value = 1",
    );
    assert_eq!(kong.server.query(counted), "40");
    let response = node.restart().proxy.get("/lists");
    assert_eq!(response.header("X-RateLimit-Remaining-Year"), Some("59"));
}
