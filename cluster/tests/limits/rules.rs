//! Seeded histories of a cluster, in which two rules are checked all the time:
//!
//! - What a client has used stays used until its window ends, whatever other clients or nodes do.
//!   While a node is missing, only the unused rest is divided.
//! - A full table is reported, and harms only the plugin that has filled it.

use std::ops::Range;

use cluster::id::NodeId;
use rand::RngExt;
use troop_ratelimit::TakeRequest;

use crate::world::World;

const LIMIT: u64 = 12;
const MAX_COUNTERS: usize = 200;
/// Both plugins have the same limit and the same window.
const QUIET_PLUGIN: u32 = 1;
const FLOODED_PLUGIN: u32 = 2;

struct History {
    world: World,
    /// The clients of the quiet plugin, and how many of their requests were allowed.
    clients: Vec<(TakeRequest, u64)>,
    /// The seed and the events so far, for the message of a failure.
    story: String,
}

impl History {
    fn add_client(&mut self) -> usize {
        let client = self.world.client(QUIET_PLUGIN, &[LIMIT]);
        self.clients.push((client, 0));
        self.clients.len() - 1
    }

    /// Returns how many of these requests are allowed, which never takes a client over its limit.
    fn serve(&mut self, number: usize, requests: u64) -> u64 {
        let (client, used) = &mut self.clients[number];
        let allowed = self.world.serve(client, requests);
        *used += allowed;
        assert!(*used <= LIMIT, "client {number} got {used}: {}", self.story);
        allowed
    }

    fn some_requests(&mut self) {
        for _ in 0..4 {
            let number = self.world.rng.random_range(0..self.clients.len());
            self.serve(number, 1);
        }
    }

    /// Uses a part of a new client's limit, lets `fail` take one node away, and checks the rest.
    fn lose_node(&mut self, fail: impl FnOnce(&mut World, NodeId)) -> NodeId {
        let (client, used) = (self.add_client(), self.world.rng.random_range(0..=LIMIT));
        assert_eq!(self.serve(client, used), used, "{}", self.story);

        let node = self.world.any_node();
        fail(&mut self.world, node);
        self.world.announce();
        self.some_requests_of_others(client);
        self.world.wait(100);

        let members = self.world.members.len() as u64;
        let share = ((LIMIT - used) * (members - 1)).div_ceil(members);
        assert_eq!(self.serve(client, LIMIT), share, "{}", self.story);
        node
    }

    fn some_requests_of_others(&mut self, newest: usize) {
        let number = self.world.rng.random_range(0..newest);
        self.serve(number, 2);
    }

    fn replace_two_nodes(&mut self) {
        let leaving = &self.world.ids()[..2];
        self.world.join();
        self.some_requests();
        self.world.join();
        self.world.stop(leaving);
        leaving.iter().for_each(|node| self.world.remove(*node));
    }

    fn crash(&mut self) {
        let node = self.lose_node(World::crash);
        self.world.remove(node);
        self.world.join();
    }

    fn pause(&mut self) {
        let node = self.lose_node(|world, node| world.pause(node, true));
        self.world.wait(2_000);
        self.world.pause(node, false);
        self.world.announce();
    }

    fn restore_snapshot(&mut self) {
        let node = self.world.any_node();
        let snapshot = self.world.save(node);
        self.some_requests();
        self.world.crash(node);
        self.world.wait(50);
        self.world.start(node, snapshot);
    }

    fn restart_all(&mut self) {
        for (node, disk) in self.world.stop(&self.world.ids()) {
            self.world.start(node, disk);
        }
        self.world.wait(50);
    }

    fn cut_link(&mut self) {
        let (nodes, client) = (self.world.ids(), self.add_client());
        self.world.cut(nodes[0], nodes[1]);
        assert_eq!(self.serve(client, 2 * LIMIT), LIMIT, "{}", self.story);
        self.world.mend();
    }

    /// The node returns the client's batch when that has been idle for a while.
    fn be_fast(&mut self) {
        let number = self.world.rng.random_range(0..self.clients.len());
        let (node, (client, used)) = (self.world.any_node(), &mut self.clients[number]);
        self.world.speed_up(node, client);
        *used += u64::from(self.world.request(node, client));
        assert!(*used <= LIMIT, "client {number} got {used}: {}", self.story);
        self.world.wait(3_000);
    }

    /// Each client of the flood counts more than some of the quiet ones.
    fn flood(&mut self) {
        for _ in 0..3 * MAX_COUNTERS {
            let client = self.world.client(FLOODED_PLUGIN, &[LIMIT]);
            let node = self.world.any_node();
            self.world.ask(node, &client);
            self.world.ask(node, &client);
        }
        // A copy may wait for two ticks of a node at rest, and then has to travel.
        self.world.wait(1_100);

        for counters in self.world.nodes.values().map(|node| &node.counters) {
            let most = MAX_COUNTERS + self.clients.len();
            assert!(counters.counters() <= most, "{}", self.story);
            assert!(counters.events().overflow > 0, "{}", self.story);
        }
    }
}

const EVENTS: [(&str, fn(&mut History)); 8] = [
    ("replace", History::replace_two_nodes),
    ("crash", History::crash),
    ("pause", History::pause),
    ("snapshot", History::restore_snapshot),
    ("restart", History::restart_all),
    ("cut", History::cut_link),
    ("fast", History::be_fast),
    ("flood", History::flood),
];

fn check_histories(seeds: Range<u64>) {
    for seed in seeds {
        let mut world = World::new(seed);
        world.max_counters = MAX_COUNTERS;
        let mut history = History {
            world: world.with_nodes(3 + seed as usize % 2),
            clients: Vec::new(),
            story: format!("seed {seed}"),
        };

        for _ in 0..20 {
            history.add_client();
            history.some_requests();

            let (name, event) = EVENTS[history.world.rng.random_range(0..EVENTS.len())];
            history.story += &format!(", {name}");
            event(&mut history);
            history.some_requests();
            history.world.wait(300);
        }

        // Nothing was counted twice either.
        history.world.wait(1_100);
        for number in 0..history.clients.len() {
            history.serve(number, LIMIT + 1);
            let used = history.clients[number].1;
            assert_eq!(used, LIMIT, "client {number}: {}", history.story);
        }
    }
}

#[test]
fn used_quota_stays_used_and_a_full_table_only_harms_its_plugin() {
    check_histories(0..12);
}

mod long {
    #[test]
    #[ignore = "takes minutes"]
    fn the_rules_of_limits_hold_in_many_histories() {
        super::check_histories(12..300);
    }
}
