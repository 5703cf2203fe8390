//! The tests by which a node that got a stop signal decides whether it may exit. `stopping` builds a new
//! [`Outlook`] from the member table for each check, and keeps the node running while some partition needs
//! it.
//!
//! A partition *needs* the stopping node if the members that go on voting are too few for a quorum, and
//! waiting can change that, because other nodes can take this one's place. Those nodes are the *relief*.
//!
//! The *survey* asks the other members which replicas they have (`survey`). A member announces its exit in
//! two ways: it is *leaving* if it wants its replicas to be moved, and `is_stopping` if it is durable and its
//! process is about to exit. A partition is *divided* if its staying voters reach each other only through
//! nodes that stop (`gaps`).
//!
//! For example, the memory-only node A stops, in a ring with these other members:
//!
//! | member | possible voter | relief | staying voter |
//! |---|---|---|---|
//! | B answers, and is stopping too | yes | no | no |
//! | C has been silent for a moment | yes | yes | no |
//! | D answers | yes | yes | yes |
//! | E is proved dead | no | no | no |
//!
//! The partition {A, B, D} needs A: D alone is no quorum, there is relief, and the partition can still decide
//! to change its members. `docs/design/stopping.md` gives all the rules.
//!
//! Invariants:
//! 1. Silence never ends a stop. A silent member is no staying voter, but it still counts as relief.
//! 2. A durable node counts on a member's vote only after that member has acknowledged its stop. Of two
//!    members that stop together, at least one therefore knows of the other.

use super::gaps::Gaps;
use super::survey::Survey;
use crate::context::Context;
use crate::partition::Partition;
use crate::rebalance::room::is_short_of_room;
use crate::replication::Replicas;
use messages::api::{StopReason, StopReport};
use paxos::EntryPayload;
use ring::members::{GONE_AFTER, Member, MemberState, Vote};
use ring::{NodeId, NodeKind, NodeRef, PartitionId, Time};
use std::collections::BTreeSet;

/// The other members, as a stopping node sees them at one moment.
#[derive(Debug, Default)]
pub(super) struct Outlook {
    /// The members that may still vote, if only until their own exit or after their return.
    possible_voters: BTreeSet<NodeId>,
    /// The possible voters that have announced no stop, and that could take this node's replicas.
    relief: BTreeSet<NodeId>,
    /// The possible voters that have announced no stop, and vote now.
    staying_voters: BTreeSet<NodeId>,
    /// How large `relief` has to be to take over all of this node's partitions.
    relief_min: usize,
    /// The staying voters that reach each other only through nodes that stop.
    gaps: Gaps,
}

impl Outlook {
    /// The outlook of a node that has had its stop signal at `signal_at`.
    pub(super) fn new(ctx: &Context, signal_at: Time) -> Outlook {
        let is_this_node_durable = ctx.me.id.is_durable();
        let mut outlook = Outlook::default();
        for m in ctx.members.iter().filter(|m| !is_written_off(ctx, m, signal_at)) {
            let id = m.info.node.id;
            outlook.possible_voters.insert(id);
            if has_announced_stop(ctx, m) {
                continue;
            }
            // Only a durable node may replace a durable one.
            let can_replace_this_node =
                id.is_durable() || (id.kind() == NodeKind::Memory && !is_this_node_durable);
            if can_replace_this_node {
                outlook.relief.insert(id);
            }
            // `Vote::Promptly` means that the member answers, and that its disk keeps up.
            if ctx.member(id).votes(Vote::Promptly) && !ctx.is_stopping(id) {
                outlook.staying_voters.insert(id);
            }
        }
        outlook.relief_min = relief_min(ctx, &outlook.possible_voters);
        outlook.gaps = Gaps::among(ctx, &outlook.staying_voters);
        outlook
    }

    /// Whether the other members are enough to relieve this node. They are not when the whole ring stops.
    pub(super) fn has_relief(&self) -> bool {
        self.relief.len() >= self.relief_min
    }

