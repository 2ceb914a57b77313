//! Simulates clusters with lost, delayed and duplicated messages, partitions, crashes, failing
//! disks and wrong clocks. `CLUSTER_SCHEDULES` is the number of simulations, `CLUSTER_SEED` the
//! seed of the first one. A failure shows its seed.

mod simulator;

use cluster::engine::Acks;
use simulator::{Cost, Simulation, SimulationOptions};

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs one simulation for each seed. Returns the failures.
fn simulate(seeds: impl Iterator<Item = u64>) -> Vec<String> {
    let mut failures = Vec::new();
    for seed in seeds {
        let run =
            std::panic::catch_unwind(|| Simulation::new(seed, SimulationOptions::any(seed)).run());
        let failure = match run {
            Ok(Ok(())) => continue,
            Ok(Err(failure)) => failure,
            Err(_) => "it panicked".to_owned(),
        };
        failures.push(format!(
            "CLUSTER_SEED={seed} CLUSTER_SCHEDULES=1: {failure}"
        ));
    }
    failures
}

#[test]
fn nodes_converge_and_lose_no_confirmed_write() {
    check_schedules(100);
}

/// In these schedules, a node writes with a clock that is hours behind, while its peers purge
/// tombstones.
#[test]
fn a_clock_that_is_set_back_loses_no_write_and_opens_no_route() {
    let failures = simulate([3154, 4726, 6682, 7113, 7402].into_iter());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn nodes_converge_after_each_has_failed_to_store_the_changes_of_the_other() {
    let failures = simulate([9940].into_iter());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_rules_hold_while_nodes_come_and_go() {
    check_autoscaling(4, 15);
}

fn check_autoscaling(default_schedules: u64, nodes: usize) {
    let first = setting("CLUSTER_SEED").unwrap_or(0);
    let schedules = setting("CLUSTER_SCHEDULES").unwrap_or(default_schedules);
    let failures = Vec::from_iter((first..first + schedules).filter_map(|seed| {
        let failure = Simulation::autoscale(seed, nodes).err()?;
        Some(format!(
            "CLUSTER_SEED={seed} CLUSTER_SCHEDULES=1: {failure}"
        ))
    }));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

mod long {
    #[test]
    #[ignore = "takes minutes"]
    fn the_rules_hold_while_hundreds_of_nodes_come_and_go() {
        super::check_autoscaling(8, 200);
    }

    #[test]
    #[ignore = "takes minutes"]
    fn at_most_one_exclusive_write_succeeds_in_many_more_schedules() {
        super::check_exclusive_writes(2_000);
    }

    #[test]
    #[ignore = "takes minutes"]
    fn nodes_converge_in_many_more_schedules() {
        super::check_schedules(2_000);
    }
}

fn check_schedules(default_schedules: u64) {
    let first = setting("CLUSTER_SEED").unwrap_or(0);
    let schedules = setting("CLUSTER_SCHEDULES").unwrap_or(default_schedules);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let failures: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads)
            .map(|thread| (first..first + schedules).skip(thread).step_by(threads))
            .map(|seeds| scope.spawn(move || simulate(seeds)))
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("a thread of the test"))
            .collect()
    });
    assert!(
        failures.is_empty(),
        "{} schedules failed:\n{}",
        failures.len(),
        failures
            .iter()
            .take(20)
            .cloned()
            .collect::<Vec<_>>()
            .join("\n")
    );
}

fn winners(seed: u64, acks: Acks) -> Vec<usize> {
    Simulation::new(seed, SimulationOptions::any(seed)).winners_under_faults(acks)
}

fn check_exclusive_writes(default_schedules: u64) {
    let first = setting("CLUSTER_SEED").unwrap_or(0);
    let schedules = setting("CLUSTER_SCHEDULES").unwrap_or(default_schedules);

    let mut successes = 0;
    for seed in first..first + schedules {
        let winners = winners(seed, Acks::Exclusive);
        assert!(winners.iter().all(|count| *count <= 1), "seed {seed}");
        successes += winners.iter().sum::<usize>();
    }
    assert!(successes > 0);
}

