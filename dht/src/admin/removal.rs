//! `kvnode remove`: retires a node that will not return. Its partitions then treat it as proved dead.
//!
//! A member is *unreachable* (`is_missing`) if it is neither live nor proved dead, so that it may be voting
//! behind a network split.
//!
//! The command needs no quorum, because disaster recovery starts with it. But the node that runs it may be
//! the one that is cut off. Unless it reaches a strict majority of every partition, the removal is only
//! *pending*. Otherwise two halves could remove each other, and both accept writes.
//!
//! For example, A, B and C hold every partition. If only C is down, removing it at A takes effect at once. If
//! A reaches neither B nor C, the removal is pending. It is cancelled if C returns, and becomes final ten
//! seconds after B alone has returned.
//!
//! This node *lacks a majority* unless it can show that it reaches one in every partition. It has two sources
//! for that. Its own replicas and member table give a cautious answer at once (`may_lack_majority`). If that
//! answer is in doubt only for lack of information (`needs_survey`), a survey (`admin::survey`) gives a
//! better one (`may_lack_majority_after`). `remove` then carries out the command, and `check_pending`
//! revisits the pending removals.
//!
//! Invariants:
//! 1. A pending removal is told to no other node, and is no proof of death.
//! 2. Contact with the member cancels it.
//! 3. It becomes final by a forced recovery, or when enough other members are reachable that the command
//!    would succeed.
//! 4. Claims lag, so replaced members are left out of the count only after a survey has found a quorum of
//!    every partition.

use crate::admin::survey::{Survey, SurveyReply};
use crate::context::Context;
use crate::context::peers::PendingRemoval;
use crate::context::timing::Timing;
use crate::membership::greetings;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Event, Phase, RemoveOutcome, Reply, RequestId};
use ring::members::{Member, MemberState};
use ring::{NodeId, NodeKind, NodeRef};

/// How long a removal stays pending after enough other members have returned. When a network heals, its
/// members do not all make contact at once.
const CONTACT_GRACE: Duration = Duration::from_secs(10);
/// The most surveys at once. Further removals are pending until the next periodic one.
const SURVEYS_MAX: usize = 8;

/// An operator's request to remove a node.
#[derive(Clone, Copy, Debug)]
struct RemoveCommand {
    request: RequestId,
    node: NodeId,
}

/// Whether replaced members count among those that could outvote this node (invariant 4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplacedMembers {
    Counted,
    Ignored,
}

/// The surveys that check whether this node reaches a majority of every partition.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    /// Each with the command that waits for it, or `None` if it is for the pending removals.
    surveys: Vec<(Survey, Option<RemoveCommand>)>,
}

impl Removals {
    /// Handles the operator's command.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        request: RequestId,
        id: NodeId,
    ) {
        if needs_survey(ctx, replicas) && self.surveys.len() < SURVEYS_MAX {
            return self.surveys.push((Survey::begin(ctx), Some(RemoveCommand { request, node: id })));
        }
        let outcome = remove(ctx, replicas, id, may_lack_majority(ctx, replicas));
        ctx.reply(request, Reply::Removed(outcome));
    }

    /// Handles a member's reply to a survey.
    pub(crate) fn on_survey_reply(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        reply: &SurveyReply,
    ) {
        if let Some(complete) = self.surveys.iter_mut().position(|(survey, _)| survey.on_reply(ctx, reply)) {
            let (survey, command) = self.surveys.swap_remove(complete);
            conclude(ctx, replicas, &survey, command);
        }
    }

    /// Ends overdue surveys, and checks the pending removals. Called about once a second.
    pub(crate) fn maintain(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let now = ctx.now;
        for (survey, command) in self.surveys.extract_if(.., |(survey, _)| survey.deadline <= now) {
            conclude(ctx, replicas, &survey, command);
        }
        if ctx.peers.pending_removals.is_empty() {
            return;
        }
        if !needs_survey(ctx, replicas) {
            check_pending(ctx, replicas, may_lack_majority(ctx, replicas));
        } else if self.surveys.is_empty() {
            self.surveys.push((Survey::begin(ctx), None));
        }
    }
}

