//! A simulated cluster: nodes with disks and clocks, a network, clients, and checks of the result.

mod autoscaling;
mod checks;
mod clients;
mod costs;
mod exclusive;
mod faults;
mod locks;
mod options;
mod rules;
mod scenes;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use cluster::contact::SeedSurvey;
use cluster::effective::specification;
use cluster::engine::{
    Acks, Action, Commit, Draft, Engine, EngineConfig, EngineResponse, Event, FORGOTTEN, MEMBER,
    Meta, NodeState, Now, StoredState, UniqueField,
};
use cluster::id::{NodeId, RecordKey};
use cluster::record::{Record, RecordVersion};
use cluster::replica::Replica;
use cluster::wire::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub use costs::Cost;
pub use options::SimulationOptions;

const TICK: u64 = 100;
const GOSSIP: u64 = 500;
const DEAD_AFTER: u64 = 2_500;
/// How often indexes are checked while there are faults, in milliseconds.
const CHECK_EVERY: u64 = 5_000;
/// The wall time at the start: a day in 2026, in milliseconds.
const EPOCH: u64 = 1_790_000_000_000;

#[derive(Debug)]
enum SimulatedEvent {
    Deliver {
        from: usize,
        to: usize,
        message: Message,
    },
    Gossip {
        from: usize,
        to: usize,
        state: NodeState,
        sent: u64,
    },
    Tick {
        node: usize,
        life: u64,
    },
    /// Gossip spreads this state from now on.
    Published {
        node: usize,
        state: NodeState,
    },
    /// The commit is on disk.
    Written {
        node: usize,
        life: u64,
        commit: u64,
        changes: Commit,
        fails: bool,
    },
    /// The node was notified.
    Done {
        node: usize,
        life: u64,
        event: Event,
    },
    Restart {
        node: usize,
    },
}

struct ScheduledEvent {
    at: u64,
    order: u64,
    what: SimulatedEvent,
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl Eq for ScheduledEvent {}
impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

struct SimulatedNode {
    id: NodeId,
    engine: Option<Engine>,
    /// Incremented with each start. Events of earlier starts are dropped.
    life: u64,
    disk: BTreeMap<RecordKey, Record>,
    meta: Meta,
    /// The configuration in effect, created only from the applied changes.
    serves: BTreeMap<RecordKey, Record>,
    heard: BTreeMap<usize, u64>,
    shows: Option<NodeState>,
    /// Error of its wall clock, in milliseconds.
    clock: i64,
    /// The same without faults.
    usual: i64,
    /// Whether the program crashed the last time.
    crashed: bool,
    before: BTreeMap<RecordKey, Record>,
    /// The nodes that existed at its last start, which are its seeds in an autoscaling group.
    seeds: Vec<usize>,
    /// Whether its machine is gone for good.
    is_terminated: bool,
}

/// Takes as many bytes in messages as a real ID.
fn node_id(number: usize) -> NodeId {
    NodeId((1 << 127) + number as u128)
}

/// When a record expires, in milliseconds since 1970; `None` if it does not.
fn end_of(record: &Record) -> Option<u64> {
    std::str::from_utf8(record.body.as_deref()?)
        .ok()?
        .split_once('\n')?
        .1
        .parse()
        .ok()
}

/// A write that was confirmed to a client.
#[derive(Debug)]
struct ConfirmedWrite {
    ticket: u64,
    versions: Vec<(RecordKey, RecordVersion)>,
}

pub struct Simulation {
    now: u64,
    rng: SmallRng,
    options: SimulationOptions,
    nodes: Vec<SimulatedNode>,
    future: BinaryHeap<Reverse<ScheduledEvent>>,
    order: u64,
    /// Blocked connections, as (from, to).
    cut: BTreeSet<(usize, usize)>,
    acknowledged: Vec<ConfirmedWrite>,
    responses: BTreeMap<u64, EngineResponse>,
    tickets: u64,
    faults: bool,
    busy_until: u64,
    /// The greatest version of each key that was ever stored.
    ever: BTreeMap<RecordKey, RecordVersion>,
    /// A record that a node would have deleted before it expired.
    early: Option<String>,
    /// When a node first had a configuration that allows too much.
    open: Option<String>,
    /// What was sent since a measurement began.
    cost: Option<Cost>,
}

impl Simulation {
    pub fn new(seed: u64, options: SimulationOptions) -> Self {
        let mut world = Self {
            now: 0,
            rng: SmallRng::seed_from_u64(seed),
            nodes: Vec::new(),
            future: BinaryHeap::new(),
            order: 0,
            cut: BTreeSet::new(),
            acknowledged: Vec::new(),
            responses: BTreeMap::new(),
            tickets: 0,
            faults: true,
            busy_until: 0,
            ever: BTreeMap::new(),
            early: None,
            open: None,
            cost: None,
            options,
        };
        for _ in 0..world.options.nodes {
            world.add_node();
        }
        world
    }

