//! Members that have another configuration than their followers, and those that only seem to.

use support::{Upstream, wait_for};

use super::{
    KEY, READ_ONLY, WITH_KEY, WRITABLE, cluster, follower, member, member_at, publish_with_key,
    start_follower, wait_for_problem, wait_for_status,
};
use crate::{proxies, publish, ready};

const KEEPS_COPY: &str = "the follower keeps its own";

#[test]
fn a_new_follower_does_not_overtake_those_that_have_the_configuration() {
    let upstream = Upstream::start("from upstream");
    let same_id = [("node_id", "00000000-0000-4000-8000-000000000001")];
    let (lost, address) = member(&same_id);
    publish(&lost, "before", &upstream);
    let old = follower(&[address], &[READ_ONLY]);

    drop(lost);
    let new = start_follower(&[address], &[READ_ONLY]);
    let _empty = member_at(address, &same_id);
    wait_for_problem(&new, "other followers keep");
    assert!(!ready(&new) && proxies(&old, "/before"));
}

#[test]
fn an_empty_member_is_neither_ready_nor_open_while_followers_have_its_routes_and_users() {
    let upstream = Upstream::start("from upstream");
    let (lost, address) = member(&[]);
    publish(&lost, "before", &upstream);
    assert!(
        lost.run(&["admin", "create", "otto", "--role", "super-admin"])
            .success
    );
    let _follower = follower(&[address], &[WRITABLE]);

    drop(lost);
    let empty = member_at(address, &[]);
    wait_for("the member closes", || {
        !ready(&empty) && empty.admin.responds_with(503, "/consumers")
    });

    assert!(empty.run(&["changes", "lost", "--apply"]).success);
    wait_for("the member has routes and users", || {
        ready(&empty) && empty.admin.responds_with(401, "/consumers")
    });
    assert!(proxies(&empty, "/before"));
}

#[test]
fn each_restore_of_a_member_needs_an_operator_to_bring_a_key_back() {
    let upstream = Upstream::start("from upstream");
    let (mut member, address) = member(&[]);
    publish_with_key(&member, &upstream);
    let follower = follower(&[address], &[READ_ONLY]);
    let store = member.prefix().join("data/troop.redb");
    let snapshot = std::fs::read(&store).expect("the store exists");

    for _ in 0..2 {
        assert_eq!(member.admin.delete(KEY).status, 204);
        wait_for_status(&follower, WITH_KEY, 401);

        member.kill();
        std::fs::write(&store, &snapshot).expect("the store is restored");
        member = member.restart();
        wait_for_problem(&follower, KEEPS_COPY);
        assert_eq!(follower.proxy.get(WITH_KEY).status, 401);

        wait_for("the follower goes back", || {
            assert!(member.run(&["changes", "lost", "--discard"]).success);
            proxies(&follower, WITH_KEY)
        });
    }
}

#[test]
fn taking_over_a_copy_only_replaces_entities_by_force() {
    let upstream = Upstream::start("from upstream");
    let (lost, address) = member(&[]);
    publish_with_key(&lost, &upstream);
    let follower = follower(&[address], &[READ_ONLY]);

    // A tool restores entity by entity, and gives each a new ID.
    drop(lost);
    let new = member_at(address, &[]);
    publish(&new, "orders", &upstream);
    wait_for_problem(&follower, KEEPS_COPY);
    assert_eq!(follower.proxy.get("/orders").status, 401);

    let refused = new.run(&["changes", "lost", "--apply"]);
    assert!(refused.stderr.contains("replace 2 of"), "{refused:?}");
    let forced = new.run(&["changes", "lost", "--apply", "--force"]);
    assert!(forced.success, "{forced:?}");
    assert_eq!(new.proxy.get("/orders").status, 401);

    publish(&new, "after", &upstream);
    wait_for_status(&follower, "/after", 200);
    assert!(proxies(&follower, WITH_KEY));
}

