//! What happens to the nodes. The events of a round overlap with each other, with the script and
//! with the clients. A round ends when all nodes are ready and have the confirmed changes.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rand::RngExt;
use rand::seq::SliceRandom;

use super::Trial;
use super::balancer::Balancer;
use super::fleet::Fleet;
use super::followers::FollowerFate;
use super::report::{note, step, until, violation};
use super::script::Script;
use crate::guarantees::topology::Topology;

/// A node with data serves it if no peer has responded by then, as the manual says.
pub const RESTART_PATIENCE: Duration = Duration::from_secs(3);
/// This is longer than a change waits for a node, and too short for the node to count as missing.
const STALL: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The node stops normally, and its machine is removed.
    Stop,
    Restart,
    /// The node is killed, and starts again with its disk.
    Crash,
    /// The node is killed, and its disk is lost.
    Vanish,
    /// The node is killed, and starts again with a snapshot of its disk.
    Restore,
    /// The node is paused for a moment.
    Stall,
    /// The node is paused until the others have gone on without it.
    Freeze,
}

/// The fate of each round's first victim is drawn from these, until all have been used. Two nodes
/// have each count of a limit, so the other victims of the round stop normally.
const FATES: [Fate; 7] = [
    Fate::Stop,
    Fate::Restart,
    Fate::Crash,
    Fate::Vanish,
    Fate::Restore,
    Fate::Stall,
    Fate::Freeze,
];

#[derive(Debug)]
struct Round {
    victims: Vec<(String, Fate)>,
    joins: usize,
    /// What happens to the oldest follower, if the trial has followers.
    follower: Option<FollowerFate>,
    /// How long after the first requests the victims meet their fates.
    delay: Duration,
}

impl Round {
    fn victim(&self, wanted: Fate) -> Option<&str> {
        let found = self.victims.iter().find(|(_, fate)| *fate == wanted);
        found.map(|(name, _)| name.as_str())
    }

    /// Causes the events, and waits until all nodes are ready. `script` is as the round found it.
    fn play(&self, fleet: &mut Fleet, script: &Script) {
        std::thread::sleep(self.delay);
        let began = Instant::now();
        for (name, fate) in &self.victims {
            let machine = fleet.machine(name);
            match fate {
                Fate::Stop | Fate::Restart => machine.signal(Signal::SIGTERM),
                Fate::Stall | Fate::Freeze => machine.signal(Signal::SIGSTOP),
                Fate::Crash => machine.kill(),
                Fate::Vanish => fleet.remove(name, true),
                Fate::Restore => {
                    machine.kill();
                    let snapshot = machine.snapshot.as_ref().expect("it was chosen for that");
                    std::fs::write(machine.store(), snapshot).expect("the store");
                }
            }
        }
        fleet.add(self.joins);
        let mut has_old_data = fleet.start_nodes();
        if let Some(fate) = self.follower {
            fleet.disturb_follower(fate);
        }

        if let Some(name) = self.victim(Fate::Stall) {
            std::thread::sleep(STALL.saturating_sub(began.elapsed()));
            fleet.machine(name).signal(Signal::SIGCONT);
        }
        for (name, fate) in &self.victims {
            if matches!(fate, Fate::Stop | Fate::Restart) {
                fleet.machine(name).until_stopped();
            }
            if *fate == Fate::Stop {
                fleet.remove(name, false);
            }
        }
        while fleet.lacks_stateful_pod() {
            fleet.add(1);
        }
        has_old_data |= fleet.start_nodes();

        let frozen = self.victim(Fate::Freeze);
        let mut waiting = Vec::from_iter(&fleet.machines);
        waiting.retain(|machine| Some(&*machine.name) != frozen);
        until("all running nodes are ready (rule 2)", || {
            for machine in waiting.extract_if(.., |machine| machine.is_ready()) {
                let may_be_behind = has_old_data && began.elapsed() >= RESTART_PATIENCE;
                script.check_new_node(machine, may_be_behind);
            }
            waiting.is_empty()
        });
        if let Some(fate) = self.follower {
            let may_be_behind = has_old_data && began.elapsed() >= RESTART_PATIENCE;
            fleet.check_last_follower(fate, script, may_be_behind);
        }

        if let Some(name) = frozen {
            fleet.until_connected(frozen);
            fleet.machine(name).signal(Signal::SIGCONT);
        }
    }
}

