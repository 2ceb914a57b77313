mod claims;
mod closing;
mod delayed;
mod fresh;
mod peers;
mod readiness;
mod undecodable;
mod writes;
mod wrong_clocks;

use super::*;
use crate::record::Record;
use crate::wire::{EncodedRecord, PushPart};

const PEER: NodeId = NodeId(2);

fn now(mono: u64) -> Now {
    Now {
        wall: 1_790_000_000_000 + mono,
        mono,
    }
}

fn engine(change: impl FnOnce(&mut EngineConfig)) -> Engine {
    let mut config = EngineConfig::new(NodeId(1), "one");
    config.has_seeds = false;
    config.dialed_within = 0;
    change(&mut config);
    Engine::new(config, StoredState::default())
}

fn draft(id: &str) -> Draft {
    Draft {
        key: RecordKey::new("t", id),
        parents: vec![],
        unique: vec![],
        body: Some(b"{}".as_slice().into()),
        expect: None,
        claims_version: false,
        is_default: false,
    }
}

fn write(ticket: u64, drafts: Vec<Draft>) -> Event {
    Event::Write {
        ticket,
        drafts,
        origin: None,
        acks: Acks::Majority,
        timeout: 500,
    }
}

/// Executes all commits and applies all changes immediately. Returns the other actions.
fn settle(engine: &mut Engine, actions: Vec<Action>, at: Now) -> Vec<Action> {
    let mut open: VecDeque<Action> = actions.into();
    let mut rest = Vec::new();
    while let Some(action) = open.pop_front() {
        match action {
            Action::Commit { commit, .. } => {
                open.extend(engine.handle(Event::Committed { commit }, at))
            }
            Action::Apply { commit, .. } => open.extend(engine.handle(
                Event::Applied {
                    commit,
                    rejected: vec![],
                },
                at,
            )),
            other => rest.push(other),
        }
    }
    rest
}

fn responses(actions: &[Action]) -> Vec<(u64, EngineResponse)> {
    let mut responses = Vec::new();
    for action in actions {
        if let Action::Respond { ticket, response } = action {
            responses.push((*ticket, response.clone()));
        }
    }
    responses
}

/// A push without dependencies.
fn alone() -> PushPart {
    PushPart {
        group: 0,
        part: 0,
        of: 1,
        after: vec![],
        until: crate::clock::Stamp::new(1_800_000_000_000, 0, PEER),
    }
}

fn push(seq: u64, id: &str) -> Event {
    push_record(seq, RecordKey::new("t", id))
}

/// A record that a node has created, and that nobody has edited yet.
fn first_version(key: RecordKey, node: NodeId, body: &[u8]) -> Record {
    let stamp = crate::clock::Stamp::new(now(0).wall, 0, node);
    let (version, base) = (RecordVersion { life: 1, stamp }, RecordVersion::NONE);
    Record::new(key, version, base, stamp, vec![], vec![], Some(body.into())).expect("a record")
}

/// A record that the peer has written.
fn push_record(seq: u64, key: RecordKey) -> Event {
    Event::Message {
        from: PEER,
        message: Message::Push {
            seq,
            part: alone(),
            records: vec![EncodedRecord::of(&first_version(key, PEER, b"{}"))],
        },
    }
}

#[test]
fn unacknowledged_pushes_are_bounded() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(0));
    let mut pushed = 0;
    for ticket in 1..40 {
        let large = Draft {
            body: Some(vec![b' '; 1_000_000].into()),
            ..draft(&ticket.to_string())
        };
        let actions = engine.handle(write(ticket, vec![large]), now(ticket));
        for action in settle(&mut engine, actions, now(ticket)) {
            if let Action::Send {
                message: Message::Push { records, .. },
                ..
            } = action
            {
                pushed += records.iter().map(|blob| blob.0.len()).sum::<usize>();
            }
        }
    }
    assert!(pushed < 9_000_000, "{pushed}");
    // after the timeout, the push is considered lost
    let actions = engine.handle(Event::Tick, now(20_000));
    let actions = settle(&mut engine, actions, now(20_000));
    assert!(responses(&actions).iter().all(|(_, response)| matches!(
        response,
        EngineResponse::Written {
            applied: 1,
            members: 2,
            ..
        }
    )));
}

#[test]
fn a_new_node_rejects_writes_until_it_is_synchronized() {
    let mut engine = engine(|config| config.has_seeds = true);
    let actions = engine.handle(write(1, vec![draft("1")]), now(0));
    assert!(responses(&actions).contains(&(1, EngineResponse::Rejected(Rejection::NotReady))));
    settle(&mut engine, actions, now(0));
    engine.handle(Event::PeerUp(PEER), now(1));
    let state = NodeState {
        ready: true,
        merging: false,
        awaits_seeds: false,
        digest: engine.replica().digest(),
    };
    engine.handle(Event::PeerState { node: PEER, state }, now(2));
    assert!(engine.is_ready());
}

