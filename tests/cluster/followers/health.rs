//! The health of targets on a control plane, and on followers that start.

use serde_json::{Value, json};
use support::{Node, Response, Upstream, wait_for};

use super::{READ_ONLY, follower, member, restart_with_copy};

/// Adds the upstream `pool` with these checks and targets.
fn add_pool(node: &Node, checks: Value, servers: &[&Upstream]) {
    let pool = json!({"name": "pool", "healthchecks": checks});
    node.admin.add("/upstreams", pool);
    for server in servers {
        let target = json!({"target": address(server)});
        node.admin.add("/upstreams/pool/targets", target);
    }
}

fn address(server: &Upstream) -> String {
    server.url().replace("http://", "")
}

fn health(node: &Node, server: &Upstream) -> Value {
    let health = node.admin.get("/upstreams/pool/health").json();
    let mut targets = health["data"].as_array().into_iter().flatten();
    let target = targets.find(|target| target["target"] == address(server));
    target.map_or(Value::Null, |target| target["health"].clone())
}

#[track_caller]
fn wait_until_unhealthy(node: &Node, server: &Upstream) {
    wait_for("the target is unhealthy", || {
        health(node, server) == "UNHEALTHY"
    });
}

fn active_checks(interval: u32, failures: u32) -> Value {
    json!({"active": {"healthy": {"interval": interval, "successes": 1},
        "unhealthy": {"interval": interval, "http_failures": failures}}})
}

fn failing_server() -> Upstream {
    Upstream::respond(|_| Response {
        status: 500,
        ..Response::ok("")
    })
}

#[test]
fn a_control_plane_sends_no_probes_and_shows_what_its_data_planes_see() {
    let (control, address) = member(&[("proxy_listen", "off")]);
    let (good, bad) = (Upstream::start("well"), failing_server());
    add_pool(&control, active_checks(1, 1), &[&good, &bad]);

    let mut data = follower(&[address], &[READ_ONLY]);
    wait_until_unhealthy(&control, &bad);
    assert_eq!(health(&control, &good), "HEALTHY");

    data.kill();
    let shown = control.admin.get("/upstreams/pool?health=1").expect(200);
    let own = &shown["health"]["targets"][0]["nodes"][0];
    assert!(
        own["state"].is_string() && own["checked_at"].is_null(),
        "{own}"
    );
}

#[test]
fn a_new_follower_begins_with_the_verdict_of_its_member() {
    let (member, member_address) = member(&[]);
    let (good, bad) = (Upstream::start("well"), failing_server());
    add_pool(&member, active_checks(1, 1), &[&good, &bad]);
    wait_until_unhealthy(&member, &bad);

    // From now on, probes would need minutes to find the failure.
    let slow = json!({"healthchecks": active_checks(1, 250)});
    member.admin.patch("/upstreams/pool", slow).expect(200);

    let follower = follower(&[member_address], &[READ_ONLY]);
    wait_until_unhealthy(&follower, &bad);
    assert_eq!(health(&follower, &good), "HEALTHY");
}

#[test]
fn a_follower_that_restarts_alone_remembers_a_manual_mark() {
    let (mut member, member_address) = member(&[]);
    let server = Upstream::start("well");
    let checks = json!({"passive": {"unhealthy": {"http_failures": 100}}});
    add_pool(&member, checks, &[&server]);
    let follower = follower(&[member_address], &[READ_ONLY]);

    let path = format!("/upstreams/pool/targets/{}/unhealthy", address(&server));
    assert_eq!(member.admin.put(&path, Value::Null).status, 204);
    wait_until_unhealthy(&follower, &server);

    assert!(follower.run(&["stop"]).success);
    member.kill();
    wait_until_unhealthy(&restart_with_copy(follower), &server);
}
