//! Followers whose members are down, behind, empty or not ready.

use nix::sys::signal::Signal;
use support::{Folder, Node, PostgresServer, Upstream, free_ports, wait_for};

use super::{
    KEY, READ_ONLY, WITH_KEY, WRITABLE, cluster, follower, link, member, member_at,
    publish_with_key, restart_with_copy, start_follower, wait_for_problem, wait_for_status,
};
use crate::link::LinkedCluster;
use crate::{Cluster, proxies, publish, ready};

fn readiness(node: &Node) -> String {
    node.status.get("/status/ready").text()
}

#[test]
fn a_follower_rejects_requests_until_it_has_a_configuration() {
    let [address] = free_ports();
    let follower = start_follower(&[address], &[WRITABLE]);
    wait_for_problem(&follower, "cannot connect");

    assert!(!ready(&follower));
    assert!(readiness(&follower).contains(&format!("{address}: cannot connect")));
    assert_eq!(follower.proxy.get("/").status, 503);
    assert_eq!(follower.admin.get("/services").status, 503);

    // A start that has never had a configuration leaves no copy that could count as one.
    let follower = follower.restart();
    assert!(!ready(&follower));

    let _member = member_at(address, &[]);
    wait_for("the follower is ready", || ready(&follower));
    assert_eq!(follower.proxy.get("/").status, 404);
}

#[test]
fn a_follower_serves_without_members_also_after_a_restart() {
    let upstream = Upstream::start("from upstream");
    let (mut member, address) = member(&[]);
    publish_with_key(&member, &upstream);
    publish(&member, "open", &upstream);
    let follower = follower(&[address], &[READ_ONLY]);
    assert_eq!(member.admin.delete(KEY).status, 204);
    wait_for_status(&follower, WITH_KEY, 401);

    member.kill();
    wait_for_problem(&follower, "cannot connect");
    assert!(ready(&follower) && proxies(&follower, "/open"));

    assert!(follower.run(&["stop"]).success);
    let follower = restart_with_copy(follower);
    assert!(ready(&follower) && proxies(&follower, "/open"));
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);

    let member = member.restart();
    publish(&member, "later", &upstream);
    wait_for_status(&follower, "/later", 200);
}

#[test]
fn a_follower_closes_after_cluster_max_isolation_and_a_restart_does_not_open_it() {
    let upstream = Upstream::start("from upstream");
    let (mut member, address) = member(&[]);
    publish(&member, "open", &upstream);
    let follower = follower(&[address], &[WRITABLE, ("cluster_max_isolation", "2")]);

    member.kill();
    wait_for_status(&follower, "/open", 503);
    assert!(readiness(&follower).contains("cut off"));

    let follower = restart_with_copy(follower);
    assert!(readiness(&follower).contains("cut off"));
    assert_eq!(follower.proxy.get("/open").status, 503);

    let _member = member.restart();
    wait_for_status(&follower, "/open", 200);
}

/// A machine that is reset or paused closes no connection.
#[test]
fn both_sides_notice_a_connection_that_has_gone_silent() {
    let upstream = Upstream::start("from upstream");
    let [(paused_member, first), (member, second)] = [member(&[]), member(&[])];
    let [deserted, paused] = [first, second].map(|address| follower(&[address], &[READ_ONLY]));
    let idle = follower(&[second], &[READ_ONLY]);

    paused_member.signal(Signal::SIGSTOP);
    paused.signal(Signal::SIGSTOP);
    wait_for("both sides have noticed", || {
        let silence = "nothing has arrived for 10 seconds";
        deserted.log().contains(silence) && member.log().contains(silence)
    });
    assert_eq!(link(&idle)["connections"], 1, "an idle connection stays");

    paused_member.signal(Signal::SIGCONT);
    paused.signal(Signal::SIGCONT);
    for (member, follower) in [(&paused_member, &deserted), (&member, &paused)] {
        publish(member, "later", &upstream);
        wait_for_status(follower, "/later", 200);
    }
}

