//! What a stopping node can expect of the other members, and which partitions therefore need it.
//!
//! A partition *needs* the stopping node if the members that go on voting are too few for a quorum. *Relief* is the nodes that
//! stay in the ring, and could take over its part in that quorum. A *salvage* is an operator's forced recovery of a partition
//! that has lost its quorum. `docs/design/stopping.md` gives the rules and an example.
//!
//! Invariants:
//! 1. Silence never ends a stop. A silent member does not count as a voter, but it still counts as possible relief.
//! 2. A durable node counts on a member's vote only after that member has acknowledged its stop. Of two members that stop
//!    together, at least one therefore knows of the other.

use super::survey::Survey;
use crate::context::Context;
use crate::partition::Partition;
use crate::rebalance::room::is_short_of_room;
use crate::replication::Replicas;
use messages::api::{StopReason, StopReport};
use paxos::EntryPayload;
use ring::members::{GONE_AFTER, Member, MemberState, Vote};
use ring::{NodeId, NodeKind, NodeRef, Time};
use std::collections::BTreeSet;

/// The other members, as a stopping node sees them at one moment.
#[derive(Debug, Default)]
pub(super) struct Outlook {
    /// The members that may still vote, if only until their own exit or after their return.
    possible_voters: BTreeSet<NodeId>,
    /// Those of them that have announced no stop, and that could take this node's replicas.
    relief: BTreeSet<NodeId>,
    /// The members that have announced no stop, and vote now.
    staying_voters: BTreeSet<NodeId>,
    /// How many members it takes to relieve this node of any partition.
    relief_min: usize,
}

impl Outlook {
    pub(super) fn new(ctx: &Context, signal_at: Time) -> Outlook {
        let is_durable = ctx.me.id.is_durable();
        let mut outlook = Outlook::default();
        for m in ctx.members.iter().filter(|m| !is_written_off(ctx, m, signal_at)) {
            let id = m.info.node.id;
            outlook.possible_voters.insert(id);
            if has_announced_stop(ctx, m) {
                continue;
            }
            // Only a durable node may replace a durable one.
            if id.is_durable() || id.kind() == NodeKind::Memory && !is_durable {
                outlook.relief.insert(id);
            }
            if ctx.member(id).votes(Vote::Promptly) && !ctx.is_stopping(id) {
                outlook.staying_voters.insert(id);
            }
        }
        outlook.relief_min = if !is_durable {
            // A partition of memory-only nodes can shrink to one member.
            1
        } else if outlook.possible_voters.iter().any(|id| id.kind() == NodeKind::Memory) {
            // With fewer durable holders than copies, the placement would move durable replicas to memory-only nodes.
            ctx.copies()
        } else {
            // A partition keeps the stopped members for which there is no other node, so a quorum has to stay.
            ctx.copies() / 2 + 1
        };
        outlook
    }

    /// Whether the other members are enough to relieve this node. They are not when the whole ring stops.
    pub(super) fn has_relief(&self) -> bool {
        self.relief.len() >= self.relief_min
    }

    /// Why a node exits that need not stay.
    pub(super) fn reason_to_go(&self) -> StopReason {
        if self.has_relief() { StopReason::NotNeeded } else { StopReason::TooFewMembers }
    }

    /// Whether a partition would lose its quorum or its last copy with this node, and the other members could relieve it.
    pub(super) fn needs_this_node(&self, ctx: &Context, survey: &Survey, p: &Partition) -> bool {
        let is_reliable = |id: NodeId| self.is_reliable(ctx, survey, p, id);
        // Even without enough members for a handover, it is worth waiting for those that the partition already has.
        let could_be_relieved = self.has_relief() || !lacks_quorum_of(p, |id| self.relief.contains(&id));
        // A partition also needs this node until its new members have decided an entry. If it can never decide again, it cannot
        // replace this node, so that is no reason to wait.
        (lacks_quorum_of(p, is_reliable) || !is_established(p))
            && could_be_relieved
            && self.may_decide(ctx, p)
    }

    /// Whether a partition can count on a member's vote after this node's exit.
    fn is_reliable(&self, ctx: &Context, survey: &Survey, p: &Partition, id: NodeId) -> bool {
        self.staying_voters.contains(&id)
            && (!ctx.me.id.is_durable() || ctx.peers.is_up_to_date(id))
            // The survey covers only the partitions of which this node is a member.
            && (!p.log.is_member(&ctx.process) || survey.has_replica( id, p.id))
    }

    /// Whether each partition that needs this node has a member that stays, and could shrink to that, but cannot grow
    /// because no other node has room for it.
    pub(super) fn lacks_only_room(&self, ctx: &Context, survey: &Survey, replicas: &Replicas) -> bool {
        // This node, and the members that still vote but are no relief for it.
        let is_going = |id: NodeId| {
            id == ctx.me.id || !self.relief.contains(&id) && ctx.member(id).votes(Vote::Promptly)
        };
        replicas.iter().filter(|p| self.needs_this_node(ctx, survey, p)).all(|p| {
            let members = p.log.members();
            let is_reliable = |n: &NodeRef| self.is_reliable(ctx, survey, p, n.id);
            let mut others = self.relief.iter().filter(|id| !members.contains(**id)).peekable();
            members.nodes.iter().any(is_reliable)
                && members.nodes.iter().all(|n| is_reliable(n) || is_going(n.id))
                && others.peek().is_some()
                && others.all(|id| is_short_of_room(ctx, *id, p))
        })
    }

