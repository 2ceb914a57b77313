//! The trial on each topology. Rounds of autoscaling alternate with partitions, hung nodes, lost
//! disks and planned restarts, in an order that the seed decides. These guarantees must hold:
//!
//! 1. A change is in effect wherever its response says so.
//! 2. A revoked credential stays revoked on each node that knew of it, or can reach one that does.
//! 3. No node gives up the last copy of a configuration, or is ready without one that exists.
//! 4. Used quota stays used, and only the rest is divided.
//! 5. A planned restart, drain or upgrade fails no request, and followers spread out again.
//! 6. A change that connected nodes can't run is rejected by name, unless it is forced.
//! 7. The Admin API is equally protected on every node.
//!
//! To look into a failure, set `TURNOVER_SEED`, and name some of the faults in `TURNOVER_FAULTS`.

use std::net::TcpListener;
use std::time::Instant;

use nix::sys::signal::Signal;
use rand::seq::{IndexedRandom, SliceRandom};
use serde_json::json;
use support::{Client, Upstream};

use super::fleet::{Deployment, Fleet};
use super::followers::FollowerFate;
use super::guarantees::{RotatedKey, check_protection, check_rejection};
use super::machine::Machine;
use super::network::{CLIENTS, DATABASE};
use super::outage_quotas::OutageQuotas;
use super::report::{self, note, step, until, violation};
use super::rounds::RESTART_PATIENCE;
use super::script::change;
use super::{Trial, maintenance, variable};
use crate::guarantees::topology::Topology;
use crate::limited_routes::{self, LimitedRoutes};

const FOLLOWERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    HungMember,
    HungFollower,
    /// A member reaches neither the other members nor the database. Followers still reach it.
    IsolatedMember,
    IsolatedFollower,
    /// A member returns with a snapshot of its disk that is older than a revocation.
    RestoredMember,
    /// All members return with such snapshots, so that only followers know of the revocation.
    RestoredMembers,
    /// A standby of the database takes over that lacks a revocation.
    Failover,
    /// As much is lost as can be while one node still has the configuration.
    LostDisks,
    PlannedRestarts,
}

fn faults_of(fleet: &Fleet) -> Vec<Fault> {
    let mut faults = vec![Fault::HungMember, Fault::LostDisks, Fault::PlannedRestarts];
    faults.extend((fleet.topology != Topology::Hybrid).then_some(Fault::RestoredMember));
    if fleet.has_followers() && fleet.database.is_none() {
        faults.push(Fault::RestoredMembers);
    }
    if fleet.has_followers() {
        faults.extend([Fault::HungFollower, Fault::IsolatedFollower]);
    }
    faults.extend((fleet.topology != Topology::Hybrid).then_some(Fault::IsolatedMember));
    faults.extend(fleet.database.is_some().then_some(Fault::Failover));
    faults
}

fn find<'a>(fleet: &'a Fleet, name: &str) -> &'a Machine {
    let machine = fleet.all().find(|machine| machine.name == name);
    machine.expect("the machine exists")
}

/// A member that doesn't have this name.
fn other_member<'a>(fleet: &'a Fleet, name: &str) -> Option<&'a Machine> {
    fleet.machines.iter().find(|member| member.name != name)
}

/// Waits for a member that reports a configuration which only other nodes have.
fn until_alert_about_store(fleet: &Fleet, meanwhile: impl Fn()) -> &Machine {
    let has_alert = |member: &&Machine| {
        let alerts = member.endpoints.read("/alerts");
        let mut alerts = alerts["data"].as_array().into_iter().flatten();
        alerts.any(|alert| alert["id"] == "store:followers-configuration")
            && member.run(&["changes", "lost"]).stdout.contains("rotating")
    };

    let mut found = None;
    until("a member offers the lost changes (guarantee 3)", || {
        meanwhile();
        found = fleet.machines.iter().find(has_alert);
        found.is_some()
    });
    found.expect("it was just found")
}