#[test]
fn a_member_that_is_behind_does_not_bring_back_a_revoked_key() {
    let upstream = Upstream::start("from upstream");
    let mut cluster = cluster(2);
    publish_with_key(&cluster.nodes[0], &upstream);
    cluster.meet();

    let mut behind = cluster.nodes.remove(1);
    behind.kill();
    let mut follower = follower(&cluster.listens, &[READ_ONLY]);
    assert_eq!(cluster.nodes[0].admin.delete(KEY).status, 204);
    wait_for_status(&follower, WITH_KEY, 401);

    cluster.nodes[0].kill();
    follower.signal(Signal::SIGTERM);
    assert_eq!(follower.exit_code(), Some(0));
    let behind = behind.restart();
    wait_for_status(&behind, WITH_KEY, 200);

    // The follower remembers what it has across a restart, and that makes the member close.
    let follower = follower.restart();
    wait_for_status(&behind, WITH_KEY, 503);
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);

    let _back = cluster.nodes.remove(0).restart();
    wait_for_status(&behind, WITH_KEY, 401);
    publish(&behind, "later", &upstream);
    wait_for_status(&follower, "/later", 200);
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
}

/// The other members haven't noticed the crash yet when the follower turns to them.
#[test]
fn a_crash_of_the_only_member_with_a_revocation_does_not_bring_back_the_key() {
    let upstream = Upstream::start("from upstream");
    let mut linked = LinkedCluster::start_with(3, &[READ_ONLY]);
    publish_with_key(&linked.cluster.nodes[0], &upstream);
    linked.cluster.meet();

    let follower = follower(&linked.cluster.listens, &[READ_ONLY]);
    let member = link(&follower)["member"].take();
    let mut listens = linked.cluster.listens.iter();
    let used = listens.position(|address| member == address.to_string());
    let used = used.expect("one of the members");

    linked.cut(used);
    assert_eq!(linked.cluster.nodes[used].admin.delete(KEY).status, 204);
    wait_for_status(&follower, WITH_KEY, 401);

    linked.cluster.nodes[used].kill();
    wait_for_problem(&follower, "a node of the cluster that is down");
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
}

#[test]
fn a_follower_that_starts_asks_a_member_before_it_serves_its_copy() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    publish_with_key(&member, &upstream);
    let follower = follower(&[address], &[READ_ONLY]);
    assert!(follower.run(&["stop"]).success);
    assert_eq!(member.admin.delete(KEY).status, 204);

    let follower = follower.restart();
    wait_for("the follower is ready", || ready(&follower));
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
    assert!(!follower.log().contains("starting with the copy"));

    // A member that hangs only delays that.
    assert!(follower.run(&["stop"]).success);
    member.signal(Signal::SIGSTOP);
    let follower = follower.restart();
    wait_for("the follower is ready", || ready(&follower));
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
}

#[test]
fn a_follower_sets_a_copy_aside_that_it_cannot_read() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    publish_with_key(&member, &upstream);
    let mut follower = follower(
        &[address],
        &[READ_ONLY, ("encryption_keys", &"a".repeat(32))],
    );
    let copy = follower.prefix().join("follower/data/troop.redb");

    for (length, key) in [(Some(0), "a"), (Some(5_000), "a"), (None, "b")] {
        assert!(follower.run(&["stop"]).success);
        follower.exit_code();
        if let Some(length) = length {
            let file = std::fs::File::options().write(true).open(&copy);
            file.and_then(|file| file.set_len(length)).expect("a file");
        }

        follower = follower.restart_with(&[("encryption_keys", key.repeat(32))]);
        wait_for_status(&follower, WITH_KEY, 200);
        std::fs::remove_file(copy.with_extension("unreadable")).expect("the former copy");
    }
}

#[test]
fn a_follower_keeps_its_connection_to_the_last_member_of_a_cluster() {
    let mut cluster = cluster(2);
    let follower = follower(&cluster.listens[..1], &[WRITABLE]);

    cluster.nodes[1].kill();
    wait_for_problem(&follower, "a majority of its cluster");
    publish(&follower, "later", &Upstream::start("from upstream"));
    assert_eq!(link(&follower)["connections"], 1);

    let _back = cluster.nodes.remove(1).restart();
    wait_for("the member is current", || {
        link(&follower)["problem"].is_null()
    });
}