#[test]
fn a_peer_with_old_records_is_told_to_fetch_a_snapshot() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    let mut replica = std::mem::take(&mut engine.replica);
    replica.raise_horizon(1_790_000_000_001);
    engine.replica = replica;
    let actions = engine.handle(push(5, "old"), now(10));
    let actions = settle(&mut engine, actions, now(10));
    assert!(
        actions.contains(&Action::Send {
            to: PEER,
            message: Message::Ack {
                seq: 5,
                rejected: 1
            }
        }),
        "{actions:?}"
    );
    assert!(actions.contains(&Action::Send {
        to: PEER,
        message: Message::Stale {
            horizon: 1_790_000_000_001
        }
    }));
}

/// Applies changes, of which some are rejected. Returns the keys that were put into effect and
/// removed.
fn apply(
    engine: &mut Engine,
    actions: Vec<Action>,
    refuse: &[&str],
    at: Now,
) -> (Vec<String>, Vec<Action>) {
    let mut open: VecDeque<Action> = actions.into();
    let (mut seen, mut rest) = (Vec::new(), Vec::new());
    while let Some(action) = open.pop_front() {
        match action {
            Action::Commit { commit, .. } => {
                open.extend(engine.handle(Event::Committed { commit }, at))
            }
            Action::Apply { commit, changes } => {
                let mut rejected = Vec::new();
                for change in changes {
                    let id = &*change.key.id;
                    if change.effective.is_none() {
                        seen.push(format!("-{id}"));
                        continue;
                    }
                    seen.push(id.to_owned());
                    if refuse.contains(&id) {
                        rejected.push((change.key, "no".to_owned()));
                    }
                }
                open.extend(engine.handle(Event::Applied { commit, rejected }, at));
            }
            other => rest.push(other),
        }
    }
    (seen, rest)
}

fn child(id: &str, parent: &str) -> Draft {
    Draft {
        parents: vec![RecordKey::new("t", parent)],
        ..draft(id)
    }
}

#[test]
fn an_unusable_record_is_applied_again_when_its_parent_becomes_usable() {
    let mut engine = engine(|_| ());
    let first = engine.handle(
        write(1, vec![draft("a"), child("b", "a"), child("c", "b")]),
        now(0),
    );
    let (_, rest) = apply(&mut engine, first, &["a", "b", "c"], now(1));
    assert!(
        matches!(
            responses(&rest).as_slice(),
            [(
                1,
                EngineResponse::Written {
                    applied: 0,
                    members: 1,
                    ..
                }
            )]
        ),
        "{rest:?}"
    );
    assert_eq!(engine.status(now(2)).unusable.len(), 3);
    assert_eq!(
        engine
            .record_status(&RecordKey::new("t", "b"))
            .unusable
            .as_deref(),
        Some("no")
    );
    let corrected = engine.handle(
        write(
            2,
            vec![Draft {
                body: Some(b"{ }".as_slice().into()),
                ..draft("a")
            }],
        ),
        now(3),
    );
    let (seen, _) = apply(&mut engine, corrected, &[], now(4));
    assert_eq!(seen, ["a", "b", "c"]);
    assert!(engine.status(now(5)).unusable.is_empty());
    // deleted records are no longer reported as unusable
    let broken = engine.handle(write(3, vec![child("b", "a")]), now(6));
    apply(&mut engine, broken, &["b"], now(7));
    let gone = engine.handle(
        write(
            4,
            vec![Draft {
                body: None,
                ..draft("a")
            }],
        ),
        now(8),
    );
    let (seen, _) = apply(&mut engine, gone, &[], now(9));
    assert_eq!(seen, ["-a", "-b", "-c"]);
    assert!(engine.status(now(10)).unusable.is_empty());
}

#[test]
fn unusable_records_are_not_acknowledged_as_applied() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    let actions = engine.handle(push(5, "x"), now(1));
    let (_, rest) = apply(&mut engine, actions, &["x"], now(2));
    assert!(
        rest.contains(&Action::Send {
            to: PEER,
            message: Message::Ack {
                seq: 5,
                rejected: 1
            }
        }),
        "{rest:?}"
    );
    assert!(!rest.iter().any(|action| matches!(
        action,
        Action::Send {
            message: Message::Stale { .. },
            ..
        }
    )));
}

#[test]
fn old_changes_are_fetched_together_with_later_ones() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(5_000));
    let Event::Message {
        message: Message::Push { part, records, .. },
        ..
    } = push(1, "x")
    else {
        panic!("a push")
    };
    let part = PushPart {
        until: crate::clock::Stamp::new(now(10).wall, 0, PEER),
        ..part
    };
    let actions = engine.handle(
        Event::Message {
            from: PEER,
            message: Message::Push {
                seq: 1,
                part,
                records,
            },
        },
        now(5_000),
    );
    assert!(
        !actions
            .iter()
            .any(|action| matches!(action, Action::Commit { .. })),
        "{actions:?}"
    );
    let actions = engine.handle(Event::Tick, now(5_100));
    assert!(
        actions.iter().any(|action| matches!(
            action,
            Action::Send {
                to: PEER,
                message: Message::Compare { .. }
            }
        )),
        "{actions:?}"
    );
}