#[test]
fn at_most_one_exclusive_write_succeeds_whatever_fails() {
    check_exclusive_writes(30);

    // These schedules must be hard enough to give a value to two ordinary writes.
    let has_several = |seed| winners(seed, Acks::Majority).iter().any(|count| *count > 1);
    assert!((0..30).any(has_several));
}

#[test]
fn one_exclusive_write_succeeds_in_the_majority_and_none_without_one() {
    for seed in 0..5 {
        for (nodes, minority, expected) in [(1, 0, 1), (3, 0, 1), (3, 1, 1), (5, 2, 1), (4, 2, 0)] {
            let options = SimulationOptions {
                nodes,
                ..SimulationOptions::quiet()
            };
            let winners = Simulation::new(seed, options).winners_beside(minority);
            assert_eq!(
                winners.len(),
                expected,
                "seed {seed}, {minority} of {nodes}"
            );
            assert!(winners.iter().all(|node| *node >= minority));
        }
    }
}

#[test]
fn only_one_of_several_concurrent_creations_succeeds() {
    for seed in 0..40 {
        let mut world = Simulation::new(seed, SimulationOptions::quiet());
        world.settle();
        let created = world.create_everywhere("the one name");
        assert_eq!(created, 1, "seed {seed}");
    }
}

#[test]
fn a_confirmed_write_is_in_effect_everywhere_if_there_are_no_faults() {
    for seed in 0..20 {
        let mut world = Simulation::new(seed, SimulationOptions::quiet());
        world.settle();
        world.write_to_all();
    }
}

#[test]
fn a_new_node_is_ready_when_it_is_synchronized() {
    for seed in 0..3 {
        let mut world = Simulation::new(seed, SimulationOptions::quiet());
        world.settle();
        world.fresh_node();
    }
}

#[test]
fn a_node_that_was_offline_longer_than_tombstones_restores_no_deleted_records() {
    for seed in 0..20 {
        let mut world = Simulation::new(
            seed,
            SimulationOptions {
                tombstone_max: 60_000,
                tombstone_life: 20_000,
                ..SimulationOptions::quiet()
            },
        );
        world.settle();
        world.away_for_too_long();
    }
}

#[test]
fn a_record_that_crashes_the_node_twice_is_quarantined() {
    let mut world = Simulation::new(1, SimulationOptions::quiet());
    world.settle();
    world.poison();
}

#[test]
fn the_previous_version_replaces_an_edit_that_crashes_the_node() {
    let mut world = Simulation::new(1, SimulationOptions::quiet());
    world.settle();
    world.poisoned_edit();
}

#[test]
fn a_node_with_a_wrong_clock_rejects_writes() {
    let mut world = Simulation::new(1, SimulationOptions::quiet());
    world.settle();
    world.wrong_clock();
}

#[test]
fn a_barrier_returns_the_nodes_that_are_behind() {
    let mut world = Simulation::new(1, SimulationOptions::quiet());
    world.settle();
    world.barrier();
}

#[test]
fn tombstones_are_purged_after_a_member_was_removed() {
    let mut world = Simulation::new(
        1,
        SimulationOptions {
            tombstone_life: 20_000,
            ..SimulationOptions::quiet()
        },
    );
    world.settle();
    world.forget();
}

/// With `--nocapture`, this prints the costs. Times are simulated.
#[test]
#[expect(clippy::print_stderr, reason = "the figures help to compare designs")]
fn a_write_costs_four_messages_per_peer_in_clusters_of_any_size() {
    for nodes in [3, 10, 50] {
        let mut world = Simulation::with_nodes(nodes);
        let rest = world.cost_at_rest();
        let write = world.cost_of_write();
        let missed = world.cost_of_missed_write();
        for (what, cost) in [
            ("at rest", rest),
            ("write", write),
            ("missed write", missed),
        ] {
            let Cost {
                messages,
                bytes,
                millis,
            } = cost;
            eprintln!("{nodes} nodes, {what}: {messages} messages, {bytes} bytes, {millis} ms");
        }
        let peers = nodes - 1;
        assert_eq!(rest.messages, 0);
        // a claim, a push, and their responses
        assert_eq!(write.messages, 4 * peers);
        // a push names the last write of each node
        assert!(write.bytes <= peers * (800 + 26 * nodes));
        // only the node that has missed the write starts a session
        assert!(missed.messages <= write.messages + 4);
    }
}