fn apply_lost_changes(member: &Machine) {
    note(format!(
        "an operator applies the lost changes on {}",
        member.name
    ));
    let applied = member.run(&["changes", "lost", "--apply", "--force"]);
    assert!(applied.success, "{applied:?}");
}

struct FaultTrial {
    trial: Trial,
    key: RotatedKey,
    quotas: OutageQuotas,
    /// The server behind the routes of all plugins that limit.
    upstream: Upstream,
}

impl FaultTrial {
    fn install(topology: Topology, deployment: Deployment, seed: u64) -> Self {
        let fleet = Fleet::new(deployment, topology);
        let followers = if fleet.has_followers() { FOLLOWERS } else { 0 };
        let mut trial = Trial::install(fleet, followers, seed);
        trial.size = 3..=4;

        let balancer = trial.balancer();
        maintenance::add_strict_route(&balancer);
        change(
            &balancer,
            "PUT",
            "/routes/spare",
            json!({"paths": ["/spare"]}),
        );
        let listener = TcpListener::bind((CLIENTS, 0)).expect("a free port");
        let mut installed = Self {
            upstream: Upstream::respond_at(listener, limited_routes::respond),
            quotas: OutageQuotas::begin(&balancer),
            key: RotatedKey::begin(&balancer),
            trial,
        };

        installed.settle();
        installed.quotas.start_anew(&installed.trial.fleet);
        installed
    }

    /// Waits until all nodes are connected and current, and can count requests.
    fn settle(&self) {
        let fleet = &self.trial.fleet;
        self.trial.until_settled();
        fleet.until_clean();
        fleet.until_followed(fleet.followers.len());
        self.key.until_current(fleet, None);

        for node in fleet.proxies() {
            let what = format!("{} can count requests", node.name);
            until(&what, || node.endpoints.proxy.is_ok("/strict"));
        }
    }

    /// Checks what holds on running nodes at any time, also during a fault.
    fn check_invariants(&self, except: Option<&str>) {
        let all = self.trial.fleet.all();
        for node in all.filter(|node| Some(&*node.name) != except) {
            check_protection(node);
            if node.role.proxies() {
                self.key.check_still_served(node);
                self.quotas.check_exhausted(node);
            }
        }
    }

    /// Checks all guarantees that need no fault, through an Admin API that the seed chooses.
    fn check_connected_nodes(&mut self) {
        self.settle();
        self.check_invariants(None);

        let Trial { fleet, rng, .. } = &mut self.trial;
        let admins = fleet.all().filter(|node| node.role.has_admin_api());
        let admins: Vec<_> = admins.collect();
        let admin = *admins.choose(rng).expect("there is a member");
        self.key.rotate(fleet, admin);

        let member = fleet.machines.iter().find(|node| node.name == admin.name);
        check_rejection(admin, member.unwrap_or(&fleet.machines[0]));
        self.settle();
    }

    /// Chooses a member, and prefers one that has a follower.
    fn choose_member(&mut self) -> String {
        let Trial { fleet, rng, .. } = &mut self.trial;
        let link = fleet.followers.choose(rng).map(Machine::link);
        let address = link.unwrap_or_default()["member"].take();
        let any = fleet.machines.choose(rng).expect("there is a member");

        let mut members = fleet.machines.iter();
        let followed = members.find(|member| address == member.cluster_address());
        followed.unwrap_or(any).name.clone()
    }

    fn choose_follower(&mut self) -> String {
        let follower = self.trial.fleet.followers.choose(&mut self.trial.rng);
        follower.expect("the topology has followers").name.clone()
    }

