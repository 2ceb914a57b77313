//! Shared limits in a simulated cluster.

mod batches;
mod outages;
mod rules;
mod stored;
mod world;

use rand::RngExt;

use world::{HOP, World};

#[test]
fn a_request_takes_one_round_trip_and_leaves_no_batch() {
    for nodes in [3, 10] {
        let mut world = World::new(1).with_nodes(nodes);
        for _ in 0..50 {
            let (client, began) = (world.client(1, &[100, 5_000]), world.now);
            assert_eq!(world.serve(&client, 2), 2);
            assert_eq!(world.now - began, 2 * 2 * HOP, "{nodes} nodes");
        }

        // Each of the 100 windows ends up on two nodes.
        world.wait(1_000);
        let nodes = world.nodes.values().map(|node| &node.counters);
        let sums = nodes.fold((0, 0), |(held, owned), node| {
            (held + node.batches().windows(), owned + node.counters())
        });
        assert_eq!(sums, (0, 200));

        world.frames.clear();
        world.wait(1_500);
        assert!(world.frames.is_empty(), "idle nodes send nothing");
    }
}

#[test]
fn simultaneous_requests_count_in_all_windows_or_in_none() {
    let mut world = World::new(1).with_nodes(3);
    let client = world.client(1, &[100, 7]);
    let nodes = world.ids().into_iter().cycle().take(30);
    let tickets = Vec::from_iter(nodes.map(|node| world.ask(node, &client)));

    let responses = tickets.into_iter().filter_map(|it| world.response(it));
    let rejected = responses.filter(|it| !it.is_allowed && it.counts.iter().all(|it| it.used == 7));
    assert_eq!(rejected.count(), 23);
}

#[test]
fn a_changed_limit_applies_at_once_and_keeps_its_count() {
    let mut world = World::new(1).with_nodes(3);
    let mut client = world.client(1, &[10]);
    for (limit, allowed) in [(10, 10), (5, 0), (15, 5)] {
        client.limits[0].window.limit = limit;
        assert_eq!(world.serve(&client, 12), allowed);
    }
}

#[test]
fn a_new_node_that_has_only_met_one_member_allows_all_that_is_left() {
    for seed in 0..10 {
        let mut world = World::new(seed).with_nodes(3);
        let (client, members) = (world.client(1, &[70]), world.ids());
        world.serve(&client, 5);

        let new = world.join();
        world.cut(new, members[0]);
        world.cut(new, members[1]);
        let allowed = (0..70).filter(|_| world.request(new, &client));
        assert_eq!(allowed.count(), 65, "seed {seed}");
    }
}

#[test]
fn a_client_has_one_owner_if_two_nodes_cannot_reach_each_other() {
    let mut world = World::new(1).with_nodes(3);
    let nodes = world.ids();
    world.cut(nodes[0], nodes[1]);
    world.wait(100);

    for _ in 0..6 {
        let client = world.client(1, &[100]);
        nodes.iter().for_each(|node| world.speed_up(*node, &client));
        let allowed = (0..150).filter(|n| world.request(nodes[n % 3], &client));
        assert_eq!(allowed.count(), 100);
    }
}

#[test]
fn the_counts_of_both_sides_add_up_after_a_partition() {
    let mut world = World::new(1).with_nodes(3);
    let (client, nodes) = (world.client(1, &[30]), world.ids());
    world.serve(&client, 3);
    world.cut(nodes[0], nodes[1]);
    world.cut(nodes[0], nodes[2]);
    world.wait(100);

    assert!((0..10).all(|n| world.request(nodes[n % 2], &client)));
    world.mend();
    world.wait(100);
    assert_eq!(world.serve(&client, 30), 17);
}

#[test]
fn any_node_that_is_cut_off_only_divides_the_rest_of_a_limit() {
    for (seed, is_fast) in (0..16).map(|case| (case / 2, case % 2 == 0)) {
        let mut world = World::new(seed).with_nodes(4);
        let clients = [60, 100].map(|used| (world.client(1, &[100]), used));
        let serving = world.any_node();
        for (client, used) in &clients {
            if is_fast {
                world.speed_up(serving, client);
            }
            assert_eq!(world.serve_on(serving, client, *used), *used);
        }
        world.wait(6_000);

        // In half of the cases, the node has joined after the requests.
        let new = world.join();
        world.wait(50);
        while !world.node(new).counters.has_received_counts() {
            world.wait(HOP);
        }
        let alone = match seed % 2 {
            0 => new,
            _ => world.all_but(new)[seed as usize / 2],
        };
        for other in world.all_but(alone) {
            world.cut(alone, other);
        }
        world.wait(100);

        let allowed = clients.map(|(client, _)| world.serve_on(alone, &client, 30));
        assert_eq!(allowed, [8, 0], "seed {seed}, fast: {is_fast}");
    }
}

