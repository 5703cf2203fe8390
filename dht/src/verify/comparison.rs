//! One comparison of a partition's members, from its first slice to its last.
//!
//! It is judged only at its end. Two replicas may be damaged in different slices, and repairing one from the other would
//! give the second damage a majority.

use crate::context::Context;
use crate::partition::Partition;
use messages::compat::Capability;
use paxos::Index;
use ring::{NodeId, NodeRef, Time};
use store::DigestCursor;

/// A slice is repeated this often for a member that has not hashed it. The comparison then goes on without that member.
const RETRIES_MAX: u32 = 4;
/// Combines the hashes of slices. It is odd, so later slices that are equal never cancel a difference.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Whether a node can be asked for hashes now.
pub(super) fn can_compare(ctx: &Context, node: NodeId) -> bool {
    ctx.member(node).is_live() && ctx.peer_has(node, Capability::Comparisons)
}

#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) membership: Index,
    pub(super) began: Time,
    /// Where the next slice begins.
    pub(super) cursor: Option<Box<DigestCursor>>,
    /// Whether it only finishes an interrupted comparison, so that changes of leader cannot keep the last slices unchecked.
    pub(super) is_resumed: bool,
    /// Whether a difference was seen, perhaps by the resumed comparison before this one.
    pub(super) is_suspect: bool,
    /// The members that have hashed every slice so far, each with the combined hash.
    hashes: Vec<(NodeRef, u64)>,
    retries: u32,
}

impl Comparison {
    pub(super) fn new(ctx: &Context, p: &Partition) -> Comparison {
        let (members, cursor) = (p.log.members(), p.hashing.next_cursor());
        Comparison {
            membership: members.index,
            began: ctx.now,
            is_resumed: cursor.is_some(),
            cursor,
            is_suspect: false,
            hashes: members
                .nodes
                .iter()
                .filter(|n| can_compare(ctx, n.id))
                .map(|n| (ctx.resolve(*n), 0))
                .collect(),
            retries: 0,
        }
    }

    /// Follows a resumed comparison that has reached its end with a whole one.
    pub(super) fn restart(&mut self, ctx: &Context, p: &Partition) {
        *self = Comparison { is_suspect: self.is_suspect, ..Comparison::new(ctx, p) };
    }

    pub(super) fn participants(&self) -> impl ExactSizeIterator<Item = NodeRef> {
        self.hashes.iter().map(|(node, _)| *node)
    }

    /// Adds the members' hashes of one slice. Returns false if the slice has to be repeated instead.
    pub(super) fn add(&mut self, hash_of: impl Fn(NodeId) -> Option<u32>) -> bool {
        if self.retries < RETRIES_MAX && self.participants().any(|node| hash_of(node.id).is_none()) {
            self.retries += 1;
            return false;
        }
        self.retries = 0;
        self.hashes.retain_mut(|(node, combined)| {
            let Some(hash) = hash_of(node.id) else { return false };
            *combined = combined.wrapping_mul(MULTIPLIER).wrapping_add(hash.into());
            true
        });
        self.is_suspect |= self.hashes.windows(2).any(|pair| pair[0].1 != pair[1].1);
        true
    }

    /// The largest group of participants that agree, and the others.
    pub(super) fn groups(&self) -> (Vec<NodeId>, Vec<NodeRef>) {
        let holders = |hash: u64| self.hashes.iter().filter(move |(_, own)| *own == hash);
        let common = self.hashes.iter().map(|(_, hash)| *hash).max_by_key(|hash| holders(*hash).count());
        let agreeing: Vec<NodeId> = common.into_iter().flat_map(holders).map(|(node, _)| node.id).collect();
        let others = self.participants().filter(|node| !agreeing.contains(&node.id)).collect();
        (agreeing, others)
    }
}