    fn cause(&mut self, fault: Fault) {
        let name = match fault {
            Fault::HungFollower | Fault::IsolatedFollower => self.choose_follower(),
            _ => self.choose_member(),
        };
        step(format!("{fault:?}, with {name}"));

        match fault {
            Fault::HungMember | Fault::HungFollower => self.with_limits(fault, &name, Self::hang),
            Fault::IsolatedMember | Fault::IsolatedFollower => {
                self.with_limits(fault, &name, Self::isolate);
            }
            Fault::RestoredMember => self.restore(&name),
            Fault::RestoredMembers => self.restore_all(&name),
            Fault::Failover => self.fail_over(&name),
            Fault::LostDisks if self.trial.fleet.has_followers() => self.lose_all_members(),
            Fault::LostDisks if self.trial.fleet.is_cluster() => self.lose_other_disks(&name),
            Fault::LostDisks => self.lose_database(&name),
            Fault::PlannedRestarts => self.trial.restart_in_turn(),
        }
    }

    /// The proxies of all nodes, except one that can't respond.
    fn proxies(&self, except: Option<&str>) -> Vec<Client> {
        let nodes = self.trial.fleet.proxies();
        let running = nodes.filter(|node| Some(&*node.name) != except);
        running.map(|node| node.endpoints.proxy).collect()
    }

    /// Causes a fault while a client of each plugin that limits has little left.
    fn with_limits(
        &mut self,
        fault: Fault,
        name: &str,
        cause: fn(&mut Self, &str, &mut LimitedRoutes),
    ) {
        let (balancer, url) = (self.trial.balancer(), self.upstream.url());
        let post = |path: &str, entity| drop(change(&balancer, "POST", path, entity));
        let has_database = self.trial.fleet.database.is_some();
        let mut routes = LimitedRoutes::add(&format!("{fault:?}"), &url, has_database, post);
        self.check_connected_nodes();
        routes.use_most(&self.proxies(None));

        cause(self, name, &mut routes);
        self.settle();
        for fault in routes.faults_afterward(&self.proxies(None)) {
            violation(format!(
                "guarantee 4: with the time after the fault, {fault}"
            ));
        }
    }

    /// Takes all that the nodes allow right after a fault, when none has noticed it yet.
    fn use_up(&self, routes: &mut LimitedRoutes, except: Option<&str>) {
        let proxies = self.proxies(except);
        routes.use_up(&proxies);
        note(format!("the plugins allow {:?}", routes.allowed()));
        for fault in routes.faults_in_outage(proxies.len()) {
            violation(format!("guarantee 4: during the fault, {fault}"));
        }
    }

    fn hang(&mut self, name: &str, routes: &mut LimitedRoutes) {
        let fleet = &self.trial.fleet;
        let hung = find(fleet, name);
        let is_member = !hung.role.follows();
        hung.signal(Signal::SIGSTOP);
        let began = Instant::now();
        self.use_up(routes, Some(name));
        if let Some(admin) = other_member(fleet, name) {
            self.key.rotate_without(fleet, admin, hung, began);
        }
        self.check_invariants(Some(name));

        // A follower that starts may try the hung member first.
        let fleet = &mut self.trial.fleet;
        if is_member && fleet.has_followers() {
            let oldest = fleet.followers[0].name.clone();
            fleet.restart(&oldest);
            let follower = fleet.followers.last().expect("it was just started");
            until("the follower is ready (guarantee 3)", || {
                follower.is_ready()
            });
            self.check_invariants(Some(name));
        }
        self.trial.fleet.machine(name).signal(Signal::SIGCONT);
    }