/// Acts on a survey that is complete or overdue: answers its command, or else checks the pending removals.
fn conclude(ctx: &mut Context, replicas: &mut Replicas, survey: &Survey, command: Option<RemoveCommand>) {
    let lacks_majority = may_lack_majority_after(ctx, replicas, survey);
    let Some(RemoveCommand { request, node }) = command else {
        return check_pending(ctx, replicas, lacks_majority);
    };
    let outcome = remove(ctx, replicas, node, lacks_majority);
    ctx.reply(request, Reply::Removed(outcome));
}

/// Whether a survey could show a majority that this node does not know of. That is so if the doubt comes only
/// from replaced members (invariant 4), or from partitions of which this node has no replica.
fn needs_survey(ctx: &Context, replicas: &Replicas) -> bool {
    matches!(ctx.phase, Phase::Member | Phase::Leaving)
        && may_lack_majority(ctx, replicas)
        && !seems_outvoted(ctx, replicas, ReplacedMembers::Ignored)
}

/// Removes a node, unless it is still in contact. With `lacks_majority`, the removal only becomes pending.
fn remove(ctx: &mut Context, replicas: &mut Replicas, id: NodeId, lacks_majority: bool) -> RemoveOutcome {
    // Only a node that is in a ring can remove another. One in `LevelWait` is, although it takes no part in
    // its partitions yet.
    if !matches!(ctx.phase, Phase::LevelWait | Phase::Member | Phase::Leaving) {
        return RemoveOutcome::NotReady;
    }
    if id == ctx.me.id {
        return RemoveOutcome::IsLive(ctx.me);
    }
    if ctx.peers.retired.contains(&id) {
        return RemoveOutcome::AlreadyGone;
    }
    let node = match ctx.members.get(id) {
        Some(m) if m.info.state == MemberState::Left => return RemoveOutcome::AlreadyGone,
        // A member that others have declared dead may still be in contact with this node, so it must also
        // have been silent here.
        Some(m) if m.is_in_ring() || ctx.now.since(m.last_contact) < ctx.timeout(Timing::Death(id)) => {
            return RemoveOutcome::IsLive(m.info.node);
        }
        Some(m) => Some(m.info.node),
        // The member table forgets dead nodes that had no disk, but a partition without a quorum still lists
        // them as members.
        None => replicas.iter().flat_map(|p| &p.log.members().nodes).find(|n| n.id == id).copied(),
    };
    let Some(node) = node else { return RemoveOutcome::Unknown };
    // A node that is already proved dead cannot be voting in another half of the ring, so its removal needs
    // no majority.
    if !ctx.process.is_dead(id) && lacks_majority {
        let removal = PendingRemoval { node, requested_at: ctx.now, outvoted_at: ctx.now };
        ctx.peers.pending_removals.insert(id, removal);
        return RemoveOutcome::Pending(node);
    }
    greetings::retire(ctx, replicas, id);
    RemoveOutcome::Removed(node)
}

/// Whether this node may lack a majority, as far as it knows without a survey. A partition without a local
/// replica is always in doubt.
fn may_lack_majority(ctx: &Context, replicas: &Replicas) -> bool {
    seems_outvoted(ctx, replicas, ReplacedMembers::Counted) || lacks_replicas(ctx, replicas)
}

/// Like [`may_lack_majority`], with the memberships from a survey that has just ended.
fn may_lack_majority_after(ctx: &Context, replicas: &Replicas, survey: &Survey) -> bool {
    let mut memberships = ctx.partitions.all().filter_map(|id| survey.newest_members(id));
    if memberships.any(|members| is_half_unreachable(ctx, &members.nodes)) {
        return true;
    }
    // If a quorum has confirmed each partition's members, the check above was on current ones. Replaced
    // members then need not count in the estimate (invariant 4).
    let has_all_quorums = ctx.partitions.all().all(|id| survey.has_quorum(id));
    let replaced = if has_all_quorums { ReplacedMembers::Ignored } else { ReplacedMembers::Counted };
    seems_outvoted(ctx, replicas, replaced)
}