    /// Whether a partition has lost its quorum for good, and its data would end with the stopping nodes although others stay.
    pub(super) fn awaits_salvage(&self, ctx: &Context, p: &Partition) -> bool {
        self.has_relief()
            && p.log.is_member(&ctx.process)
            && !self.may_decide(ctx, p)
            && !p
                .log
                .members()
                .nodes
                .iter()
                .any(|n| self.relief.contains(&n.id) || has_stopped_with_disk(ctx, n.id))
            && !p.records.is_empty()
    }

    /// Whether a partition needs other members in order to do without this durable node. Waiting is enough for one that only
    /// lacks an answer, a snapshot or an election, or that already has every member that stays.
    pub(super) fn calls_for_replacement(&self, ctx: &Context, p: &Partition) -> bool {
        self.has_relief()
            && self.lacks_staying_quorum(p)
            && self.may_decide(ctx, p)
            && self.relief.iter().any(|id| !p.log.members().contains(*id))
    }

    /// Whether the members that stay and vote are no quorum, now or after a pending reconfiguration.
    pub(super) fn lacks_staying_quorum(&self, p: &Partition) -> bool {
        lacks_quorum_of(p, |id| self.staying_voters.contains(&id))
    }

    /// Whether a partition may still change its members. One that has lost its quorum for good can take no handover.
    fn may_decide(&self, ctx: &Context, p: &Partition) -> bool {
        p.log.has_quorum(&ctx.process, |id| id == ctx.me.id || self.possible_voters.contains(&id))
    }

    /// What this node leaves behind if it exits now.
    pub(super) fn report(&self, ctx: &Context, replicas: &Replicas, reason: StopReason) -> StopReport {
        let held = replicas.iter().filter(|p| p.log.is_member(&ctx.process));
        let is_last = |p: &&Partition| !p.log.members().nodes.iter().any(|n| remains(ctx, n.id));
        StopReport {
            reason,
            members_staying: self.relief.len(),
            replicas: held.clone().count(),
            without_quorum: count_without_quorum(ctx, replicas, |id| remains(ctx, id)),
            last_copies: held.filter(is_last).count(),
        }
    }
}

/// Whether every partition would have a quorum after this node's exit, at the latest when its stopped durable members return.
pub(super) fn is_exit_safe(ctx: &Context, replicas: &Replicas) -> bool {
    count_without_quorum(ctx, replicas, |id| remains(ctx, id) || has_stopped_with_disk(ctx, id)) == 0
}

/// How many of this node's partitions have no quorum after its exit, if the members that `votes` accepts go on voting.
fn count_without_quorum(ctx: &Context, replicas: &Replicas, votes: impl Fn(NodeId) -> bool) -> usize {
    // The survivors can drop a memory-only node that has announced its end.
    // `afterwards` is the survivors' view, in which this node is just another member.
    let mut afterwards = ctx.process.clone();
    if !ctx.me.id.is_durable() {
        afterwards.me.id = NodeId::ANY;
        afterwards.prove_dead(ctx.me.id);
    }
    let held = replicas.iter().filter(|p| p.log.is_member(&ctx.process));
    held.filter(|p| !p.log.has_quorum(&afterwards, &votes)).count()
}

/// Whether a member outlasts this node. Memory-only members go one after another, and each is dropped. Durable ones that stop
/// together all stay members.
fn remains(ctx: &Context, id: NodeId) -> bool {
    id != ctx.me.id && ctx.member(id).is_live() && !ctx.is_stopping(id)
}

/// Whether a member has announced a stop after which its replicas are on its disk.
fn has_stopped_with_disk(ctx: &Context, id: NodeId) -> bool {
    id.is_durable() && ctx.is_stopping(id) && !ctx.process.is_dead(id)
}

/// Whether a member is not expected to vote again during this stop.
fn is_written_off(ctx: &Context, m: &Member, signal_at: Time) -> bool {
    let id = m.info.node.id;
    match m.info.state {
        _ if ctx.process.is_dead(id) => true,
        MemberState::Alive | MemberState::Leaving => false,
        MemberState::Left => true,
        // A durable member that has not greeted this process was gone before its start. Otherwise the first node of a ring
        // that was shut down would wait for all others, if it is stopped again before they start.
        MemberState::Dead => {
            signal_at.since(m.since) >= GONE_AFTER || ctx.me.id.is_durable() && ctx.is_ungreeted(id)
        }
    }
}

/// Whether a member has said that it leaves or stops. That still holds after it has fallen silent.
fn has_announced_stop(ctx: &Context, m: &Member) -> bool {
    let id = m.info.node.id;
    m.info.state == MemberState::Leaving || m.was_leaving || ctx.is_stopping(id)
}

/// Whether the members that `counts` accepts are no quorum, now or after a pending reconfiguration.
fn lacks_quorum_of(p: &Partition, counts: impl Fn(NodeId) -> bool) -> bool {
    let is_short = |nodes: &[NodeRef]| nodes.iter().filter(|n| counts(n.id)).count() <= nodes.len() / 2;
    is_short(&p.log.members().nodes) || proposed_members(p).is_some_and(is_short)
}

/// The members of a reconfiguration that may already be decided.
pub(super) fn proposed_members(p: &Partition) -> Option<&[NodeRef]> {
    p.log.undecided().find_map(|(_, entry)| match &entry.command {
        EntryPayload::Reconfigure(nodes) => Some(&nodes[..]),
        EntryPayload::NewLeader | EntryPayload::Apply(_) => None,
    })
}

/// Whether the present members have decided an entry. Until then, only stopping nodes may know who the members are.
pub(super) fn is_established(p: &Partition) -> bool {
    p.log.chosen() > p.log.members().index
}
