//! Nodes that come and go. After each event, the [rules](super::rules) are checked.

use cluster::contact::{SeedFailure, Vacancy};
use rand::seq::SliceRandom;

use super::*;

/// How many nodes run between two events.
pub const SIZE: usize = 4;
/// `cluster_forget_after`, in milliseconds.
pub const FORGET_AFTER: u64 = 40_000;

/// How the nodes of an autoscaling group are set up, and what their network does.
#[derive(Clone, Copy, Debug)]
pub struct Deployment {
    pub ephemeral: bool,
    /// Without this, the seeds of a node are those that exist when it starts.
    pub seeds_complete: bool,
    /// Whether connections to nodes that are gone or cut off are refused, instead of timing out.
    pub refuses_connections: bool,
}

#[derive(Clone, Copy, Debug)]
enum ScalingEvent {
    ReplaceStopped,
    ReplaceKilled,
    RestartAfterKills(usize),
    JoinWhileAllHang,
    LongPartition,
}

impl Simulation {
    /// Causes each kind of event in a random order, until there have been this many nodes. Eight
    /// consecutive seeds cover all deployments.
    pub fn autoscale(seed: u64, nodes: usize) -> Result<(), String> {
        let deployment = Deployment {
            ephemeral: seed & 1 == 0,
            seeds_complete: seed & 2 == 0,
            refuses_connections: seed & 4 == 0,
        };
        let options = SimulationOptions {
            nodes: SIZE,
            deployment: Some(deployment),
            tombstone_life: 20_000,
            tombstone_max: 200_000,
            ..SimulationOptions::quiet()
        };
        let mut world = Self::new(seed, options);
        world.settle();
        world.set_key(0, "first", true)?;

        while world.nodes.len() < nodes {
            let mut events = [ScalingEvent::ReplaceStopped, ScalingEvent::ReplaceKilled].repeat(4);
            events.extend([
                ScalingEvent::RestartAfterKills(1),
                ScalingEvent::RestartAfterKills(SIZE - 1),
                ScalingEvent::JoinWhileAllHang,
                ScalingEvent::LongPartition,
            ]);
            events.shuffle(&mut world.rng);

            for event in events {
                let checked = world.cause(event).and_then(|()| world.check_rules());
                checked.map_err(|error| format!("{deployment:?}, {event:?}: {error}"))?;
            }
        }
        world.check_that_nothing_remains()
    }

    /// The nodes whose machines exist.
    pub(super) fn existing(&self) -> Vec<usize> {
        let numbers = 0..self.nodes.len();
        numbers
            .filter(|node| !self.nodes[*node].is_terminated)
            .collect()
    }

    fn cause(&mut self, event: ScalingEvent) -> Result<(), String> {
        let mut nodes = self.existing();
        nodes.shuffle(&mut self.rng);

        match event {
            ScalingEvent::ReplaceStopped => {
                self.stop(&nodes[..1]);
                self.terminate(&nodes[..1]);
            }
            ScalingEvent::ReplaceKilled => self.terminate(&nodes[..1]),
            ScalingEvent::RestartAfterKills(count) => {
                let (killed, survivors) = nodes.split_at(count);
                self.terminate(killed);
                self.run_until(self.now + DEAD_AFTER + GOSSIP);
                self.stop(survivors);
                survivors.iter().for_each(|node| self.boot(*node));
                self.check_that_all_become_ready()?;
            }
            ScalingEvent::JoinWhileAllHang => self.join_while_all_hang(&nodes)?,
            ScalingEvent::LongPartition => self.partition_for_long(&nodes)?,
        }

        while self.existing().len() < SIZE {
            self.add_node();
        }
        Ok(())
    }

    /// Stops these nodes normally, at the same time.
    fn stop(&mut self, nodes: &[usize]) {
        if self
            .options
            .deployment
            .is_some_and(|deployment| deployment.ephemeral)
        {
            for &node in nodes {
                self.give(node, Event::Leave { ticket: 0 });
            }
            self.run_until(self.now + TICK);
        }

        for &node in nodes {
            self.give(node, Event::Stop);
            for peer in self.existing() {
                self.give(peer, Event::Stopping(node_id(node)));
            }
        }
        self.run_until(self.now + TICK);
        for &node in nodes {
            self.nodes[node].engine = None;
        }
    }

    fn terminate(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.nodes[node].engine = None;
            self.nodes[node].is_terminated = true;
        }
    }

    fn separate(&mut self, one_side: &[usize], other_side: &[usize]) {
        for &one in one_side {
            for &other in other_side {
                self.cut.extend([(one, other), (other, one)]);
            }
        }
    }

    /// Adds two nodes that only reach each other. The second has the first as its only seed.
    fn join_while_all_hang(&mut self, old: &[usize]) -> Result<(), String> {
        let new = [self.nodes.len(), self.nodes.len() + 1];
        self.separate(old, &new);
        self.add_node();
        self.add_node();
        self.nodes[new[1]].seeds = vec![new[0]];

        self.run_until(self.now + 35_000);
        if let Some(node) = new.iter().find(|node| self.engine(**node).is_ready()) {
            return Err(format!("rule 2: node {node} has founded an empty cluster"));
        }

        self.cut.clear();
        self.check_that_all_become_ready()?;
        self.stop(&new);
        self.terminate(&new);
        Ok(())
    }

    /// Lets each side issue and revoke a key, and keeps the sides apart for longer than it takes to
    /// remove a member and to forget a deletion.
    fn partition_for_long(&mut self, nodes: &[usize]) -> Result<(), String> {
        let (one_side, other_side) = nodes.split_at(self.rng.random_range(1..=2));
        let writers = [one_side[0], other_side[0]];
        let keys = writers.map(|node| format!("of {node} at {}", self.now));
        for key in &keys {
            self.set_key(writers[0], key, true)?;
        }

        self.separate(one_side, other_side);
        self.run_until(self.now + DEAD_AFTER + GOSSIP);
        for (node, key) in writers.into_iter().zip(keys) {
            self.set_key(node, &format!("after the key {key}"), true)?;
            self.set_key(node, &key, false)?;
        }

        self.run_until(self.now + FORGET_AFTER + 2 * self.options.tombstone_life);
        self.cut.clear();
        Ok(())
    }

    /// Tells a node what its mesh would find at its seeds, and at the addresses of its members.
    pub(super) fn survey(&mut self, node: usize, deployment: Deployment) {
        let responds =
            |peer: usize| self.nodes[peer].engine.is_some() && !self.cut.contains(&(node, peer));
        let seeds = match deployment.seeds_complete {
            true => self.existing(),
            false => self.nodes[node].seeds.clone(),
        };
        let failure = match deployment.refuses_connections {
            true => SeedFailure::PortClosed,
            false => SeedFailure::Silent,
        };

        let (found, failed): (Vec<_>, Vec<_>) = seeds.into_iter().partition(|seed| responds(*seed));
        let addresses = failed
            .into_iter()
            .map(|seed| ([127, 0, 0, 1], seed as u16).into());
        let survey = SeedSurvey {
            found: found.into_iter().map(node_id).collect(),
            failed: addresses.map(|address| (address, failure)).collect(),
            all_resolved: true,
            ..SeedSurvey::default()
        };

        let mut closed = self.engine(node).members();
        closed.retain(|member| deployment.refuses_connections && !responds(self.number(*member)));
        let vacancies = closed
            .into_iter()
            .map(|member| (member, Vacancy::PortClosed));

        self.give(node, Event::Seeds(survey));
        self.give(node, Event::Vacancies(vacancies.collect()));
    }
}
