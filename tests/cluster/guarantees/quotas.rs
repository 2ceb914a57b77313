//! A limit does what its number says, on all nodes together.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Client, Node, Upstream, wait_for};

use super::topology::{Gateway, Topology};
use crate::limited_routes::{self, LimitedRoutes};

fn proxies_except(gateway: &Gateway, skipped: Option<&Node>) -> Vec<Client> {
    let mut nodes = gateway.proxies();
    nodes.retain(|node| skipped.is_none_or(|skipped| !std::ptr::eq(*node, skipped)));
    nodes.into_iter().map(|node| node.proxy).collect()
}

fn wait_for_changes(gateway: &Gateway) {
    let admin = &gateway.members[0].admin;
    let last = json!({"paths": ["/last"], "protocols": ["https"]});
    admin.put("/routes/last", last).expect(200);
    gateway.wait_for_all("/last", 426);
    admin.delete("/routes/last").expect(204);
    gateway.wait_for_all("/last", 404);
}

fn has_database(topology: Topology) -> bool {
    matches!(
        topology,
        Topology::Postgres | Topology::PostgresWithFollowers
    )
}

/// A machine that dies is as silent as a paused one. It doesn't reset its connections.
pub fn a_silent_member_gives_back_no_used_quota(topology: Topology) {
    let (gateway, upstream) = (
        Gateway::start(topology),
        Upstream::respond(limited_routes::respond),
    );
    let (silent, all) = (&gateway.members[0], proxies_except(&gateway, None));
    let post = |path: &str, entity| drop(silent.admin.add(path, entity));

    // With this many clients, the silent member almost certainly owns some.
    let mut clients =
        ["a", "b"].map(|it| LimitedRoutes::add(it, &upstream.url(), has_database(topology), post));
    wait_for_changes(&gateway);
    for routes in &mut clients {
        assert_eq!(routes.use_most(&all), limited_routes::REST);
    }

    silent.signal(Signal::SIGSTOP);
    for routes in &mut clients {
        routes.use_up(&proxies_except(&gateway, Some(silent)));
        assert_eq!(routes.faults_in_outage(all.len()), [""; 0]);
        assert!(!routes.allowed().contains(&0), "{:?}", routes.allowed());
    }

    silent.signal(Signal::SIGCONT);
    wait_for_changes(&gateway);
    for routes in &mut clients {
        assert_eq!(routes.faults_afterward(&all), [""; 0]);
    }
}

pub fn a_limit_without_a_policy_is_shared_and_syncs_without_a_difference(topology: Topology) {
    let gateway = Gateway::start(topology);
    let window = json!({"limit": [50], "window_size": [31_536_000]});
    let plugins = json!([
        {"name": "rate-limiting", "config": {"year": 5}},
        {"name": "rate-limiting-advanced", "config": window},
        {"name": "service-protection", "config": window},
        {"name": "response-ratelimiting", "config": {"limits": {"sms": {"year": 5}}}},
    ]);
    let [local, null] = [json!("local"), Value::Null]
        .map(|policy| json!([{"name": "rate-limiting", "config": {"year": 5, "policy": policy}}]));
    let services =
        [("shared", plugins), ("local", local), ("null", null)].map(|(name, plugins)| {
            json!({"name": name, "url": gateway.upstream.url(), "plugins": plugins,
            "routes": [{"name": name, "paths": [format!("/{name}")]}]})
        });

    let (admins, proxies) = (gateway.admins(), gateway.proxies());
    let file = admins[0].prefix().join("kong.json");
    let document = json!({"_format_version": "3.0", "services": services});
    std::fs::write(&file, document.to_string()).expect("a file");
    let config = |node: &Node, arguments: &[&str]| {
        let done = node.run(&[&["config"], arguments].concat());
        assert!(done.success, "{done:?}");
        done.stdout
    };
    config(admins[0], &["sync", "--force", crate::text(&file)]);
    wait_for_changes(&gateway);

    // A dump keeps the policies too, and decK learns the default from the schema.
    let dump = admins[0].prefix().join("dump.yml");
    std::fs::write(&dump, config(admins[0], &["dump"])).expect("a file");
    for node in admins {
        for file in [&file, &dump] {
            config(node, &["diff", "--non-zero-exit-code", crate::text(file)]);
        }
        let schema = node.admin.get("/schemas/plugins/rate-limiting").text();
        assert!(schema.contains(r#""default":"cluster""#), "{schema}");
    }

    for (path, expected) in [("/shared", 5), ("/null", 5), ("/local", 5 * proxies.len())] {
        let nodes = proxies.iter().cycle().take(6 * proxies.len());
        let allowed = nodes.filter(|node| node.proxy.is_ok(path));
        assert_eq!(allowed.count(), expected, "{path}");
    }
}

pub fn the_counts_of_a_split_outlive_its_oldest_route(topology: Topology) {
    let mut gateway = Gateway::start(topology);
    let admin = gateway.members[0].admin;
    for name in ["first", "second", "third"] {
        let route = json!({"name": name, "paths": ["/split"], "tags": ["troop:weight=1"]});
        admin.add("/services/orders/routes", route);
        let config = json!({"year": 3, "policy": "cluster"});
        let plugin = json!({"name": "rate-limiting", "config": config});
        admin.add(&format!("/routes/{name}/plugins"), plugin);
    }
    wait_for_changes(&gateway);
    gateway.wait_for_all("/split", 429);

    let check = |gateway: &Gateway, what: &str| {
        wait_for_changes(gateway);
        for node in gateway.proxies() {
            assert_eq!(node.proxy.get("/split").status, 429, "{what}");
        }
    };
    for name in ["first", "second"] {
        admin.delete(&format!("/routes/{name}")).expect(204);
        check(&gateway, name);
    }
    let without_weight = json!({"tags": Value::Null});
    admin.patch("/routes/third", without_weight).expect(200);

    // A node that starts later hasn't seen the deletions.
    wait_for("both inheritances are stored", || {
        let rows = admin.get("/sessions").text();
        rows.matches("split-counters.").count() == 2
    });
    let last = gateway.followers.pop().expect("a follower");
    gateway.followers.push(last.restart());
    gateway.wait_for_all("/orders", 401);
    check(&gateway, "after a restart");
}