    /// The reason that this node reports when it exits without being needed.
    pub(super) fn reason_to_go(&self) -> StopReason {
        if self.has_relief() { StopReason::NotNeeded } else { StopReason::TooFewMembers }
    }

    /// Whether a partition would lose its quorum or its last copy with this node, and the other members could
    /// relieve it.
    pub(super) fn needs_this_node(&self, ctx: &Context, survey: &Survey, p: &Partition) -> bool {
        let keeps_quorum = has_majority_among(p, |id| self.is_reliable(ctx, survey, p, id));
        // After a change of members, a partition also needs this node until the new ones have decided an
        // entry.
        if keeps_quorum && is_established(p) {
            return false;
        }
        // Waiting helps if there are enough nodes to move the replicas to. With fewer, it still helps a
        // partition in which the relief is a majority of the members already: those members only have to
        // answer or catch up.
        let could_be_relieved = self.has_relief() || has_majority_among(p, |id| self.relief.contains(&id));
        // A partition that can never decide again cannot replace this node, so waiting would not help it.
        could_be_relieved && self.may_decide(ctx, p)
    }

    /// Whether some partition needs this node as a relay between its members. It need not have a replica
    /// here.
    pub(super) fn needs_relay(&self, ctx: &Context, replicas: &Replicas) -> bool {
        if self.gaps.is_empty() {
            return false;
        }
        (0..ctx.config.partitions).map(PartitionId).any(|id| match replicas.get(id) {
            Some(p) => self.is_divided(p),
            // Only a replica shows the members. Those of the placement are the best estimate.
            None => self.gaps.divide(&ctx.target_members(id), &self.staying_voters),
        })
    }

    /// Whether the staying voters are a majority of a partition, but would be cut off from each other by this
    /// node's exit.
    fn is_divided(&self, p: &Partition) -> bool {
        let divides = |members: &[NodeRef]| self.gaps.divide(members, &self.staying_voters);
        divides(&p.log.members().nodes) || proposed_members(p).is_some_and(divides)
    }

    /// Whether a partition can count on a member's vote after this node's exit: the member stays, and has
    /// confirmed its replica.
    fn is_reliable(&self, ctx: &Context, survey: &Survey, p: &Partition, id: NodeId) -> bool {
        if !self.staying_voters.contains(&id) {
            return false;
        }
        // Invariant 2. A member that is up to date has acknowledged this node's latest state, which includes
        // its stop.
        if ctx.me.id.is_durable() && !ctx.peers.is_up_to_date(id) {
            return false;
        }
        // The survey covers only the partitions of which this node is a member. If this node has a replica
        // without being a member, it assumes that the members have theirs.
        !p.log.is_member(&ctx.process) || survey.has_replica(id, p.id)
    }

    /// Whether all partitions that need this node do so only because no other node has room for them. Waiting
    /// is then of no use, and they can survive with fewer members instead.
    pub(super) fn lacks_only_room(&self, ctx: &Context, survey: &Survey, replicas: &Replicas) -> bool {
        let mut needing = replicas.iter().filter(|p| self.needs_this_node(ctx, survey, p));
        !self.needs_relay(ctx, replicas)
            && needing.all(|p| self.can_shrink(ctx, survey, p) && self.has_no_room_to_grow(ctx, p))
    }

    /// Whether a partition could survive by dropping members: it has a reliable one, and all others still
    /// vote but are about to exit. For example, in {A, B, D} of the table above, D is reliable, and A and B
    /// can be dropped one after the other.
    fn can_shrink(&self, ctx: &Context, survey: &Survey, p: &Partition) -> bool {
        let is_reliable = |n: &NodeRef| self.is_reliable(ctx, survey, p, n.id);
        let votes_until_exit = |n: &NodeRef| {
            n.id == ctx.me.id || (!self.relief.contains(&n.id) && ctx.member(n.id).votes(Vote::Promptly))
        };
        let members = &p.log.members().nodes;
        members.iter().any(is_reliable) && members.iter().all(|n| is_reliable(n) || votes_until_exit(n))
    }