    fn isolate(&mut self, name: &str, routes: &mut LimitedRoutes) {
        let fleet = &mut self.trial.fleet;
        let mut quota = self.quotas.use_part(fleet);
        let members = fleet.machines.iter().filter(|member| member.name != name);
        let others: Vec<_> = members.map(|member| member.address).collect();
        let address = fleet.machine(name).address;
        fleet
            .network
            .cut(address, others.into_iter().chain([DATABASE]));
        let began = Instant::now();
        self.use_up(routes, None);

        let fleet = &self.trial.fleet;
        let (alone, admin) = (find(fleet, name), other_member(fleet, name));
        self.key.check_revoked(alone);
        self.key
            .rotate_without(fleet, admin.expect("another member"), alone, began);

        // Until nodes have noticed a partition, they can exceed a limit.
        until(&format!("{name} notices the partition"), || {
            if alone.role.follows() {
                alone.link()["member"].is_null()
            } else if fleet.is_cluster() {
                alone.nodes_with("alive").len() == 1
            } else {
                alone.metric("kong_datastore_reachable") == 0.0
            }
        });
        if fleet.is_cluster() && !alone.role.follows() {
            fleet.until_connected(Some(name));
        } else {
            let counts_itself = |node: &&Machine| node.name != name || !node.role.follows();
            for node in fleet.proxies().filter(counts_itself) {
                let what = format!("{} holds a share back (guarantee 4)", node.name);
                until(&what, || maintenance::holds_a_share_back(node));
            }
        }

        self.check_invariants(Some(name));
        check_protection(alone);
        self.quotas.check_exhausted(alone);
        quota.use_both_sides(fleet, alone);

        // A node on PostgreSQL has the only record of what it has allowed alone.
        let restarts = fleet.database.is_some() && !alone.role.follows();
        if restarts {
            self.trial.fleet.restart(name);
            let restarted = find(&self.trial.fleet, name);
            until(&format!("{name} is ready"), || restarted.is_ready());
            self.quotas.check_exhausted(restarted);
            quota.check_share_is_used(restarted);
        }

        note("the partition ends");
        self.trial.fleet.network.mend();
        if restarts {
            self.trial.fleet.restart(name);
        }
        self.settle();
        self.quotas.check_total(&self.trial.fleet, &quota);
    }

    fn restore(&mut self, name: &str) {
        self.trial.fleet.machine(name).take_snapshot();
        let fleet = &mut self.trial.fleet;
        self.key.rotate(fleet, find(fleet, name));

        let began = Instant::now();
        self.start_from_snapshots(&[name.to_owned()]);

        let fleet = &self.trial.fleet;
        let restored = find(fleet, name);
        until(&format!("{name} is ready"), || restored.is_ready());
        let is_in_time = began.elapsed() < RESTART_PATIENCE;
        for node in fleet.proxies().filter(|it| it.name != name || is_in_time) {
            self.key.check_revoked(node);
        }
    }

    fn restore_all(&mut self, admin: &str) {
        let fleet = &mut self.trial.fleet;
        fleet.machines.iter_mut().for_each(Machine::take_snapshot);
        self.key.rotate(fleet, find(fleet, admin));
        self.start_from_snapshots(&self.trial.fleet.names());

        let fleet = &self.trial.fleet;
        let keep_serving = || {
            let followers = fleet.followers.iter();
            followers.for_each(|node| self.key.check_still_served(node));
        };
        for member in &fleet.machines {
            let what = format!("{} revokes the key again (guarantee 2)", member.name);
            until(&what, || {
                keep_serving();
                self.key.is_former_deleted_on(member)
            });
        }

        // The creation of the new key is left to an operator.
        apply_lost_changes(until_alert_about_store(fleet, keep_serving));
        self.count_anew();
    }

    fn start_from_snapshots(&mut self, names: &[String]) {
        for name in names {
            self.trial.fleet.machine(name).kill();
        }
        for name in names {
            let machine = self.trial.fleet.machine(name);
            let snapshot = machine.snapshot.as_ref().expect("it was just taken");
            std::fs::write(machine.store(), snapshot).expect("the store");
        }
        self.trial.fleet.start_nodes();
    }

    fn fail_over(&mut self, name: &str) {
        let fleet = &mut self.trial.fleet;
        let mut standby = fleet
            .database
            .as_ref()
            .expect("a database")
            .stopped_standby();
        self.key.rotate(fleet, find(fleet, name));

        let mut primary = fleet.database.take().expect("a database");
        primary.kill();
        standby.accept_remote_clients();
        standby.promote(primary.port);
        fleet.database = Some(standby);

        let fleet = &self.trial.fleet;
        for member in &fleet.machines {
            let what = format!("{} uses the new primary", member.name);
            until(&what, || {
                fleet
                    .proxies()
                    .for_each(|node| self.key.check_revoked(node));
                let call = member
                    .endpoints
                    .call("PUT", "/consumers/later", &[], &json!({}));
                call.is_some_and(|response| response.status == 200)
            });
        }
    }

