//! The order in which memory-only nodes give up when their time runs out, or when no other node has room.
//!
//! A stopping node *gives up* when it exits before it has handed all its replicas over. A memory-only node then announces its
//! end, which makes it *proved dead*: the other members know that it will never vote again. The nodes take *turns* at this, in
//! the order of their ids.
//!
//! A partition can drop a member that has announced its end, as long as fewer than a quorum have done so. The members of
//! {A, B, C} therefore keep it alive at C if A gives up first, and B only after the partition has become {B, C}.

use super::outlook::{Outlook, is_established, is_exit_safe, proposed_members};
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use ring::NodeRef;
use ring::members::Vote;

/// The last part of `stop_timeout`, in which the nodes take their turns. It is at most a quarter of that time.
const TURNS_TIME_MAX: Duration = Duration::from_secs(10);

/// The time after its stop signal from which a node takes its turn, even though its handover could go on.
pub(super) fn start_after_signal(ctx: &Context) -> Duration {
    ctx.config.stop_timeout - TURNS_TIME_MAX.min(ctx.config.stop_timeout / 4)
}

/// Whether every partition would keep its quorum if this node gave up now.
pub(super) fn is_own_turn(ctx: &Context, replicas: &Replicas, outlook: &Outlook) -> bool {
    !replicas.iter().any(|p| awaits_turn(ctx, outlook, p)) && is_exit_safe(ctx, replicas)
}

/// Whether a partition first has to drop a member that is proved dead, or a leaving one with a lower id, or to finish a change
/// of its members.
fn awaits_turn(ctx: &Context, outlook: &Outlook, p: &Partition) -> bool {
    let goes_first = |n: &NodeRef| {
        let member = ctx.member(n.id);
        // A dead member goes first whatever its id: together with this node, the dead might be a quorum, and could then not be
        // dropped. Of the live members, only the memory-only ones that are leaving take turns.
        let takes_turns = !n.id.is_durable() && member.is_live() && !member.stays();
        member.is_proved_dead || (takes_turns && n.id < ctx.me.id)
    };
    // A change lasts from its proposal until the new members are *established*, that is, have decided an entry. Before that,
    // only stopping nodes may know who the members are.
    let is_changing = !is_established(p) || proposed_members(p).is_some();
    // The order matters only if the members that stay are no quorum by themselves. Waiting helps only if the partition can
    // still decide, with the members that are not known to be down (`Vote::Possibly`).
    p.log.is_member(&ctx.process)
        && outlook.lacks_staying_quorum(p)
        && ctx.has_quorum(&p.log, Vote::Possibly)
        && (p.log.members().nodes.iter().any(goes_first) || is_changing)
}
