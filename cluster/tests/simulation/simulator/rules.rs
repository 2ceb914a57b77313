//! The rules that must hold however many nodes come and go:
//!
//! 1. What a node stores and sends depends on the nodes that run, not on how many there have been.
//! 2. If all running nodes reach each other and one has the current configuration, they all become
//!    ready without an operator. A node without data never founds a cluster while a seed is silent.
//! 3. Connected nodes behave like one server. A node that is alone still accepts changes.

use cluster::engine::Rejection;

use super::autoscaling::{FORGET_AFTER, SIZE};
use super::*;

impl Simulation {
    pub(super) fn engine(&self, node: usize) -> &Engine {
        self.nodes[node].engine.as_ref().expect("the node runs")
    }

    fn response_to(&mut self, ticket: u64) -> EngineResponse {
        while !self.responses.contains_key(&ticket) {
            self.step();
        }
        self.responses[&ticket].clone()
    }

    /// Issues or revokes a key.
    pub(super) fn set_key(&mut self, node: usize, id: &str, is_valid: bool) -> Result<(), String> {
        let draft = Draft {
            body: is_valid.then(|| b"{}".as_slice().into()),
            ..Draft::deletion(RecordKey::new("key", id))
        };

        let ticket = self.write(node, vec![draft], Acks::All);
        match self.response_to(ticket) {
            EngineResponse::Written { .. } => Ok(()),
            other => Err(format!("rule 3: node {node} responds with {other:?}")),
        }
    }

    /// Runs until no existing node has a problem. Fails with one that stays for too long.
    fn until_no_problem(
        &mut self,
        problem_of: impl Fn(&Self, usize) -> Option<String>,
    ) -> Result<(), String> {
        let end = self.now + 2 * FORGET_AFTER;
        loop {
            self.run_until(self.now + GOSSIP);
            let mut nodes = self.existing().into_iter();
            match nodes.find_map(|node| problem_of(self, node)) {
                None => return Ok(()),
                Some(problem) if self.now >= end => return Err(problem),
                Some(_) => {}
            }
        }
    }

    pub(super) fn check_rules(&mut self) -> Result<(), String> {
        self.check_that_all_become_ready()?;
        self.check_that_only_running_nodes_are_members()?;
        self.check_catching_up()?;
        self.check_simultaneous_edits()?;
        self.check_that_all_become_ready()
    }

    /// Each node must become ready, and serve exactly what the confirmed writes have led to.
    pub(super) fn check_that_all_become_ready(&mut self) -> Result<(), String> {
        let writes = self.acknowledged.iter();
        let confirmed = BTreeMap::from_iter(writes.flat_map(|write| write.versions.clone()));

        self.until_no_problem(|world, node| {
            if let Some(reason) = world.engine(node).unready(world.time_of(node)) {
                return Some(format!("rule 2: node {node} isn't ready: {reason}"));
            }

            confirmed.iter().find_map(|(key, version)| {
                let served = world.nodes[node]
                    .serves
                    .get(key)
                    .map(|record| record.version);
                let expected = version.is_alive().then_some(*version);
                (served != expected).then(|| {
                    format!(
                        "a write of {key} is lost: node {node} has {served:?}, not {expected:?}"
                    )
                })
            })
        })
    }

    fn check_that_only_running_nodes_are_members(&mut self) -> Result<(), String> {
        let running = BTreeSet::from_iter(self.existing().into_iter().map(node_id));
        self.until_no_problem(|world, node| {
            let members = world.engine(node).members();
            let is_right = members == running && world.nodes[node].heard.len() == SIZE - 1;
            (!is_right).then(|| format!("rule 1: node {node} has the members {members:?}"))
        })
    }

    /// Adds a byte to the version of a record that the node has, as a PATCH adds a field.
    fn append(&mut self, node: usize, key: &RecordKey, acks: Acks) -> u64 {
        let draft = Draft {
            body: Some(vec![b' '; self.length_of(node, key) + 1].into()),
            expect: Some(self.engine(node).replica().version(key)),
            claims_version: true,
            ..Draft::deletion(key.clone())
        };
        self.write(node, vec![draft], acks)
    }

