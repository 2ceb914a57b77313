//! What the history, undo and explanations promise to each kind of user.

use serde_json::{Value, json};
use support::{Folder, Node, Output, Upstream, troop, wait_for};

use crate::access::User;

/// A user's name, their roles, and the teams whose entities they read and change.
struct Person {
    name: &'static str,
    roles: &'static str,
    reads: &'static [&'static str],
    changes: &'static [&'static str],
}

/// Each team has a tag and a service with its name. The names of its other entities contain it.
const TEAMS: [&str; 3] = ["shop", "billing", "payroll"];

const PEOPLE: [Person; 6] = [
    Person {
        name: "ada",
        roles: "admin",
        reads: &TEAMS,
        changes: &TEAMS,
    },
    Person {
        name: "tom",
        roles: "shop",
        reads: &["shop"],
        changes: &["shop"],
    },
    Person {
        name: "vera",
        roles: "viewer",
        reads: &TEAMS,
        changes: &[],
    },
    Person {
        name: "max",
        roles: "shop,billing",
        reads: &["shop", "billing"],
        changes: &["shop", "billing"],
    },
    Person {
        name: "vic",
        roles: "viewer,shop",
        reads: &TEAMS,
        changes: &["shop"],
    },
    // This role limits all roles of its users to the tag.
    Person {
        name: "lena",
        roles: "admin,limited",
        reads: &["shop"],
        changes: &["shop"],
    },
];

pub struct Installation {
    /// The node that users and clients talk to.
    pub node: Node,
    /// Is set if that node is a follower.
    member: Option<Node>,
    _upstream: Upstream,
}

impl Installation {
    /// The tokens are the names of the users. `root` is a super-admin.
    pub fn start() -> Self {
        Self::set_up(Node::start(&[]))
    }

    /// The same, but everybody uses a follower.
    fn behind_follower() -> Self {
        const SECRET: (&str, &str) = (
            "cluster_follower_secret",
            "5d1f0c7a9be34826a0f7c3d94e61b8527c09ad3e",
        );
        let [address] = support::free_ports();
        let address = address.to_string();
        let first = Self::set_up(Node::start(&[("cluster_listen", &address), SECRET]));

        let follower = Node::start(&[("cluster_follow", &address), SECRET]);
        wait_for("the follower is ready", || follower.proxy.is_ok("/shop"));
        Self {
            node: follower,
            member: Some(first.node),
            _upstream: first._upstream,
        }
    }

    fn set_up(node: Node) -> Self {
        let upstream = Upstream::start("hello");
        let admin = &node.admin;
        for team in TEAMS {
            let tags = [team];
            let service = json!({"name": team, "url": upstream.url(), "tags": tags});
            admin.add("/services", service);
            let route = json!({"name": format!("{team}-route"), "paths": [format!("/{team}")]});
            admin.add(&format!("/services/{team}/routes"), route);
            let consumer = format!("{team}-app");
            admin.add("/consumers", json!({"username": consumer, "tags": tags}));
            let key = json!({"key": format!("the-key-of-the-{team}-app")});
            admin.add(&format!("/consumers/{consumer}/key-auth"), key);
        }

        for (role, kind, tag) in [
            ("shop", "team_tag", "shop"),
            ("billing", "team_tag", "billing"),
            ("limited", "tags", "shop"),
        ] {
            admin.add("/rbac/roles", json!({"name": role}));
            let endpoints = json!({"endpoint": "*", "actions": "*"});
            admin.add(&format!("/rbac/roles/{role}/endpoints"), endpoints);
            let entities = json!({"entity_type": kind, "entity_id": tag, "actions": "*"});
            admin.add(&format!("/rbac/roles/{role}/entities"), entities);
        }
        let root = json!({"name": "root", "user_token": "root", "roles": "super-admin"});
        admin.add("/rbac/users", root);

        let this = Self {
            node,
            member: None,
            _upstream: upstream,
        };
        for Person { name, roles, .. } in PEOPLE {
            let user = json!({"name": name, "user_token": name, "roles": roles});
            this.user("root")
                .send("POST", "/rbac/users", user)
                .expect(201);
        }
        this
    }