#[test]
fn an_owner_that_hangs_only_delays_the_first_requests() {
    let mut world = World::new(1).with_nodes(4);
    let (client, mut exhausted) = (world.client(1, &[100]), world.client(1, &[3]));
    exhausted.limits[0].window.client = client.limits[0].window.client;
    assert_eq!(world.serve(&exhausted, 3), 3);
    world.wait(1_000);

    let owner = world.owner(&client);
    let others = world.all_but(owner);
    world.pause(owner, true);
    assert!(others.iter().all(|node| !world.request(*node, &client)));

    for node in others.iter().cycle().take(12) {
        let began = world.now;
        let ticket = world.ask(*node, &client);
        assert_eq!(world.response(ticket), None);
        assert_eq!(
            world.node(*node).counters.used(&exhausted.limits[0].window),
            3
        );
        assert_eq!(world.now, began);
        world.wait(300);
    }

    world.pause(owner, false);
    world.wait(300);
    assert_eq!(world.serve(&client, 110), 100);
}

#[test]
fn a_request_that_its_owner_counts_too_late_is_refunded() {
    let mut world = World::new(1).with_nodes(3);
    let client = world.client(1, &[5]);
    let owner = world.owner(&client);

    world.pause(owner, true);
    assert!(!world.request(world.all_but(owner)[0], &client));
    world.pause(owner, false);
    world.wait(50);
    assert_eq!(world.serve(&client, 9), 5);
}

#[test]
fn a_count_stays_exact_and_small_while_all_nodes_are_replaced_again_and_again() {
    let mut world = World::new(1).with_nodes(3);
    let (active, idle) = (world.client(1, &[200]), world.client(1, &[10]));
    world.serve(&idle, 4);

    for _ in 0..135 {
        let leaving = world.owner(&active);
        assert_eq!(world.serve(&active, 1), 1);
        world.join();
        world.stop(&[leaving]);
        world.remove(leaving);
        world.wait(50);
    }

    let disk = world.save(world.owner(&active));
    assert!(disk[&active.limits[0].window.id].len() < 200);
    assert_eq!((world.serve(&active, 90), world.serve(&idle, 10)), (65, 6));
}

#[test]
fn a_member_that_hangs_only_holds_up_its_own_clients() {
    let mut world = World::new(1).with_nodes(4);
    let (clients, nodes) = ([0; 40].map(|_| world.client(1, &[100])), world.ids());
    world.pause(nodes[0], true);

    let allowed = clients.iter().filter(|client| {
        let is_elsewhere = world.owner(client) != nodes[0];
        assert_eq!(world.request(nodes[1], client), is_elsewhere);
        is_elsewhere
    });
    assert!((25..40).contains(&allowed.count()));
}

#[test]
fn nodes_together_count_more_clients_than_fit_into_one_table() {
    for seed in 0..2 {
        let mut world = World::new(seed);
        world.max_counters = 400;
        let mut world = world.with_nodes(4);

        let mut clients = Vec::new();
        for number in 0..500 {
            clients.push(world.client(1, &[4]));
            assert_eq!(world.serve(&clients[number], 1), 1);
            assert_eq!(world.serve(&clients[number / 2], 1), 1, "seed {seed}");
        }

        for (number, client) in clients.iter().enumerate() {
            let rest = if number < 250 { 1 } else { 3 };
            assert_eq!(world.serve(client, 4), rest, "seed {seed}, client {number}");
        }
    }
}

#[test]
fn a_flood_of_clients_spares_another_plugin_with_the_same_limit() {
    let mut world = World::new(1);
    world.max_counters = 100;
    let mut world = world.with_nodes(3);
    let (quiet, node) = (world.client(1, &[5]), world.any_node());
    assert!(world.request(node, &quiet));

    for _ in 0..400 {
        let client = world.client(2, &[5]);
        assert!((0..2).all(|_| world.request(node, &client)));
    }
    assert!(world.node(node).counters.events().overflow > 0);
    assert_eq!(world.serve(&quiet, 9), 4);
}

#[test]
fn a_used_up_limit_stays_so_on_a_node_that_starts_alone() {
    let mut world = World::new(1).with_nodes(3);
    let (clients, nodes) = ([0; 20].map(|_| world.client(1, &[9])), world.ids());
    let (slow, fast) = clients.split_at(10);
    assert!(slow.iter().all(|client| world.serve(client, 9) == 9));
    for client in fast {
        nodes.iter().for_each(|node| world.speed_up(*node, client));
        assert!((0..9).all(|n| world.request(nodes[n % 3], client)));
    }
    world.wait(1_000);

    let disk = world.save(nodes[0]);
    world.stop(&nodes);
    world.start(nodes[0], disk);
    world.wait(1_000);

    let newcomer = world.client(1, &[9]);
    assert!(world.request(nodes[0], &newcomer));
    assert!(clients.iter().all(|it| !world.request(nodes[0], it)));
}

#[test]
fn damaged_frames_cause_no_panic() {
    let mut world = World::new(1).with_nodes(3);
    let (client, nodes) = (world.client(1, &[100]), world.ids());
    world.serve(&client, 10);
    world.speed_up(nodes[0], &client);
    world.serve(&client, 100);
    world.adjust(nodes[1], &client, -1);

    let (frames, now, mut decoded) = (world.frames.clone(), world.now, 0);
    for mut frame in frames.into_iter().cycle().take(3_000) {
        let at = world.rng.random_range(0..frame.len());
        frame[at] = world.rng.random();

        let counters = &mut world.node(nodes[0]).counters;
        decoded += u32::from(counters.received(nodes[1], &frame, now));
        counters.tick(now);
        counters.take_actions(now);
    }
    assert!((1..3_000).contains(&decoded));
}