#[test]
fn a_member_that_is_still_joining_gives_out_no_configuration() {
    let mut cluster = Cluster::start(0);
    let [seed] = free_ports();
    cluster.add_with(&[WRITABLE, ("cluster_seeds", &seed.to_string())]);

    let follower = start_follower(&cluster.listens, &[WRITABLE]);
    wait_for_problem(&follower, "the member isn't ready");
    assert!(!ready(&follower));
}

#[test]
fn a_member_that_accepts_no_followers_says_so() {
    let cluster = Cluster::start(1);
    let follower = start_follower(&cluster.listens, &[WRITABLE]);

    wait_for_problem(&follower, "accept no followers");
    wait_for("the member says why", || {
        cluster.nodes[0]
            .log()
            .contains("set cluster_follower_secret")
    });
}

#[test]
fn a_member_and_its_follower_can_be_upgraded_in_place() {
    let upstream = Upstream::start("from upstream");
    let (member, address) = member(&[]);
    publish(&member, "before", &upstream);
    let follower = follower(&[address], &[WRITABLE]);

    for (name, upgraded) in [("first", &member), ("second", &follower)] {
        let done = upgraded.run(&["upgrade"]);
        assert!(done.success, "{}", done.stderr);
        assert!(proxies(&follower, "/before"));

        publish(&member, name, &upstream);
        wait_for_status(&follower, &format!("/{name}"), 200);
    }
    for node in [follower, member] {
        assert!(node.run(&["stop"]).success);
    }
}

#[test]
fn an_upgrade_fails_if_the_new_process_cannot_follow() {
    let ((member, address), folder) = (member(&[]), Folder::create());
    let secret = folder.write("secret", WRITABLE.1);
    let follower = follower(&[address], &[(WRITABLE.0, &secret)]);

    folder.write("secret", "a-secret-that-the-member-does-not-know");
    let upgraded = follower.run(&["upgrade"]);
    assert!(
        upgraded.stderr.contains("no connection to a member"),
        "{upgraded:?}"
    );

    folder.write("secret", WRITABLE.1);
    let upstream = Upstream::start("from upstream");
    publish(&member, "later", &upstream);
    wait_for_status(&follower, "/later", 200);
}

#[test]
#[ignore = "needs postgres"]
fn a_follower_leaves_a_member_that_cannot_read_its_database() {
    let upstream = Upstream::start("from upstream");
    let server = PostgresServer::start();
    server.bootstrap();
    server.query("CREATE ROLE blue LOGIN SUPERUSER PASSWORD 'first'");

    let addresses = free_ports::<2>();
    let [first, second] = addresses.map(|address| address.to_string());
    let login = [("pg_user", "blue"), ("pg_password", "first")];
    let refused = server.node(&[("cluster_listen", &first), WRITABLE, login[0], login[1]]);
    publish_with_key(&refused, &upstream);
    let follower = follower(&addresses, &[WRITABLE]);
    let current = server.node(&[("cluster_listen", &second), WRITABLE]);

    server.query("ALTER ROLE blue NOLOGIN");
    wait_for("the first member is refused", || {
        server
            .query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'blue'");
        refused.metric("kong_datastore_reachable") == 0.0
    });
    assert_eq!(current.admin.delete(KEY).status, 204);

    wait_for_status(&follower, WITH_KEY, 401);
    assert_eq!(link(&follower)["member"], second);
}

#[test]
#[ignore = "needs postgres"]
fn a_member_whose_copy_of_postgres_is_behind_does_not_take_a_follower_back() {
    let upstream = Upstream::start("from upstream");
    let mut server = PostgresServer::start();
    let addresses = free_ports::<2>();
    let [mut current, mut behind] =
        addresses.map(|address| server.node(&[("cluster_listen", &address.to_string()), WRITABLE]));
    publish_with_key(&behind, &upstream);
    behind.kill();

    let follower = follower(&addresses, &[WRITABLE]);
    assert_eq!(current.admin.delete(KEY).status, 204);
    wait_for_status(&follower, WITH_KEY, 401);

    current.kill();
    server.kill();
    let behind = behind.restart();
    assert!(proxies(&behind, WITH_KEY));
    wait_for_problem(&follower, "the follower has changes that the member lacks");
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);

    server.restart();
    wait_for("the follower connects", || {
        link(&follower)["member"].is_string()
    });
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
}
