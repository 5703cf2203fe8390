//! Chooses the position of a new node, when a member admits it or creates a ring with it.
//!
//! A position is a node's place on the hash ring, which determines the replicas that it gets. `holders` are
//! the nodes that are already placed there.

use crate::context::Context;
use ring::members::MemberInfo;
use ring::{HashRing, NodeId, NodeRef, Position, choose_balanced_position};

/// The position of `new` among `holders`. `joining` describes the nodes that are not in the member table yet,
/// so that their zones are known. `jitter` is a random number, which picks one of several equally good
/// positions.
pub(super) fn choose(
    ctx: &Context,
    holders: &HashRing,
    joining: &[MemberInfo],
    new: NodeRef,
    jitter: u64,
) -> Position {
    // A node without a data directory gets a new id when it restarts. It takes the place of its former
    // process, which has the same address, so no other node's replicas move.
    let is_former = |n: &NodeRef| n.addr == new.addr && !n.id.is_durable();
    if let Some((position, _)) = holders.iter().find(|(_, n)| is_former(n)) {
        return holders.free_position(ctx.partitions.space(), position);
    }
    let joining_profile = |id: NodeId| joining.iter().find(|m| m.node.id == id)?.profile.as_ref();
    let zone_of = |id: NodeId| joining_profile(id).or_else(|| ctx.present_profile(id))?.zone.as_ref();
    choose_balanced_position(holders, &ctx.partitions, ctx.layout().copies, zone_of, new.id, jitter)
}
