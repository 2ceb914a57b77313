//! Followers whose members are down, behind, empty or not ready.

use nix::sys::signal::Signal;
use support::{Node, PostgresServer, Upstream, free_ports, wait_for};

use super::{
    KEY, READ_ONLY, WITH_KEY, WRITABLE, cluster, follower, link, member, member_at,
    publish_with_key, start_follower, wait_for_problem, wait_for_status,
};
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
    let follower = follower.restart();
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

    let follower = follower.restart();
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
    let follower = follower(&cluster.listens, &[READ_ONLY]);
    assert_eq!(cluster.nodes[0].admin.delete(KEY).status, 204);
    wait_for_status(&follower, WITH_KEY, 401);

    cluster.nodes[0].kill();
    let behind = behind.restart();
    wait_for_status(&behind, WITH_KEY, 200);
    wait_for_problem(&follower, "the follower has changes that the member lacks");
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);

    // The follower remembers what it has across a restart.
    let follower = follower.restart();
    wait_for_problem(&follower, "the follower has changes that the member lacks");
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);

    let _back = cluster.nodes.remove(0).restart();
    publish(&behind, "later", &upstream);
    wait_for_status(&follower, "/later", 200);
    assert_eq!(follower.proxy.get(WITH_KEY).status, 401);
}

#[test]
fn a_member_that_has_lost_its_disk_is_only_followed_once_it_has_a_configuration() {
    let upstream = Upstream::start("from upstream");
    let (lost, address) = member(&[]);
    publish(&lost, "before", &upstream);
    let follower = follower(&[address], &[READ_ONLY]);

    drop(lost);
    let new = member_at(address, &[]);
    wait_for_problem(&follower, "the member has no configuration");
    assert!(proxies(&follower, "/before"));

    publish(&new, "after", &upstream);
    wait_for_status(&follower, "/after", 200);
    assert_eq!(follower.proxy.get("/before").status, 404);
}

#[test]
fn a_follower_moves_to_a_new_cluster() {
    let upstream = Upstream::start("from upstream");
    let (old, new) = (cluster(1), cluster(1));
    publish(&old.nodes[0], "before", &upstream);
    publish(&new.nodes[0], "after", &upstream);
    let follower = follower(&old.listens, &[READ_ONLY]);
    assert!(follower.run(&["stop"]).success);

    let follower = follower.restart_with(&[("cluster_follow", new.listens[0].to_string())]);
    wait_for_status(&follower, "/after", 200);
    assert_eq!(follower.proxy.get("/before").status, 404);
    assert!(new.nodes[0].log().contains("as after a restore"));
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