#[test]
fn a_follower_of_another_cluster_waits_for_an_operator_and_blocks_nobody() {
    let upstream = Upstream::start("from upstream");
    let (old, new) = (cluster(1), cluster(1));
    publish(&old.nodes[0], "before", &upstream);
    publish(&new.nodes[0], "after", &upstream);
    let _resident = follower(&new.listens, &[READ_ONLY]);
    let moved = follower(&old.listens, &[READ_ONLY]);
    assert!(moved.run(&["stop"]).success);

    let moved = moved.restart_with(&[("cluster_follow", new.listens[0].to_string())]);
    wait_for_problem(&moved, KEEPS_COPY);
    assert!(proxies(&moved, "/before"));
    assert!(proxies(&follower(&new.listens, &[READ_ONLY]), "/after"));

    assert!(new.nodes[0].run(&["changes", "lost", "--discard"]).success);
    wait_for_status(&moved, "/after", 200);
    assert_eq!(moved.proxy.get("/before").status, 404);
}

#[test]
fn a_follower_needs_no_operator_after_all_members_were_replaced() {
    let upstream = Upstream::start("from upstream");
    let mut cluster = cluster(1);
    publish(&cluster.nodes[0], "before", &upstream);
    let follower = follower(&cluster.listens, &[READ_ONLY]);
    assert!(follower.run(&["stop"]).success);

    cluster.add_with(&[READ_ONLY]);
    cluster.meet();
    publish(&cluster.nodes[1], "after", &upstream);
    assert!(cluster.nodes[0].run(&["cluster", "leave"]).success);

    let follower = follower.restart_with(&[("cluster_follow", cluster.listens[1].to_string())]);
    wait_for_status(&follower, "/after", 200);
}

#[test]
fn a_follower_needs_no_operator_if_its_member_has_only_lost_its_cache() {
    let upstream = Upstream::start("from upstream");
    let (mut member, address) = member(&[]);
    publish(&member, "before", &upstream);
    let follower = follower(&[address], &[READ_ONLY]);

    member.kill();
    std::fs::remove_dir_all(member.prefix().join("cache")).expect("a cache");
    let member = member.restart();
    wait_for("the follower connects", || {
        crate::status(&member)["followers"]["current"] == 1
    });
    publish(&member, "after", &upstream);
    wait_for_status(&follower, "/after", 200);
}

#[test]
fn a_follower_only_follows_a_cluster_with_its_name() {
    let (member, address) = member(&[("cluster_name", "shop/kong")]);
    publish(&member, "orders", &Upstream::start("from upstream"));

    let stranger = start_follower(&[address], &[WRITABLE, ("cluster_name", "bank/kong")]);
    wait_for_problem(
        &stranger,
        "cluster_name bank/kong, and the member has shop/kong",
    );
    assert!(!ready(&stranger));

    follower(&[address], &[WRITABLE, ("cluster_name", "shop/kong")]);
    follower(&[address], &[WRITABLE]);
}

mod long {
    use serde_json::json;

    use super::*;

    #[test]
    #[ignore = "takes minutes"]
    fn a_cluster_takes_a_large_copy_in_parts_without_opening_a_route() {
        let upstream = Upstream::start("from upstream");
        let ((lost, address), new) = (member(&[]), cluster(1));
        publish_with_key(&lost, &upstream);
        for part in 0..12 {
            let paths = (0..1_000).map(|number| format!("/consumers/user-{part}-{number}"));
            let requests = paths.map(|path| json!({"method": "PUT", "path": path, "body": {}}));
            let batch = json!({"requests": requests.collect::<Vec<_>>()});
            lost.admin.post("/batch", batch).expect(200);
        }
        let follower = follower(&[address], &[READ_ONLY]);
        assert!(follower.run(&["stop"]).success);
        let follower = follower.restart_with(&[("cluster_follow", new.listens[0].to_string())]);
        wait_for_problem(&follower, KEEPS_COPY);

        let member = &new.nodes[0];
        std::thread::scope(|scope| {
            let applying = scope.spawn(|| member.run(&["changes", "lost", "--apply"]));
            while !applying.is_finished() {
                assert_ne!(member.proxy.get("/orders").status, 200);
            }
            let applied = applying.join().expect("the command ends");
            assert!(applied.success, "{}", applied.stderr);
        });
        assert!(proxies(member, WITH_KEY));
        assert_eq!(member.admin.get("/consumers/user-11-999").status, 200);
    }
}
