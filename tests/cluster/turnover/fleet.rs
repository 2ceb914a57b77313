//! Creates and removes machines as Kubernetes, Compose or an autoscaling group would.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::PostgresServer;

use super::followers::{FOLLOWER_SECRET, HYBRID_CERTIFICATE};
use super::machine::{Endpoints, Machine, Role, TOKEN};
use super::network::{DATABASE, Network, SERVICE, STATEFUL_PODS};
use super::quotas::MAX_COUNTERS;
use super::report::{self, note, until};
use crate::guarantees::topology::Topology;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deployment {
    /// Three pods have volumes, and further ones are ephemeral. The seeds are complete.
    Chart,
    /// A container takes the first data directory that is free. The seeds are complete.
    Compose,
    /// All instances are ephemeral. The seeds of a node are those that exist when it starts.
    Aws,
}

pub struct Fleet {
    deployment: Deployment,
    pub topology: Topology,
    pub database: Option<PostgresServer>,
    pub network: Network,
    /// The machines of the members.
    pub machines: Vec<Machine>,
    /// The machines of the followers, the oldest first.
    pub followers: Vec<Machine>,
    /// How many machines have been created, and how many processes started.
    pub created: usize,
    pub starts: usize,
}

impl Fleet {
    pub fn new(deployment: Deployment, topology: Topology) -> Self {
        std::fs::create_dir(report::LOGS).expect("a writable folder");
        if topology == Topology::Hybrid {
            let [certificate, key] = HYBRID_CERTIFICATE.map(|(_, path)| path);
            assert!(support::troop(&["hybrid", "gen_cert", certificate, key], &[]).success);
        }

        let has_database = matches!(
            topology,
            Topology::Postgres | Topology::PostgresWithFollowers
        );
        let database = has_database.then(|| {
            let mut server = PostgresServer::start();
            server.accept_remote_clients();
            server.restart();
            server.bootstrap();
            server
        });

        Self {
            deployment,
            topology,
            database,
            network: Network::create(),
            machines: Vec::new(),
            followers: Vec::new(),
            created: 0,
            starts: 0,
        }
    }

    /// Whether the members form a cluster, instead of sharing a database or being alone.
    pub fn is_cluster(&self) -> bool {
        matches!(
            self.topology,
            Topology::Members | Topology::MembersWithFollowers
        )
    }

    pub fn has_followers(&self) -> bool {
        !matches!(self.topology, Topology::Members | Topology::Postgres)
    }

    /// The members, and then the followers.
    pub fn all(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().chain(&self.followers)
    }

    /// The nodes that serve requests.
    pub fn proxies(&self) -> impl Iterator<Item = &Machine> {
        self.all().filter(|machine| machine.role.proxies())
    }

    fn position(&self, name: &str) -> Option<usize> {
        let mut machines = self.machines.iter();
        machines.position(|machine| machine.name == name)
    }

    pub fn machine(&mut self, name: &str) -> &mut Machine {
        let mut all = self.machines.iter_mut().chain(&mut self.followers);
        let machine = all.find(|machine| machine.name == name);
        machine.expect("the machine exists")
    }

    pub fn names(&self) -> Vec<String> {
        Vec::from_iter(self.machines.iter().map(|machine| machine.name.clone()))
    }

    /// Creates machines, whose nodes don't run yet.
    pub fn add(&mut self, count: usize) {
        for _ in 0..count {
            self.created += 1;
            let name = self.next_name();
            let address = self.network.attach(&name);
            let role = match self.topology {
                Topology::Hybrid => Role::ControlPlane,
                _ => Role::Member,
            };
            self.machines.push(Machine::new(name, role, address));
        }
    }

    fn next_name(&self) -> String {
        let reusable = match self.deployment {
            Deployment::Chart => STATEFUL_PODS.map(str::to_owned).to_vec(),
            Deployment::Compose => (1..=64).map(|number| format!("node-{number}")).collect(),
            Deployment::Aws => Vec::new(),
        };

        let mut reusable = reusable.into_iter();
        let free = reusable.find(|name| self.position(name).is_none());
        free.unwrap_or_else(|| format!("ephemeral-{}", self.created))
    }

    /// Whether the chart lacks a pod that Kubernetes would create again.
    pub fn lacks_stateful_pod(&self) -> bool {
        let mut pods = STATEFUL_PODS.iter();
        self.deployment == Deployment::Chart && pods.any(|pod| self.position(pod).is_none())
    }

    pub fn is_stateful_pod(&self, name: &str) -> bool {
        self.deployment == Deployment::Chart && STATEFUL_PODS.contains(&name)
    }

    fn is_ephemeral(&self, name: &str) -> bool {
        self.deployment != Deployment::Compose && !self.is_stateful_pod(name)
    }

    /// Removes a machine, and kills its node if that still runs. A volume stays unless it is lost.
    pub fn remove(&mut self, name: &str, loses_volume: bool) {
        let position = self.position(name).expect("the machine exists");
        let mut machine = self.machines.remove(position);
        machine.kill();

        self.network.detach(machine.address);
        if loses_volume || self.is_ephemeral(name) {
            std::fs::remove_dir_all(machine.disk()).expect("the disk exists");
        }
    }

