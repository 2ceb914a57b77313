//! Nodes in one process with real connections on 127.0.0.x and certificates, but records in memory.

mod limits;
mod queries;
mod rejected_connections;
mod relay;
mod support;

use std::cell::Cell;
use std::time::{Duration, Instant};

use cluster::ClusterError;
use cluster::engine::{Acks, Rejection};
use cluster::id::RecordKey;
use support::{TestCluster, draft, named, until};

const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_confirmed_write_is_in_effect_on_all_nodes() {
    let cloud = TestCluster::start(3).await;
    for (number, node) in cloud.nodes.iter().enumerate() {
        let key = format!("of {number}");
        let written = node
            .handle
            .write(vec![draft(&key, "{}")], Acks::All, PATIENCE)
            .await
            .expect("a write");
        assert_eq!(
            (written.applied, written.members, written.silent_peers),
            (3, 3, 0)
        );
        assert!(
            cloud
                .nodes
                .iter()
                .all(|node| node.storage.serves("things", &key))
        );
    }
    assert_eq!(
        cloud.nodes[1]
            .handle
            .barrier(PATIENCE)
            .await
            .expect("a barrier"),
        []
    );
    let overview = cloud.nodes[0].handle.status().await.expect("a status");
    assert_eq!(overview.status.members.len(), 3);
    assert!(
        overview
            .alive
            .values()
            .all(|member| member.version == "1.0" && member.state.is_some())
    );
    assert!(overview.status.clock_offset.abs() < 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_of_several_concurrent_writes_gets_a_unique_value() {
    let cloud = TestCluster::start(3).await;
    for round in 0..5 {
        let name = format!("name {round}");
        let [a, b, c] = [0, 1, 2].map(|number| {
            let draft = named(&format!("{round} of {number}"), &name);
            cloud.nodes[number]
                .handle
                .write(vec![draft], Acks::All, PATIENCE)
        });
        let (a, b, c) = tokio::join!(a, b, c);
        let results = [a, b, c];
        let (written, taken): (Vec<_>, Vec<_>) = results.iter().partition(|result| result.is_ok());
        assert_eq!(written.len(), 1, "{results:?}");
        assert!(
            taken
                .iter()
                .all(|result| matches!(result, Err(ClusterError::Taken { .. })))
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_of_a_partition_accept_writes_and_converge() {
    let cloud = TestCluster::start(3).await;
    cloud.cut(&[0], &[1, 2]);
    cloud.until_live(0, 0).await;
    cloud.until_live(1, 1).await;
    for n in 0..50 {
        for number in [0, 1] {
            let key = format!("{n} of {number}");
            let written = cloud.nodes[number]
                .handle
                .write(vec![draft(&key, "{}")], Acks::Majority, PATIENCE)
                .await
                .expect("a write");
            assert_eq!((written.applied, written.members), ([1, 2][number], 3));
        }
    }
    assert!(!cloud.nodes[0].storage.serves("things", "7 of 1"));
    cloud.heal();
    cloud.until_serving_the_same().await;
    for node in &cloud.nodes {
        assert_eq!(node.storage.served(), 100);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_keeps_its_records() {
    let mut cloud = TestCluster::start(3).await;
    cloud.nodes[0]
        .handle
        .write(vec![draft("before", "{}")], Acks::All, PATIENCE)
        .await
        .expect("a write");
    cloud.nodes[2].handle.stop().await.expect("it stops");
    cloud.until_live(0, 1).await;
    cloud.until_live(1, 1).await;
    let written = cloud.nodes[0]
        .handle
        .write(vec![draft("meanwhile", "{}")], Acks::All, PATIENCE)
        .await
        .expect("a write");
    assert_eq!((written.applied, written.members), (2, 3));
    let gone = cloud.nodes[2].node;
    cloud.restart(2).await;
    assert!(
        cloud.nodes[2].handle.is_ready(),
        "a restarted node serves at once"
    );
    assert!(cloud.nodes[2].storage.serves("things", "before"));
    cloud.until_serving_the_same().await;
    assert!(cloud.nodes[2].storage.serves("things", "meanwhile"));
    cloud.until_live(0, 2).await;
    assert!(
        matches!(
            cloud.nodes[0].handle.forget(gone, false).await,
            Err(ClusterError::Rejected(_))
        ),
        "it is alive"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_learns_about_its_removal_from_others() {
    let cloud = TestCluster::start(3).await;
    let (here, removed) = (&cloud.nodes[0], &cloud.nodes[2]);
    cloud.cut(&[0, 1], &[2]);
    cloud.until_live(0, 1).await;
    here.handle
        .forget(removed.node, true)
        .await
        .expect("it is removed");
    assert!(removed.handle.is_ready());
    cloud.heal();
    until("the node is not ready", async || !removed.handle.is_ready()).await;
    let rejected = removed
        .handle
        .write(vec![draft("late", "{}")], Acks::None, PATIENCE)
        .await;
    assert_eq!(rejected, Err(ClusterError::Rejected(Rejection::Removed)));
    assert!(
        here.handle.is_ready(),
        "a node that was removed can't remove others"
    );
    // those of the same second are revoked too
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    removed.renew(&cloud.ca, Duration::from_secs(3_600));
    removed.handle.ready().await.expect("it runs");
    cloud.until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_nodes_find_each_other_through_one_seed() {
    let cloud = TestCluster::start(10).await;
    let written = cloud.nodes[7]
        .handle
        .write(vec![draft("one", "{}")], Acks::All, PATIENCE)
        .await
        .expect("a write");
    assert_eq!((written.applied, written.members), (10, 10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_can_wait_for_a_write_of_another_node() {
    let cloud = TestCluster::start(2).await;
    let written = cloud.nodes[0]
        .handle
        .write(vec![draft("1", "{}")], Acks::None, PATIENCE)
        .await
        .expect("a write");
    let (key, version) = written.versions[0].clone();
    tokio::time::timeout(PATIENCE, cloud.nodes[1].handle.wait_for(key, version))
        .await
        .expect("in time")
        .expect("it runs");
    assert!(cloud.nodes[1].storage.serves("things", "1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_record_does_not_affect_others() {
    let mut cloud = TestCluster::start(2).await;
    cloud.nodes[1].storage.make_unusable("bad");
    let drafts = vec![draft("bad", "{}"), draft("good", "{}")];
    cloud.nodes[0]
        .handle
        .write(drafts, Acks::All, PATIENCE)
        .await
        .expect("a write");
    assert!(
        cloud.nodes[1].storage.serves("things", "good")
            && !cloud.nodes[1].storage.serves("things", "bad")
    );
    let status = cloud.nodes[1]
        .handle
        .status()
        .await
        .expect("a status")
        .status;
    assert_eq!(status.unusable.len(), 1);
    assert!(
        cloud.nodes[1]
            .handle
            .record(RecordKey::new("things", "bad"))
            .await
            .expect("it runs")
            .is_some()
    );
    // still unusable after a restart
    cloud.nodes[1].handle.stop().await.expect("it stops");
    cloud.restart(1).await;
    let status = cloud.nodes[1]
        .handle
        .status()
        .await
        .expect("a status")
        .status;
    assert_eq!(status.unusable.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_fail_if_the_disk_is_full() {
    let cloud = TestCluster::start(2).await;
    cloud.nodes[0].storage.fail_commits(true);
    let rejected = cloud.nodes[0]
        .handle
        .write(vec![draft("1", "{}")], Acks::None, PATIENCE)
        .await;
    assert!(
        matches!(rejected, Err(ClusterError::Rejected(_))),
        "{rejected:?}"
    );
    // the peer's write is not acknowledged, and is stored when there is space again
    let written = cloud.nodes[1]
        .handle
        .write(
            vec![draft("2", "{}")],
            Acks::All,
            Duration::from_millis(300),
        )
        .await
        .expect("a write");
    assert_eq!((written.applied, written.members), (1, 2));
    cloud.nodes[0].storage.fail_commits(false);
    cloud.until_serving_the_same().await;
    assert!(
        cloud.nodes[0].storage.serves("things", "2")
            && !cloud.nodes[1].storage.serves("things", "1")
    );
}

/// With a single thread, nothing is sent while a write of 40 MiB is being queued.
#[tokio::test]
async fn changes_dropped_because_of_a_full_queue_are_synchronized_later() {
    let cloud = TestCluster::start(2).await;
    let body = " ".repeat(1024 * 1024);
    let drafts = (0..40).map(|n| draft(&n.to_string(), &body)).collect();
    let written = cloud.nodes[0]
        .handle
        .write(drafts, Acks::All, Duration::from_millis(100))
        .await
        .expect("a write");
    assert_eq!((written.applied, written.members), (1, 2));
    let overview = cloud.nodes[0].handle.status().await.expect("a status");
    assert!(
        (5..15).contains(&overview.traffic.dropped),
        "{:?}",
        overview.traffic
    );
    let problem = &overview.problems[&cloud.nodes[1].node];
    assert!(problem.contains("too many pending messages"), "{problem}");
    cloud.until_serving_the_same().await;
    assert_eq!(cloud.nodes[1].storage.served(), 40);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_replaced_without_a_restart() {
    let cloud = TestCluster::start(2).await;
    let first = cloud.nodes[0].tls.expires();
    for node in &cloud.nodes {
        node.renew(&cloud.ca, Duration::from_secs(7_200));
    }
    assert!(cloud.nodes[0].tls.expires() > first);
    cloud.cut(&[0], &[1]);
    cloud.until_live(0, 0).await;
    cloud.heal();
    cloud.until_live(0, 1).await;
    cloud.nodes[0]
        .handle
        .write(vec![draft("1", "{}")], Acks::All, PATIENCE)
        .await
        .expect("a write");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_holds_across_nodes() {
    let cloud = TestCluster::start(3).await;
    let end = cluster_time() + 3_600_000;
    for limit in [10, 100, 1_000] {
        let window = troop_ratelimit::Window {
            id: limit.into(),
            group: 1,
            client: Some(limit as u32),
            limit,
            start: 0,
            end,
        };
        let mut tasks = tokio::task::JoinSet::new();
        for turn in 0..limit * 2 {
            let (handle, window) = (cloud.nodes[turn as usize % 3].handle.clone(), window);
            tasks.spawn(async move { limits::spend(&handle, &window).await });
        }
        let decisions = tasks.join_all().await;
        let allowed = decisions
            .iter()
            .filter(|decision| **decision == Some(true))
            .count();
        assert!(decisions.iter().all(|decision| decision.is_some()));

        // The owner only waits 200 ms for a batch that it recalls. A node that responds later keeps
        // its batch for further requests.
        let allowed = Cell::new(allowed as u64);
        until("the whole limit is used", async || {
            for node in &cloud.nodes {
                while limits::spend(&node.handle, &window).await == Some(true) {
                    allowed.set(allowed.get() + 1);
                    assert!(allowed.get() <= limit, "more than {limit} are allowed");
                }
            }
            allowed.get() >= limit
        })
        .await;
        assert_eq!(allowed.get(), limit);
    }
}

/// The connection problems that nodes report about a node. All of them see it as live.
async fn problems(cloud: &TestCluster, live: usize) -> Vec<String> {
    let mut all = Vec::new();
    for node in &cloud.nodes {
        let overview = node.handle.status().await.expect("a status");
        all.push(
            overview
                .problems
                .get(&cloud.nodes[live].node)
                .cloned()
                .unwrap_or_default(),
        );
    }
    all
}

/// Other nodes cannot connect to it, so they use the connections that it opens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_wrong_advertised_address_is_reported_and_still_works() {
    let mut cloud = TestCluster::start(2).await;
    let wrong = "127.0.0.1:1";
    let third = cloud.add_advertising(Some(wrong)).await;
    for node in 0..3 {
        cloud.until_live(node, 2).await;
    }
    cloud.nodes[third].handle.ready().await.expect("it runs");
    cloud.until_equal().await;
    for (number, node) in cloud.nodes.iter().enumerate() {
        let written = node
            .handle
            .write(
                vec![draft(&format!("of {number}"), "{}")],
                Acks::All,
                PATIENCE,
            )
            .await
            .expect("a write");
        assert_eq!((written.applied, written.members), (3, 3), "{number}");
    }
    until("the node has compared all clocks", async || {
        let overview = cloud.nodes[0].handle.status().await.expect("a status");
        let mut peers = overview.status.peers.iter();
        peers.all(|peer| peer.clock_offset.is_some_and(|offset| offset.abs() < 100))
    })
    .await;
    until("all nodes report the wrong address", async || {
        let problems = problems(&cloud, third).await;
        let own = &problems[third];
        problems
            .iter()
            .all(|problem| problem.starts_with(&format!("not reachable at {wrong}")))
            && problems[..third].iter().all(|problem| {
                problem.contains("refused")
                    && problem.contains("using the connection that it opened")
            })
            && own.contains("cluster_advertise")
            && own.contains(&cloud.nodes[1].node.to_string())
    })
    .await;
    // its failure and return are detected as usual
    cloud.cut(&[third], &[0, 1]);
    cloud.until_live(0, 1).await;
    cloud.heal();
    cloud.until_live(0, 2).await;
    cloud.nodes[0]
        .handle
        .write(vec![draft("after", "{}")], Acks::All, PATIENCE)
        .await
        .expect("a write");
    cloud.until_equal().await;
}

/// The seed advertises a wrong address, so nodes connect to the address at which they found it. The
/// other node also advertises a wrong address, so that the seed cannot connect to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seed_with_a_wrong_advertised_address_is_reached_at_its_seed_address() {
    let mut cloud = TestCluster::alone();
    let seed = cloud.add_advertising(Some("127.0.0.1:1")).await;
    cloud.add_advertising(Some("127.0.0.1:2")).await;
    cloud.until_live(0, 1).await;
    cloud.until_live(1, 1).await;
    cloud.nodes[1].handle.ready().await.expect("it runs");
    cloud.nodes[1]
        .handle
        .write(vec![draft("1", "{}")], Acks::All, PATIENCE)
        .await
        .expect("a write");
    let found = cloud.nodes[seed].seed_address();
    until("the node reports the address that it uses", async || {
        problems(&cloud, seed).await[1].contains(&format!("using {found}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_advertised_address_that_starts_to_work_is_no_longer_reported() {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket
        .bind(([127, 0, 0, 1], 0).into())
        .expect("a free port");
    let advertised = socket.local_addr().expect("an address").to_string();
    let mut cloud = TestCluster::alone();
    let seed = cloud.add_advertising(Some(&advertised)).await;
    cloud.add_advertising(None).await;
    cloud.until_live(1, 1).await;
    let is_reported = async || {
        let overview = cloud.nodes[1].handle.status().await.expect("a status");
        overview.problems.contains_key(&cloud.nodes[seed].node)
    };
    until("the address is reported", is_reported).await;

    let listener = socket.listen(16).expect("a listener");
    let target = cloud.nodes[seed].seed_address();
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let mut to = tokio::net::TcpStream::connect(&target)
                .await
                .expect("the seed");
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    until("the address works", async || !is_reported().await).await;
}

fn cluster_time() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .expect("after 1970")
        .as_millis() as u64
}

/// Prints a result.
#[expect(
    clippy::print_stderr,
    reason = "the figure is what the test is run by hand for"
)]
fn figure(text: &str) {
    eprintln!("{text}");
}

/// Prints how long a new node needs to fetch `CLUSTER_RECORDS` records of 500 bytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_is_synchronized_before_it_is_ready() {
    let records: usize = std::env::var("CLUSTER_RECORDS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(2_000);
    let mut cloud = TestCluster::start(2).await;
    let body = format!("{{\"a\":\"{}\"}}", "x".repeat(490));
    for portion in (0..records).collect::<Vec<_>>().chunks(1_000) {
        let drafts = portion
            .iter()
            .map(|n| draft(&format!("{n}"), &body))
            .collect();
        cloud.nodes[0]
            .handle
            .write(drafts, Acks::All, PATIENCE)
            .await
            .expect("a write");
    }
    cloud.until_equal().await;
    let begin = Instant::now();
    let fresh = cloud.add().await;
    cloud.nodes[fresh].handle.ready().await.expect("it runs");
    figure(&format!(
        "a fresh node was ready with {records} records of 500 B after {:?}",
        begin.elapsed()
    ));
    assert_eq!(cloud.nodes[fresh].storage.served(), records);
    until("all are equal", async || cloud.equal().await).await;
}
