//! Simulated nodes that share limits, with their connections and disks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cluster::counters::{CounterAction, CounterNode, MAX_COUNTERS};
use cluster::id::NodeId;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use troop_ratelimit::{Limit, TakeRequest, TakeResponse, Window};

/// How long a packet takes, in milliseconds. Time advances in these steps.
pub const HOP: u64 = 5;
const YEAR: u64 = 365 * 24 * 3_600_000;

pub type Disk = BTreeMap<u128, Vec<u8>>;

pub struct Node {
    pub counters: CounterNode,
    disk: Disk,
    /// The peers to which the node believes it is connected, and when it next notices changes.
    connected: BTreeSet<NodeId>,
    notices_at: Option<u64>,
    is_paused: bool,
    inbox: VecDeque<(u64, NodeId, Vec<u8>)>,
}

pub struct World {
    pub nodes: BTreeMap<NodeId, Node>,
    pub members: BTreeSet<NodeId>,
    pub rng: SmallRng,
    pub now: u64,
    pub max_counters: usize,
    /// All frames that were sent.
    pub frames: Vec<Vec<u8>>,
    /// If this is set, frames are lost at random.
    pub loses_one_in: Option<u32>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    responses: BTreeMap<u64, Option<TakeResponse>>,
    tickets: u64,
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self {
            nodes: BTreeMap::new(),
            members: BTreeSet::new(),
            rng: SmallRng::seed_from_u64(seed),
            now: 10_000,
            max_counters: MAX_COUNTERS,
            frames: Vec::new(),
            cuts: BTreeSet::new(),
            responses: BTreeMap::new(),
            loses_one_in: None,
            tickets: 0,
        }
    }

    pub fn with_nodes(mut self, nodes: usize) -> Self {
        for _ in 0..nodes {
            self.join();
        }
        self.wait(300);
        self
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a running node")
    }

    /// A node to which a load balancer would send requests.
    pub fn any_node(&mut self) -> NodeId {
        let is_ready = |node: &Node| !node.is_paused && !node.connected.is_empty();
        let ready = self.nodes.iter().filter(|(_, node)| is_ready(node));
        *ready.choose(&mut self.rng).expect("a ready node").0
    }

    pub fn join(&mut self) -> NodeId {
        let id = NodeId(self.rng.random());
        self.start(id, Disk::new());
        id
    }

    pub fn start(&mut self, id: NodeId, disk: Disk) {
        let mut counters = CounterNode::new(id, self.rng.random(), self.now);
        counters.set_max_counters(self.max_counters);
        for stored in disk.values() {
            assert!(counters.restore(stored, self.now));
        }

        self.members.insert(id);
        counters.members(BTreeSet::new(), self.members.clone(), self.now);
        let node = Node {
            counters,
            disk,
            connected: BTreeSet::new(),
            notices_at: None,
            is_paused: false,
            inbox: VecDeque::new(),
        };
        self.nodes.insert(id, node);
        self.announce();
    }

    /// Stores the changes of a node, and returns a snapshot of its disk.
    pub fn save(&mut self, id: NodeId) -> Disk {
        let now = self.now;
        let node = self.node(id);
        for (_, window, bytes) in node.counters.take_unsaved(usize::MAX, now).0 {
            node.disk.insert(window, bytes);
        }
        node.disk.retain(|_, bytes| !bytes.is_empty());
        node.disk.clone()
    }

    /// Kills a node. Its packets that haven't arrived are lost.
    pub fn crash(&mut self, id: NodeId) {
        self.nodes.remove(&id);
        for node in self.nodes.values_mut() {
            node.inbox.retain(|(_, from, _)| *from != id);
        }
        self.announce();
    }

    /// Stops these nodes together, and returns their disks.
    pub fn stop(&mut self, ids: &[NodeId]) -> BTreeMap<NodeId, Disk> {
        let began = self.now;
        for id in ids {
            self.node(*id).counters.leave(began);
        }

        let mut disks = BTreeMap::new();
        while disks.len() < ids.len() {
            assert!(self.now < began + 2_000, "the handover doesn't end");
            self.wait(HOP);

            for id in ids {
                if let Some(Node { counters, .. }) = self.nodes.get(id)
                    && counters.has_handed_over()
                    && counters.has_sent_adjustments()
                {
                    disks.insert(*id, self.save(*id));
                    self.crash(*id);
                }
            }
        }
        self.wait(50);
        disks
    }

    pub fn remove(&mut self, id: NodeId) {
        self.members.remove(&id);
        self.announce();
    }

    /// Others only notice a pause after the next [`Self::announce`].
    pub fn pause(&mut self, id: NodeId, is_paused: bool) {
        self.node(id).is_paused = is_paused;
    }

    pub fn cut(&mut self, first: NodeId, second: NodeId) {
        self.cuts.extend([(first, second), (second, first)]);
        self.announce();
    }

    pub fn mend(&mut self) {
        self.cuts.clear();
        self.announce();
    }

    /// Lets each node notice the current connections and members, at a time of its own.
    pub fn announce(&mut self) {
        for node in self.nodes.values_mut() {
            let at = self.now + self.rng.random_range(0..30);
            node.notices_at.get_or_insert(at);
        }
    }

    pub fn wait(&mut self, millis: u64) {
        for _ in 0..millis / HOP {
            self.now += HOP;
            for id in self.ids() {
                if !self.nodes[&id].is_paused {
                    self.run(id);
                }
            }
        }
    }

    fn run(&mut self, id: NodeId) {
        let now = self.now;
        let mut node = self.nodes.remove(&id).expect("a running node");
        node.counters.wake(now);

        if node.notices_at.take_if(|at| *at <= now).is_some() {
            let running = self.nodes.iter().filter(|(_, other)| !other.is_paused);
            node.connected = running.map(|(other, _)| *other).collect();
            node.connected
                .retain(|other| !self.cuts.contains(&(id, *other)));
            node.counters
                .members(node.connected.clone(), self.members.clone(), now);
        }

        while let Some((_, from, packet)) = node.inbox.pop_front_if(|(at, ..)| *at <= now) {
            assert!(node.counters.received(from, &packet, now));
        }
        if now.is_multiple_of(if node.counters.is_at_rest() { 500 } else { 20 }) {
            node.counters.tick(now);
        }

        self.nodes.insert(id, node);
        self.execute(id);
    }

    fn execute(&mut self, id: NodeId) {
        let now = self.now;
        for action in self.node(id).counters.take_actions(now) {
            match action {
                CounterAction::Send { to, frame, .. } => {
                    self.frames.push(frame.clone());
                    self.post(id, to, frame);
                }
                CounterAction::Respond {
                    ticket, response, ..
                } => drop(self.responses.insert(ticket, response)),
            }
        }
    }

    fn post(&mut self, from: NodeId, to: NodeId, packet: Vec<u8>) {
        let is_lost = (self.loses_one_in).is_some_and(|frames| self.rng.random_ratio(1, frames));
        if !is_lost
            && self.nodes[&from].connected.contains(&to)
            && !self.cuts.contains(&(from, to))
            && let Some(node) = self.nodes.get_mut(&to)
        {
            node.inbox.push_back((self.now + HOP, from, packet));
        }
    }

    /// The request of a new client of this plugin, with a window for each limit.
    pub fn client(&mut self, plugin: u32, limits: &[u64]) -> TakeRequest {
        let client = Some(self.rng.random_range(1..u32::MAX));
        let windows = limits.iter().map(|limit| Window {
            id: self.rng.random(),
            group: plugin,
            client,
            limit: *limit,
            start: 0,
            end: YEAR,
        });
        TakeRequest {
            limits: windows.map(Limit::fixed).collect(),
            cost: 1,
            at: 0,
            has_penalty: false,
            is_estimate: false,
        }
    }

    pub fn owner(&self, client: &TakeRequest) -> NodeId {
        let node = self.nodes.values().next().expect("a node");
        let owner = node.counters.owner_of(&client.limits[0].window);
        owner.expect("an owner")
    }

    pub fn all_but(&self, node: NodeId) -> Vec<NodeId> {
        self.ids().into_iter().filter(|id| *id != node).collect()
    }

    /// Sends a request as a worker does, and returns its ticket.
    pub fn ask(&mut self, id: NodeId, client: &TakeRequest) -> u64 {
        self.tickets += 1;
        let (ticket, now) = (self.tickets, self.now);
        let counters = &mut self.node(id).counters;

        if let Some(response) = counters.batches().spend(client) {
            self.responses.insert(ticket, Some(response));
        } else {
            counters.wake(now);
            counters.take(ticket, client.clone(), now);
            self.execute(id);
        }
        ticket
    }

    /// Waits for the result of a request, which is `None` if no owner has decided.
    pub fn response(&mut self, ticket: u64) -> Option<TakeResponse> {
        let deadline = self.now + 2_000;
        loop {
            if let Some(response) = self.responses.remove(&ticket) {
                return response;
            }
            assert!(self.now < deadline, "the request has no result");
            self.wait(HOP);
        }
    }

    pub fn is_allowed(&mut self, ticket: u64) -> bool {
        self.response(ticket).is_some_and(|it| it.is_allowed)
    }

    /// Returns whether a request is allowed.
    pub fn request(&mut self, id: NodeId, client: &TakeRequest) -> bool {
        let ticket = self.ask(id, client);
        self.is_allowed(ticket)
    }

    /// Makes a client fast on a node without using any of its limit, so that it gets a batch.
    pub fn speed_up(&mut self, id: NodeId, client: &TakeRequest) {
        let free = TakeRequest {
            cost: 0,
            ..client.clone()
        };
        let tickets = [(); 32].map(|()| self.ask(id, &free));
        for ticket in tickets {
            self.response(ticket);
        }
    }

    /// Adds a cost or a refund to all windows of a client.
    pub fn adjust(&mut self, id: NodeId, client: &TakeRequest, amount: i64) {
        let now = self.now;
        for window in client.windows() {
            self.node(id).counters.adjust(*window, amount, now);
        }
        self.execute(id);
    }

    /// The exact count of a client's first window.
    pub fn used(&mut self, client: &TakeRequest) -> i64 {
        let read = TakeRequest {
            cost: 0,
            is_estimate: false,
            ..client.clone()
        };
        let node = self.any_node();
        let ticket = self.ask(node, &read);
        self.response(ticket).expect("a response").counts[0].used
    }

    /// Sends requests to one node, one after the other. Returns how many were allowed.
    pub fn serve_on(&mut self, id: NodeId, client: &TakeRequest, requests: u64) -> u64 {
        (0..requests).filter(|_| self.request(id, client)).count() as u64
    }

    /// Sends requests to random nodes, one after the other. Returns how many were allowed.
    pub fn serve(&mut self, client: &TakeRequest, requests: u64) -> u64 {
        let mut allowed = 0;
        for _ in 0..requests {
            let node = self.any_node();
            allowed += u64::from(self.request(node, client));
        }
        allowed
    }
}
