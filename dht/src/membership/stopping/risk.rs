//! What a partition loses if this node exits now.

use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::UnfinishedHandover;
use paxos::EntryPayload;
use ring::members::{MemberState, Vote};
use ring::{NodeId, NodeRef};

/// How many of these nodes vote, and are neither leaving nor stopping.
fn staying_count(ctx: &Context, nodes: &[NodeRef], how: Vote) -> usize {
    let running = nodes.iter().filter(|n| !ctx.is_stopping(n.id));
    running.map(|n| ctx.member(n.id)).filter(|m| m.stays() && m.votes(how)).count()
}

/// The members of a reconfiguration that may already be decided.
fn proposed_members(p: &Partition) -> Option<&[NodeRef]> {
    p.log.undecided().find_map(|(_, entry)| match &entry.command {
        EntryPayload::Reconfigure(nodes) => Some(&nodes[..]),
        EntryPayload::NewLeader | EntryPayload::Apply(_) => None,
    })
}

/// Whether the members that stay and vote in this way are no quorum, now or after a pending reconfiguration.
pub(super) fn lacks_staying_quorum(ctx: &Context, p: &Partition, how: Vote) -> bool {
    let is_short = |nodes: &[NodeRef]| staying_count(ctx, nodes, how) <= nodes.len() / 2;
    is_short(&p.log.members().nodes) || proposed_members(p).is_some_and(is_short)
}

/// Whether a partition may still change its members. A member that is only suspected may be behind a busy link.
pub(super) fn can_be_saved(ctx: &Context, p: &Partition) -> bool {
    let is_in_ring = |id| ctx.member_info(id).is_some_and(|m| m.state <= MemberState::Leaving);
    p.log.has_quorum(&ctx.process, is_in_ring)
}

/// Whether this node is a member of a membership that has a leader, and no successor yet.
pub(super) fn is_settled(ctx: &Context, p: &Partition) -> bool {
    p.log.is_member(&ctx.process) && p.log.is_current() && proposed_members(p).is_none()
}

/// Whether a partition could keep its quorum if this node gave up later: after the leaving members with lower ids, and
/// after the partition has dropped them.
pub(super) fn awaits_turn(ctx: &Context, p: &Partition) -> bool {
    let nodes = &p.log.members().nodes;
    let goes_first = |n: &NodeRef| {
        let member = ctx.member(n.id);
        member.is_proved_dead || n.id < ctx.me.id && !n.id.is_durable() && member.is_live() && !member.stays()
    };
    p.log.is_member(&ctx.process)
        && lacks_staying_quorum(ctx, p, Vote::Promptly)
        && nodes.iter().any(|n| ctx.member(n.id).stays())
        && ctx.has_quorum(&p.log, Vote::Possibly)
        && (nodes.iter().any(goes_first) || !is_settled(ctx, p))
}

/// A part of `span` that is the larger, the more of the leaving members come after this node.
pub(super) fn lead_in_turns(ctx: &Context, span: Duration) -> Duration {
    let leaving = ctx.members.in_ring().filter(|m| m.state == MemberState::Leaving);
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    span * count(leaving.clone().filter(|m| m.node.id > ctx.me.id).count()) / count(leaving.count()).max(1)
}

/// What this node leaves behind.
pub(super) fn unfinished(ctx: &Context, replicas: &Replicas) -> UnfinishedHandover {
    let held = replicas.iter().filter(|p| p.log.is_member(&ctx.process));
    let is_other_voter = |id: NodeId| id != ctx.me.id && ctx.member(id).is_live();
    // The survivors can drop a memory-only node that has announced its end.
    let mut afterwards = ctx.process.clone();
    if !ctx.me.id.is_durable() {
        afterwards.me.id = NodeId::ANY;
        afterwards.prove_dead(ctx.me.id);
    }
    let is_last = |p: &&Partition| !p.log.members().nodes.iter().any(|n| is_other_voter(n.id));
    UnfinishedHandover {
        replicas: held.clone().count(),
        without_quorum: held.clone().filter(|p| !p.log.has_quorum(&afterwards, is_other_voter)).count(),
        last_copies: held.filter(is_last).count(),
    }
}