    fn add_node(&mut self) -> usize {
        let max = self.options.max_clock_offset;
        let clock = if max > 0 {
            self.rng.random_range(-max / 2..=max / 2)
        } else {
            0
        };
        let number = self.nodes.len();
        self.nodes.push(SimulatedNode {
            id: node_id(number),
            engine: None,
            life: 0,
            disk: BTreeMap::new(),
            meta: Meta::default(),
            serves: BTreeMap::new(),
            heard: BTreeMap::new(),
            shows: None,
            clock,
            usual: clock,
            crashed: false,
            before: BTreeMap::new(),
            seeds: Vec::new(),
            is_terminated: false,
        });
        self.boot(number);
        number
    }

    fn boot(&mut self, number: usize) {
        let seed = self.rng.random();
        self.nodes[number].seeds = self.existing();
        let (options, deployment) = (&self.options, self.options.deployment);
        let node = &mut self.nodes[number];
        let config = EngineConfig {
            seed,
            tombstone_life: options.tombstone_life,
            tombstone_max: options.tombstone_max,
            ephemeral: deployment.is_some_and(|deployment| deployment.ephemeral),
            seeds_complete: deployment.is_some_and(|deployment| deployment.seeds_complete),
            remove_absent_after: deployment.map(|_| autoscaling::FORGET_AFTER),
            ..EngineConfig::new(node.id, format!("node {number}"))
        };
        let kept = StoredState {
            records: node.disk.values().cloned().collect(),
            meta: node.meta.clone(),
            before: node.before.values().cloned().collect(),
            crashed: std::mem::take(&mut node.crashed),
        };
        let engine = Engine::new(config, kept);
        node.life += 1;
        node.heard.clear();
        node.shows = None;
        node.serves = engine
            .in_effect()
            .into_iter()
            .filter(|change| !change.closed)
            .filter_map(|change| Some((change.key, change.effective?)))
            .collect();
        node.engine = Some(engine);
        let life = node.life;
        self.look_for_open_doors(number);

        if deployment.is_none() {
            // The seeds are the nodes with which the cluster began.
            let seeds = SeedSurvey {
                found: (0..self.options.nodes).map(node_id).collect(),
                all_resolved: true,
                ..SeedSurvey::default()
            };
            self.give(number, Event::Seeds(seeds));
        }

        let wait = self.rng.random_range(0..TICK);
        self.plan(wait, SimulatedEvent::Tick { node: number, life });
    }

    fn plan(&mut self, after: u64, what: SimulatedEvent) {
        self.order += 1;
        self.future.push(Reverse(ScheduledEvent {
            at: self.now + after,
            order: self.order,
            what,
        }));
    }

    fn number(&self, id: NodeId) -> usize {
        (id.0 - node_id(0).0) as usize
    }

    fn chance(&mut self, per_thousand: u32) -> bool {
        self.rng.random_range(0..1_000) < per_thousand
    }

