//! Checks that no node ever has a configuration that allows more than those written by clients, not
//! even for a moment. Clients never write a door without a lock, and only write an `opened` record
//! when the key with the same ID is deleted. So no node may ever show the opposite.
//!
//! Doors are like routes, locks like their plugins, and keys like credentials.

use super::*;

const DOORS: u32 = 4;

fn draft(kind: &str, id: &str, parents: Vec<RecordKey>, alive: bool) -> Draft {
    let body = alive.then(|| b"{}".as_slice().into());
    Draft {
        key: RecordKey::new(kind, id),
        parents,
        unique: vec![],
        body,
        expect: None,
        claims_version: false,
        is_default: false,
    }
}

fn of_kind<'a>(
    serves: &'a BTreeMap<RecordKey, Record>,
    kind: &'a str,
) -> impl Iterator<Item = (&'a RecordKey, &'a Record)> {
    serves.iter().filter(move |(key, _)| &*key.kind == kind)
}

impl Simulation {
    pub fn client_of_doors(&mut self, node: usize) {
        let new = self.rng.random::<u64>().to_string();
        let (door, of_keys) = (
            RecordKey::new("door", self.rng.random_range(0..DOORS).to_string()),
            self.rng.random(),
        );
        let Some(engine) = &self.nodes[node].engine else {
            return;
        };
        let serves = &self.nodes[node].serves;
        let drafts = if of_keys {
            let replica = engine.replica();
            let revoked = replica.records().find(|record| {
                let opened = RecordKey::new("opened", record.key.id.clone());
                &*record.key.kind == "key"
                    && !record.is_alive()
                    && !replica.version(&opened).is_alive()
            });
            if let Some(revoked) = revoked {
                vec![draft("opened", &revoked.key.id, vec![], true)]
            } else if let Some((key, _)) = of_kind(serves, "key").next() {
                vec![draft("key", &key.id, vec![], false)]
            } else {
                vec![draft("key", &new, vec![], true)]
            }
        } else {
            // create the lock again, and the door if there is none
            let locks = of_kind(serves, "lock").filter(|(_, lock)| lock.parents.contains(&door));
            let gone = locks.map(|(lock, _)| draft("lock", &lock.id, vec![], false));
            gone.chain([
                draft("lock", &new, vec![door.clone()], true),
                draft("door", &door.id, vec![], true),
            ])
            .collect()
        };
        self.write(node, drafts, Acks::None);
    }

    /// Checks whether the node has a door without a lock, or an `opened` record whose key still
    /// exists.
    pub fn look_for_open_doors(&mut self, number: usize) {
        let serves = &self.nodes[number].serves;
        let locked: BTreeSet<&RecordKey> = of_kind(serves, "lock")
            .flat_map(|(_, lock)| &lock.parents)
            .collect();
        let open = of_kind(serves, "door")
            .map(|(door, _)| door)
            .find(|door| !locked.contains(door));
        let revoked = of_kind(serves, "opened")
            .map(|(opened, _)| opened)
            .find(|opened| serves.contains_key(&RecordKey::new("key", opened.id.clone())));
        if let Some(door) = open.or(revoked) {
            let text = format!(
                "at {} ms node {number} serves {door} and not what was there before it",
                self.now
            );
            self.open.get_or_insert(text);
        }
    }
}