    /// Whether there is relief outside a partition's members, but all of it is short of room for a replica.
    fn has_no_room_to_grow(&self, ctx: &Context, p: &Partition) -> bool {
        let mut candidates = self.relief.iter().filter(|id| !p.log.members().contains(**id)).peekable();
        candidates.peek().is_some() && candidates.all(|id| is_short_of_room(ctx, *id, p))
    }

    /// Whether this node should stay so that an operator can salvage a partition by a forced recovery: the
    /// partition has lost its quorum for good, and its data would end with the stopping nodes although other
    /// nodes stay.
    pub(super) fn awaits_salvage(&self, ctx: &Context, p: &Partition) -> bool {
        let keeps_copy = |n: &NodeRef| self.relief.contains(&n.id) || has_stopped_with_disk(ctx, n.id);
        self.has_relief()
            && p.log.is_member(&ctx.process)
            && !self.may_decide(ctx, p)
            && !p.log.members().nodes.iter().any(keeps_copy)
            && !p.records.is_empty()
    }

    /// Whether this durable node can exit only after a partition has got new members: too few of the present
    /// ones stay, and there are other nodes to add. A partition that only waits for an answer, a snapshot or
    /// an election needs none.
    pub(super) fn calls_for_replacement(&self, ctx: &Context, p: &Partition) -> bool {
        self.has_relief()
            && self.lacks_staying_quorum(p)
            && self.may_decide(ctx, p)
            && self.relief.iter().any(|id| !p.log.members().contains(*id))
    }

    /// Whether the staying voters are no quorum of a partition by themselves, now or after a pending
    /// reconfiguration.
    pub(super) fn lacks_staying_quorum(&self, p: &Partition) -> bool {
        !has_majority_among(p, |id| self.staying_voters.contains(&id)) || self.is_divided(p)
    }

    /// Whether a partition may still get a quorum, and so change its members. It cannot if too many of them
    /// will never vote.
    fn may_decide(&self, ctx: &Context, p: &Partition) -> bool {
        p.log.has_quorum(&ctx.process, |id| id == ctx.me.id || self.possible_voters.contains(&id))
    }

    /// What this node leaves behind if it exits now.
    pub(super) fn report(&self, ctx: &Context, replicas: &Replicas, reason: StopReason) -> StopReport {
        let held = replicas.iter().filter(|p| p.log.is_member(&ctx.process));
        let is_last_copy =
            |p: &&Partition| !p.log.members().nodes.iter().any(|n| votes_after_exit(ctx, n.id));
        let divided = held.clone().filter(|p| self.gaps.divide(&p.log.members().nodes, &self.staying_voters));
        StopReport {
            reason,
            members_staying: self.relief.len(),
            replicas: held.clone().count(),
            without_quorum: count_without_quorum(ctx, replicas, |id| votes_after_exit(ctx, id))
                + divided.count(),
            last_copies: held.filter(is_last_copy).count(),
        }
    }
}

/// How large the relief has to be in order to take over all of this node's partitions.
fn relief_min(ctx: &Context, possible_voters: &BTreeSet<NodeId>) -> usize {
    if !ctx.me.id.is_durable() {
        // A partition of memory-only nodes can shrink to one member.
        1
    } else if possible_voters.iter().any(|id| id.kind() == NodeKind::Memory) {
        // The ring is mixed. Unless a durable node stays for each copy, the placement would move replicas
        // from disk to memory-only nodes.
        ctx.copies()
    } else {
        // All nodes are durable. A stopped one stays a member if there is no node to replace it, so the
        // others only have to be a majority without it.
        ctx.copies() / 2 + 1
    }
}

/// Whether every partition would have a quorum after this node's exit, at the latest when its stopped durable
/// members return.
pub(super) fn is_exit_safe(ctx: &Context, replicas: &Replicas) -> bool {
    count_without_quorum(ctx, replicas, |id| votes_after_exit(ctx, id) || has_stopped_with_disk(ctx, id)) == 0
}

