//! Decides when a stopping memory-only node may exit although it still has replicas.
//!
//! A stopping node first hands its replicas over to other nodes. If its time runs out, or no other node has
//! room, it *gives up*: it announces its end and exits. That makes it proved dead.
//!
//! A partition can remove such members only while they are fewer than a quorum. So nodes that stop together
//! take *turns* at giving up, in the order of their ids. For example, A and B of the members {A, B, C} are
//! stopping. If both gave up at once, the partition would be lost. Instead A gives up first, and B only after
//! the partition has become {B, C}, which leaves it alive at C.

use super::outlook::{Outlook, is_established, is_exit_safe, proposed_members};
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use ring::NodeRef;
use ring::members::Vote;

/// The nodes take their turns in this last part of `stop_timeout`, or in its last quarter if that is shorter.
const TURNS_TIME_MAX: Duration = Duration::from_secs(10);

/// How long after its stop signal a node begins to wait for its turn to give up, even though its handover
/// could go on.
pub(super) fn start_after_signal(ctx: &Context) -> Duration {
    ctx.config.stop_timeout - TURNS_TIME_MAX.min(ctx.config.stop_timeout / 4)
}

/// Whether this node may give up now: no partition needs it to wait, and each would keep a quorum. `outlook`
/// says which of the other members stay in the ring.
pub(super) fn is_own_turn(ctx: &Context, replicas: &Replicas, outlook: &Outlook) -> bool {
    !replicas.iter().any(|p| awaits_turn(ctx, outlook, p)) && is_exit_safe(ctx, replicas)
}

/// Whether this node has to wait for the partition `p`. That is so if `p` first has to remove a member that
/// is proved dead, or a leaving one with a lower id, or to finish a change of its members.
fn awaits_turn(ctx: &Context, outlook: &Outlook, p: &Partition) -> bool {
    let goes_first = |n: &NodeRef| {
        let member = ctx.member(n.id);
        // A dead member goes first whatever its id: together with this node, the dead might be a quorum, and
        // could then not be dropped. Of the live members, only the memory-only ones that are leaving take
        // turns.
        let takes_turns = !n.id.is_durable() && member.is_live() && !member.stays();
        member.is_proved_dead || (takes_turns && n.id < ctx.me.id)
    };
    // A change lasts from its proposal until the new members are *established*, that is, have decided an
    // entry. Before that, only stopping nodes may know who the members are.
    let is_changing = !is_established(p) || proposed_members(p).is_some();
    // The order matters only if the members that stay are no quorum by themselves. Waiting helps only if the
    // partition can still decide, with the members that are not known to be down (`Vote::Possibly`).
    p.log.is_member(&ctx.process)
        && outlook.lacks_staying_quorum(p)
        && ctx.has_quorum(&p.log, Vote::Possibly)
        && (p.log.members().nodes.iter().any(goes_first) || is_changing)
}