    pub fn user(&self, name: &str) -> User<'_> {
        User::with_token(&self.node.admin, name)
    }

    pub fn get(&self, name: &str, path: &str) -> Value {
        self.user(name).send("GET", path, Value::Null).expect(200)
    }

    /// Runs a command with a user's token, and without a terminal.
    pub fn run(&self, name: &str, command: &[&str]) -> Output {
        let address = self.node.admin.to_string();
        troop(&[command, &["-a", &address, "--token", name]].concat(), &[])
    }

    /// Changes a team's service, and returns the ID of the change.
    fn patch_service(&self, name: &str, team: &str, fields: Value) -> String {
        let path = format!("/services/{team}");
        self.user(name).send("PATCH", &path, fields).expect(200);
        self.last_change()
    }

    fn last_change(&self) -> String {
        let list = self.get("root", "/changes?size=1");
        list["data"][0]["id"].as_str().expect("an ID").to_owned()
    }
}

#[track_caller]
fn assert_names_only(person: &Person, text: &str) {
    for team in TEAMS.iter().filter(|team| !person.reads.contains(team)) {
        assert!(!text.contains(team), "{} sees {team}: {text}", person.name);
    }
}

fn users_see_the_changes_of_their_own_entities(gateway: &Installation) {
    let requests = TEAMS.map(|team| {
        json!({"method": "PATCH", "path": format!("/services/{team}"), "body": {"retries": 1}})
    });
    let root = gateway.user("root");
    root.send("POST", "/batch", json!({"requests": requests}))
        .expect(200);
    let shared = gateway.last_change();
    let foreign = gateway.patch_service("root", "payroll", json!({"retries": 2}));
    let payroll = gateway.get("root", "/services/payroll")["id"].take();

    for person in &PEOPLE {
        let name = person.name;
        for query in ["", "?fold=all", "?q=retries", "?entity=routes"] {
            let list = gateway.get(name, &format!("/changes{query}")).to_string();
            assert!(
                list.contains("shop") || query == "?fold=all",
                "{name} {query}: {list}"
            );
            assert_names_only(person, &list);
        }

        let shown = gateway.get(name, &format!("/changes/{shared}"));
        let counts = &shown["changes"][0]["entities"]["services"];
        assert_eq!(shown["total"], person.reads.len(), "{name}");
        assert_eq!(counts["updated"], person.reads.len(), "{name}");
        assert_names_only(person, &shown.to_string());

        let reads_payroll = person.reads.contains(&"payroll");
        let path = format!("/changes/{foreign}");
        let status = gateway.user(name).send("GET", &path, Value::Null).status;
        assert_eq!(status, if reads_payroll { 200 } else { 404 }, "{name}");
        for query in [
            "q=payroll".to_owned(),
            format!("id={}", payroll.as_str().expect("an ID")),
        ] {
            let found = gateway.get(name, &format!("/changes?{query}"));
            assert_eq!(found["data"] != json!([]), reads_payroll, "{name} {query}");
        }
    }

    // Pages of one change have the same changes as a large page.
    let all = gateway.get("tom", "/changes")["data"].take();
    let (mut paged, mut next) = (Vec::new(), json!("/changes?size=1"));
    while let Some(path) = next.as_str() {
        let mut page = gateway.get("tom", path);
        paged.extend(
            page["data"]
                .as_array()
                .expect("a list")
                .iter()
                .map(|own| own["id"].clone()),
        );
        next = page["next"].take();
    }
    let all = all.as_array().expect("a list").iter();
    assert_eq!(paged, all.map(|own| own["id"].clone()).collect::<Vec<_>>());
}

fn users_revert_the_changes_of_their_own_entities(gateway: &Installation) {
    for person in &PEOPLE {
        for team in TEAMS {
            gateway.patch_service("root", team, json!({"retries": 1}));
            let change = gateway.patch_service("root", team, json!({"retries": 2}));
            let path = format!("/changes/{change}/revert");
            let response = gateway.user(person.name).send("POST", &path, json!({}));
            assert_names_only(person, &response.text());

            let retries = gateway.get("root", &format!("/services/{team}"))["retries"].take();
            let expected = if person.changes.contains(&team) { 1 } else { 2 };
            assert_eq!(retries, expected, "{} {team}", person.name);
        }
    }
}