    fn length_of(&self, node: usize, key: &RecordKey) -> usize {
        let record = self.nodes[node].serves.get(key);
        record
            .and_then(|record| record.body.as_ref())
            .map_or(0, |body| body.len())
    }

    /// A node that has missed a write must not edit the old version, and must have the new one
    /// before it may say that something is missing.
    fn check_catching_up(&mut self) -> Result<(), String> {
        let (nodes, key) = (self.existing(), RecordKey::new("service", "missed"));
        let (ahead, behind) = (nodes[0], nodes[SIZE - 1]);
        let ticket = self.append(ahead, &key, Acks::None);
        self.response_to(ticket);

        // Only the push is dropped, as by a full queue. A session that lost a message would hang
        // until its timeout, whereas a real connection would break and end it.
        self.future.retain(|Reverse(event)| match &event.what {
            SimulatedEvent::Deliver { to, message, .. } => {
                *to != behind || !matches!(message, Message::Push { .. })
            }
            _ => true,
        });

        let ticket = self.append(behind, &key, Acks::None);
        if self.response_to(ticket) != EngineResponse::Rejected(Rejection::Conflict(key.clone())) {
            return Err(format!("rule 3: node {behind} has edited an old version"));
        }

        self.tickets += 1;
        let (ticket, timeout, patience) = (self.tickets, 5_000, Some(500));
        self.give(
            behind,
            Event::CatchUp {
                ticket,
                timeout,
                patience,
            },
        );
        let response = self.response_to(ticket);
        match self.length_of(behind, &key) == self.length_of(ahead, &key) {
            true => Ok(()),
            false => Err(format!(
                "rule 3: node {behind} is still behind after {response:?}"
            )),
        }
    }

    /// All nodes edit a record at once, and try again after a conflict, as the Admin API does.
    fn check_simultaneous_edits(&mut self) -> Result<(), String> {
        let (mut waiting, key) = (self.existing(), RecordKey::new("service", "edited"));
        let (first, before) = (waiting[0], self.length_of(waiting[0], &key));

        for _ in 0..20 {
            let edits = waiting
                .drain(..)
                .map(|node| (node, self.append(node, &key, Acks::All)));
            for (node, ticket) in Vec::from_iter(edits) {
                if !matches!(self.response_to(ticket), EngineResponse::Written { .. }) {
                    waiting.push(node);
                }
            }
            if waiting.is_empty() {
                break;
            }
            self.run_until(self.now + GOSSIP);
        }

        self.until_no_problem(|world, _| {
            let counted = world.length_of(first, &key) - before;
            (counted != SIZE).then(|| format!("rule 3: {counted} of {SIZE} edits have counted"))
        })
    }

    /// When deletions are forgotten, former nodes must have left nothing on the disks, and no more
    /// in memory and in messages than the nodes of a full cluster would need.
    pub(super) fn check_that_nothing_remains(&mut self) -> Result<(), String> {
        self.run_until(self.now + self.options.tombstone_max);
        self.until_no_problem(|world, node| {
            let keys = world.nodes[node].disk.keys();
            let stored = keys.filter(|key| key.is_internal()).count();
            let peers = world.engine(node).status(world.time_of(node)).peers.len();
            (stored != SIZE || peers > cluster::MAX_MEMBERS)
                .then(|| format!("rule 1: node {node} stores {stored} nodes, and knows {peers}"))
        })?;

        self.run_until(self.now + 10_000);
        self.cost = Some(Cost::default());
        self.set_key(self.existing()[0], "last", true)?;
        self.run_until(self.now + 10_000);

        // Each peer gets a push, which names the last writes of nodes, and acknowledges it.
        let (cost, peers) = (self.cost.take().expect("it was set above"), SIZE - 1);
        match cost.messages == 2 * peers && cost.bytes <= peers * (300 + 26 * cluster::MAX_MEMBERS)
        {
            true => Ok(()),
            false => Err(format!("rule 1: ten seconds with one write have {cost:?}")),
        }
    }
}
