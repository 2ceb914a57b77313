//! Tests of single scenarios, without random faults.

use super::*;

fn draft(id: &str, body: Option<&str>) -> Draft {
    let body = body.map(|body| body.as_bytes().into());
    Draft {
        key: RecordKey::new("service", id),
        parents: vec![],
        unique: vec![],
        body,
        expect: None,
        claims_version: false,
        is_default: false,
    }
}

impl Simulation {
    /// Waits until the nodes are connected.
    pub fn settle(&mut self) {
        self.faults = false;
        self.converge(20_000).expect("the cluster forms");
    }

    fn written(&mut self, node: usize, draft: Draft) {
        let ticket = self.write(node, vec![draft], Acks::All);
        self.run_until(self.now + 1_000);
        let response = &self.responses[&ticket];
        assert!(
            matches!(response, EngineResponse::Written { .. }),
            "{response:?}"
        );
    }

    /// All nodes create an entity with the same name at the same time. Returns how many succeed.
    pub fn create_everywhere(&mut self, name: &str) -> usize {
        let unique = UniqueField {
            field: "name".into(),
            value: name.into(),
            exclusive: true,
        };
        let tickets: Vec<u64> = (0..self.nodes.len())
            .map(|node| {
                let mut draft = draft(&format!("of {node}"), Some("{}"));
                draft.unique = vec![unique.clone()];
                let ticket = self.write(node, vec![draft], Acks::Majority);
                let later = self.rng.random_range(0..3);
                self.run_until(self.now + later);
                ticket
            })
            .collect();
        self.run_until(self.now + 2_000);
        self.converge(20_000).expect("they agree");
        self.check().expect("one owner");
        tickets
            .iter()
            .filter(|ticket| matches!(self.responses[ticket], EngineResponse::Written { .. }))
            .count()
    }

    pub fn write_to_all(&mut self) {
        let ticket = self.write(0, vec![draft("1", Some("{}"))], Acks::All);
        let before = self.now;
        while !self.responses.contains_key(&ticket) {
            self.step();
        }
        assert!(self.now - before < 100, "it took {} ms", self.now - before);
        assert!(matches!(
            self.responses[&ticket],
            EngineResponse::Written {
                applied: 3,
                members: 3,
                silent_peers: 0,
                ..
            }
        ));
        assert!(
            self.nodes
                .iter()
                .all(|node| node.serves.contains_key(&RecordKey::new("service", "1")))
        );
    }

    pub fn fresh_node(&mut self) {
        for n in 0..2_000 {
            let drafts = vec![draft(&format!("{n}"), Some("{\"of\":\"many\"}"))];
            self.write(n % 3, drafts, Acks::None);
            if n % 50 == 0 {
                self.run_until(self.now + 50);
            }
        }
        self.converge(20_000).expect("they agree");
        let fresh = self.add_node();
        while !self.nodes[fresh]
            .engine
            .as_ref()
            .is_some_and(Engine::is_ready)
        {
            self.step();
            let ready = self.nodes[fresh]
                .engine
                .as_ref()
                .is_some_and(Engine::is_ready);
            assert!(
                !ready || self.nodes[fresh].serves.len() == 2_000,
                "ready with {}",
                self.nodes[fresh].serves.len()
            );
        }
        let snapshots = self.nodes[fresh]
            .engine
            .as_ref()
            .map(|engine| engine.counters().snapshots);
        assert_eq!(snapshots, Some(1));
        self.converge(20_000).expect("they agree");
        self.check().expect("the same everywhere");
    }

    pub fn away_for_too_long(&mut self) {
        self.written(0, draft("deleted meanwhile", Some("{}")));
        self.written(0, draft("kept", Some("{}")));
        self.converge(20_000).expect("they agree");
        self.nodes[2].engine = None;
        self.written(0, draft("deleted meanwhile", None));
        self.run_until(self.now + 200_000);
        self.written(1, draft("new", Some("{}")));
        assert!(
            !self.nodes[0]
                .disk
                .contains_key(&RecordKey::new("service", "deleted meanwhile")),
            "the tombstone is purged"
        );
        self.boot(2);
        self.converge(60_000).expect("they agree");
        self.check().expect("the same everywhere");
        for node in &self.nodes {
            let ids: Vec<&str> = node.serves.keys().map(|key| &*key.id).collect();
            assert_eq!(ids, ["kept", "new"]);
        }
    }

    pub fn poison(&mut self) {
        self.written(0, draft("good", Some("{}")));
        self.converge(20_000).expect("they agree");
        self.run_until(self.now + 10_000);
        self.write(0, vec![draft("poison", Some("{}"))], Acks::None);
        let poison = RecordKey::new("service", "poison");
        while !self.nodes[0].serves.contains_key(&poison) {
            self.step();
        }
        for _ in 0..2 {
            // it crashes the node whenever it takes effect: now, and after the restart
            assert!(self.nodes[0].serves.contains_key(&poison));
            self.nodes[0].engine = None;
            self.nodes[0].crashed = true;
            self.boot(0);
            self.run_until(self.now + 300);
        }
        assert!(!self.nodes[0].serves.contains_key(&poison), "in quarantine");
        assert!(
            self.nodes[0]
                .serves
                .contains_key(&RecordKey::new("service", "good"))
        );
        let now = self.time_of(0);
        let status = self.nodes[0]
            .engine
            .as_ref()
            .map(|engine| engine.status(now))
            .expect("it runs");
        assert_eq!(status.quarantined, std::slice::from_ref(&poison));
        self.give(
            0,
            Event::Release {
                ticket: 90_000,
                key: Some(poison.clone()),
            },
        );
        self.run_until(self.now + 300);
        assert!(
            self.nodes[0].serves.contains_key(&poison),
            "an operator may know better"
        );
        // a newer version is tried automatically
        self.run_until(self.now + 5_000);
        self.written(1, draft("poison", Some("{\"harmless\":true}")));
        self.converge(20_000).expect("they agree");
        assert!(self.nodes[0].serves.contains_key(&poison));
        self.check().expect("the same everywhere");
    }

