//! canary together with authentication.

use serde_json::json;
use support::{Node, Upstream};

#[test]
fn anonymous_clients_are_divided_by_their_address() {
    let (old, new) = (Upstream::start("old"), Upstream::start("new"));
    let settings = [
        ("trusted_ips", "127.0.0.1"),
        ("real_ip_header", "X-Real-IP"),
    ];
    let node = Node::with_route_to(&old, &settings);
    for name in ["guest", "anna"] {
        node.admin.add("/consumers", json!({"username": name}));
    }
    (node.admin).add("/consumers/anna/key-auth", json!({"key": "secret"}));
    node.add_plugin("key-auth", json!({"anonymous": "guest"}));
    let config = json!({"upstream_port": new.address.port(), "percentage": 50});
    node.add_plugin("canary", config);

    let at_new_version = |path: &str| {
        let clients = (1..=40).map(|host| format!("192.0.2.{host}"));
        let responses = clients.map(|ip| node.proxy.send("GET", path, &[("X-Real-IP", &ip)], ""));
        responses.filter(|it| it.text() == "new").count()
    };
    let anonymous = at_new_version("/");
    assert!((10..=30).contains(&anonymous), "{anonymous} of 40");
    assert!([0, 40].contains(&at_new_version("/?apikey=secret")));
}