    /// Kills these members, and deletes their disks. They don't start again yet.
    fn wipe(&mut self, names: &[String]) {
        for name in names {
            self.trial.fleet.machine(name).kill();
        }
        for name in names {
            let machine = self.trial.fleet.machine(name);
            machine.snapshot = None;
            std::fs::remove_dir_all(machine.disk()).expect("the disk exists");
        }
    }

    fn check_not_empty(&self, node: &Machine) {
        if self.key.is_ready_but_empty(node) {
            let name = &node.name;
            violation(format!(
                "guarantee 3: {name} is ready without the configuration"
            ));
        }
    }

    /// Only a member that hangs keeps its disk.
    fn lose_other_disks(&mut self, keeper: &str) {
        let mut lost = self.trial.fleet.names();
        lost.retain(|name| name != keeper);
        self.trial.fleet.machine(keeper).signal(Signal::SIGSTOP);
        self.wipe(&lost);
        self.trial.fleet.start_nodes();

        for node in lost.iter().map(|name| find(&self.trial.fleet, name)) {
            until("an empty node says what it waits for", || {
                let response = node.endpoints.status.try_get("/status/ready");
                response.is_some_and(|said| said.status == 200 || said.text().contains("seeds"))
            });
            self.check_not_empty(node);
            check_protection(node);
        }

        self.trial.fleet.machine(keeper).signal(Signal::SIGCONT);
        self.count_anew();
    }

    /// Only the followers keep their disks.
    fn lose_all_members(&mut self) {
        self.wipe(&self.trial.fleet.names());
        if let Some(database) = &self.trial.fleet.database {
            database.recreate();
            database.bootstrap();
        }
        self.trial.fleet.start_nodes();

        let fleet = &self.trial.fleet;
        until("a member accepts a first route", || {
            let first = fleet.machines[0].endpoints;
            let is_protected = first.admin.responds_with(401, "/consumers");
            let route = json!({"paths": ["/first"]});
            let call = || first.call("PUT", "/routes/first", &[], &route);
            is_protected && call().is_some_and(|response| response.status == 200)
        });
        let keep_serving = || {
            let mut followers = fleet.followers.iter();
            assert!(
                followers.all(|node| self.key.is_current_on(node)),
                "guarantee 3"
            );
        };
        let holder = until_alert_about_store(fleet, keep_serving).name.clone();
        for member in &fleet.machines {
            let what = format!(
                "{} isn't ready without the routes (guarantee 3)",
                member.name
            );
            until(&what, || !self.key.is_ready_but_empty(member));
        }

        self.trial.fleet.disturb_follower(FollowerFate::Vanish);
        let fleet = &self.trial.fleet;
        let (new, old) = fleet.followers.split_last().expect("there are followers");
        until("the new follower has asked a member", || {
            let response = new.endpoints.status.try_get("/status/ready");
            response.is_some_and(|said| said.status == 200 || said.text().contains("keep"))
        });
        self.check_not_empty(new);
        fleet.all().for_each(check_protection);
        old.iter()
            .for_each(|node| self.key.check_still_served(node));

        apply_lost_changes(find(fleet, &holder));
        self.count_anew();
    }

