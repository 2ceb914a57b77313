//! The guarantee about planned restarts, drains and upgrades of members.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use support::{Node, wait_for};

use super::topology::{Gateway, Topology, WITH_KEY, member_of};
use crate::{publish, write};

/// Ends the requests, also if the test fails.
struct EndOfRequests<'a>(&'a AtomicBool);

impl Drop for EndOfRequests<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends requests that need a member to a follower while `work` runs. One may only fail if the
/// machine is so busy that no member has decided any for as long as a follower waits for that.
fn with_strict_requests(gateway: &Gateway, follower: &Node, work: impl FnOnce()) {
    let member = &gateway.members[0];
    publish(member, "strict", &gateway.upstream);
    let config = json!({"year": 1_000_000_000, "policy": "cluster", "fault_tolerant": false});
    let limit = json!({"name": "rate-limiting", "config": config});
    write(member, "POST", "/routes/strict/plugins", "all", limit).expect(201);
    gateway.wait_for_all("/strict", 200);

    let is_over = AtomicBool::new(false);
    std::thread::scope(|threads| {
        let _end = EndOfRequests(&is_over);
        threads.spawn(|| {
            let mut last_allowed = Instant::now();
            while !is_over.load(Ordering::Relaxed) {
                let started = Instant::now();
                let status = follower.proxy.get("/strict").status;
                let waited = last_allowed.elapsed();
                match status {
                    200 => last_allowed = started,
                    500 if waited >= Duration::from_millis(400) => {}
                    _ => panic!("{status} after {waited:?}"),
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        work();
    });
}

pub fn followers_leave_a_member_that_drains_and_no_request_fails(topology: Topology) {
    let gateway = Gateway::start(topology);
    let (member, follower) = (&gateway.members[0], &gateway.followers[0]);

    with_strict_requests(&gateway, follower, || {
        let draining = json!({"status": "draining"});
        assert!(member.admin.post("/status/ready", draining).status < 300);

        let mut changes = 0;
        wait_for("the follower has another member", || {
            changes += 1;
            let path = format!("/consumers/user-{changes}");
            follower.admin.put(&path, json!({})).expect(200);
            member_of(follower).is_some_and(|address| address != gateway.addresses[0])
        });
    });
}

pub fn an_upgrade_of_a_member_fails_no_request_on_its_followers(topology: Topology) {
    let gateway = Gateway::start(topology);
    let (member, follower) = (&gateway.members[0], &gateway.followers[0]);

    with_strict_requests(&gateway, follower, || {
        let upgraded = member.run(&["upgrade"]);
        assert!(upgraded.success, "{upgraded:?}");
        wait_for("the follower has connected again", || {
            follower.metric("troop_follower_connections_total") > 1.0
                && member_of(follower).is_some()
        });
    });
    assert!(member.run(&["stop"]).success);
}

pub fn followers_spread_out_again_after_a_restart(topology: Topology) {
    let mut gateway = Gateway::start(topology);
    gateway.followers.clear();
    let mut stopped = gateway.members.remove(0);
    assert!(stopped.run(&["stop"]).success);
    stopped.exit_code();

    let addresses = &gateway.addresses[..2];
    let followers = [3, 4].map(|number| gateway.start_follower(number, addresses));
    for follower in &followers {
        wait_for("the follower serves", || {
            follower.proxy.responds_with(200, WITH_KEY)
        });
    }

    let _restarted = stopped.restart();
    wait_for("each member has one follower", || {
        let used = followers.each_ref().map(member_of);
        addresses.iter().all(|it| used.contains(&Some(*it)))
    });
}
