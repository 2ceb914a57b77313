//! Prepaid batches and later costs keep a limit exact.

use std::ops::Range;

use cluster::id::NodeId;
use rand::RngExt;
use troop_ratelimit::{TakeRequest, Window};

use crate::world::{HOP, World};

/// Sends requests without waiting for them, a few in each step. `choose` picks each one's node.
/// Returns how many were allowed.
fn burst(
    world: &mut World,
    client: &TakeRequest,
    requests: u64,
    mut choose: impl FnMut(&mut World, u64) -> NodeId,
) -> u64 {
    let mut tickets = Vec::new();
    for number in 0..requests {
        let node = choose(world, number);
        tickets.push(world.ask(node, client));
        if world.rng.random_ratio(1, 10) {
            world.wait(HOP);
        }
    }
    tickets
        .into_iter()
        .filter(|it| world.is_allowed(*it))
        .count() as u64
}

fn random_burst(world: &mut World, client: &TakeRequest, requests: u64) -> u64 {
    burst(world, client, requests, |world, _| world.any_node())
}

fn asked(world: &World) -> u64 {
    let nodes = world.nodes.values();
    nodes.map(|node| node.counters.events().asked).sum()
}

fn held(world: &World) -> usize {
    let nodes = world.nodes.values();
    nodes.map(|node| node.counters.batches().windows()).sum()
}

#[test]
fn exactly_the_limit_is_allowed_if_there_are_no_faults() {
    for size in [2, 3, 10] {
        for limit in [1, 5, 59, 100, 1_000, 10_000] {
            for pattern in 0..4 {
                let mut world = World::new(limit + pattern).with_nodes(size);
                let (client, nodes) = (world.client(1, &[limit]), world.ids());

                // The requests go to one node, to all in turn, to any, or mostly to one.
                let allowed =
                    burst(
                        &mut world,
                        &client,
                        2 * limit + 20,
                        |world, number| match pattern {
                            0 => nodes[0],
                            1 => nodes[number as usize % size],
                            2 => world.any_node(),
                            _ => nodes[usize::from(number % 10 == 0)],
                        },
                    );
                assert_eq!(allowed, limit, "{size} nodes, pattern {pattern}");
            }
        }
    }
}

#[test]
fn no_request_is_rejected_while_another_node_has_a_batch() {
    for seed in 0..8 {
        let mut world = World::new(seed).with_nodes(3);
        let (client, fast) = (world.client(1, &[300]), world.any_node());
        world.speed_up(fast, &client);
        let used = world.serve_on(fast, &client, 1 + seed);
        assert_eq!(held(&world), 1);

        let slow = world.all_but(fast)[0];
        assert_eq!(world.serve_on(slow, &client, 300 - used), 300 - used);
        assert_eq!(world.serve(&client, 9), 0, "seed {seed}");
    }
}

#[test]
fn few_requests_of_a_steady_client_wait() {
    let mut world = World::new(1).with_nodes(3);
    let client = world.client(1, &[1_000_000, 2_000_000]);
    random_burst(&mut world, &client, 4_000);

    let before = asked(&world);
    assert_eq!(random_burst(&mut world, &client, 20_000), 20_000);
    assert!(asked(&world) - before < 400, "{}", asked(&world) - before);
}

#[test]
fn a_count_leaves_out_what_nodes_have_only_prepaid() {
    let mut world = World::new(1).with_nodes(3);
    let client = world.client(1, &[100_000]);
    random_burst(&mut world, &client, 1_000);

    assert_eq!(held(&world), 3);
    assert_eq!(world.used(&client), 1_000);
}

#[test]
fn a_crash_loses_about_a_second_of_an_active_client_and_nothing_of_an_idle_one() {
    for (idle_time, most_lost) in [(0, 250), (3_000, 0)] {
        let mut world = World::new(1).with_nodes(3);
        let (client, node) = (world.client(1, &[100_000]), world.any_node());

        // The client sends 200 requests a second.
        for _ in 0..1_000 {
            assert!(world.request(node, &client));
            world.wait(HOP);
        }
        world.wait(idle_time);
        world.crash(node);
        world.remove(node);
        world.wait(300);

        let lost = world.used(&client) - 1_000;
        assert!((0..=most_lost).contains(&lost), "{lost}");
    }
}