fn a_team_restores_what_it_has_deleted_but_nothing_of_others(gateway: &Installation) {
    let (root, tom) = (gateway.user("root"), gateway.user("tom"));
    let requests = ["shop", "payroll"]
        .map(|team| json!({"method": "DELETE", "path": format!("/consumers/{team}-app")}));
    let own = gateway.get("root", "/consumers/shop-app")["id"].take();
    root.send("POST", "/batch", json!({"requests": requests}))
        .expect(200);

    let revert = format!("/changes/{}/revert?force=1", gateway.last_change());
    tom.send("POST", &revert, json!({})).expect(403);
    let only = format!("{revert}&only={}", own.as_str().expect("an ID"));
    tom.send("POST", &only, json!({})).expect(200);

    // The key has no tag, and only belongs to the team through its deleted consumer.
    let keys = gateway.get("tom", "/consumers/shop-app/key-auth");
    assert_eq!(keys["data"][0]["key"], "the-key-of-the-shop-app");
    root.send("GET", "/consumers/payroll-app", Value::Null)
        .expect(404);
}

fn undo_reverts_the_callers_own_change(gateway: &Installation) {
    let root = gateway.user("root");
    for person in &PEOPLE {
        let (name, may_change) = (person.name, !person.changes.is_empty());
        if may_change {
            gateway.patch_service(name, "shop", json!({"retries": 1}));
        }
        let key = json!({"key": "a-leaked-key"});
        root.send("POST", "/consumers/shop-app/key-auth", key)
            .expect(201);
        root.send("DELETE", "/key-auths/a-leaked-key", Value::Null)
            .expect(204);
        gateway.patch_service("root", "payroll", json!({"tags": ["payroll", name]}));

        let undone = gateway.run(name, &["undo"]);
        assert_eq!(undone.success, may_change, "{name}: {undone:?}");
        assert!(undone.stderr.contains("root"), "{name}: {undone:?}");
        assert_names_only(person, &format!("{undone:?}"));
        assert_eq!(
            gateway.get("root", "/services/shop")["retries"],
            5,
            "{name}"
        );
        root.send("GET", "/key-auths/a-leaked-key", Value::Null)
            .expect(404);
    }

    // A follower passes commands on, so only a member takes them without a token.
    let member = gateway.member.as_ref().unwrap_or(&gateway.node);
    let local = member.run(&["undo"]);
    assert!(!local.success && local.stderr.contains("lena"), "{local:?}");
}

fn a_revert_that_gives_access_needs_force_without_a_terminal(gateway: &Installation) {
    let (root, key) = (gateway.user("root"), "/key-auths/the-key-of-the-shop-app");
    for person in PEOPLE.iter().filter(|person| !person.changes.is_empty()) {
        let name = person.name;
        gateway
            .user(name)
            .send("DELETE", key, Value::Null)
            .expect(204);
        let change = gateway.last_change();
        for command in [&["undo"][..], &["revert", &change]] {
            let refused = gateway.run(name, command);
            assert!(
                !refused.success && refused.stderr.contains("--force"),
                "{name}: {refused:?}"
            );
        }
        root.send("GET", key, Value::Null).expect(404);

        let forced = gateway.run(name, &["undo", "--force"]);
        assert!(forced.success, "{name}: {forced:?}");
        root.send("GET", key, Value::Null).expect(200);
    }
}

fn users_explain_their_own_routes(gateway: &Installation) {
    let root = gateway.user("root");
    let limit = json!({"name": "rate-limiting", "config": {"minute": 5}});
    root.send("POST", "/consumers/payroll-app/plugins", limit)
        .expect(201);
    let config = json!({"origins": ["https://payroll.test"]});
    let global = json!({"name": "cors", "instance_name": "of-payroll", "config": config});
    root.send("POST", "/plugins", global).expect(201);

    for person in &PEOPLE {
        let (name, user) = (person.name, gateway.user(person.name));
        for team in TEAMS {
            let response = user.send("POST", "/explain", json!({"url": format!("/{team}")}));
            assert_names_only(person, &response.text());
            if person.reads.contains(&team) {
                let explained = response.expect(200);
                assert_eq!(explained["route"]["name"], format!("{team}-route"));
                assert_eq!(explained["plugins"][0]["name"], "cors", "{name}");
                assert_eq!(explained["route_count"], person.reads.len(), "{name}");
            } else {
                response.expect(403);
            }
        }

        let unmatched = gateway.run(name, &["explain", "/nothing"]);
        assert!(unmatched.stdout.contains("shop-route"), "{unmatched:?}");
        assert_names_only(person, &unmatched.stdout);

        let request = json!({"url": "/shop", "consumer": "payroll-app"});
        let status = user.send("POST", "/explain", request).status;
        assert_eq!(status == 200, person.reads.contains(&"payroll"), "{name}");
    }
}

