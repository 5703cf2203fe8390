//! Conversions from core types to `kvnode.v1` that several administrative calls share.

use proto::v1;
use ring::{NodeId, NodeKind, NodeRef};

pub(crate) fn to_u32(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

pub(crate) fn node(n: NodeRef) -> v1::Node {
    v1::Node { id: n.id.to_string(), overlay_address: n.addr.to_string() }
}

pub(crate) fn kind(id: NodeId) -> v1::NodeKind {
    match id.kind() {
        NodeKind::Memory => v1::NodeKind::Memory,
        NodeKind::Durable => v1::NodeKind::Durable,
        NodeKind::Gateway => v1::NodeKind::Gateway,
    }
}