#[test]
fn a_cost_that_is_too_large_leaves_the_rest_to_smaller_ones() {
    let mut world = World::new(1).with_nodes(3);
    let (client, node) = (world.client(1, &[1_000]), world.any_node());
    world.speed_up(node, &client);
    assert_eq!(world.serve_on(node, &client, 10), 10);

    for (cost, is_allowed) in [(991, false), (990, true), (1, false)] {
        let request = TakeRequest {
            cost,
            ..client.clone()
        };
        assert_eq!(world.serve(&request, 1) == 1, is_allowed, "{cost}");
    }
}

#[test]
fn costs_can_exceed_a_limit_and_be_refunded() {
    for limit in [10, 300, 1 << 39] {
        let mut world = World::new(7).with_nodes(3);
        let (client, nodes) = (world.client(1, &[limit]), world.ids());
        world.adjust(nodes[0], &client, limit as i64 + 5);
        world.wait(HOP);
        assert_eq!(world.serve(&client, 9), 0);

        world.adjust(nodes[1], &client, -8);
        world.wait(HOP);
        assert_eq!(world.serve(&client, 9), 3);
    }
}

#[test]
fn a_sliding_limit_is_exact_although_a_batch_of_its_previous_window_is_out() {
    let mut world = World::new(1).with_nodes(3);
    let (earlier, nodes) = (world.client(1, &[1_000]), world.ids());
    world.speed_up(nodes[0], &earlier);
    assert_eq!(world.serve_on(nodes[0], &earlier, 400), 400);

    // Half of the previous window still counts.
    let (mut later, previous) = (earlier.clone(), earlier.limits[0].window);
    later.limits[0].previous = Some(previous);
    later.limits[0].window = Window {
        id: 1,
        start: 2_000,
        ..previous
    };
    later.at = 3_000;
    assert_eq!(burst(&mut world, &later, 1_000, |_, _| nodes[1]), 800);
}

#[test]
fn lost_frames_never_let_a_client_exceed_its_limit() {
    for seed in 0..20 {
        let mut world = World::new(seed).with_nodes(3);
        let client = world.client(1, &[2_000]);
        world.loses_one_in = Some(5);
        let mut allowed = random_burst(&mut world, &client, 1_500);

        world.loses_one_in = None;
        world.wait(3_000);
        allowed += random_burst(&mut world, &client, 2_000);
        assert!((1_000..=2_000).contains(&allowed), "seed {seed}: {allowed}");
    }
}

/// Something that happens while all nodes have batches. It returns whether any may be lost.
type Event = fn(&mut World, NodeId) -> bool;

const EVENTS: [(&str, Event); 7] = [
    ("join", |world, _| {
        world.join();
        false
    }),
    ("replace", |world, node| {
        world.join();
        world.stop(&[node]);
        world.remove(node);
        false
    }),
    ("restart", |world, _| {
        for (node, disk) in world.stop(&world.ids()) {
            world.start(node, disk);
        }
        world.wait(50);
        false
    }),
    ("cut", |world, node| {
        world.cut(node, world.all_but(node)[0]);
        true
    }),
    ("pause", |world, node| {
        world.pause(node, true);
        world.announce();
        true
    }),
    ("crash", |world, node| {
        world.crash(node);
        world.remove(node);
        world.join();
        true
    }),
    ("snapshot", |world, node| {
        let disk = world.save(node);
        world.crash(node);
        world.wait(50);
        world.start(node, disk);
        true
    }),
];

fn check_histories(seeds: Range<u64>) {
    const LIMIT: u64 = 3_000;
    for seed in seeds {
        let (mut world, mut story) = (World::new(seed).with_nodes(3), format!("seed {seed}"));
        for _ in 0..6 {
            let client = world.client(1, &[LIMIT]);
            let mut allowed = random_burst(&mut world, &client, 600);
            assert!(held(&world) > 0, "{story}");

            let (name, event) = EVENTS[world.rng.random_range(0..EVENTS.len())];
            story += &format!(", {name}");
            let node = world.any_node();
            let may_lose = event(&mut world, node);
            allowed += random_burst(&mut world, &client, 600);

            world
                .ids()
                .into_iter()
                .for_each(|it| world.pause(it, false));
            world.mend();
            world.wait(3_000);
            allowed += random_burst(&mut world, &client, LIMIT);

            // A batch is at most as large as what its node has served.
            let least = if may_lose { LIMIT - 600 } else { LIMIT };
            assert!((least..=LIMIT).contains(&allowed), "{allowed}: {story}");
        }
    }
}

#[test]
fn batches_stay_exact_while_nodes_come_and_go() {
    check_histories(0..12);
}

mod long {
    #[test]
    #[ignore = "takes minutes"]
    fn batches_stay_exact_in_many_histories() {
        super::check_histories(12..600);
    }
}
