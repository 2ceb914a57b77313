//! What the nodes of a cluster tell each other about rate limits.

use cluster::counters::CounterNode;
use cluster::id::NodeId;

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[FuzzTarget::new("limit_frame", limit_frame)];

const OWN: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const NOW: u64 = 1_790_000_000_000;

/// A frame about shared limits, from a connected node.
fn limit_frame(bytes: &[u8]) -> bool {
    let mut node = CounterNode::new(OWN, 0, NOW);
    node.members([PEER].into(), [OWN, PEER].into(), NOW);

    let is_decoded = node.received(PEER, bytes, NOW);
    node.tick(NOW + 300);
    node.take_unsaved(usize::MAX, NOW + 300);
    is_decoded
}
