//! The order in which memory-only nodes give up when their time runs out, or when no other node has room.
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

/// How long after its signal a node takes its turn even though its handover could go on.
pub(super) fn begin(ctx: &Context) -> Duration {
    ctx.config.stop_timeout - TURNS_TIME_MAX.min(ctx.config.stop_timeout / 4)
}

/// Whether every partition would keep its quorum if this node gave up now.
pub(super) fn is_own_turn(ctx: &Context, replicas: &Replicas, outlook: &Outlook) -> bool {
    !replicas.iter().any(|p| awaits_turn(ctx, outlook, p)) && is_exit_safe(ctx, replicas)
}

/// Whether a partition first has to drop a leaving member with a lower id, or to finish dropping one.
fn awaits_turn(ctx: &Context, outlook: &Outlook, p: &Partition) -> bool {
    let goes_first = |n: &NodeRef| {
        let member = ctx.member(n.id);
        member.is_proved_dead || n.id < ctx.me.id && !n.id.is_durable() && member.is_live() && !member.stays()
    };
    let is_changing = !is_established(p) || proposed_members(p).is_some();
    p.log.is_member(&ctx.process)
        && outlook.lacks_staying_quorum(p)
        && ctx.has_quorum(&p.log, Vote::Possibly)
        && (p.log.members().nodes.iter().any(goes_first) || is_changing)
}