    /// The body of a record that is in effect on the first node.
    fn served_body(&self, id: &str) -> &str {
        let record = &self.nodes[0].serves[&RecordKey::new("service", id)];
        let body = record.body.as_deref().expect("a live record");
        std::str::from_utf8(body).expect("text")
    }

    /// An edit crashes the node and is replaced by the previous version. Kills and power failures
    /// do not count as crashes.
    pub fn poisoned_edit(&mut self) {
        self.written(0, draft("1", Some("{\"good\":1}")));
        self.run_until(self.now + 5_000);
        for crashes in [false, true] {
            let edit = if crashes {
                "{\"bad\":2}"
            } else {
                "{\"good\":2}"
            };
            self.write(0, vec![draft("1", Some(edit))], Acks::None);
            self.run_until(self.now + 300);
            for _ in 0..2 {
                assert_eq!(self.served_body("1"), edit);
                self.nodes[0].engine = None;
                self.nodes[0].crashed = crashes;
                self.boot(0);
                self.run_until(self.now + 300);
            }
            assert_eq!(self.served_body("1"), "{\"good\":2}");
            self.run_until(self.now + 5_000);
        }
        self.run_until(self.now + 600_000);
        assert_eq!(
            self.served_body("1"),
            "{\"bad\":2}",
            "the edit is tried again after a while"
        );
        self.converge(20_000).expect("they agree");
        self.check().expect("the same everywhere");
    }

    pub fn wrong_clock(&mut self) {
        self.nodes[0].clock = 900;
        self.run_until(self.now + 2_000);
        let off = self.write(0, vec![draft("1", Some("{}"))], Acks::None);
        let fine = self.write(1, vec![draft("2", Some("{}"))], Acks::None);
        self.run_until(self.now + 1_000);
        assert_eq!(
            self.responses[&off],
            EngineResponse::Rejected(cluster::engine::Rejection::WrongClock(-900))
        );
        assert!(matches!(
            self.responses[&fine],
            EngineResponse::Written { .. }
        ));
        self.nodes[0].clock = 0;
        self.run_until(self.now + 2_000);
        self.written(0, draft("1", Some("{}")));
    }

    pub fn barrier(&mut self) {
        for n in 0..200 {
            self.write(0, vec![draft(&format!("{n}"), Some("{}"))], Acks::None);
        }

        // A barrier covers the writes that this node has confirmed.
        while !self.responses.contains_key(&self.tickets) {
            self.step();
        }
        self.give(
            0,
            Event::Barrier {
                ticket: 90_000,
                timeout: 3_000,
            },
        );
        while !self.responses.contains_key(&90_000) {
            self.step();
        }
        assert_eq!(
            self.responses[&90_000],
            EngineResponse::Barrier { missing: vec![] }
        );
        assert!(self.nodes.iter().all(|node| node.serves.len() == 200));
        // returns a disconnected node that still counts as live
        self.cut = BTreeSet::from([(0, 2), (2, 0)]);
        self.write(0, vec![draft("more", Some("{}"))], Acks::None);
        self.give(
            0,
            Event::Barrier {
                ticket: 90_001,
                timeout: 1_000,
            },
        );
        self.run_until(self.now + 1_500);
        assert_eq!(
            self.responses[&90_001],
            EngineResponse::Barrier {
                missing: vec![node_id(2)]
            }
        );
    }

    pub fn forget(&mut self) {
        self.written(0, draft("1", Some("{}")));
        self.converge(20_000).expect("they agree");
        self.nodes[2].engine = None;
        self.written(0, draft("1", None));
        self.run_until(self.now + 60_000);
        let key = RecordKey::new("service", "1");
        assert!(
            self.nodes[0].disk.contains_key(&key),
            "a member may not have it yet"
        );
        self.give(
            0,
            Event::Forget {
                ticket: 90_000,
                node: node_id(1),
                force: false,
            },
        );
        assert!(
            matches!(self.responses[&90_000], EngineResponse::Rejected(_)),
            "it is alive"
        );
        self.give(
            0,
            Event::Forget {
                ticket: 90_001,
                node: node_id(2),
                force: false,
            },
        );
        self.run_until(self.now + 60_000);
        assert!(matches!(
            self.responses[&90_001],
            EngineResponse::Written { .. }
        ));
        assert!(!self.nodes[0].disk.contains_key(&key) && !self.nodes[1].disk.contains_key(&key));
        // it joins again after a restart
        self.boot(2);
        self.converge(60_000).expect("they agree");
        assert!(
            self.nodes[0]
                .engine
                .as_ref()
                .is_some_and(|engine| engine.members().len() == 3)
        );
        self.check().expect("the same everywhere");
        assert!(self.nodes.iter().all(|node| node.serves.is_empty()));
    }
}