impl Trial {
    /// Chooses victims among all nodes but two, and enough new ones to end with the trial's size.
    fn plan_round(&mut self) -> Round {
        let follower = (self.fleet.has_followers()).then(|| FollowerFate::of_round(self.rounds));
        if self.fleet.topology == Topology::Hybrid {
            // Only the data planes scale.
            return Round {
                victims: Vec::new(),
                joins: 0,
                follower,
                delay: Duration::ZERO,
            };
        }

        if self.fates.is_empty() {
            // Waiting for a frozen node takes seconds, so after the first time it is rarer.
            let may_freeze = self.rounds == 0 || self.rng.random_ratio(1, 4);
            self.fates = FATES.to_vec();
            self.fates
                .retain(|fate| *fate != Fate::Freeze || may_freeze);
            self.fates.shuffle(&mut self.rng);
        }
        let first_fate = self.fates.pop().expect("they were just refilled");

        let mut names = self.fleet.names();
        names.shuffle(&mut self.rng);
        if first_fate == Fate::Restore {
            names.sort_by_key(|name| self.fleet.machine(name).snapshot.is_none());

            // All snapshots can have been lost together with their disks.
            let victim = self.fleet.machine(&names[0]);
            if victim.snapshot.is_none() {
                victim.take_snapshot();
            }
        }

        // A node that stays has a snapshot, so that the next round can restore one.
        let spared = names.split_off(names.len() - 2);
        let keeper = self.fleet.machine(&spared[0]);
        if keeper.snapshot.is_none() {
            keeper.take_snapshot();
        }

        let mut victims = Vec::new();
        for name in names {
            let fate = match victims.is_empty() {
                true => first_fate,
                false if self.rng.random_ratio(1, 8) => Fate::Restart,
                false => Fate::Stop,
            };
            victims.push((name, fate));
        }

        let leaving = victims.iter().filter(|(name, fate)| {
            *fate == Fate::Vanish || (*fate == Fate::Stop && !self.fleet.is_stateful_pod(name))
        });
        let staying = self.fleet.machines.len() - leaving.count();
        Round {
            joins: self
                .rng
                .random_range(self.size.clone())
                .saturating_sub(staying),
            delay: Duration::from_millis(self.rng.random_range(0..40)),
            follower,
            victims,
        }
    }

    /// Whether each fate has occurred.
    pub fn has_seen_all_fates(&self) -> bool {
        self.rounds >= FATES.len()
    }

    pub fn play_round(&mut self) {
        let round = self.plan_round();
        self.rounds += 1;
        step(format!("round {}: {round:?}", self.rounds));

        let victims = Vec::from_iter(round.victims.iter().map(|(name, _)| name.as_str()));
        let frozen = round.victim(Fate::Freeze);
        let frozen_follower = (round.follower == Some(FollowerFate::Freeze))
            .then(|| self.fleet.followers[0].name.as_str());
        let [mut admins, proxies] = [(); 2].map(|()| {
            let all = Balancer::of(&self.fleet, &victims);
            all.without(frozen).without(frozen_follower)
        });

        // The frozen member could get a change from a follower, and apply it after its retry.
        if frozen.is_some() {
            admins = admins.without_followers();
        }

        // Nodes that share a database don't count exactly.
        let counts_exactly = self.fleet.database.is_none();
        let before = self.script;
        std::thread::scope(|threads| {
            threads.spawn(|| self.script.take_step(&admins));
            if counts_exactly {
                threads.spawn(|| self.quotas.take_step(&proxies));
            }
            round.play(&mut self.fleet, &before);
        });

        self.until_settled();
        self.script.check_edits(&self.fleet.machines);
    }

    /// Kills a node and restarts all others at once, as a package update after a failure does.
    pub fn restart_all(&mut self) {
        let lost = self.fleet.names().pop().expect("a node");
        note(format!("{lost} vanishes, and all others restart"));
        self.fleet.remove(&lost, true);
        self.fleet.until_connected(None);

        for machine in &self.fleet.machines {
            machine.signal(Signal::SIGTERM);
        }
        for machine in &mut self.fleet.machines {
            machine.until_stopped();
        }

        // Followers go on serving without any member.
        for follower in &self.fleet.followers {
            self.script.check_new_node(follower, false);
        }

        self.fleet.add(1);
        self.fleet.start_nodes();
        self.until_settled();
        self.fleet.machines[0].take_snapshot();
    }

    /// Adds two empty nodes while all others hang, as an autoscaler does under overload.
    pub fn scale_up_while_all_hang(&mut self) {
        note("all nodes hang");
        let old = self.fleet.machines.len();
        for machine in &self.fleet.machines {
            machine.signal(Signal::SIGSTOP);
        }

        self.fleet.add(2);
        self.fleet.start_nodes();
        for machine in &self.fleet.machines[old..] {
            until("a new node says what it waits for", || {
                let response = machine.endpoints.status.try_get("/status/ready");
                let response = response.map(|response| (response.status, response.text()));
                let (status, reason) = response.unwrap_or_default();
                if status == 200 {
                    violation(format!(
                        "rule 2: {} has founded an empty cluster",
                        machine.name
                    ));
                }
                status == 200 || reason.contains("cluster_seeds")
            });
        }

        for machine in &self.fleet.machines[..old] {
            machine.signal(Signal::SIGCONT);
        }
        self.until_settled();
    }

    /// Stops nodes one at a time until three remain.
    pub fn scale_down(&mut self) {
        let mut names = self.fleet.names();
        names.sort_by_key(|name| !self.fleet.is_stateful_pod(name));

        for name in names.iter().skip(3) {
            note(format!("{name} stops"));
            self.fleet.machine(name).signal(Signal::SIGTERM);
            self.fleet.machine(name).until_stopped();
            self.fleet.remove(name, false);
        }
        self.until_settled();
    }
}
