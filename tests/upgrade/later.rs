//! This version doesn't ignore what a later one has stored. For clusters, see `cluster::versions`.

use redb::TableDefinition;
use serde_json::{Value, json};
use support::{Node, PostgresServer, Upstream, free_ports, wait_for};

use super::format_1::{edit, edit_rows, put_row};
use super::{PATIENT, patiently, stop};

fn stopped(upstream: &Upstream) -> Node {
    let mut node = Node::with_route_to(upstream, &[]);
    node.admin.add("/upstreams", json!({"name": "pool"}));
    node.admin
        .add("/services/s/routes", json!({"paths": ["/other"]}));
    let plugin = json!({"name": "rate-limiting", "config": {"hour": 9}});
    node.admin.add("/routes/r/plugins", plugin);
    stop(&mut node);
    node
}

fn assert_refused(node: &Node, what: &str) {
    let check = node.check(&[]);
    assert!(!check.success && check.stderr.contains(what), "{check:?}");
    let log = Node::start_fails(node.prefix(), free_ports());
    assert!(
        log.contains("needs a later version") && log.contains(what),
        "{log}"
    );
}

fn add_table(node: &Node, name: &str) {
    edit(node.prefix(), |write| {
        write
            .open_table(TableDefinition::<u64, u64>::new(name))
            .expect("a table");
    });
}

#[test]
fn an_unknown_table_is_refused() {
    let node = stopped(&Upstream::start(""));
    add_table(&node, "bans");
    assert_refused(&node, "unknown table bans");
}

#[test]
fn an_unknown_kind_of_entity_is_refused() {
    let node = stopped(&Upstream::start(""));
    edit(node.prefix(), |write| put_row(write, "bans", 1, &json!({})));
    assert_refused(&node, "unknown kind of entity");
}

#[test]
fn an_unknown_field_is_refused() {
    let node = stopped(&Upstream::start(""));
    edit_rows(node.prefix(), "upstreams", |row| {
        row["healthchecks"]["active"]["new"] = false.into()
    });
    assert_refused(&node, "unknown field healthchecks.active.new");
}

#[test]
fn additive_tables_and_fields_without_a_value_do_no_harm() {
    let upstream = Upstream::start("hello");
    let node = stopped(&upstream);
    add_table(&node, "statistics_additive");
    edit_rows(node.prefix(), "routes", |row| row["new"] = Value::Null);
    edit_rows(node.prefix(), "plugins", |row| {
        row["config"]["new"] = Value::Null
    });
    let node = node.restart();
    assert_eq!(node.proxy.get("/").text(), "hello");
    node.admin
        .patch("/routes/r", json!({"tags": ["edited"]}))
        .expect(200);
}

#[test]
fn an_unknown_plugin_or_option_closes_its_route() {
    let upstream = Upstream::start("hello");
    for (parent, field) in [("", "name"), ("", "condition"), ("/config/redis", "new")] {
        let node = stopped(&upstream);
        edit_rows(node.prefix(), "plugins", |row| {
            row.pointer_mut(parent).expect("a record")[field] = "later".into();
        });
        let node = node.restart();
        assert_eq!(node.proxy.get("/").status, 503, "{field}");
        assert_eq!(node.proxy.get("/other").text(), "hello");
        let check = node.check(&[]);
        assert!(
            !check.success && check.stderr.contains("cannot use plugin"),
            "{check:?}"
        );
    }
}

/// Sets or deletes a row as another node would.
fn change(server: &PostgresServer, entity: &str, id: &str, fields: Option<&Value>) {
    let edits = json!([{"entity": entity, "id": id, "fields": fields}]);
    let insert = fields.map_or_else(String::new, |fields| {
        format!("INSERT INTO troop_entities VALUES ('{entity}', '{id}', '{fields}');")
    });
    server.query(&format!(
        "DELETE FROM troop_entities WHERE entity = '{entity}' AND id = '{id}'; {insert} \
         UPDATE troop_state SET version = version + 1, commit = gen_random_uuid(); \
         INSERT INTO troop_changes (version, commit, origin, edits) \
         SELECT version, commit, '{{}}', '{edits}' FROM troop_state; NOTIFY troop_changes"
    ));
}

#[test]
#[ignore = "needs postgres"]
fn a_node_is_closed_while_postgres_has_something_unknown() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let node = server.node(&[PATIENT]);
    node.admin
        .add("/services", json!({"name": "s", "url": upstream.url()}));
    let route = node
        .admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    let id = route["id"].as_str().expect("an ID");
    let mut later = route.clone();
    later["countries"] = json!(["nl"]);
    for (entity, before, what) in [
        ("routes", Some(&route), "unknown field countries"),
        ("bans", None, "unknown kind of entity"),
    ] {
        change(&server, entity, id, Some(&later));
        node.wait_until_closed(what);
        let check = node.check(&patiently(&server.settings()));
        assert!(!check.success && check.stderr.contains(what), "{check:?}");
        change(&server, entity, id, before);
        wait_for("the node opens", || {
            node.status.is_ok("/status/ready") && node.proxy.is_ok("/")
        });
    }
}
