//! Changes that arrive late, after a short interruption of the connection.

use super::*;
use crate::clock::Stamp;

/// The stamp of a write by the peer at this time.
fn peer_stamp(mono: u64) -> Stamp {
    Stamp::new(now(mono).wall, 0, PEER)
}

/// A push of one record that the peer wrote at this time, after its write at `after`.
fn push_at(id: &str, alive: bool, written: u64, after: Option<u64>) -> Event {
    let life = if alive { 1 } else { 2 };
    let record = Record::new(
        RecordKey::new("t", id),
        RecordVersion {
            life,
            stamp: peer_stamp(written),
        },
        RecordVersion::NONE,
        peer_stamp(written),
        vec![],
        vec![],
        alive.then(|| b"{}".as_slice().into()),
    );
    let part = PushPart {
        group: written,
        part: 0,
        of: 1,
        after: after.map(peer_stamp).into_iter().collect(),
        until: peer_stamp(written),
    };
    Event::Message {
        from: PEER,
        message: Message::Push {
            seq: written,
            part,
            records: vec![EncodedRecord::of(&record.expect("a record"))],
        },
    }
}

fn started() -> Engine {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(0));
    engine
}

/// The number of records of each commit.
fn commits(engine: &mut Engine, actions: Vec<Action>, at: Now) -> Vec<usize> {
    let sizes = actions
        .iter()
        .filter_map(|action| match action {
            Action::Commit { changes, .. } if !changes.put.is_empty() => Some(changes.put.len()),
            _ => None,
        })
        .collect();
    settle(engine, actions, at);
    sizes
}

#[test]
fn delayed_changes_take_effect_together() {
    let mut engine = started();
    // the peer replaced a plugin while the connection was interrupted
    let deleted = engine.handle(push_at("old", false, 10_000, None), now(10_250));
    assert!(commits(&mut engine, deleted, now(10_250)).is_empty());
    let created = engine.handle(push_at("new", true, 10_005, Some(10_000)), now(10_260));
    assert!(commits(&mut engine, created, now(10_260)).is_empty());
    let gathered = engine.handle(Event::Tick, now(10_300));
    assert_eq!(commits(&mut engine, gathered, now(10_300)), [2]);
}

#[test]
fn changes_that_are_not_delayed_take_effect_immediately() {
    let mut engine = started();
    let actions = engine.handle(push_at("new", true, 10_000, None), now(10_005));
    assert_eq!(commits(&mut engine, actions, now(10_005)), [1]);
}

#[test]
fn a_peer_whose_clock_is_behind_does_not_delay_changes() {
    let mut engine = started();
    engine.handle(
        Event::ClockOffset {
            node: PEER,
            millis: -300,
        },
        now(1),
    );
    let actions = engine.handle(push_at("new", true, 10_000, None), now(10_305));
    assert_eq!(commits(&mut engine, actions, now(10_305)), [1]);
}
