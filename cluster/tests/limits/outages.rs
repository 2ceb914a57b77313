//! The rest of a limit is only divided among nodes that may be serving requests.

use cluster::id::NodeId;
use troop_base::census::FollowerCensus;

use crate::world::World;

fn tell_all(world: &mut World, census: &FollowerCensus) {
    let now = world.now;
    for node in world.nodes.values_mut() {
        node.sharing.set_census(census.clone(), now);
    }
    world.wait(300);
}

#[test]
fn members_hold_back_the_share_of_a_follower_until_it_returns() {
    for uses_leases in [false, true] {
        let mut world = World::new(1).with_nodes(3);
        let (client, node) = (world.client(1, &[50]), world.any_node());
        let serve = |world: &mut World, requests| {
            let allowed = (0..requests).filter(|_| {
                if uses_leases {
                    world.request_with_lease(node, &client)
                } else {
                    world.request(node, &client)
                }
            });
            allowed.count()
        };

        // The second outage divides what is left then.
        for (before, cut_off, share) in [(10, 2, 24), (1, 1, 12)] {
            let mut census = FollowerCensus {
                proxying_nodes: 5,
                ..FollowerCensus::default()
            };
            tell_all(&mut world, &census);
            world.wait(1_000);
            assert_eq!(serve(&mut world, before), before);

            census.cut_off = cut_off;
            tell_all(&mut world, &census);
            assert_eq!(serve(&mut world, 50), share, "leases: {uses_leases}");
        }
    }
}

/// How many of 30 requests the first member allows after these others have died.
fn allowed_without(dead: usize, census: impl Fn(NodeId) -> FollowerCensus) -> usize {
    let mut world = World::new(1).with_nodes(3);
    let (client, nodes) = (world.client(1, &[30]), world.ids());
    tell_all(&mut world, &census(nodes[1]));

    nodes[1..=dead].iter().for_each(|node| world.crash(*node));
    world.wait(1_000);
    (0..30).filter(|_| world.request(nodes[0], &client)).count()
}

#[test]
fn a_dead_control_plane_only_keeps_a_share_while_it_may_have_followers() {
    let idle = |_| FollowerCensus {
        is_without_proxy: true,
        ..FollowerCensus::default()
    };
    let followed = |member: NodeId| FollowerCensus {
        members_with_followers: [member.0].into(),
        ..idle(member)
    };

    assert_eq!(allowed_without(1, idle), 30);
    assert_eq!(allowed_without(1, followed), 20);
    assert_eq!(allowed_without(1, |_| FollowerCensus::default()), 20);
    assert_eq!(allowed_without(2, idle), 10, "a minority can't know");
}
