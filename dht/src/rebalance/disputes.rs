//! Chooses the changes of members for a disputed partition. At the partition's leader, the rebalancer asks
//! `next_step` before it moves such a partition.
//!
//! A member *stays* if it is a target, or at least is still one of the ring's holders. Any other member is
//! about to lose its replica, for example because it is being taken out of the cluster. It is *leaving* if it
//! can still vote, and *down* if not.
//!
//! A new member gets a copy of the leader's replica. Let A, B and C be the members, with A as the leader, and
//! let only C be right. If D replaced C in the usual way, all members would agree on the damage, and the
//! dispute would end unnoticed. So C stays, whatever the placement says. If C has to leave, it first becomes
//! the leader, and D gets a copy of its replica.
//!
//! Invariants:
//! 1. A member that stays is not removed, even if the ring is configured for fewer copies.
//! 2. A member that is down is replaced as usual, and before any other, because the quorum matters more than
//!    the dispute.
//! 3. A leaving member is replaced in the usual way too, if it has not taken the lead after a failover's
//!    time.
//!
//! Source: `docs/design/comparison.md`, "Moves during a dispute".

use super::is_in;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use paxos::Index;
use ring::members::Vote;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// What the leader of a disputed partition does next.
#[derive(Debug)]
pub(super) enum DisputedStep {
    /// It keeps the present members.
    Stay,
    /// It passes the leadership to this member, which is leaving.
    PassLead(NodeId),
    /// It changes to these members. It is leaving, and keeps the lead until a copy of its own replica has
    /// replaced it.
    HandOver(Vec<NodeRef>),
    /// It changes to these members in the usual way.
    Change(Vec<NodeRef>),
}

/// Remembers since when this node, as a leader, has been asking leaving members to take the lead.
#[derive(Debug, Default)]
pub(super) struct DisputedHandovers {
    /// For each partition: the log index of its membership at the first such request, and the time of that
    /// request.
    asked: BTreeMap<PartitionId, (Index, Time)>,
}

impl DisputedHandovers {
    /// Chooses the next step in place of the usual move to `targets`, so that as few of the differing
    /// replicas as possible are lost.
    pub(super) fn next_step(&mut self, ctx: &Context, p: &Partition, targets: &[NodeRef]) -> DisputedStep {
        let (membership_index, present) = (p.log.members().index, &p.log.members().nodes);
        // The record of the request is dropped if the members have changed since. It is put back below only
        // if this call still waits for a leaving member.
        let asked = self.asked.remove(&p.id).filter(|(index, _)| *index == membership_index);
        let stays = |n: &NodeRef| {
            !ctx.process.is_dead(n.id)
                && (ctx.placement.computed().holder(n.id).is_some() || is_in(targets, n))
        };
        // Of the members that do not stay, those that can vote now are leaving, and the others are down.
        let (leaving, down): (Vec<NodeRef>, Vec<NodeRef>) =
            present.iter().filter(|n| !stays(n)).partition(|n| ctx.member(n.id).votes(Vote::Now));
        // The quorum matters more than the dispute (invariant 2).
        if !down.is_empty() {
            return DisputedStep::Change(replaced(ctx, p, targets, &down));
        }
        // Members leave one at a time. If the leader is leaving, it goes first (`false` sorts first), because
        // it need not pass the lead for that.
        let Some(next) = leaving.iter().min_by_key(|n| (n.id != ctx.me.id, n.id)) else {
            // All members stay.
            return with_added_copies(present, targets);
        };
        let members = replaced(ctx, p, targets, &[*next]);
        if members.len() < present.len() {
            // No node is left that could take a copy, so passing the lead would save nothing. All leaving
            // members go at once.
            return DisputedStep::Change(replaced(ctx, p, targets, &leaving));
        }
        if next.id == ctx.me.id {
            return DisputedStep::HandOver(members);
        }
        // Another member is leaving. It has to lead first, so that the new member gets a copy of its replica.
        let since = asked.map_or(ctx.now, |(_, since)| since);
        self.asked.insert(p.id, (membership_index, since));
        // The leaving member gets a failover's time to take the lead, and is then replaced anyway
        // (invariant 3).
        if ctx.now.since(since) < ctx.timeout(Timing::Failover) {
            DisputedStep::PassLead(next.id)
        } else {
            DisputedStep::Change(members)
        }
    }
}

/// The step for a partition whose members all stay: it adds targets if it has too few members, and otherwise
/// does nothing.
fn with_added_copies(present: &[NodeRef], targets: &[NodeRef]) -> DisputedStep {
    if present.len() >= targets.len() {
        return DisputedStep::Stay;
    }
    let missing = targets.iter().filter(|n| !is_in(present, n));
    DisputedStep::Change(present.iter().chain(missing).take(targets.len()).copied().collect())
}

/// A partition's members, with each of the `old` ones replaced by a node that is not a member yet. The result
/// is shorter if there are too few such nodes.
fn replaced(ctx: &Context, p: &Partition, targets: &[NodeRef], old: &[NodeRef]) -> Vec<NodeRef> {
    let present = &p.log.members().nodes;
    let mut members: Vec<NodeRef> = present.iter().filter(|n| !is_in(old, n)).copied().collect();
    for _ in old {
        // The candidates are the targets, and then the holders in the order in which they follow the
        // partition on the consistent-hashing circle. Of equally good ones, `min_by_key` takes the first.
        let nearest = ctx.hash_ring().successors(ctx.partitions.chord_position(p.id)).map(|(_, n)| n);
        let spare =
            targets.iter().copied().chain(nearest).filter(|n| !is_in(present, n) && !is_in(&members, n));
        let overlap_with = |n: &NodeRef| ctx.overlap(&[&members[..], &[*n]].concat());
        // The best node is running and has a working disk. After that, it shares the fewest failure domains
        // (zones and processes) with the other members.
        let best = spare.min_by_key(|n| (!ctx.member(n.id).takes_replicas(), overlap_with(n)));
        members.extend(best);
    }
    members
}