/// Whether only other nodes know the members of some partition. For example, a node that has joined one half
/// of a split partition gets no replica of it.
fn lacks_replicas(ctx: &Context, replicas: &Replicas) -> bool {
    ctx.partitions.all().any(|id| replicas.get(id).is_none())
}

/// Whether at least half of these nodes are unreachable, not counting those that are proved dead.
fn is_half_unreachable(ctx: &Context, nodes: &[NodeRef]) -> bool {
    let unreachable = nodes.iter().filter(|n| ctx.member(n.id).is_missing()).count();
    unreachable > 0 && unreachable >= nodes.iter().filter(|n| ctx.member(n.id).is_live()).count()
}

/// Whether this node's own replicas and member table suggest that the unreachable members are at least half
/// of some partition. Unlike [`may_lack_majority`], it estimates the members of a partition without a local
/// replica. `replaced` affects only that estimate.
fn seems_outvoted(ctx: &Context, replicas: &Replicas, replaced: ReplacedMembers) -> bool {
    let is_ignored = |id: NodeId| {
        replaced == ReplacedMembers::Ignored && ctx.members.get(id).is_some_and(Member::is_replaced)
    };
    // The computed placement soon leaves out unreachable members, so it does not show who holds the
    // partitions without a local replica. Any member may, except a gateway, which stores no data.
    let members = ctx.members.in_ring().chain(ctx.members.dead_infos()).map(|m| m.node.id);
    let possible_holders: Vec<NodeId> =
        members.filter(|id| id.kind() != NodeKind::Gateway && !is_ignored(*id)).collect();
    let unreachable = possible_holders.iter().filter(|id| ctx.member(**id).is_missing()).count();
    let live = possible_holders.iter().filter(|id| ctx.member(**id).is_live()).count();
    // For a partition without a local replica, the whole ring is the estimate: at least half of it is
    // unreachable, and those nodes are enough to hold half of a partition's copies.
    let is_minority = unreachable >= live && 2 * unreachable >= ctx.copies();
    ctx.partitions.all().any(|id| match replicas.get(id) {
        Some(p) => is_half_unreachable(ctx, &p.log.members().nodes),
        None => is_minority || is_half_unreachable(ctx, &ctx.target_members(id)),
    })
}

/// Whether there was contact with the member, direct or through others, after the command.
fn has_returned(ctx: &Context, removal: &PendingRemoval) -> bool {
    ctx.members.get(removal.node.id).is_some_and(|m| m.is_in_ring() || m.last_contact > removal.requested_at)
}

/// The members whose removal is pending.
pub(crate) fn pending(ctx: &Context) -> impl Iterator<Item = NodeRef> {
    let all = ctx.peers.pending_removals.values();
    all.filter(|r| !has_returned(ctx, r) && !ctx.peers.retired.contains(&r.node.id)).map(|r| r.node)
}

/// Cancels the removals of members that have returned, and completes those that no longer have to wait.
fn check_pending(ctx: &mut Context, replicas: &mut Replicas, lacks_majority: bool) {
    for (id, mut removal) in core::mem::take(&mut ctx.peers.pending_removals) {
        // The grace period begins again with each check that finds no majority.
        if lacks_majority {
            removal.outvoted_at = ctx.now;
        }
        if ctx.peers.retired.contains(&id) {
            continue;
        }
        if has_returned(ctx, &removal) {
            ctx.emit(Event::RemovalCancelled(removal.node));
        } else if ctx.now.since(removal.outvoted_at) >= CONTACT_GRACE {
            greetings::retire(ctx, replicas, id);
        } else {
            ctx.peers.pending_removals.insert(id, removal);
        }
    }
}

/// Makes the pending removals final, for a forced recovery (invariant 3).
pub(crate) fn finalize(ctx: &mut Context, replicas: &mut Replicas) {
    for node in pending(ctx).collect::<Vec<_>>() {
        greetings::retire(ctx, replicas, node.id);
    }
    // The recovery restarts a partition that has lost all replicas at a node that the placement chooses. So
    // the placement has to drop the removed nodes first.
    ctx.refresh_placement();
}
