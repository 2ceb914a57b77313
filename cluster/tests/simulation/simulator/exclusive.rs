//! Nodes compete for values with exclusive writes.

use super::*;

/// How long nodes compete for one value, in milliseconds.
const CONTEST: u64 = 700;

impl Simulation {
    fn compete(&mut self, node: usize, value: u64, acks: Acks) -> u64 {
        let draft = Draft {
            key: RecordKey::new("claim", format!("{}", self.tickets)),
            parents: vec![],
            unique: vec![UniqueField {
                field: "claim.key".into(),
                value: value.to_string().into(),
                exclusive: true,
            }],
            body: Some(b"{}".as_slice().into()),
            expect: None,
            claims_version: false,
            is_default: false,
        };
        self.write(node, vec![draft], acks)
    }

    fn has_won(&self, ticket: u64) -> bool {
        let response = self.responses.get(&ticket);
        matches!(response, Some(EngineResponse::Written { .. }))
    }

    /// Lets random nodes ask for recent values during all faults. Returns how many have succeeded
    /// for each value.
    pub fn winners_under_faults(&mut self, acks: Acks) -> Vec<usize> {
        self.settle();
        self.faults = true;
        self.busy_until = self.now + self.options.busy_for;

        let mut attempts = Vec::new();
        while self.now < self.busy_until {
            let node = self.rng.random_range(0..self.nodes.len());
            let value = self.now / CONTEST + self.rng.random_range(0..3);
            attempts.push((value, self.compete(node, value, acks)));

            let pause = self.rng.random_range(0..CONTEST / 4);
            self.run_until(self.now + pause);
        }
        self.heal();
        self.run_until(self.now + 5_000);

        let mut winners = BTreeMap::<u64, usize>::new();
        for (value, ticket) in attempts {
            *winners.entry(value).or_default() += usize::from(self.has_won(ticket));
        }
        winners.into_values().collect()
    }

    /// Cuts the first `minority` nodes off, and lets all nodes ask for one value at once. Returns
    /// the nodes that have succeeded.
    pub fn winners_beside(&mut self, minority: usize) -> Vec<usize> {
        self.settle();
        let nodes = 0..self.nodes.len();
        for inside in 0..minority {
            for outside in minority..nodes.end {
                self.cut.extend([(inside, outside), (outside, inside)]);
            }
        }

        let compete = |node| self.compete(node, 0, Acks::Exclusive);
        let tickets: Vec<u64> = nodes.clone().map(compete).collect();
        self.run_until(self.now + 5_000);
        nodes.filter(|node| self.has_won(tickets[*node])).collect()
    }
}
