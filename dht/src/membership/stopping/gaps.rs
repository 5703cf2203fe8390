//! Finds the members that a stopping node's exit would cut off from each other, because it is their only
//! relay.
//!
//! Each member gossips which others it reaches only through a relay (`Health::relayed`). Two members that
//! stay in the ring have a *gap* between them if their link is broken, and no third member that stays has
//! direct links to both.
//!
//! For example, A stops while the link between B and C is broken. Both answer A, so they look like a quorum
//! of {A, B, C}. They are one only if D, say, reaches both and can take over as their relay.

use crate::context::Context;
use ring::{NodeId, NodeRef};
use std::collections::BTreeSet;

/// The gaps among the members that stay.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// Each pair is listed in both orders.
    pairs: BTreeSet<(NodeId, NodeId)>,
}

impl Gaps {
    /// The gaps that would remain if only these members ran.
    pub(super) fn among(ctx: &Context, staying: &BTreeSet<NodeId>) -> Gaps {
        let mut broken = BTreeSet::new();
        for id in staying {
            let Some(health) = ctx.members.get(*id).and_then(|m| m.info.health.as_ref()) else { continue };
            // A link that is broken in one direction is of no use in the other, since answers do not arrive.
            let others = health.relayed.iter().filter(|other| staying.contains(other));
            broken.extend(others.flat_map(|other| [(*id, *other), (*other, *id)]));
        }
        let is_direct = |a: NodeId, b: NodeId| a != b && !broken.contains(&(a, b));
        let lacks_relay =
            |(a, b): &(NodeId, NodeId)| !staying.iter().any(|via| is_direct(*a, *via) && is_direct(*via, *b));
        Gaps { pairs: broken.iter().copied().filter(lacks_relay).collect() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Whether the gaps alone cost these members their quorum: a majority stays, but no leader would reach
    /// one.
    pub(super) fn divide(&self, members: &[NodeRef], staying: &BTreeSet<NodeId>) -> bool {
        let voters = || members.iter().map(|n| n.id).filter(|id| staying.contains(id));
        let is_majority = |count: usize| count > members.len() / 2;
        let reached_by = |leader: NodeId| voters().filter(|id| !self.pairs.contains(&(leader, *id))).count();
        is_majority(voters().count()) && !voters().any(|leader| is_majority(reached_by(leader)))
    }
}