    /// Only the nodes' copies of the database remain.
    fn lose_database(&mut self, name: &str) {
        let fleet = &self.trial.fleet;
        let database = fleet.database.as_ref().expect("a database");
        database.recreate();
        for node in &fleet.machines {
            let what = format!("{} notices that the tables are gone", node.name);
            until(&what, || node.metric("kong_datastore_reachable") == 0.0);
        }
        self.check_invariants(None);
        database.bootstrap();

        let keeper = find(fleet, name);
        until("a node offers its configuration (guarantee 3)", || {
            keeper.run(&["changes", "lost"]).stdout.contains("rotating")
        });
        for node in &fleet.machines {
            self.key.check_still_served(node);
            check_protection(node);
        }

        let lost = other_member(fleet, name).expect("three nodes").name.clone();
        self.wipe(std::slice::from_ref(&lost));
        self.trial.fleet.start_nodes();
        let empty = self.trial.fleet.machine(&lost);
        until("a new node decides whether it starts", || {
            empty.has_exited() || empty.is_ready()
        });
        self.check_not_empty(find(&self.trial.fleet, &lost));
        self.trial.fleet.machine(&lost).kill();

        apply_lost_changes(find(&self.trial.fleet, name));
        self.trial.fleet.start_nodes();
        self.count_anew();
    }

    /// Begins with new clients, after the loss of all disks that had a count. Those are the disks
    /// of two members, of the only control plane, or of the database.
    fn count_anew(&mut self) {
        self.settle();
        self.trial.quotas.forget_counts();
        self.quotas.start_anew(&self.trial.fleet);
    }
}

fn run(topology: Topology, seed: u64) {
    let deployments = [Deployment::Aws, Deployment::Chart, Deployment::Compose];
    let deployment = match topology {
        Topology::Hybrid => Deployment::Compose,
        _ => deployments[seed as usize % deployments.len()],
    };
    report::TITLE.get_or_init(|| format!("{topology:?}, {deployment:?}, seed {seed}"));
    let began = Instant::now();

    let mut trial = FaultTrial::install(topology, deployment, seed);
    let mut faults = faults_of(&trial.trial.fleet);
    faults.shuffle(&mut trial.trial.rng);
    if let Ok(chosen) = std::env::var("TURNOVER_FAULTS") {
        faults.retain(|fault| chosen.split(',').any(|name| name == format!("{fault:?}")));
    }

    for fault in faults {
        trial.trial.play_round();
        trial.settle();
        trial.check_invariants(None);

        trial.cause(fault);
        trial.check_connected_nodes();
    }

    report::print(format!(
        "{} starts in {} s; {} changes were confirmed by all nodes",
        trial.trial.fleet.starts,
        began.elapsed().as_secs(),
        trial.key.confirmed,
    ));
    assert!(trial.key.confirmed > 0, "guarantee 1 was never checked");
    assert_eq!(report::violations(), 0, "guarantees were broken");
}

/// Runs five seeds side by side, or the one in `TURNOVER_SEED`.
fn run_seeds(topology: Topology) {
    let seeds = variable("TURNOVER_SEED").map_or(vec![1, 2, 3, 4, 5], |seed| vec![seed]);
    support::run_each_in_namespaces(&seeds, |seed| run(topology, *seed));
}

mod long {
    use super::{Topology, run_seeds};

    #[test]
    #[ignore = "takes minutes, needs namespaces"]
    fn all_guarantees_hold_for_members_alone() {
        run_seeds(Topology::Members);
    }

    #[test]
    #[ignore = "takes minutes, needs namespaces"]
    fn all_guarantees_hold_for_members_with_followers() {
        run_seeds(Topology::MembersWithFollowers);
    }

    #[test]
    #[ignore = "takes minutes, needs namespaces"]
    fn all_guarantees_hold_for_a_control_plane() {
        run_seeds(Topology::Hybrid);
    }

    #[test]
    #[ignore = "takes minutes, needs namespaces, postgres"]
    fn all_guarantees_hold_for_postgres_alone() {
        run_seeds(Topology::Postgres);
    }

    #[test]
    #[ignore = "takes minutes, needs namespaces, postgres"]
    fn all_guarantees_hold_for_postgres_with_followers() {
        run_seeds(Topology::PostgresWithFollowers);
    }
}
