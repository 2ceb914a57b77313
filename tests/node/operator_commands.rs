//! Backups from another machine, roles that sign consumers up, and the wording of quotas.

use serde_json::{Value, json};
use support::{Folder, Node, Response, Upstream, troop};

fn create_user(node: &Node, name: &str, role: &str) -> String {
    let done = node.run(&["admin", "create", name, "--role", role]);
    assert!(done.success, "{done:?}");
    done.stdout.trim().to_owned()
}

fn post(node: &Node, token: &str, path: &str, body: Value) -> Response {
    let headers = [
        ("Kong-Admin-Token", token),
        ("Content-Type", "application/json"),
    ];
    node.admin.send("POST", path, &headers, body.to_string())
}

fn add_permission(node: &Node, role: &str, endpoint: &str) {
    let permission = json!({"endpoint": endpoint, "actions": "*"});
    node.admin
        .add(&format!("/rbac/roles/{role}/endpoints"), permission);
}

#[test]
fn a_backup_from_another_machine_restores_a_closed_gateway() {
    let (upstream, folder) = (Upstream::start("hello"), Folder::create());
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("key-auth", json!({}));
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin
        .add("/consumers/anna/key-auth", json!({"key": "key-of-anna"}));
    let token = create_user(&node, "backup", "read-only");

    let (file, address) = (folder.path("backup.yml"), node.admin.to_string());
    let done = troop(
        &[
            "config",
            "db_export",
            &file,
            "-a",
            &address,
            "--token",
            &token,
        ],
        &[],
    );
    assert!(
        done.success && done.stderr.contains("admin token"),
        "{done:?}"
    );

    let restored = Node::start(&[]);
    let done = restored.run(&["config", "db_import", &file]);
    assert!(done.success, "{done:?}");
    assert_eq!(restored.proxy.get("/?apikey=key-of-anna").text(), "hello");
    assert_eq!(restored.admin.get("/services").status, 401);

    let renewed = restored.run(&["admin", "token", "backup"]).stdout;
    for (token, status) in [(token.as_str(), 401), (renewed.trim(), 200)] {
        let headers = [("Kong-Admin-Token", token)];
        assert_eq!(
            restored.admin.send("GET", "/services", &headers, "").status,
            status
        );
    }
}

#[test]
fn a_role_that_would_get_an_incomplete_backup_gets_none() {
    let node = Node::start(&[]);
    node.admin.add("/rbac/roles", json!({"name": "team"}));
    add_permission(&node, "team", "*");
    let entities = json!({"entity_type": "team_tag", "entity_id": "team", "actions": "*"});
    node.admin.add("/rbac/roles/team/entities", entities);

    let address = node.admin.to_string();
    for role in ["viewer", "team", "operator"] {
        let token = create_user(&node, &format!("a-{role}"), role);
        let done = troop(
            &[
                "config",
                "db_export",
                "-",
                "-a",
                &address,
                "--token",
                &token,
            ],
            &[],
        );
        assert!(!done.success && done.stdout.is_empty(), "{role}: {done:?}");
    }
}

#[test]
fn a_role_that_cannot_read_groups_is_told_what_it_needs() {
    let node = Node::start(&[]);
    node.admin.add("/consumer_groups", json!({"name": "pro"}));
    node.admin.add("/rbac/roles", json!({"name": "sign-up"}));
    for endpoint in [
        "/consumers",
        "/consumers/*",
        "/consumers/*/*",
        "/consumers/*/*/*",
    ] {
        add_permission(&node, "sign-up", endpoint);
    }
    let admin = create_user(&node, "root", "super-admin");
    let token = create_user(&node, "shop", "sign-up");
    post(&node, &token, "/consumers", json!({"username": "anna"})).expect(201);
    post(&node, &token, "/consumers/anna/key-auth", json!({})).expect(201);

    let path = "/consumers/anna/consumer_groups";
    let join = |group: &str| post(&node, &token, path, json!({"group": group}));
    let refusal = join("pro").expect(403);
    assert!(
        refusal.to_string().contains("'read' on /consumer_groups"),
        "{refusal}"
    );
    assert_eq!(join("missing").expect(403), refusal);

    let permission = json!({"endpoint": "/consumer_groups", "actions": "read"});
    post(&node, &admin, "/rbac/roles/sign-up/endpoints", permission).expect(201);
    join("pro").expect(201);
    join("missing").expect(404);
}

#[test]
fn quotas_name_their_period_and_the_date_of_their_reset() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.add_plugin("key-auth", json!({}));
    node.add_plugin("rate-limiting", json!({"month": 30}));
    let limit = json!({"limit": [40], "window_size": [2_592_000]});
    node.add_plugin("rate-limiting-advanced", limit);

    let printed = node.run(&["quotas", "anna"]).stdout;
    assert!(printed.contains("0 of 30 per month"), "{printed}");
    assert!(printed.contains("0 of 40 per 30 days"), "{printed}");

    // In the last minutes of a month, the reset is given in seconds.
    let has_date = printed.contains("-01 00:00 UTC");
    assert!(has_date || printed.contains("resets in "), "{printed}");
    assert!(!printed.contains("2592000"), "{printed}");
}
