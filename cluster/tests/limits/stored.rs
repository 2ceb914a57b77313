//! Versions up to 0.4.0 have stored leases, and their windows can last a year.

use cluster::id::NodeId;
use troop_ratelimit::TakeRequest;

use crate::world::{Disk, World};

/// What was leased to a node, and what it has returned.
type Lease = (NodeId, u64, u64);
/// The start and the writer of a count's part, and what it has counted and refunded.
type CountPart = (u32, u32, u32, u32);

/// What follows the leases: the group, the client and the count.
type Label = (u32, u32, Vec<CountPart>);

fn stored(client: &TakeRequest, leases: &[Lease], label: Option<Label>) -> Disk {
    let (window, config) = (client.limits[0].window, bincode::config::standard());
    let head = (window.id, window.limit, window.start, window.end);

    let mut bytes = bincode::encode_to_vec((head, leases), config).expect("bytes");
    if let Some(label) = label {
        bytes.extend(bincode::encode_to_vec(label, config).expect("bytes"));
    }
    [(window.id, bytes)].into()
}

fn reserved(number: u128) -> NodeId {
    NodeId(u128::MAX - number)
}

/// Five nodes, of which two have all that is known about a client, and one has its own lease.
fn check(expected: u64, disk_of: impl Fn(&TakeRequest, bool) -> Disk) {
    for seed in 0..10 {
        let mut world = World::new(seed);
        let client = world.client(1, &[100]);
        for (number, is_complete) in [(1, true), (2, true), (3, false)] {
            world.start(NodeId(number), disk_of(&client, is_complete));
        }
        let mut world = world.with_nodes(2);

        // The client only returns after all nodes of that time are gone.
        for node in [1, 2, 3].map(NodeId) {
            world.join();
            world.stop(&[node]);
            world.remove(node);
        }
        assert_eq!(world.serve(&client, 100), 100 - expected, "seed {seed}");
    }
}

#[test]
fn leases_without_a_client_still_count() {
    let leases = [(NodeId(3), 20, 5), (NodeId(1), 30, 4)];
    for label in [None, Some((1, 0, Vec::new()))] {
        check(41, |client, is_complete| {
            let known = if is_complete { &leases } else { &leases[..1] };
            stored(client, known, label.clone())
        });
    }
}

#[test]
fn leases_count_once_beside_a_count_and_the_sums_of_former_members() {
    let leases = [
        (reserved(4), 12, 2),
        (reserved(1), 27, 27),
        (reserved(2), 6, 6),
        (reserved(3), 7, 1),
        (NodeId(3), 20, 5),
    ];
    for first_writer in [7, u32::MAX] {
        check(31, |client, is_complete| {
            let hash = client.limits[0].window.client.expect("a client");
            if is_complete {
                let count = vec![(5, first_writer, 9, 2), (6, 8, 3, 0)];
                stored(client, &leases, Some((1, hash, count)))
            } else {
                stored(client, &leases[4..], Some((1, hash, Vec::new())))
            }
        });
    }
}

#[test]
fn a_window_is_stored_as_the_previous_release_reads_it() {
    let mut world = World::new(1).with_nodes(2);
    let (client, node) = (world.client(1, &[100]), world.any_node());
    world.serve(&client, 3);
    world.wait(1_000);

    let (window, disk) = (client.limits[0].window, world.save(node));
    let decoded = bincode::decode_from_slice(&disk[&window.id], bincode::config::standard());
    let ((head, leases, (group, hash, count)), _): ((_, Vec<Lease>, Label), _) =
        decoded.expect("the released layout");

    assert_eq!((window.id, window.limit, window.start, window.end), head);
    assert_eq!((group, Some(hash)), (window.group, window.client));
    assert_eq!(leases, [(reserved(4), 3, 0)]);
    assert_eq!(count.iter().map(|part| part.2).sum::<u32>(), 3);
}
