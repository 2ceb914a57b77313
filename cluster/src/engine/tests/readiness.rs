//! When a node is ready, and the reasons why it isn't.

use super::*;

fn state_of(peer: &Engine, ready: bool, merging: bool) -> Event {
    Event::PeerState {
        node: PEER,
        state: NodeState {
            ready,
            merging,
            awaits_seeds: false,
            digest: peer.replica().digest(),
        },
    }
}

fn only_seed(node: NodeId) -> Event {
    Event::Seeds(SeedSurvey {
        found: [node].into(),
        all_resolved: true,
        ..SeedSurvey::default()
    })
}

pub(super) fn tick(engine: &mut Engine, at: u64) {
    let actions = engine.handle(Event::Tick, now(at));
    settle(engine, actions, now(at));
}

/// Whether the node is still merging, according to the last state that it has published.
fn is_merging(actions: &[Action]) -> Option<bool> {
    actions.iter().rev().find_map(|action| match action {
        Action::Publish(state) => Some(state.merging),
        _ => None,
    })
}

#[test]
fn a_new_node_that_cannot_reach_its_seeds_is_not_ready_and_says_why() {
    let mut node = engine(|config| config.has_seeds = true);
    tick(&mut node, 0);
    assert_eq!(node.status(now(1_000)).unready, Some(Unready::Joining));
    // connected, but it never reported its state
    node.handle(Event::Connected(PEER), now(9_000));
    for at in [10_500, 19_500, 100_000, 10_000_000] {
        tick(&mut node, at);
        assert_eq!(
            node.status(now(at)).unready,
            Some(Unready::Unreachable),
            "{at}"
        );
    }
    let response = responses(&node.handle(write(1, vec![draft("1")]), now(10_000_001)));
    assert_eq!(
        response,
        [(1, EngineResponse::Rejected(Rejection::NotReady))]
    );
    // A peer that is new too says nothing about the silent seeds.
    node.handle(Event::PeerUp(PEER), now(10_000_002));
    node.handle(state_of(&node, false, false), now(10_000_003));
    tick(&mut node, 10_000_004);
    assert_eq!(node.unready(now(10_000_004)), Some(Unready::SeedsMissing));

    node.handle(Event::Resume { ticket: 2 }, now(10_000_005));
    assert!(node.is_ready());
}

#[test]
fn a_new_node_starts_a_cluster_if_it_is_its_only_seed_or_has_a_configuration() {
    for has_configuration in [true, false] {
        let mut node = engine(|config| {
            (config.has_seeds, config.has_configuration) = (true, has_configuration)
        });
        tick(&mut node, 0);
        if !has_configuration {
            node.handle(only_seed(NodeId(1)), now(1_000));
        }
        tick(&mut node, 9_999);
        assert!(!node.is_ready());
        tick(&mut node, 10_000);
        assert!(node.is_ready());
    }
}

#[test]
fn a_new_node_is_ready_when_others_have_merged_their_configuration() {
    let mut node = engine(|config| config.has_seeds = true);
    tick(&mut node, 0);
    node.handle(Event::PeerUp(PEER), now(1));
    for (at, ready) in [(2, false), (20_000, false), (40_000, true), (60_000, true)] {
        node.handle(state_of(&node, ready, true), now(at));
        tick(&mut node, at + 1);
        assert_eq!(
            node.status(now(at + 1)).unready,
            Some(Unready::Merging),
            "{at}"
        );
    }
    // what there is without the peer is incomplete
    node.handle(Event::PeerDown(PEER), now(70_000));
    tick(&mut node, 200_000);
    assert_eq!(node.status(now(200_000)).unready, Some(Unready::Merging));
    node.handle(Event::PeerUp(PEER), now(200_001));
    node.handle(state_of(&node, true, false), now(200_002));
    assert!(node.is_ready());
}

fn with_seeds_and_configuration(config: &mut EngineConfig) {
    config.has_seeds = true;
    config.has_configuration = true;
}

#[test]
fn nodes_only_wait_for_a_merge_in_a_new_cluster() {
    let mut first = engine(with_seeds_and_configuration);
    assert_eq!(is_merging(&first.handle(Event::Tick, now(0))), Some(true));
    tick(&mut first, 10_000);
    assert!(first.is_ready());
    assert_eq!(
        is_merging(&first.handle(Event::Merged, now(10_001))),
        Some(false)
    );

    let mut later = engine(with_seeds_and_configuration);
    tick(&mut later, 0);
    later.handle(Event::PeerUp(PEER), now(1));
    let joined = later.handle(state_of(&later, true, false), now(2));
    assert!(later.is_ready());
    assert_eq!(is_merging(&joined), Some(false));
}

#[test]
fn a_node_that_was_removed_is_not_ready_until_it_may_join_again() {
    let mut node = engine(|_| ());
    tick(&mut node, 0);
    assert!(node.is_ready());
    let stored = node.handle(Event::Removed(true), now(1));
    settle(&mut node, stored, now(1));
    node.handle(Event::PeerUp(PEER), now(2));
    node.handle(state_of(&node, true, false), now(3));
    tick(&mut node, 100_000);
    assert_eq!(node.status(now(100_000)).unready, Some(Unready::Removed));
    let response = responses(&node.handle(write(1, vec![draft("1")]), now(100_001)));
    assert_eq!(
        response,
        [(1, EngineResponse::Rejected(Rejection::Removed))]
    );
    node.handle(Event::Removed(false), now(100_002));
    assert!(!node.is_ready(), "it has to synchronize first");
    node.handle(state_of(&node, true, false), now(100_003));
    assert!(node.is_ready());
}

#[test]
fn with_complete_seeds_a_new_cluster_needs_all_of_them() {
    for has_configuration in [false, true] {
        let mut node = engine(|config| {
            (config.has_seeds, config.seeds_complete) = (true, true);
            config.has_configuration = has_configuration;
        });
        tick(&mut node, 0);
        node.handle(Event::PeerUp(PEER), now(1));
        node.handle(state_of(&node, false, false), now(2));
        tick(&mut node, 1_000_000);
        assert_eq!(node.unready(now(1_000_000)), Some(Unready::SeedsMissing));
        node.handle(only_seed(PEER), now(1_000_001));
        tick(&mut node, 1_000_002);
        assert!(node.is_ready());
    }
}

#[test]
fn complete_seeds_excuse_no_address_as_an_alias() {
    for seeds_complete in [false, true] {
        let mut node = engine(|config| {
            (config.has_seeds, config.seeds_complete) = (true, seeds_complete);
        });
        tick(&mut node, 0);

        let address = ([127, 0, 1, 1], 8005).into();
        let survey = SeedSurvey {
            found: [NodeId(1)].into(),
            failed: [(address, crate::contact::SeedFailure::Silent)].into(),
            aliases: [address].into(),
            all_resolved: true,
        };
        node.handle(Event::Seeds(survey), now(1));
        tick(&mut node, 60_000);
        assert_eq!(node.is_ready(), !seeds_complete);
    }
}
