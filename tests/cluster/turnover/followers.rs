//! Followers that come and go in the same rounds as the members. The balancer sends them changes
//! and requests like any other node, so all rules of the trial apply to them.

use nix::sys::signal::Signal;

use super::fleet::Fleet;
use super::machine::{Endpoints, Machine, Role};
use super::network::SERVICE;
use super::report::{note, until};
use super::script::Script;
use crate::guarantees::topology::Topology;

pub const FOLLOWER_SECRET: &str = "another secret that only admits followers";
/// The settings for the certificate that a control plane shares with its data planes.
pub const HYBRID_CERTIFICATE: [(&str, &str); 2] = [
    ("cluster_cert", "/run/cluster.crt"),
    ("cluster_cert_key", "/run/cluster.key"),
];

/// What happens to the oldest follower in a round. The rounds take these in turn.
const FATES: [FollowerFate; 4] = [
    FollowerFate::Stop,
    FollowerFate::Crash,
    FollowerFate::Vanish,
    FollowerFate::Freeze,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerFate {
    /// The follower stops normally, and a new one replaces it.
    Stop,
    /// It is killed, and starts again with its disk.
    Crash,
    /// It is killed, and a new one replaces it.
    Vanish,
    /// It is paused for the whole round, and misses its changes.
    Freeze,
}

impl FollowerFate {
    pub fn of_round(round: usize) -> Self {
        FATES[round % FATES.len()]
    }
}

impl Fleet {
    /// Starts a follower on a new machine, which the name of the members doesn't lead to.
    pub fn add_follower(&mut self) {
        self.created += 1;
        let address = self.network.attach_unlisted();
        let role = match self.topology {
            Topology::Hybrid => Role::DataPlane,
            _ => Role::Follower,
        };
        let name = format!("follower-{}", self.created);
        self.start_follower(Machine::new(name, role, address));
    }

    /// Starts the node of a follower's machine, which is then the last one.
    pub fn start_follower(&mut self, mut follower: Machine) {
        note(format!("{} starts at {}", follower.name, follower.address));
        let members = format!("{SERVICE}:8005");
        let mut settings: Vec<(&str, &str)> = Vec::new();
        if follower.role == Role::DataPlane {
            settings.extend([("role", "data_plane"), ("database", "off")]);
            settings.push(("cluster_control_plane", &members));
            settings.extend(HYBRID_CERTIFICATE);
        } else {
            settings.push(("cluster_follow", &members));
            settings.push(("cluster_follower_secret", FOLLOWER_SECRET));
        }

        self.starts += 1;
        follower.endpoints = Endpoints::of(follower.address, self.starts);
        follower.start(&settings);
        self.followers.push(follower);
    }

    /// Waits until all members count this many followers as current.
    pub fn until_followed(&self, followers: usize) {
        for member in self.machines.iter().filter(|_| self.has_followers()) {
            let what = format!("{} knows {followers} current followers", member.name);
            until(&what, || {
                member.endpoints.read("/cluster/status")["followers"]["current"] == followers
            });
        }
    }

    /// Lets the oldest follower meet its fate. It, or its replacement, is then the last one.
    pub fn disturb_follower(&mut self, fate: FollowerFate) {
        let mut follower = self.followers.remove(0);
        note(format!("{}: {fate:?}", follower.name));

        match fate {
            FollowerFate::Freeze => {
                follower.signal(Signal::SIGSTOP);
                return self.followers.push(follower);
            }
            FollowerFate::Crash => {
                follower.kill();
                return self.start_follower(follower);
            }
            FollowerFate::Vanish => follower.kill(),
            FollowerFate::Stop => {
                follower.signal(Signal::SIGTERM);
                follower.until_stopped();
            }
        }

        self.network.detach(follower.address);
        std::fs::remove_dir_all(follower.disk()).expect("the disk exists");
        self.add_follower();
    }

    /// Checks the last follower as soon as it is ready. Only one with a disk from an earlier start
    /// has a reason of its own to be behind.
    pub fn check_last_follower(&self, fate: FollowerFate, script: &Script, may_be_behind: bool) {
        let follower = self.followers.last().expect("the trial has followers");
        if fate == FollowerFate::Freeze {
            follower.signal(Signal::SIGCONT);
        }

        let what = format!("{} is ready (rule 2)", follower.name);
        until(&what, || follower.is_ready());
        script.check_new_node(follower, may_be_behind || fate == FollowerFate::Crash);
    }
}