fn a_team_finds_the_cause_of_its_failing_route_and_undoes_it(gateway: &Installation) {
    let folder = Folder::create();
    gateway.node.proxy.get("/shop").expect(200);
    let dump = gateway.run("tom", &["config", "dump", "--select-tag", "shop", "--json"]);
    let mut document: Value = serde_json::from_str(&dump.stdout).expect("a dump");
    let [closed] = support::free_ports();
    document["services"][0] = json!({"name": "shop", "url": format!("http://{closed}")});
    let file = folder.write("shop.json", document.to_string());
    let synced = gateway.run("tom", &["config", "sync", &file]);
    assert!(synced.success, "{synced:?}");

    wait_for("the alert names the change", || {
        for _ in 0..10 {
            assert_eq!(gateway.node.proxy.get("/shop").status, 502);
        }
        let alerts = gateway.get("tom", "/alerts");
        alerts["data"][0]["change"]["user"] == "tom"
    });
    let port = closed.port().to_string();
    for command in [&["alerts"][..], &["changes"]] {
        let printed = gateway.run("tom", command);
        assert!(printed.stdout.contains(&port), "{printed:?}");
    }

    let failed = gateway.get("tom", "/requests?route=shop-route&status=502");
    let id = failed["data"][0]["id"].as_str().expect("an ID");
    for command in [
        &["requests", id][..],
        &["requests", "--route", "shop-route"],
    ] {
        let printed = gateway.run("tom", command);
        assert!(printed.stdout.contains("refused"), "{printed:?}");
    }

    let undone = gateway.run("tom", &["undo"]);
    assert!(undone.success, "{undone:?}");
    gateway.node.proxy.get("/shop").expect(200);
}

fn a_team_role_adds_to_the_other_roles(gateway: &Installation) {
    let root = gateway.user("root");
    let keys = gateway.get("vic", "/key-auths")["data"].take();
    let keys = keys.as_array().expect("a list").iter();
    let mut keys: Vec<&str> = keys.filter_map(|key| key["key"].as_str()).collect();
    keys.sort_unstable();
    assert_eq!(keys, ["******", "******", "the-key-of-the-shop-app"]);

    // An operator may send batches, but only the team role lets this one create consumers.
    let olga = json!({"name": "olga", "user_token": "olga", "roles": "operator,shop"});
    root.send("POST", "/rbac/users", olga).expect(201);
    for (tag, status) in [("shop", 200), ("payroll", 403)] {
        let body = json!({"username": format!("new-{tag}"), "tags": [tag]});
        let batch = json!({"requests": [{"method": "POST", "path": "/consumers", "body": body}]});
        assert_eq!(
            gateway.user("olga").send("POST", "/batch", batch).status,
            status,
            "{tag}"
        );
    }
    gateway.patch_service("olga", "payroll", json!({"retries": 1}));
    assert!(gateway.get("olga", "/key-auths")["data"][1].is_null());

    let refused = root.send("DELETE", "/rbac/roles/limited", Value::Null);
    assert!(refused.expect(403).to_string().contains("lena"));
    root.send("DELETE", "/rbac/roles/shop", Value::Null)
        .expect(204);
    let patch = gateway
        .user("vic")
        .send("PATCH", "/services/shop", json!({"retries": 1}));
    assert_eq!(patch.status, 403);
}

fn a_team_is_told_why_it_may_not_create_an_entity(gateway: &Installation) {
    for (path, body, advice) in [
        ("/services", json!({"host": "a.test"}), "the tag 'shop'"),
        (
            "/consumers/shop-app/acls",
            json!({"group": "staff"}),
            "consumer group",
        ),
    ] {
        let refused = gateway.user("tom").send("POST", path, body).expect(403);
        assert!(refused.to_string().contains(advice), "{refused}");
    }
}

