//! How the configuration reaches followers.

use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Node, PostgresServer, Upstream, free_ports, wait_for};

use super::{
    KEY, READ_ONLY, WITH_KEY, WRITABLE, add_consumers, cluster, follower, link, member,
    publish_with_key, wait_for_status,
};
use crate::{proxies, publish};

fn digest(follower: &Node) -> Value {
    follower.status.get("/status").expect(200)["configuration_hash"].take()
}

fn count(follower: &Node, name: &str) -> u64 {
    link(follower)[name].as_u64().expect("a number")
}

#[test]
fn a_follower_gets_the_configuration_and_then_only_its_changes() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    publish_with_key(&member, &upstream);

    let followers = [WRITABLE, READ_ONLY].map(|secret| follower(&[address], &[secret]));
    for follower in &followers {
        assert!(
            proxies(follower, WITH_KEY),
            "it serves as soon as it is ready"
        );
        assert_eq!(count(follower, "received_rows"), 5);
    }

    assert_eq!(member.admin.delete(KEY).status, 204);
    for follower in &followers {
        wait_for_status(follower, WITH_KEY, 401);
        assert_eq!(count(follower, "received_rows"), 6);
        assert_eq!(count(follower, "comparisons"), 1);
    }
}

#[test]
fn a_follower_never_serves_half_of_a_change() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    let service = json!({"name": "s", "url": upstream.url()});
    member.admin.add("/services", service);
    let follower = follower(&[address], &[READ_ONLY]);

    let add = json!({"requests": [
        {"method": "POST", "path": "/services/s/routes", "body": {"name": "r", "paths": ["/"]}},
        {"method": "POST", "path": "/routes/r/plugins", "body": {"name": "key-auth"}},
    ]});
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let changing = scope.spawn(|| {
            for _ in 0..20 {
                member.admin.post("/batch", add.clone()).expect(200);
                wait_for_status(&follower, "/", 401);
                assert_eq!(member.admin.delete("/routes/r").status, 204);
            }
            is_done.store(true, Ordering::Relaxed);
        });
        while !changing.is_finished() {
            follower.proxy.get("/");
        }
    });

    assert!(is_done.load(Ordering::Relaxed));
    assert_eq!(upstream.count(), 0, "the route never lacked its plugin");
}

/// Streams that send a configuration as one message commonly end at 4 MB.
#[test]
fn a_change_of_several_megabytes_arrives_in_pages() {
    let (member, address) = member(&[]);
    let running = follower(&[address], &[READ_ONLY]);
    let empty = digest(&running);

    add_consumers(&member, 10, 500_000);
    wait_for("the follower has the change", || digest(&running) != empty);
    assert_eq!(count(&running, "received_rows"), 10);
    assert_eq!(count(&running, "connections"), 1);

    let new = follower(&[address], &[READ_ONLY]);
    assert_eq!(digest(&new), digest(&running));
}

#[test]
fn another_member_only_sends_the_difference() {
    let upstream = Upstream::start("from upstream");
    let mut cluster = cluster(3);
    publish_with_key(&cluster.nodes[0], &upstream);
    add_consumers(&cluster.nodes[1], 100, 1);
    cluster.meet();

    let follower = follower(&cluster.listens, &[WRITABLE]);
    assert_eq!(count(&follower, "received_rows"), 105);
    let used = link(&follower)["member"].take();
    let used = cluster
        .listens
        .iter()
        .position(|one| used == one.to_string());

    // The follower misses the end of its member, a revocation and a new route.
    follower.signal(Signal::SIGSTOP);
    drop(cluster.nodes.remove(used.expect("one of the members")));
    assert_eq!(cluster.nodes[0].admin.delete(KEY).status, 204);
    publish(&cluster.nodes[1], "later", &upstream);
    follower.signal(Signal::SIGCONT);

    wait_for_status(&follower, "/later", 200);
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
    let received = count(&follower, "received_rows") - 105;
    assert!(received < 30, "{received} rows");
}

#[test]
fn a_restarted_follower_fetches_nothing_that_it_has() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    publish_with_key(&member, &upstream);
    let mut follower = follower(&[address], &[WRITABLE]);

    assert!(follower.run(&["stop"]).success);
    assert_eq!(follower.exit_code(), Some(0));
    assert!(member.log().contains("the follower is stopping"));

    let follower = follower.restart();
    wait_for("it has compared", || count(&follower, "comparisons") == 1);
    assert_eq!(count(&follower, "received_rows"), 0);
    assert!(proxies(&follower, WITH_KEY));
}

#[test]
fn the_copy_is_encrypted_like_any_store() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    publish_with_key(&member, &upstream);

    let key = "k".repeat(32);
    for (keys, is_readable) in [("", true), (key.as_str(), false)] {
        let mut follower = follower(&[address], &[READ_ONLY, ("encryption_keys", keys)]);
        assert!(follower.run(&["stop"]).success);
        follower.exit_code();

        let file = std::fs::read(follower.prefix().join("follower/data/troop.redb"));
        let found = memchr::memmem::find(&file.expect("the copy"), b"annas-key");
        assert_eq!(found.is_some(), is_readable);
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_member_with_postgres_passes_changes_on_and_needs_no_database_for_new_followers() {
    let upstream = Upstream::start("from upstream");
    let mut server = PostgresServer::start();
    let [address] = free_ports();
    let _member = server.node(&[("cluster_listen", &address.to_string()), WRITABLE]);
    let other = server.node(&[]);
    let first = follower(&[address], &[WRITABLE]);

    publish_with_key(&other, &upstream);
    wait_for_status(&first, WITH_KEY, 200);
    publish(&first, "through-the-follower", &upstream);
    assert!(proxies(&first, "/through-the-follower"));

    server.kill();
    let second = follower(&[address], &[WRITABLE]);
    assert!(proxies(&second, WITH_KEY));
}