    fn time_of(&self, node: usize) -> Now {
        Now {
            wall: (EPOCH + self.now).saturating_add_signed(self.nodes[node].clock),
            mono: self.now,
        }
    }

    fn give(&mut self, number: usize, event: Event) {
        let now = self.time_of(number);
        let Some(engine) = &mut self.nodes[number].engine else {
            return;
        };
        let actions = engine.handle(event, now);
        for action in actions {
            self.act(number, action);
        }
    }

    fn act(&mut self, number: usize, action: Action) {
        let life = self.nodes[number].life;
        match action {
            Action::Send { to, message } => {
                if let Some(cost) = &mut self.cost {
                    cost.messages += 1;
                    cost.bytes += message.encode().len();
                }
                let to = self.number(to);
                self.transmit(number, to, |from, to| SimulatedEvent::Deliver {
                    from,
                    to,
                    message: message.clone(),
                });
            }
            Action::Commit { commit, changes } => {
                let fails = self.faults && self.chance(self.options.failing_disk);
                let takes = self.rng.random_range(0..8);
                self.plan(
                    takes,
                    SimulatedEvent::Written {
                        node: number,
                        life,
                        commit,
                        changes,
                        fails,
                    },
                );
            }
            Action::Apply { commit, changes } => {
                let node = &mut self.nodes[number];
                for change in changes {
                    match change.effective.filter(|_| !change.closed) {
                        Some(record) => node.serves.insert(change.key, record),
                        None => node.serves.remove(&change.key),
                    };
                }
                self.look_for_open_doors(number);
                let takes = self.rng.random_range(0..4);
                self.plan(
                    takes,
                    SimulatedEvent::Done {
                        node: number,
                        life,
                        event: Event::Applied {
                            commit,
                            rejected: vec![],
                        },
                    },
                );
            }
            Action::Respond { ticket, response } => {
                if let EngineResponse::Written { versions, .. } = &response {
                    self.acknowledged.push(ConfirmedWrite {
                        ticket,
                        versions: versions.clone(),
                    });
                }
                self.responses.insert(ticket, response);
            }
            Action::Publish(state) => match self.options.gossip_lag {
                0 => self.nodes[number].shows = Some(state),
                lag => self.plan(
                    lag,
                    SimulatedEvent::Published {
                        node: number,
                        state,
                    },
                ),
            },
        }
    }

    fn transmit(&mut self, from: usize, to: usize, what: impl Fn(usize, usize) -> SimulatedEvent) {
        if to >= self.nodes.len()
            || self.cut.contains(&(from, to))
            || (self.faults && self.chance(self.options.loss))
        {
            return;
        }
        let copies = 1 + u32::from(self.faults && self.chance(self.options.duplication));
        for _ in 0..copies {
            let longest = if self.faults { self.options.delay } else { 5 };
            let takes = self.rng.random_range(0..=longest);
            self.plan(takes, what(from, to));
        }
    }

