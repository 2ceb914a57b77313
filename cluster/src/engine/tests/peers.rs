//! Comparing this node with its peers.

use super::*;
use crate::clock::Stamp;

const OTHER: NodeId = NodeId(3);
const HOUR: i64 = 3_600_000;

fn applied_offset(offsets: &[(NodeId, i64)]) -> i64 {
    let mut engine = engine(|_| ());
    for &(node, millis) in offsets {
        engine.handle(Event::PeerUp(node), now(0));
        engine.handle(Event::ClockOffset { node, millis }, now(0));
    }
    engine.status(now(1)).applied_offset
}

#[test]
fn the_median_corrects_a_clock_if_all_clocks_differ() {
    assert_eq!(applied_offset(&[(PEER, HOUR), (OTHER, 2 * HOUR)]), HOUR);
    assert_eq!(applied_offset(&[(PEER, HOUR), (OTHER, -HOUR)]), 0);
}

#[test]
fn clocks_without_a_majority_report_their_whole_difference() {
    let mut engine = engine(|_| ());
    for (node, split) in [(PEER, Some(HOUR.unsigned_abs())), (OTHER, None)] {
        engine.handle(Event::PeerUp(node), now(0));
        engine.handle(Event::ClockOffset { node, millis: HOUR }, now(0));
        assert_eq!(engine.clock_split(), split);
    }
}

#[test]
fn two_different_clocks_correct_neither() {
    assert_eq!(applied_offset(&[(PEER, HOUR)]), 0);
}

/// The response of a peer whose last write was at this time.
fn progress(millis: u64) -> Event {
    Event::Message {
        from: PEER,
        message: Message::Progress {
            round: 7,
            digest: Digest {
                count: 9,
                ..Digest::default()
            },
            seen: vec![Stamp::new(millis, 0, PEER)],
        },
    }
}

#[test]
fn a_node_has_caught_up_when_it_has_all_writes_of_its_peers() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(0));
    let asked = engine.handle(
        Event::CatchUp {
            ticket: 7,
            timeout: 1_000,
            patience: None,
        },
        now(1),
    );
    assert!(matches!(
        asked.as_slice(),
        [Action::Send {
            to: PEER,
            message: Message::GetProgress { round: 7, .. }
        }]
    ));
    // the peer has a write that has not arrived here
    engine.handle(progress(1_800_000_000_000), now(2));
    let waiting = engine.handle(Event::Tick, now(20));
    assert!(responses(&waiting).is_empty());
    // the write arrives; what the peer writes afterwards doesn't matter
    let pushed = engine.handle(push(1, "1"), now(30));
    settle(&mut engine, pushed, now(30));
    let done = engine.handle(progress(1_900_000_000_000), now(40));
    assert_eq!(
        responses(&done),
        [(7, EngineResponse::Barrier { missing: vec![] })]
    );
}

#[test]
fn catching_up_only_goes_on_without_a_silent_minority_and_only_if_the_caller_allows_it() {
    for (silent, patience, is_done) in [
        (1, Some(500), true),
        (2, Some(500), false),
        (1, None, false),
    ] {
        let mut engine = engine(|_| ());
        let first = engine.handle(Event::Tick, now(0));
        settle(&mut engine, first, now(0));
        for peer in 0..=silent {
            engine.handle(Event::PeerUp(NodeId(PEER.0 + peer)), now(0));
        }
        let pushed = engine.handle(push(1, "1"), now(0));
        settle(&mut engine, pushed, now(0));

        let catch_up = Event::CatchUp {
            ticket: 7,
            timeout: 5_000,
            patience,
        };
        engine.handle(catch_up, now(0));
        let early = engine.handle(progress(1_800_000_000_000), now(499));
        assert!(responses(&early).is_empty());

        let done = (7, EngineResponse::Barrier { missing: vec![] });
        let late = engine.handle(Event::Tick, now(500));
        assert_eq!(responses(&late), Vec::from_iter(is_done.then_some(done)));
    }
}

/// Has this node been removed from the cluster after being unreachable for a minute?
fn is_removed_when_absent(members: &[NodeId], live: &[NodeId], stopped: &[NodeId]) -> bool {
    let mut engine = engine(|config| config.remove_absent_after = Some(60_000));
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    for (seq, member) in members.iter().enumerate() {
        let key = RecordKey::new(MEMBER, member.to_string());
        let joined = engine.handle(push_record(seq as u64, key), now(1));
        settle(&mut engine, joined, now(1));
    }

    // These members have been there all along, so none of them replaces another.
    engine.removal.newcomers.clear();
    for node in live {
        engine.handle(Event::PeerUp(*node), now(2));
    }
    for node in stopped {
        engine.handle(Event::Stopping(*node), now(3));
    }
    for at in [10_000, 50_000, 80_000] {
        assert!(engine.members().contains(&PEER), "too early at {at}");
        let actions = engine.handle(Event::Tick, now(at));
        settle(&mut engine, actions, now(at));
    }
    !engine.members().contains(&PEER)
}

#[test]
fn absent_members_are_removed_by_a_majority() {
    assert!(is_removed_when_absent(&[PEER, OTHER], &[OTHER], &[]));
    assert!(!is_removed_when_absent(&[PEER, OTHER], &[], &[]));
    assert!(!is_removed_when_absent(&[PEER], &[], &[]));
    // nodes that stopped normally don't count
    assert!(is_removed_when_absent(&[PEER, OTHER], &[], &[PEER, OTHER]));
    assert!(!is_removed_when_absent(&[PEER, OTHER], &[], &[PEER]));
}

/// A node that agrees with its peer.
fn at_rest() -> Engine {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(0));
    let state = engine.published.expect("a state");
    engine.handle(Event::PeerState { node: PEER, state }, now(0));
    assert!(engine.is_at_rest());
    engine
}

#[test]
fn whatever_has_a_short_timeout_ends_the_rest() {
    let seen = vec![Stamp::new(5, 0, PEER)];
    let message = Message::GetProgress { round: 1, seen };
    for event in [
        write(1, vec![draft("1")]),
        push(1, "1"),
        progress(5),
        Event::Message {
            from: PEER,
            message,
        },
        Event::Barrier {
            ticket: 1,
            timeout: 100,
        },
        Event::PeerUp(OTHER),
    ] {
        let mut engine = at_rest();
        let actions = engine.handle(event.clone(), now(1));
        settle(&mut engine, actions, now(1));
        assert!(!engine.is_at_rest(), "{event:?}");
    }
}

#[test]
fn a_peer_with_the_previous_digest_is_only_asked_once_gossip_is_overdue() {
    let mut engine = at_rest();
    let actions = engine.handle(write(1, vec![draft("1")]), now(10_000));
    settle(&mut engine, actions, now(10_000));
    for (at, sessions) in [(10_100, 0), (14_000, 0), (16_000, 1)] {
        let actions = engine.handle(Event::Tick, now(at));
        settle(&mut engine, actions, now(at));
        assert_eq!(engine.counters().sessions, sessions, "at {at}");
    }
}
