//! What the offers of replicas and of leaderships have in common.
//!
//! To even out the load, a node *offers* a replica or a leadership to a less loaded node, once in each
//! *round* (`super::load`).

use crate::context::Context;
use core::time::Duration;
use messages::api::Phase;
use messages::balance::BalanceMessage;
use messages::message::Message;
use ring::NodeRef;

/// The time between two rounds. It is that of the node's load reports.
pub(super) const ROUND: Duration = Duration::from_secs(1);

pub(super) fn send(ctx: &mut Context, to: NodeRef, message: BalanceMessage) {
    ctx.send(to, Message::Balance(Box::new(message)));
}

/// Whether this node may make or accept an offer now. While nodes compute different placements, another one
/// could undo the move.
pub(super) fn may_move(ctx: &Context) -> bool {
    ctx.phase == Phase::Member && !ctx.is_placement_provisional()
}