/// How many of this node's partitions have no quorum after its exit, if the members that `votes` accepts go
/// on voting.
fn count_without_quorum(ctx: &Context, replicas: &Replicas, votes: impl Fn(NodeId) -> bool) -> usize {
    // `ctx.process` has this node's identity and the nodes that are proved dead, from which the log computes
    // its quorums.
    let mut survivors_view = ctx.process.clone();
    if !ctx.me.id.is_durable() {
        // A memory-only node announces its exit, so the survivors will count it as proved dead. Their view is
        // imitated here by a copy that belongs to no real node (`NodeId::ANY`), in which this node can be
        // marked as dead like any other.
        survivors_view.me.id = NodeId::ANY;
        survivors_view.prove_dead(ctx.me.id);
    }
    let held = replicas.iter().filter(|p| p.log.is_member(&ctx.process));
    held.filter(|p| !p.log.has_quorum(&survivors_view, &votes)).count()
}

/// Whether a member can be expected to vote right after this node's exit. A durable member that is stopping
/// cannot. A memory-only member that is leaving can, although it is no staying voter: such nodes exit one at
/// a time, and the partition drops each before the next.
fn votes_after_exit(ctx: &Context, id: NodeId) -> bool {
    id != ctx.me.id && ctx.member(id).is_live() && !ctx.is_stopping(id)
}

/// Whether a member has announced a stop after which its replicas are on its disk.
fn has_stopped_with_disk(ctx: &Context, id: NodeId) -> bool {
    id.is_durable() && ctx.is_stopping(id) && !ctx.process.is_dead(id)
}

/// Whether a member is not expected to vote again during this stop.
fn is_written_off(ctx: &Context, m: &Member, signal_at: Time) -> bool {
    let id = m.info.node.id;
    if ctx.process.is_dead(id) {
        return true;
    }
    match m.info.state {
        MemberState::Alive | MemberState::Leaving => false,
        MemberState::Left => true,
        // Unlike a proved death, this is only the failure detector's verdict, so the member may still return.
        MemberState::Dead => {
            let was_long_gone = signal_at.since(m.since) >= GONE_AFTER;
            // An ungreeted member has been down since this durable node started. Suppose that a whole ring is
            // shut down, and one node is started and stopped again. It must not wait for the others.
            let was_never_seen = ctx.me.id.is_durable() && ctx.is_ungreeted(id);
            was_long_gone || was_never_seen
        }
    }
}

/// Whether a member has said that it leaves or stops. That still holds after it has fallen silent.
fn has_announced_stop(ctx: &Context, m: &Member) -> bool {
    let id = m.info.node.id;
    m.info.state == MemberState::Leaving || m.was_leaving || ctx.is_stopping(id)
}

/// Whether the members that `counts` accepts are a majority, both now and after a pending reconfiguration.
/// That is stricter than the log's `has_quorum`, which also accepts half of the members if the other half is
/// proved dead.
fn has_majority_among(p: &Partition, counts: impl Fn(NodeId) -> bool) -> bool {
    let has_majority = |nodes: &[NodeRef]| nodes.iter().filter(|n| counts(n.id)).count() > nodes.len() / 2;
    has_majority(&p.log.members().nodes) && proposed_members(p).is_none_or(has_majority)
}

/// The members of a reconfiguration that may already be decided.
pub(super) fn proposed_members(p: &Partition) -> Option<&[NodeRef]> {
    p.log.undecided().find_map(|(_, entry)| match &entry.command {
        EntryPayload::Reconfigure(nodes) => Some(&nodes[..]),
        EntryPayload::NewLeader | EntryPayload::Apply(_) | EntryPayload::Join | EntryPayload::Shared(_) => {
            None
        }
    })
}

/// Whether the present members have decided an entry. Until then, only stopping nodes may know who the
/// members are.
pub(super) fn is_established(p: &Partition) -> bool {
    p.log.is_established()
}