    /// Processes the next event.
    fn step(&mut self) {
        let Some(Reverse(ScheduledEvent { at, what, .. })) = self.future.pop() else {
            return;
        };
        self.now = self.now.max(at);
        match what {
            SimulatedEvent::Deliver { from, to, message } => {
                let from = self.nodes[from].id;
                self.give(to, Event::Message { from, message });
            }
            SimulatedEvent::Gossip {
                from,
                to,
                state,
                sent,
            } => self.gossip_arrives(from, to, state, sent),
            SimulatedEvent::Tick { node, life } => {
                if self.nodes[node].life == life && self.nodes[node].engine.is_some() {
                    self.tick(node);
                    self.plan(TICK, SimulatedEvent::Tick { node, life });
                }
            }
            SimulatedEvent::Written {
                node: number,
                life,
                commit,
                changes,
                fails,
            } => {
                let node = &mut self.nodes[number];
                if node.life != life || node.engine.is_none() {
                    return;
                }
                let event = if fails {
                    Event::CommitFailed {
                        commit,
                        reason: "the disk is full".to_owned(),
                    }
                } else {
                    for record in changes.put {
                        let ever = self
                            .ever
                            .entry(record.key.clone())
                            .or_insert(RecordVersion::NONE);
                        *ever = (*ever).max(record.version);
                        node.disk.insert(record.key.clone(), record);
                    }
                    for key in changes.removed {
                        node.disk.remove(&key);
                    }
                    for (key, before) in changes.before {
                        match before {
                            Some(record) => node.before.insert(key, record),
                            None => node.before.remove(&key),
                        };
                    }
                    node.meta = Meta::decode(&changes.meta.encode()).expect("metadata");
                    Event::Committed { commit }
                };
                let takes = self.rng.random_range(0..3);
                self.plan(
                    takes,
                    SimulatedEvent::Done {
                        node: number,
                        life,
                        event,
                    },
                );
            }
            SimulatedEvent::Done { node, life, event } => {
                if self.nodes[node].life == life {
                    self.give(node, event);
                }
            }
            SimulatedEvent::Published { node, state } => self.nodes[node].shows = Some(state),
            SimulatedEvent::Restart { node } => {
                if self.nodes[node].engine.is_none() {
                    self.boot(node);
                }
            }
        }
    }

    fn gossip_arrives(&mut self, from: usize, to: usize, state: NodeState, sent: u64) {
        if self.nodes[to].engine.is_none() {
            return;
        }
        let id = self.nodes[from].id;
        let offset = self.nodes[from].clock - self.nodes[to].clock;
        if self.nodes[to].heard.insert(from, self.now).is_none() {
            self.give(to, Event::PeerUp(id));
        }
        self.give(
            to,
            Event::ClockOffset {
                node: id,
                millis: offset,
            },
        );
        // gossip never replaces a state by an older one
        if sent + 2 * self.options.delay >= self.now {
            self.give(to, Event::PeerState { node: id, state });
        }
    }

    fn tick(&mut self, node: usize) {
        let silent: Vec<usize> = self.nodes[node]
            .heard
            .iter()
            .filter(|(_, at)| **at + DEAD_AFTER < self.now)
            .map(|(peer, _)| *peer)
            .collect();
        for peer in silent {
            self.nodes[node].heard.remove(&peer);
            let id = self.nodes[peer].id;
            self.give(node, Event::PeerDown(id));
        }
        if self.now % GOSSIP < TICK
            && let Some(state) = self.nodes[node].shows
        {
            let sent = self.now;
            for to in self.existing().into_iter().filter(|to| *to != node) {
                self.transmit(node, to, |from, to| SimulatedEvent::Gossip {
                    from,
                    to,
                    state,
                    sent,
                });
            }
        }
        if self.now % 1_000 < TICK
            && let Some(deployment) = self.options.deployment
        {
            self.survey(node, deployment);
        }
        self.give(node, Event::Tick);
        if self.now % 1_000 < TICK {
            self.sweep(node);
        }
        if self.faults {
            self.trouble(node);
        }
    }

    fn run_until(&mut self, time: u64) {
        while self
            .future
            .peek()
            .is_some_and(|Reverse(item)| item.at <= time)
        {
            self.step();
        }
        self.now = self.now.max(time);
    }

    /// Runs the simulation.
    pub fn run(&mut self) -> Result<(), String> {
        if self.options.tombstone_life < self.options.busy_for {
            // nodes that were never connected cannot know about each other's deletions
            self.faults = false;
            self.converge(20_000)?;
            self.faults = true;
        }
        self.busy_until = self.now + self.options.busy_for;
        while self.now < self.busy_until {
            self.run_until(self.busy_until.min(self.now + CHECK_EVERY));
            self.check_indexes()?;
        }
        self.heal();
        for _ in 0..10 {
            self.converge(90_000)?;
            self.finish_commits();
            // a horizon that was just raised causes another difference
            if self.agree() {
                break;
            }
        }
        self.check()
    }
}
