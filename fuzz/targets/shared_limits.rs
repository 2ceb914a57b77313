//! What the nodes of a cluster tell each other about rate limits.

use cluster::id::NodeId;
use cluster::lease::{LimitPacket, LimitSharing};

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[FuzzTarget::new("limit_frame", limit_frame)];

const OWN: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const NOW: u64 = 1_790_000_000_000;

/// A frame about shared limits, from a connected node.
fn limit_frame(bytes: &[u8]) -> bool {
    let mut sharing = LimitSharing::new(OWN, 0, NOW);
    sharing.members([PEER].into(), [OWN, PEER].into(), NOW);

    let is_decoded = sharing.received(PEER, LimitPacket::Frame(bytes.to_vec()), NOW);
    sharing.tick(NOW + 300);
    sharing.leases.take_unsaved(usize::MAX, NOW + 300);
    is_decoded
}
