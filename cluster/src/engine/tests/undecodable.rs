//! Readiness beside a peer whose messages can't be decoded.

use super::readiness::tick;
use super::*;

const OTHER: Digest = Digest {
    root: 7,
    count: 1,
    horizon: 0,
};

fn report(node: &mut Engine, digest: Digest, ready: bool, at: u64) {
    let state = NodeState {
        ready,
        merging: false,
        awaits_seeds: false,
        digest,
    };
    node.handle(Event::PeerState { node: PEER, state }, now(at));
    tick(node, at);
}

/// A ready node that has the same records as its peer, which then sends this.
fn in_sync_until(event: Event) -> Engine {
    let mut node = engine(|_| ());
    tick(&mut node, 0);
    node.handle(Event::PeerUp(PEER), now(1));
    let digest = node.replica().digest();
    report(&mut node, digest, true, 2);
    let actions = node.handle(event, now(3));
    settle(&mut node, actions, now(3));
    assert_eq!(node.undecodable_peers(), [PEER].into());
    node
}

fn unready_at(node: &mut Engine, at: u64) -> Option<Unready> {
    tick(node, at);
    let status = node.status(now(at));
    assert_eq!(status.ready, status.unready.is_none());
    status.unready
}

#[test]
fn a_node_is_not_ready_while_it_lacks_changes_that_it_cannot_decode() {
    let records = vec![EncodedRecord(vec![9; 100])];
    let message = Message::Push {
        seq: 1,
        part: alone(),
        records,
    };
    for event in [
        Event::Undecodable(PEER),
        Event::Message {
            from: PEER,
            message,
        },
    ] {
        let mut node = in_sync_until(event);
        report(&mut node, OTHER, true, 500);
        assert_eq!(unready_at(&mut node, 1_000), None);
        assert_eq!(unready_at(&mut node, 3_000), Some(Unready::Undecodable));
        // the peer can't decode this node either
        report(&mut node, OTHER, false, 4_000);
        assert_eq!(unready_at(&mut node, 900_000), Some(Unready::Undecodable));
        let digest = node.replica().digest();
        report(&mut node, digest, true, 900_001);
        assert_eq!(unready_at(&mut node, 900_002), None);
        assert!(node.undecodable_peers().is_empty());
    }
}

#[test]
fn a_node_stays_ready_if_only_the_peer_lacks_changes() {
    let mut node = in_sync_until(Event::Undecodable(PEER));
    let actions = node.handle(write(1, vec![draft("1")]), now(4));
    settle(&mut node, actions, now(4));
    for at in [5_000, 10_000] {
        assert_eq!(unready_at(&mut node, at), None);
    }
}

#[test]
fn a_peer_that_cannot_join_takes_no_node_out_of_service() {
    let mut node = in_sync_until(Event::Undecodable(PEER));
    report(&mut node, OTHER, false, 500);
    assert_eq!(unready_at(&mut node, 10_000), None);
}

#[test]
fn a_node_does_not_start_by_itself_beside_a_peer_that_it_cannot_decode() {
    let mut node = engine(|config| config.dialed_within = 2_000);
    for at in [0, 20_000, 40_000] {
        node.handle(Event::Undecodable(PEER), now(at));
        assert_eq!(unready_at(&mut node, at), Some(Unready::Undecodable));
    }
    assert_eq!(unready_at(&mut node, 80_000), None, "the peer is gone");
}

#[test]
fn the_changes_of_a_stopped_peer_are_missing_until_it_is_removed() {
    let mut node = in_sync_until(Event::Undecodable(PEER));
    let member = push_record(1, RecordKey::new(MEMBER, PEER.to_string()));
    let actions = node.handle(member, now(4));
    settle(&mut node, actions, now(4));
    report(&mut node, OTHER, true, 500);
    node.handle(Event::PeerDown(PEER), now(600));
    for at in [60_000, 70_000] {
        assert_eq!(unready_at(&mut node, at), Some(Unready::Undecodable));
    }
    let forget = Event::Forget {
        ticket: 1,
        node: PEER,
        force: false,
    };
    let actions = node.handle(forget, now(70_001));
    settle(&mut node, actions, now(70_001));
    assert_eq!(unready_at(&mut node, 70_002), None);
}