    fn settings(&self, name: &str) -> Vec<(&'static str, String)> {
        let mut settings = if let Some(database) = &self.database {
            let mut settings = database.settings();
            settings.retain(|(name, _)| *name != "pg_timeout");
            settings.push(("pg_host", DATABASE.to_string()));
            settings
        } else if self.is_cluster() {
            self.cluster_settings(name)
        } else {
            let files = HYBRID_CERTIFICATE.map(|(name, path)| (name, path.to_owned()));
            [&files[..], &[("role", "control_plane".to_owned())]].concat()
        };

        if self.has_followers() && self.topology != Topology::Hybrid {
            settings.push(("cluster_follower_secret", FOLLOWER_SECRET.to_owned()));
        }
        settings.push(("password", TOKEN.to_owned()));
        settings
    }

    /// The settings of `deploy/helm`, `docker-compose.cluster.yml` or `deploy/aws`. All timeouts
    /// have their defaults, as they do there. The table of counters is smaller, so that it can be
    /// filled, and so is the history, as copying it would take most of a new node's time.
    fn cluster_settings(&self, name: &str) -> Vec<(&'static str, String)> {
        let with_port = |host: &str| format!("{host}:8005");
        let seeds: Vec<String> = match self.deployment {
            Deployment::Chart => {
                let hosts = [SERVICE].into_iter().chain(STATEFUL_PODS);
                hosts.map(with_port).collect()
            }
            Deployment::Compose => vec![with_port(SERVICE)],
            Deployment::Aws => self.machines.iter().map(Machine::cluster_address).collect(),
        };

        let switch = |is_on| if is_on { "on" } else { "off" }.to_owned();
        let has_complete_seeds = self.deployment != Deployment::Aws;
        vec![
            ("cluster", switch(true)),
            ("cluster_name", "trial/turnover".to_owned()),
            ("cluster_secret", crate::replicas::SECRET.to_owned()),
            ("cluster_max_counters", MAX_COUNTERS.to_string()),
            ("change_history_size", "32k".to_owned()),
            ("cluster_seeds", seeds.join(",")),
            ("cluster_seeds_complete", switch(has_complete_seeds)),
            ("cluster_ephemeral", switch(self.is_ephemeral(name))),
        ]
    }

    /// Starts the nodes that don't run. Returns whether any of them has data from an earlier start.
    pub fn start_nodes(&mut self) -> bool {
        let mut any_has_data = false;
        for position in 0..self.machines.len() {
            let settings = self.settings(&self.machines[position].name);
            let machine = &mut self.machines[position];
            if machine.process.is_some() {
                continue;
            }

            let has_data = machine.store().exists();
            any_has_data |= has_data;
            let disk = if has_data { "its" } else { "an empty" };
            note(format!(
                "{} starts at {} with {disk} disk",
                machine.name, machine.address
            ));

            self.starts += 1;
            machine.endpoints = Endpoints::of(machine.address, self.starts);
            machine.start(&crate::borrowed(&settings));
        }
        any_has_data
    }

    /// Waits until all nodes are ready, and see exactly each other. That leaves out a `paused` one.
    pub fn until_connected(&self, paused: Option<&str>) {
        let running = self.machines.iter();
        let running = Vec::from_iter(running.filter(|machine| Some(&*machine.name) != paused));
        let expected = BTreeSet::from_iter(running.iter().map(|machine| machine.cluster_address()));

        for machine in running {
            let what = format!("{} is ready and sees {expected:?} (rule 2)", machine.name);
            let sees_all = || {
                let alive = machine.nodes_with("alive");
                let seen = alive.iter().filter_map(|node| node["address"].as_str());
                BTreeSet::from_iter(seen.map(str::to_owned)) == expected
            };
            until(&what, || {
                machine.is_ready() && (!self.is_cluster() || sees_all())
            });
        }
    }

    /// Waits until exactly the running nodes are members, and have the same records.
    pub fn until_clean(&self) {
        if !self.is_cluster() {
            return self.until_connected(None);
        }

        for machine in &self.machines {
            let what = format!("{} only has running members (rule 1)", machine.name);
            until(&what, || {
                let members = machine.nodes_with("member");
                members.len() == self.machines.len() && crate::agree(&members)
            });
        }
    }

    /// How many bytes the running nodes have sent to other nodes.
    pub fn sent_bytes(&self) -> f64 {
        let machines = self.machines.iter();
        machines
            .map(|machine| machine.metric("troop_cluster_sent_bytes_total"))
            .sum()
    }

    /// Measures how many bytes a node sends to the others in a second, on average.
    pub fn idle_traffic(&self) -> f64 {
        let (before, started) = (self.sent_bytes(), Instant::now());

        // This is the period that is measured. It has one round of the queries for alerts.
        std::thread::sleep(Duration::from_secs(5));
        (self.sent_bytes() - before) / started.elapsed().as_secs_f64() / self.machines.len() as f64
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        report::print_recent_events();
        for machine in self
            .machines
            .iter()
            .filter(|machine| machine.process.is_some())
        {
            machine.signal(Signal::SIGCONT);
            let status = machine.endpoints.read("/cluster/status");
            note(format!("the status of {}: {status}", machine.name));
        }

        if let Err(error) = report::keep_logs() {
            report::print(format!("cannot keep the logs: {error}"));
        }
    }
}
