//! Unreachable members must neither close a healthy cluster, nor be removed by a cut-off minority.

use super::*;

const FORGET_AFTER: u64 = 600;

fn cluster(members: u128, change: impl FnOnce(&mut EngineConfig)) -> TestMember {
    TestMember::of(members, |config| {
        config.remove_absent_after = Some(FORGET_AFTER * 1_000);
        change(config);
    })
}

impl TestMember {
    fn lose(&mut self, peers: impl IntoIterator<Item = u128>) {
        for peer in peers {
            self.give(Event::PeerDown(NodeId(peer)));
        }
    }

    fn welcome(&mut self, peer: u128) {
        self.engine.replica.apply(membership(peer));
        self.engine.count_others();
        self.meet(peer, true);
    }

    fn find_ports_closed(&mut self, peers: impl IntoIterator<Item = u128>) {
        let nodes = peers.into_iter().map(NodeId);
        let vacancies = nodes.map(|node| (node, Vacancy::PortClosed));
        self.give(Event::Vacancies(vacancies.collect()));
    }

    fn members(&self) -> Vec<u128> {
        self.engine.members().iter().map(|node| node.0).collect()
    }
}

#[test]
fn a_thousand_replaced_members_leave_only_the_running_ones() {
    let mut node = cluster(3, |config| config.max_isolation = Some(10_000));
    for killed in 2..1_002 {
        node.lose([killed]);
        node.welcome(killed + 2);

        assert_eq!(node.after(2), None);
        assert_eq!(node.members(), [1, killed + 1, killed + 2]);
        assert!(node.engine.peers.len() <= crate::MAX_MEMBERS);
    }
}

#[test]
fn a_member_that_nobody_replaces_keeps_its_place_until_it_is_forgotten() {
    let mut node = cluster(3, |_| ());
    node.lose([2, 3]);
    node.meet(2, true);
    node.pass(FORGET_AFTER - 1);
    assert_eq!(node.members(), [1, 2, 3]);

    node.pass(1);
    assert_eq!(node.members(), [1, 2]);
}

#[test]
fn members_that_a_majority_has_seen_fail_do_not_prevent_their_removal() {
    let mut node = cluster(7, |_| ());
    for killed in 4..=7 {
        node.lose([killed]);
        node.pass(10);
    }

    node.pass(FORGET_AFTER);
    assert_eq!(node.members(), [1, 2, 3]);
}

#[test]
fn a_minority_that_notices_a_partition_peer_by_peer_removes_nobody() {
    let mut node = cluster(7, |_| ());
    for lost in 4..=7 {
        node.lose([lost]);
        node.pass(1);
    }

    node.pass(2 * FORGET_AFTER);
    assert_eq!(node.members().len(), 7);
}

#[test]
fn closed_ports_only_replace_a_majority_among_ephemeral_nodes() {
    for (ephemeral, remaining) in [(true, 3), (false, 7)] {
        let mut node = cluster(7, |config| config.ephemeral = ephemeral);
        node.lose(4..=7);
        node.find_ports_closed(4..=7);

        node.pass(FORGET_AFTER);
        assert_eq!(node.members().len(), remaining);
    }
}

#[test]
fn a_newcomer_does_not_keep_a_cut_off_node_open() {
    let mut node = cluster(3, |config| {
        config.ephemeral = true;
        config.max_isolation = Some(60_000);
    });
    node.lose([2, 3]);
    node.find_ports_closed([2, 3]);
    node.welcome(4);

    assert_eq!(node.after(60), Some(Closure::Isolated));
    assert_eq!(node.after(2 * FORGET_AFTER), Some(Closure::Isolated));
}

#[test]
fn a_leaving_node_only_takes_unreachable_members_along_if_it_has_a_majority() {
    for (lost, remaining) in [(&[3][..], &[2][..]), (&[2, 3], &[2, 3])] {
        let mut node = cluster(3, |_| ());
        node.lose(lost.iter().copied());
        node.give(Event::Leave { ticket: 1 });
        assert_eq!(node.members(), remaining);
    }
}

#[test]
fn a_short_lived_node_takes_along_a_member_that_failed_before_its_time() {
    for (lifetime, remaining) in [(2, &[2, 3, 4][..]), (10, &[2, 3])] {
        let mut node = cluster(3, |_| ());
        node.engine.replica.apply(membership(4));
        node.engine.count_others();

        node.pass(lifetime);
        node.give(Event::Leave { ticket: 1 });
        assert_eq!(node.members(), remaining);
    }
}

#[test]
fn a_newcomer_does_not_end_the_wait_for_changes_that_could_not_be_decoded() {
    let mut node = cluster(3, |_| ());
    node.peers_respond = false;
    let state = NodeState {
        digest: Digest::default(),
        ..node.engine.published.expect("a state")
    };
    node.give(Event::Undecodable(PEER));
    node.give(Event::PeerState { node: PEER, state });
    node.pass(5);

    node.lose([2]);
    node.welcome(4);
    node.pass(FORGET_AFTER - 1);
    assert_eq!(node.members(), [1, 3, 4]);
    assert_eq!(node.engine.unready(node.time), Some(Unready::Undecodable));
    assert_eq!(node.after(2), None);
}

#[test]
fn tombstones_are_kept_for_a_removed_node_until_the_operator_forgets_it() {
    let mut node = cluster(2, |config| {
        config.ephemeral = true;
        config.tombstone_life = 60_000;
    });
    node.lose([2]);
    node.find_ports_closed([2]);
    node.pass(2 * FORGET_AFTER);
    assert_eq!(node.members(), [1]);
    assert_eq!(node.engine.counters().purged, 0);

    node.give(Event::Forget {
        ticket: 1,
        node: PEER,
        force: true,
    });
    node.pass(10);
    assert_eq!(node.engine.counters().purged, 1);
}