fn users_list_the_requests_to_their_own_routes(gateway: &Installation) {
    let root = gateway.user("root");
    root.send("POST", "/plugins", json!({"name": "key-auth"}))
        .expect(201);
    for team in TEAMS {
        let path = format!("/{team}?apikey=wrong");
        wait_for("keys are needed", || {
            gateway.node.proxy.responds_with(401, &path)
        });
    }

    for person in &PEOPLE {
        let printed = gateway.run(person.name, &["requests", "--status", "401"]);
        assert_names_only(person, &printed.stdout);
        for team in person.reads {
            assert!(printed.stdout.contains(&format!("/{team}")), "{printed:?}");
        }

        let other = gateway.run(person.name, &["requests", "--route", "payroll-route"]);
        assert_eq!(other.success, person.reads.contains(&"payroll"));
    }
}

fn users_read_their_own_quotas_and_operators_reset_them(gateway: &Installation) {
    let root = gateway.user("root");
    let olga = json!({"name": "olga", "user_token": "olga", "roles": "operator"});
    root.send("POST", "/rbac/users", olga).expect(201);
    for team in TEAMS {
        let limit = json!({"name": "rate-limiting", "config": {"year": 5}});
        root.send("POST", &format!("/services/{team}/plugins"), limit)
            .expect(201);
    }

    for person in &PEOPLE {
        let printed = gateway.run(person.name, &["quotas", "shop-app"]);
        assert!(printed.stdout.contains("service shop"), "{printed:?}");
        assert_names_only(person, &printed.stdout);

        let reset = gateway.run(person.name, &["quotas", "shop-app", "--reset"]);
        assert_eq!(reset.success, person.changes == TEAMS, "{}", person.name);
    }

    let last_change = gateway.last_change();
    gateway
        .user("olga")
        .send("DELETE", "/consumers/shop-app/quotas", Value::Null)
        .expect(204);
    assert_eq!(gateway.last_change(), last_change);
}

fn only_users_who_see_a_key_get_its_digest_after_it_has_expired(gateway: &Installation) {
    for team in TEAMS {
        let (path, key) = (format!("/consumers/{team}-app/key-auth"), json!({"ttl": 1}));
        gateway.user("root").send("POST", &path, key).expect(201);
    }
    wait_for("the keys expire", || {
        gateway.get("root", "/expired-keys")["data"][2].is_object()
    });

    for person in &PEOPLE {
        let keys = gateway.get(person.name, "/expired-keys")["data"].take();
        let keys = keys.as_array().expect("a list");
        let digests = keys.iter().filter(|key| key["digest"].is_string());
        assert_eq!(keys.len(), person.reads.len(), "{}", person.name);
        assert_eq!(digests.count(), person.changes.len(), "{}", person.name);
    }
}

fn a_team_role_keeps_its_last_tag(gateway: &Installation) {
    let root = gateway.user("root");
    let path = "/rbac/roles/shop/entities";
    let refused = root.send("DELETE", &format!("{path}/shop"), Value::Null);
    assert!(refused.expect(403).to_string().contains("all entities"));

    let other = json!({"entity_type": "team_tag", "entity_id": "store", "actions": "*"});
    root.send("POST", path, other).expect(201);
    root.send("DELETE", &format!("{path}/shop"), Value::Null)
        .expect(204);
}

fn a_team_only_asks_its_own_hosts_for_certificates(gateway: &Installation) {
    let (tom, route) = (gateway.user("tom"), "/routes/shop-route");
    let (plugins, plugin) = (
        format!("{route}/plugins"),
        json!({"name": "tls-handshake-modifier"}),
    );
    let refused = tom.send("POST", &plugins, plugin.clone()).expect(403);
    assert!(refused.to_string().contains("snis"), "{refused}");

    tom.send("PATCH", route, json!({"snis": ["shop.test"]}))
        .expect(200);
    tom.send("POST", &plugins, plugin).expect(201);
    tom.send("PATCH", route, json!({"snis": null})).expect(403);

    // What an admin has allowed doesn't get in the team's way.
    let root = gateway.user("root");
    root.send("PATCH", route, json!({"snis": null})).expect(200);
    tom.send("PATCH", route, json!({"strip_path": false}))
        .expect(200);
}

