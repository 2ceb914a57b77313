//! Properties of the frames, rows and checksums, with seeded random input.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use schema::EntityType;
use troop_catalog::{Catalog, Edit, Row};
use troop_followers::configuration::checksums::{Checksums, RowHash, bucket_of};
use troop_followers::configuration::rows::{self, ReceivedRows};
use troop_followers::wire::{
    FrameKind, MAX_PAYLOAD, Message, MessageHead, MessageReader, OutgoingMessage, WireError,
};
use troop_model::Consumer;
use uuid::Uuid;

fn message(id: u64, size: usize, random: &mut SmallRng) -> Message {
    Message {
        head: MessageHead::Response { id },
        body: vec![random.random::<u8>(); size].into(),
    }
}

#[test]
fn small_messages_pass_a_large_one_however_the_bytes_arrive() {
    for seed in 0..100 {
        let random = &mut SmallRng::seed_from_u64(seed);

        // The sizes are around those at which a message needs another frame.
        let size = random.random_range(1..4) * MAX_PAYLOAD + random.random_range(0..8) - 4;
        let large = message(0, size, random);
        let mut outgoing = OutgoingMessage::new(&large.head, large.body.clone());
        let (mut bytes, mut expected) = (Vec::new(), Vec::new());
        while !outgoing.write_frame(&mut bytes) {
            let small = message(random.random(), random.random_range(0..300), random);
            assert!(OutgoingMessage::new(&small.head, small.body.clone()).write_frame(&mut bytes));
            FrameKind::Ping.write(&[], &mut bytes);
            expected.push(small);
        }
        expected.push(large);

        let (mut reader, mut received) = (MessageReader::new(4 * MAX_PAYLOAD), Vec::new());
        for piece in bytes.chunks(random.random_range(1..5_000)) {
            reader.input.extend_from_slice(piece);
            while let Some(message) = reader.next_message().expect("valid frames") {
                received.push(message);
            }
        }
        assert!(received == expected, "seed {seed}");
    }
}

#[test]
fn a_message_is_rejected_as_soon_as_it_exceeds_the_limit() {
    let mut bytes = Vec::new();
    for _ in 0..3 {
        FrameKind::Part.write(&[&[0; 400]], &mut bytes);
    }

    let mut reader = MessageReader::new(1_000);
    reader.input.extend_from_slice(&bytes);
    assert_eq!(reader.next_message(), Err(WireError::TooLarge(1_000)));
}

fn consumer(number: u128, random: &mut SmallRng) -> Arc<Row> {
    let id = Uuid::from_u128(number);
    let text = format!(
        r#"{{"id":"{id}","username":"ü-{number}-{}"}}"#,
        random.random::<u8>()
    );
    let expires = random
        .random_bool(0.2)
        .then(|| random.random_range(1..u64::MAX));
    Arc::new(Row::from_text(Consumer::entity(), id, text.into()).expiring(expires))
}

#[test]
fn the_differing_buckets_have_all_that_makes_two_configurations_equal() {
    for seed in 0..20 {
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut of_member = BTreeMap::from_iter((0..200).map(|id| (id, consumer(id, random))));
        let follower = Catalog::of(of_member.values().cloned());

        // The member keeps its checksums up to date change by change.
        let mut checksums = Checksums::of(&follower);
        for _ in 0..random.random_range(0..30) {
            let id = random.random_range(0..250);
            if let Some(former) = of_member.remove(&id) {
                checksums.remove(RowHash::of(&former));
            }
            if random.random() {
                let row = consumer(id, random);
                checksums.add(RowHash::of(&row));
                of_member.insert(id, row);
            }
        }

        let differing = checksums.differing_from(&Checksums::of(&follower).encode());
        let differing = differing.expect("valid checksums");
        assert!(differing.len() < 30, "seed {seed}");
        let mut sent = Vec::new();
        for number in 0..250 {
            let (id, row) = (Uuid::from_u128(number), of_member.get(&number));
            if differing.contains(&bucket_of(id)) {
                rows::write("consumers", id, row.map(|row| &**row), &mut sent);
            }
        }

        let mut received = ReceivedRows::default();
        received.read(&sent, true).expect("valid rows");
        let edits: &[Edit] = &received.edits;
        assert!(
            Checksums::of(&follower.edited(edits)) == checksums,
            "seed {seed}"
        );
    }
}
