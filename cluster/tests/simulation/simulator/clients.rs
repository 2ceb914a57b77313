//! What clients write, and what nodes delete because it has expired.

use super::*;

impl Simulation {
    /// Deletes expired records, if the node's time is reliable.
    pub(super) fn sweep(&mut self, number: usize) {
        let now = self.time_of(number);
        let node = &self.nodes[number];
        let Some(time) = node
            .engine
            .as_ref()
            .and_then(|engine| engine.status(now).agreed_time)
        else {
            return;
        };
        let over: Vec<(RecordKey, u64)> = node
            .serves
            .values()
            .filter_map(|record| Some((record.key.clone(), end_of(record)?)))
            .collect();
        for (key, end) in over.into_iter().filter(|(_, end)| *end <= time) {
            // correct clocks may differ as much as is allowed for writes
            if end > EPOCH + self.now + 1_000 {
                self.early = Some(format!(
                    "node {number} deletes {key} {} ms early",
                    end - EPOCH - self.now
                ));
            }
            self.write(
                number,
                vec![Draft {
                    key,
                    parents: vec![],
                    unique: vec![],
                    body: None,
                    expect: None,
                    claims_version: false,
                    is_default: false,
                }],
                Acks::None,
            );
        }
    }

    pub(super) fn draft(&mut self) -> Draft {
        let rng = &mut self.rng;
        let kind = if rng.random() { "service" } else { "route" };
        let key = RecordKey::new(kind, format!("{}", rng.random_range(0..8)));
        if rng.random_range(0..4) == 0 {
            return Draft {
                key,
                parents: vec![],
                unique: vec![],
                body: None,
                expect: None,
                claims_version: false,
                is_default: false,
            };
        }
        let parents = if kind == "route" {
            vec![RecordKey::new(
                "service",
                format!("{}", rng.random_range(0..8)),
            )]
        } else {
            vec![]
        };
        let unique = (0..rng.random_range(0..2)).map(|_| UniqueField {
            field: if rng.random() {
                "name".into()
            } else {
                "key".into()
            },
            value: format!("{}", rng.random_range(0..5)).into(),
            exclusive: false,
        });
        let mut unique: Vec<UniqueField> = unique.collect();
        unique
            .iter_mut()
            .for_each(|unique| unique.exclusive = &*unique.field == "key");
        // some expire after a while; the time is in the second line of the body
        let end = if rng.random_range(0..4) == 0 {
            format!("\n{}", EPOCH + self.now + rng.random_range(0..100_000))
        } else {
            String::new()
        };
        let body = format!("{{\"n\":{}}}{end}", rng.random::<u32>()).into_bytes();
        Draft {
            key,
            parents,
            unique,
            body: Some(body.into()),
            expect: None,
            claims_version: false,
            is_default: false,
        }
    }

    pub(super) fn client(&mut self, node: usize) {
        if self.chance(400) {
            return self.client_of_doors(node);
        }
        let drafts = (0..self.rng.random_range(1..4))
            .map(|_| self.draft())
            .collect();
        let acks = match self.rng.random_range(0..4) {
            0 => Acks::None,
            1 => Acks::Nodes(2),
            2 => Acks::Majority,
            _ => Acks::All,
        };
        self.write(node, drafts, acks);
    }

    pub(super) fn write(&mut self, node: usize, drafts: Vec<Draft>, acks: Acks) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.give(
            node,
            Event::Write {
                ticket,
                drafts,
                origin: None,
                acks,
                timeout: 500,
            },
        );
        ticket
    }
}