fn a_team_only_takes_the_hosts_that_an_admin_has_given_it(gateway: &Installation) {
    let (tom, routes) = (gateway.user("tom"), "/services/shop/routes");
    let whole_host = json!({"name": "site", "hosts": ["shop.test"]});
    tom.send("POST", routes, whole_host.clone()).expect(403);

    // A route that takes nothing from others is no way to get the rest of its host.
    let part = json!({"name": "cart", "hosts": ["shop.test"], "paths": ["/cart"]});
    tom.send("POST", routes, part).expect(201);
    tom.send("PATCH", "/routes/cart", json!({"paths": ["/"]}))
        .expect(403);

    gateway
        .user("root")
        .send("POST", routes, whole_host)
        .expect(201);
    tom.send("PATCH", "/routes/site", json!({"protocols": ["https"]}))
        .expect(200);
    tom.send("PATCH", "/routes/cart", json!({"paths": ["/"]}))
        .expect(200);
    let more_hosts = json!({"hosts": ["shop.test", "api.test"]});
    tom.send("PATCH", "/routes/site", more_hosts).expect(403);
}

fn a_team_does_not_put_its_consumers_into_another_team(gateway: &Installation) {
    let (tom, app) = (gateway.user("tom"), "/consumers/shop-app");
    let both = json!({"tags": ["shop", "billing"]});
    let refused = tom.send("PATCH", app, both.clone()).expect(403);
    assert!(refused.to_string().contains("another team"), "{refused}");
    tom.send("PATCH", app, json!({"tags": ["shop", "mobile"]}))
        .expect(200);

    // A member of both teams can share the consumer, which then doesn't get in either's way.
    gateway.user("max").send("PATCH", app, both).expect(200);
    tom.send("PATCH", app, json!({"custom_id": "7"}))
        .expect(200);
}

fn a_denial_that_restricts_less_than_it_seems_gets_a_warning(gateway: &Installation) {
    let endpoint = |path: &str| json!({"endpoint": path, "actions": "*", "negative": true});
    let tag = |tag: &str| {
        json!({"entity_type": "tags", "entity_id": tag, "actions": "*",
            "negative": true})
    };
    for (kind, permission, expected) in [
        ("endpoints", endpoint("/key-auths"), Some("other paths")),
        ("entities", tag("secret"), Some("remove this exclusion")),
        ("endpoints", endpoint("/rbac/*"), None),
        ("entities", tag("private"), None),
    ] {
        let path = format!("/rbac/roles/limited/{kind}");
        let created = gateway.user("root").send("POST", &path, permission);
        created.expect(201);

        let warning = created.header("X-Troop-Warning");
        assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
        assert!(
            warning
                .zip(expected)
                .is_none_or(|(all, part)| all.contains(part))
        );
    }
}

/// Declares a test for each of these functions, on a node and through a follower.
macro_rules! check {
    ($($name:ident),+ $(,)?) => {
        mod on_a_node {
            $(
                #[test]
                #[ignore = "slow"]
                fn $name() {
                    super::$name(&super::Installation::start());
                }
            )+
        }

        mod long {
            $(
                #[test]
                #[ignore = "takes minutes"]
                fn $name() {
                    super::$name(&super::Installation::behind_follower());
                }
            )+
        }
    };
}

check!(
    a_team_role_keeps_its_last_tag,
    a_team_only_asks_its_own_hosts_for_certificates,
    a_team_only_takes_the_hosts_that_an_admin_has_given_it,
    a_team_does_not_put_its_consumers_into_another_team,
    a_denial_that_restricts_less_than_it_seems_gets_a_warning,
    users_see_the_changes_of_their_own_entities,
    users_revert_the_changes_of_their_own_entities,
    a_team_restores_what_it_has_deleted_but_nothing_of_others,
    undo_reverts_the_callers_own_change,
    a_revert_that_gives_access_needs_force_without_a_terminal,
    users_explain_their_own_routes,
    a_team_finds_the_cause_of_its_failing_route_and_undoes_it,
    a_team_role_adds_to_the_other_roles,
    a_team_is_told_why_it_may_not_create_an_entity,
    users_list_the_requests_to_their_own_routes,
    users_read_their_own_quotas_and_operators_reset_them,
    only_users_who_see_a_key_get_its_digest_after_it_has_expired,
);