#[test]
fn a_node_with_a_wrong_clock_purges_no_tombstones() {
    let mut engine = engine(|config| config.tombstone_life = 24_000);
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    let first = engine.handle(write(1, vec![draft("1")]), now(1));
    settle(&mut engine, first, now(1));
    let gone = engine.handle(
        write(
            2,
            vec![Draft {
                body: None,
                ..draft("1")
            }],
        ),
        now(2),
    );
    settle(&mut engine, gone, now(2));
    for (millis, at, is_purged) in [(-100_000, 100_000, false), (0, 200_000, true)] {
        engine.handle(Event::PeerUp(PEER), now(at));
        engine.handle(Event::ClockOffset { node: PEER, millis }, now(at));
        let state = NodeState {
            ready: true,
            merging: false,
            awaits_seeds: false,
            digest: engine.replica().digest(),
        };
        for event in [Event::PeerState { node: PEER, state }, Event::Tick] {
            let actions = engine.handle(event, now(at));
            settle(&mut engine, actions, now(at));
        }
        let version = engine.replica().version(&RecordKey::new("t", "1"));
        assert_eq!(version == RecordVersion::NONE, is_purged, "{millis}");
    }
}

#[test]
fn a_node_that_is_not_a_member_can_be_revoked_with_force() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    let actions = engine.handle(
        Event::Forget {
            ticket: 1,
            node: PEER,
            force: false,
        },
        now(1),
    );
    assert!(
        matches!(
            responses(&actions).as_slice(),
            [(1, EngineResponse::Rejected(Rejection::Unknown))]
        ),
        "{actions:?}"
    );
    let actions = engine.handle(
        Event::Forget {
            ticket: 2,
            node: PEER,
            force: true,
        },
        now(2),
    );
    let actions = settle(&mut engine, actions, now(3));
    assert!(
        matches!(
            responses(&actions).as_slice(),
            [(2, EngineResponse::Written { .. })]
        ),
        "{actions:?}"
    );
    assert!(engine.forgotten().contains_key(&PEER));
}

/// Handles an event that leads to a commit, which fails.
fn handle_and_fail_commit(engine: &mut Engine, event: Event, at: u64) -> Vec<Action> {
    let actions = engine.handle(event, now(at));
    let [Action::Commit { commit, .. }] = actions.as_slice() else {
        panic!("{actions:?}")
    };
    engine.handle(
        Event::CommitFailed {
            commit: *commit,
            reason: "full".to_owned(),
        },
        now(at),
    )
}

#[test]
fn a_node_that_cannot_store_changes_is_not_ready() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(0));
    handle_and_fail_commit(&mut engine, write(1, vec![draft("1")]), 1);
    let status = engine.status(now(9));
    assert!(status.ready, "it lacks nothing that others have");
    assert!(!status.accepts_writes);
    let actions = handle_and_fail_commit(&mut engine, push(1, "2"), 2);
    let status = engine.status(now(9));
    assert!(!status.ready && !status.accepts_writes);
    assert!(
        actions
            .iter()
            .any(|action| matches!(action, Action::Publish(NodeState { ready: false, .. }))),
        "{actions:?}"
    );
    let rejected = engine.handle(write(2, vec![draft("3")]), now(3));
    assert!(
        matches!(
            responses(&rejected).as_slice(),
            [(2, EngineResponse::Rejected(Rejection::Storage(_)))]
        ),
        "{rejected:?}"
    );
    // there is space again, and the peer's changes arrive
    let actions = engine.handle(push(2, "2"), now(4));
    settle(&mut engine, actions, now(4));
    let state = NodeState {
        ready: true,
        merging: false,
        awaits_seeds: false,
        digest: engine.replica().digest(),
    };
    engine.handle(Event::PeerState { node: PEER, state }, now(5));
    let status = engine.status(now(9));
    assert!(status.ready && status.accepts_writes);
}

#[test]
fn a_node_fetches_changes_that_it_could_not_store_from_a_peer_that_is_not_ready_either() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(0));
    handle_and_fail_commit(&mut engine, push(1, "1"), 1);

    let state = NodeState {
        ready: false,
        merging: false,
        awaits_seeds: false,
        digest: Digest {
            root: 1,
            ..engine.replica().digest()
        },
    };
    engine.handle(Event::PeerState { node: PEER, state }, now(2));
    engine.handle(Event::Tick, now(1_000));
    assert_eq!(engine.status(now(1_000)).repairing, Some(PEER));
}

#[test]
fn a_node_with_a_stuck_disk_is_not_ready() {
    let mut engine = engine(|_| ());
    let first = engine.handle(Event::Tick, now(0));
    settle(&mut engine, first, now(0));
    engine.handle(Event::PeerUp(PEER), now(0));
    engine.handle(push(1, "1"), now(1));
    engine.handle(Event::Tick, now(5_000));
    assert!(engine.status(now(5_000)).ready);
    engine.handle(Event::Tick, now(11_000));
    assert!(!engine.status(now(11_000)).ready);
}
