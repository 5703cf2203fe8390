//! Rebalancing: the leader of a partition moves its replicas to the nodes that should hold them.
//!
//! The placement computes those nodes, the targets, from the ring's members, and has a new version whenever
//! it changes. An override replaces the computed targets (`overrides`). `present` always lists the
//! partition's current members.
//!
//! The node's timer runs `Rebalancer::handle_timeout`, which takes one step in each queued partition. For
//! example, {A, B, C} is to become {A, B, D}. The leader first sends D a snapshot, which makes D a learner. A
//! later step proposes the new membership, and a last one passes the leadership to the member that should
//! have it.
//!
//! The ring only proposes a placement, and Paxos decides it. A wrong view of the ring therefore costs a
//! needless move, but never data. This one mechanism handles joins, leaves, moves, the replacement of dead
//! nodes and the reversal of false suspicions.
//!
//! Three things complicate a move:
//!
//! - Memory. A target may lack *room* for the replica (`room`), and a nearly full node *sheds* replicas to
//!   emptier ones (`shedding`).
//! - Failure domains. They are measured by the *overlap* of some nodes, which counts their pairs that share a
//!   zone or a process, and so would fail together.
//! - Disputes. A disputed partition has rules of its own (`disputes`).
//!
//! Invariants:
//! 1. A member that is proved dead is removed at once, without waiting for a snapshot transfer.
//! 2. Each reconfiguration leaves a quorum of the new members with all entries (enforced by the log).
//! 3. Leadership moves to the preferred leader if that node is caught up, and no other member is fitter to
//!    lead.
//! 4. While all members respond, no step makes them share more failure domains than before or after the move.
//! 5. No snapshot is sent to a node that has no room for it, unless it is the last copy or a fuller node
//!    sheds it.
//! 6. A disputed partition keeps every replica that it can.
//!
//! Source: Glendenning et al. 2011 (Scatter); `docs/design/reconfiguration.md`.

mod arrivals;
mod blocked;
mod disputes;
mod leadership;
pub(crate) mod load;
mod offers;
mod overrides;
pub(crate) mod room;
mod rules;
mod shedding;
mod shortages;
pub(crate) mod snapshot_sender;
pub(crate) mod snapshot_transfer;
mod throttle;

use crate::context::Context;
use crate::partition::Partition;
use crate::rebalance::arrivals::Arrivals;
use crate::rebalance::disputes::{DisputedHandovers, DisputedStep};
use crate::rebalance::leadership::LeaderBalancer;
use crate::rebalance::room::{has_room, is_last_copy, is_leaving, reported_load};
use crate::rebalance::shortages::HistoryShortages;
use crate::rebalance::snapshot_sender::{Purpose, SnapshotSender};
use crate::rebalance::throttle::Throttle;
use crate::replication::Replicas;
use core::cmp::Reverse;
use core::ops::ControlFlow;
use core::time::Duration;
use messages::api::OverrideReason;
use messages::counters::RoundKind;
use messages::message::Message;
use ring::members::{Member, MemberState, Vote};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// How often a leader tells future members that it leads (a *hint*), since a hint can be lost and the leader
/// can change.
const LEADER_HINT_INTERVAL: Duration = Duration::from_secs(1);
/// In this file, a *sweep* is the periodic pass that checks all pending partitions again. It takes this many
/// at a time. All at once would take longer than a write on a LAN.
const SWEEP_SLICE_PARTITIONS: usize = 64;
const SWEEP_SLICE_PAUSE: Duration = Duration::from_millis(2);

/// Tracks the partitions led by this node that may need rebalancing.
#[derive(Debug, Default)]
pub(crate) struct Rebalancer {
    // Which partitions to check, and when.
    /// The partitions that are not known to be at their target placement.
    pending: BTreeSet<PartitionId>,
    /// The pending partitions that the next check takes a step in: those whose leader or members have
    /// changed, and the current slice of the sweep.
    due: BTreeSet<PartitionId>,
    /// The rest of the sweep that is under way.
    unswept: Vec<PartitionId>,
    next_sweep: Time,
    /// When `handle_timeout` next takes a step in the partitions that are `due`.
    next_check: Option<Time>,
    /// The placement version that `on_placement_change` has last seen.
    notified_version: u64,
    /// The placement version for which all led partitions were last queued. It follows `notified_version`
    /// once the placement has been stable for `rebalance_delay`.
    checked_version: u64,

    // The policies that pace or redirect moves.
    /// Chooses the leader among the members.
    leadership: LeaderBalancer,
    /// Limits the transfers after a change of the ring's number of copies or placement rule.
    throttle: Throttle,
    /// Holds back moves while nodes keep joining.
    arrivals: Arrivals,
    /// Chooses the steps of disputed partitions.
    dispute_policy: DisputedHandovers,

    // Moves that are waiting, and what other nodes have to learn of them.
    /// When the next leader hints are due.
    next_hint: Time,
    /// For each pending partition, the targets to which its last step could not send a replica, usually for
    /// lack of room. Those targets get `NoRoom` with the next leader hints.
    unplaced: BTreeMap<PartitionId, Vec<NodeRef>>,
    /// Since when each partition's move has been waiting for a target to get room. Only partitions that have
    /// all their members are listed, because only their moves can be cancelled.
    blocked_since: BTreeMap<PartitionId, Time>,
    /// The targets that would have room for a replica if its old revisions and events were compacted.
    pub(crate) shortages: HistoryShortages,
    /// Whether the overrides have to be announced to the other nodes again.
    has_new_override: bool,

    // Replicas that this node should no longer have.
    /// When to check strays, which are local replicas of partitions whose target placement excludes this
    /// node.
    next_stray_check: Option<Time>,
    /// The latest version of the overrides for which a check of strays was scheduled.
    overrides_version: u64,
}

/// The members that a partition has, and those that it should have.
#[derive(Debug)]
struct Move {
    id: PartitionId,
    present: Vec<NodeRef>,
    targets: Vec<NodeRef>,
    /// Set if the partition is disputed, and a new member has to get a copy of this particular replica. Only
    /// the leader sends it.
    must_keep_lead: bool,
}

/// The result of one rebalancing step for a partition.
#[derive(Debug, PartialEq, Eq)]
enum RebalanceProgress {
    /// The partition is at its target placement, or this node cannot change it.
    Done,
    /// The partition has to be checked again.
    Pending,
}

impl Rebalancer {
    /// Queues a check of a partition whose leader or membership has changed.
    pub(crate) fn enqueue(&mut self, ctx: &Context, id: PartitionId) {
        self.pending.insert(id);
        self.due.insert(id);
        self.schedule(ctx.now);
    }

    fn schedule(&mut self, at: Time) {
        self.next_check = Some(self.next_check.map_or(at, |n| n.min(at)));
    }

    /// Schedules a check for stray replicas.
    pub(crate) fn schedule_stray_check(&mut self, ctx: &Context) {
        self.next_stray_check.get_or_insert(ctx.now + ctx.config.snapshot_timeout);
    }

    /// Schedules a check of all partitions for when the placement has stopped changing, and a check of strays
    /// after any change of the target members.
    pub(crate) fn on_placement_change(&mut self, ctx: &Context) {
        if self.notified_version != ctx.placement.version() {
            self.notified_version = ctx.placement.version();
            self.arrivals.on_placement_change(ctx);
            self.schedule_stray_check(ctx);
            self.schedule(ctx.placement.changed_at() + ctx.config.rebalance_delay);
        }
        // An override moves a partition without a new placement version, so it needs its own check of strays.
        // A member that has missed its removal still follows a live leader, so nothing else would make it ask
        // whether it is still a member.
        if self.overrides_version != ctx.placement.overrides().version() {
            self.overrides_version = ctx.placement.overrides().version();
            self.schedule_stray_check(ctx);
        }
    }

    /// The partitions that are not known to be at their target placement.
    pub(crate) fn pending(&self) -> impl Iterator<Item = PartitionId> {
        self.pending.iter().copied().filter(|id| !id.is_shared_log())
    }

    /// Checks the strays and the queued partitions, if that is due.
    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        transfers: &mut SnapshotSender,
        disputed: &[PartitionId],
    ) {
        if self.next_stray_check.is_some_and(|t| t <= ctx.now) {
            let has_strays = replicas.check_strays(ctx);
            self.next_stray_check = has_strays.then_some(ctx.now + ctx.config.snapshot_timeout);
        }
        if self.next_check.is_none_or(|t| t > ctx.now) {
            return;
        }
        self.next_check = None;
        let stable_at = ctx.placement.changed_at() + ctx.config.rebalance_delay;
        // Members often change in bursts, and a move for an intermediate placement would be undone. Only the
        // very first check (`checked_version` is 0) does not wait.
        if stable_at > ctx.now && self.checked_version > 0 {
            return self.schedule(stable_at);
        }
        if self.checked_version != ctx.placement.version() {
            self.queue_all_led(ctx, replicas);
        }
        self.queue_sweep_slice(ctx);
        self.throttle.begin_check(ctx, transfers);
        self.rebalance_due(ctx, replicas, transfers, disputed);
        if self.has_new_override {
            self.has_new_override = false;
            overrides::announce(ctx, replicas);
        }
        if self.pending.is_empty() {
            // No move is left, so the limit on transfers may end.
            self.throttle.on_settled(ctx, replicas);
        } else {
            self.send_leader_hints(ctx, replicas, transfers);
            let is_sweep_done = self.unswept.is_empty();
            let next_check =
                if is_sweep_done { self.next_sweep.max(ctx.now) } else { ctx.now + SWEEP_SLICE_PAUSE };
            self.schedule(next_check);
        }
    }

    /// Takes one step in each partition of `due`. Those that are done are no longer pending.
    fn rebalance_due(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        transfers: &mut SnapshotSender,
        disputed: &[PartitionId],
    ) {
        let mut due = Vec::from_iter(core::mem::take(&mut self.due));
        due.sort_unstable_by_key(|id| move_order(*id));
        for id in due {
            self.unplaced.remove(&id);
            let progress = self.rebalance(ctx, replicas, transfers, id, disputed.contains(&id));
            if progress == RebalanceProgress::Done {
                self.pending.remove(&id);
            }
        }
    }

    /// Queues every partition that this node leads, because the placement has changed.
    fn queue_all_led(&mut self, ctx: &Context, replicas: &Replicas) {
        self.checked_version = ctx.placement.version();
        self.pending.extend(
            replicas.iter().chain(replicas.shared_logs()).filter(|p| p.log.is_leader()).map(|p| p.id),
        );
        self.due.clone_from(&self.pending);
        self.next_hint = ctx.now;
        self.next_sweep = ctx.now + ctx.config.rebalance_interval;
        // A node may have joined, and it knows no overrides yet.
        self.has_new_override = true;
    }

    /// Queues the next slice of the *sweep*, which checks all pending partitions again. Starts another sweep
    /// when it is due.
    fn queue_sweep_slice(&mut self, ctx: &Context) {
        if self.next_sweep <= ctx.now && self.unswept.is_empty() {
            self.next_sweep = ctx.now + ctx.config.rebalance_interval;
            self.unswept.extend(&self.pending);
            // The slices are taken from the end.
            self.unswept.sort_unstable_by_key(|id| Reverse(move_order(*id)));
        }
        let slice = self.unswept.drain(self.unswept.len().saturating_sub(SWEEP_SLICE_PARTITIONS)..);
        self.due.extend(slice.filter(|id| self.pending.contains(id)));
    }

    /// Tells targets that are not members yet who leads, because other nodes will send clients' requests to
    /// them. Members that are leaving the ring get the same hint, but only while this node's snapshot
    /// transfers make progress.
    fn send_leader_hints(&mut self, ctx: &mut Context, replicas: &Replicas, transfers: &SnapshotSender) {
        if self.next_hint > ctx.now {
            return;
        }
        self.next_hint = ctx.now + LEADER_HINT_INTERVAL;
        let is_advancing = transfers.is_advancing(ctx, LEADER_HINT_INTERVAL);
        let mut hints: BTreeMap<NodeRef, Vec<PartitionId>> = BTreeMap::new();
        for p in self.pending().filter_map(|id| replicas.get(id)).filter(|p| p.log.is_leader()) {
            let targets = ctx.target_members(p.id);
            let learners = targets.into_iter().filter(|n| !p.log.members().contains(n.id));
            let leaving = p.log.members().nodes.iter().filter(|n| is_advancing && is_leaving(ctx, n.id));
            for to in learners.chain(leaving.copied()) {
                hints.entry(to).or_default().push(p.id);
            }
        }
        for (to, partitions) in hints {
            let lacks_room =
                |id: &PartitionId| self.unplaced.get(id).is_some_and(|nodes| nodes.contains(&to));
            let unplaced: Vec<PartitionId> = partitions.iter().copied().filter(lacks_room).collect();
            ctx.send(to, Message::LeaderHint { partitions });
            // The target gets no snapshot that it could refuse. Without this notice, it would wait for one
            // and stay unready.
            if !unplaced.is_empty() {
                ctx.send(to, Message::NoRoom { partitions: unplaced });
            }
        }
    }

    /// Takes the next step towards a partition's target members. If it has them already, only the leadership
    /// may have to move. Otherwise this starts the missing snapshots, and proposes a new membership as soon
    /// as the log allows one. A joined partition is first released from its shared log.
    fn rebalance(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        transfers: &mut SnapshotSender,
        id: PartitionId,
        is_disputed: bool,
    ) -> RebalanceProgress {
        if id.is_shared_log() {
            return self.balance_shared_log(ctx, replicas, id);
        }
        // The entry is removed, so that any early return ends the wait. `call_off_if_stuck` puts it back if
        // the move is still blocked.
        let blocked_since = self.blocked_since.remove(&id).unwrap_or(ctx.now);
        let planned = match self.plan_move(ctx, replicas, transfers, id, is_disputed) {
            ControlFlow::Continue(planned) => planned,
            ControlFlow::Break(progress) => return progress,
        };
        let Move { present, targets, .. } = &planned;
        let Some(p) = replicas.get_mut(id) else { return RebalanceProgress::Done };
        // `moves_wait_until` is set after a cut has failed, so that moves do not spoil the next attempt too.
        if awaits_backup(ctx, p, present)
            || (ctx.now < ctx.moves_wait_until && can_wait(ctx, present, targets))
        {
            return RebalanceProgress::Pending;
        }
        // The placement is *provisional* while the holders compute different targets. They could then move a
        // partition back and forth, so a move that can wait is dropped. When they agree again, the placement
        // gets a new version, which queues the partition again.
        if targets.is_empty() || (ctx.is_placement_provisional() && can_wait(ctx, present, targets)) {
            return RebalanceProgress::Done;
        }
        if p.log.shared_log().is_some() {
            // A shared log changes no members, and has one leader for all its partitions. So a partition that
            // needs other members, or has an override, has to return to its own log.
            let is_placed = present.len() == targets.len() && needs_only_leader(ctx, present, targets);
            if is_placed && p.records.placement_override().is_empty() {
                return RebalanceProgress::Done;
            }
            replicas.release(ctx, id);
            return RebalanceProgress::Pending;
        }
        let has_ready_learner = retain_target_learners(p, targets);
        if needs_only_leader(ctx, present, targets) {
            let is_placed = self.leadership.balance(ctx, replicas, id, targets);
            return if is_placed { RebalanceProgress::Done } else { RebalanceProgress::Pending };
        }
        let awaits_arrivals = self.awaits_arrivals(ctx, &planned);
        let is_under_way = transfers.has_transfer(id) || has_ready_learner;
        self.pass_lead_early(ctx, replicas, &planned, is_under_way);
        if awaits_arrivals || self.awaits_successor(ctx, id) {
            return RebalanceProgress::Pending;
        }
        self.send_snapshots(ctx, replicas, transfers, id, targets);
        self.change_members(ctx, replicas, transfers, &planned, blocked_since)
    }

    /// Passes the leadership of a shared log to the member that should have it. A *dormant* log, whose
    /// members hold no partition together, needs no particular leader.
    fn balance_shared_log(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
    ) -> RebalanceProgress {
        let Some(shared) =
            replicas.get(id).filter(|shared| shared.log.is_leader() && !replicas.is_dormant(id))
        else {
            return RebalanceProgress::Done;
        };
        let members = shared.log.members().nodes.clone();
        let is_placed = shared.log.is_serving() && self.leadership.balance(ctx, replicas, id, &members);
        if is_placed { RebalanceProgress::Done } else { RebalanceProgress::Pending }
    }

    /// Settles who a partition's targets are. Returns `Break` if there is no move to carry out now: this node
    /// does not lead, the targets are about to change, or a dispute has called for another step, which has
    /// then been taken.
    fn plan_move(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        transfers: &SnapshotSender,
        id: PartitionId,
        is_disputed: bool,
    ) -> ControlFlow<RebalanceProgress, Move> {
        let Some(p) = replicas.get_mut(id) else { return ControlFlow::Break(RebalanceProgress::Done) };
        if !p.log.is_leader() {
            return ControlFlow::Break(RebalanceProgress::Done);
        }
        // An undecided override is about to change the targets.
        if !p.log.is_serving() || overrides::is_proposed(p) {
            return ControlFlow::Break(RebalanceProgress::Pending);
        }
        // The steps of a dispute may change the members or the leader, which needs the partition's own log.
        if is_disputed && p.log.shared_log().is_some() {
            replicas.release(ctx, id);
            return ControlFlow::Break(RebalanceProgress::Pending);
        }
        // This copies the partition's logged override into this node's placement, from which the targets are
        // read below.
        let has_new_override = overrides::refresh(ctx, p);
        self.has_new_override |= has_new_override;
        let present = p.log.members().nodes.clone();
        let mut targets = targets_with_absent(ctx, id, &present);
        let mut must_keep_lead = false;
        if is_disputed && !targets.is_empty() {
            match self.dispute_policy.next_step(ctx, p, &targets) {
                DisputedStep::Stay => {
                    return ControlFlow::Break(self.keep_members(ctx, replicas, id, &present, &targets));
                }
                DisputedStep::PassLead(to) => {
                    self.leadership.pass_lead(ctx, replicas, id, to);
                    return ControlFlow::Break(RebalanceProgress::Pending);
                }
                // This node is leaving. Its replica may be the correct one, so it leads until a new member
                // has a copy of it.
                DisputedStep::HandOver(members) => {
                    targets = members;
                    must_keep_lead = true;
                }
                DisputedStep::Change(members) => targets = members,
            }
        }
        // If the partition lacks a member, another node stands in for a target that cannot store the replica.
        blocked::substitute(ctx, p, transfers, &mut targets);
        ControlFlow::Continue(Move { id, present, targets, must_keep_lead })
    }

    /// Whether a move is put off because nodes keep joining, and the next join may undo it. That requires
    /// that all present members are healthy.
    fn awaits_arrivals(&self, ctx: &Context, planned: &Move) -> bool {
        self.arrivals.are_expected(ctx.now)
            && can_wait(ctx, &planned.present, &planned.targets)
            && planned.present.iter().all(|n| ctx.member(n.id).takes_replicas())
    }

    /// Lets a fitter member take the lead before the move is complete, unless this node is needed for the
    /// move. A move `is_under_way` once a snapshot is being sent or has arrived.
    fn pass_lead_early(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        planned: &Move,
        is_under_way: bool,
    ) {
        // A leader that is leaving the ring finishes such a move, because a successor would send the
        // snapshots again. It still passes the lead if its disk has stalled.
        let finishes_move = is_under_way && is_leaving(ctx, ctx.me.id) && !ctx.is_disk_stalled();
        if !planned.must_keep_lead && !finishes_move {
            self.leadership.hand_over_early(ctx, replicas, planned.id, &planned.present, &planned.targets);
        }
    }

    /// Whether this node is leaving the ring, and has just asked another member to take the lead. It then
    /// starts no snapshot, because its successor would send that again.
    fn awaits_successor(&self, ctx: &Context, id: PartitionId) -> bool {
        is_leaving(ctx, ctx.me.id) && self.leadership.has_just_handed_over(ctx, id)
    }

    /// Proposes the next membership if one is possible yet, and otherwise checks whether the move is stuck.
    fn change_members(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        transfers: &SnapshotSender,
        planned: &Move,
        blocked_since: Time,
    ) -> RebalanceProgress {
        let id = planned.id;
        // Only the leader knows how much of each TTL is left. It logs that now, because the next membership
        // may have another leader. The move does not wait for that entry to be decided.
        replicas.checkpoint_for_handover(ctx, id);
        let Some(p) = replicas.get_mut(id) else { return RebalanceProgress::Done };
        let is_proposed = self.propose_step(ctx, p, transfers, &planned.present, &planned.targets);
        if is_proposed {
            ctx.rounds.record(RoundKind::Reconfigure);
            // This puts off optional transfers of leadership, so that their pauses do not add to that of the
            // new membership.
            self.leadership.on_reconfiguration(ctx);
            // Clients' requests may be held for a moment, until the leader of the new membership is known.
            replicas.begin_handover(ctx, id);
            // The entry was proposed directly to the log, and has yet to be queued for sending.
            replicas.mark_unsent(id);
        } else {
            self.call_off_if_stuck(ctx, replicas, transfers, planned, blocked_since);
        }
        RebalanceProgress::Pending
    }

    /// Cancels the move of a partition that lacks no member, if targets without room have blocked it for too
    /// long.
    fn call_off_if_stuck(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        transfers: &SnapshotSender,
        planned: &Move,
        blocked_since: Time,
    ) {
        let (id, present, targets) = (planned.id, planned.present.as_slice(), planned.targets.as_slice());
        let full = self.full_targets(ctx, transfers, id, present, targets);
        if full.is_empty() || !is_complete(ctx, present, targets) {
            return;
        }
        self.blocked_since.insert(id, blocked_since);
        // A transfer that is still running may be about to succeed.
        if ctx.now.since(blocked_since) < blocked::CALL_OFF_AFTER || transfers.has_transfer(id) {
            return;
        }
        // The move is cancelled by logging an override in which a present member stays in the place of each
        // full target.
        if let Some(next) = overrides::without_moves(ctx, id, present, targets, &full) {
            overrides::call_off(ctx, replicas, id, &next, OverrideReason::NoRoom);
        }
    }

    /// Keeps the members of a disputed partition, and drops its learners. If some targets are not members, it
    /// cancels those moves with an override, so that they do not wait for a replica.
    fn keep_members(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        present: &[NodeRef],
        targets: &[NodeRef],
    ) -> RebalanceProgress {
        let missing: Vec<NodeRef> = targets.iter().filter(|n| !is_in(present, n)).copied().collect();
        if let Some(p) = replicas.get_mut(id) {
            for learner in p.log.ready_learners().collect::<Vec<_>>() {
                p.log.remove_learner(learner.id);
            }
        }
        if missing.is_empty() {
            let has_right_leader = self.leadership.balance(ctx, replicas, id, targets);
            // The end of a dispute queues no check, so a partition with surplus members has to stay pending.
            let is_placed = has_right_leader && present.len() == targets.len();
            return if is_placed { RebalanceProgress::Done } else { RebalanceProgress::Pending };
        }
        if let Some(next) = overrides::without_moves(ctx, id, present, targets, &missing) {
            overrides::call_off(ctx, replicas, id, &next, OverrideReason::Disputed);
        } else {
            // An override must not weaken the spread over zones, so the move cannot be called off. The
            // targets get `NoRoom` instead, or they would wait for a snapshot and stay unready.
            self.unplaced.insert(id, missing);
            self.leadership.balance(ctx, replicas, id, present);
        }
        RebalanceProgress::Pending
    }

    /// The healthy targets that have no room for a partition, because their reported load shows it or they
    /// have refused its snapshot.
    fn full_targets(
        &self,
        ctx: &Context,
        transfers: &SnapshotSender,
        id: PartitionId,
        present: &[NodeRef],
        targets: &[NodeRef],
    ) -> Vec<NodeRef> {
        let is_full = |n: &&NodeRef| {
            self.unplaced.get(&id).is_some_and(|nodes| is_in(nodes, n)) || transfers.was_refused(id, n.id)
        };
        let missing = targets.iter().filter(|n| !is_in(present, n) && ctx.member(n.id).takes_replicas());
        missing.filter(is_full).copied().collect()
    }

    /// Proposes the next membership on the way to `targets`. Returns false if the log allows none yet.
    fn propose_step(
        &self,
        ctx: &Context,
        p: &mut Partition,
        transfers: &SnapshotSender,
        present: &[NodeRef],
        targets: &[NodeRef],
    ) -> bool {
        let id = p.id;
        // The log asks this of each node on which the next membership would rely. The node must be
        // responding, with a working disk, and must not be in the middle of receiving its snapshot.
        let is_healthy = |n: NodeId| {
            ctx.member(n).votes(Vote::Promptly)
                && is_heard_since_deaths(ctx, present, n)
                && !transfers.is_sending(id, n)
                // A stopping node is not added, since it might exit without learning that it has become a
                // member.
                && (present.iter().any(|member| member.id == n) || !ctx.is_stopping(n))
        };
        let Some(mut steps) = self.required_steps(ctx, id, present, targets) else {
            return p.log.reconfigure_towards(&ctx.process, targets, is_healthy).is_some();
        };
        // The leader replaces itself last, because its successor would know no learners and would send their
        // snapshots again.
        steps.retain(|next| is_in(next, &ctx.me) || !transfers.has_transfer(id));
        steps.sort_by_key(|next| !is_in(next, &ctx.me));
        for next in steps {
            let proposal = p.log.propose_members(&ctx.process, next, is_healthy);
            if proposal.is_ok() {
                return true;
            }
        }
        false
    }

    /// The candidates for the next membership, if failure domains or memory restrict it. `None` leaves the
    /// choice to the log, which knows of neither.
    fn required_steps(
        &self,
        ctx: &Context,
        id: PartitionId,
        present: &[NodeRef],
        targets: &[NodeRef],
    ) -> Option<Vec<Vec<NodeRef>>> {
        // The log first removes a member that is proved dead, and nothing is more urgent.
        if has_proved_dead(ctx, present) {
            return None;
        }
        if let Some(steps) = zone_preserving_steps(ctx, present, targets) {
            return Some(steps);
        }
        // A target has no room, and the partition may have too many members. For example, {A, B, C, D} is to
        // become {A, B, E}, and E is full. The log would wait for E before it removes C or D, so one of them
        // is removed in a step of its own.
        if self.unplaced.contains_key(&id) {
            return blocked::without_surplus(ctx, present, targets).map(|next| vec![next]);
        }
        None
    }

    /// Starts a snapshot transfer to each target member that needs one and can take it.
    fn send_snapshots(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        transfers: &mut SnapshotSender,
        id: PartitionId,
        targets: &[NodeRef],
    ) {
        let Some(p) = replicas.get(id) else { return };
        let (mut missing, mut other_copies) = missing_targets_and_copies(ctx, p, transfers, targets);
        missing.retain(|n| ctx.member(n.id).is_responsive());
        // The targets with room come first (`None`), and then the others, from the emptiest to the fullest.
        // So a last copy goes to a node without room only if no target has any.
        let fullness_if_no_room = |n: &NodeRef| {
            let load = reported_load(ctx, n.id);
            if has_room(load, p.records.bytes()) { None } else { Some(load.per_mille_with(0)) }
        };
        missing.sort_by_key(|n| fullness_if_no_room(n));
        for to in missing {
            // This target responds, but cannot store a replica now, for example because its disk is full.
            if !ctx.member(to.id).takes_replicas() {
                self.unplaced.entry(id).or_default().push(*to);
                continue;
            }
            let load = reported_load(ctx, to.id);
            // The fewer other copies there are, the sooner the transfer starts.
            let purpose = Purpose::Learner { other_copies: other_copies.min(ctx.copies()) };
            // If all members are leaving or down and keep their data only in memory, this is the *last copy*.
            // The data would be lost without it, so it is sent even to a node without room (invariant 5).
            if has_room(load, p.records.bytes()) || (other_copies == 0 && is_last_copy(ctx, p)) {
                let may_start = self.throttle.try_start(ctx, &p.log.members().nodes);
                if may_start {
                    transfers.request(ctx, id, *to, purpose);
                }
                // This counts even if the throttle has put the transfer off, since a later check will start
                // it.
                other_copies += 1;
                continue;
            }
            // A replica that fits once its history is compacted is only late, so it is not reported as
            // refused.
            let awaits_compaction = self.shortages.record(ctx.now, to.id, load, p);
            if awaits_compaction {
                continue;
            }
            if may_be_shed_to(ctx, p, targets, to.id) {
                // A node that has agreed to take a shed replica may exceed its usual limit. Only that node
                // knows whether it has agreed, and it refuses if not.
                transfers.request(ctx, id, *to, purpose);
            } else {
                self.unplaced.entry(id).or_default().push(*to);
            }
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check.into_iter().chain(self.next_stray_check).min()
    }
}

fn is_in(list: &[NodeRef], node: &NodeRef) -> bool {
    list.iter().any(|n| n.id == node.id)
}

fn has_proved_dead(ctx: &Context, members: &[NodeRef]) -> bool {
    members.iter().any(|n| ctx.process.is_dead(n.id))
}

/// Whether a move waits for a backup, which needs a moment without moves to capture all partitions at one
/// instant (its *cut*). The removal of a member that is proved dead does not wait (invariant 1). Neither does
/// a leader that `avoids_leading`, because it is about to exit or its disk is slow.
fn awaits_backup(ctx: &Context, p: &Partition, present: &[NodeRef]) -> bool {
    p.is_awaiting_cut(ctx.now) && !has_proved_dead(ctx, present) && !ctx.member(ctx.me.id).avoids_leading
}

/// Removes the learners that are no longer targets, because the log is retained for each learner. Returns
/// whether a learner with a complete replica remains.
fn retain_target_learners(p: &mut Partition, targets: &[NodeRef]) -> bool {
    let learners: Vec<NodeRef> = p.log.ready_learners().collect();
    for n in learners.iter().filter(|n| !is_in(targets, n)) {
        p.log.remove_learner(n.id);
    }
    learners.iter().any(|n| is_in(targets, n))
}

/// Returns the targets that neither have a copy of the partition nor are being sent one, and the number of
/// copies that are, or will soon be, on nodes that stay in the ring.
fn missing_targets_and_copies<'a>(
    ctx: &Context,
    p: &Partition,
    transfers: &SnapshotSender,
    targets: &'a [NodeRef],
) -> (Vec<&'a NodeRef>, usize) {
    let id = p.id;
    let has_copy = |n: &NodeRef| {
        p.log.members().contains(n.id)
            || p.log.ready_learners().any(|learner| learner.id == n.id)
            || transfers.is_sending(id, n.id)
    };
    let (with_copy, missing): (Vec<&NodeRef>, Vec<_>) = targets.iter().partition(|n| has_copy(n));
    let other_members = p.log.members().nodes.iter().filter(|n| targets.iter().all(|t| t.id != n.id));
    let staying_copies =
        with_copy.into_iter().chain(other_members).filter(|n| ctx.member(n.id).stays()).count();
    (missing, staying_copies)
}

/// Whether at most the leadership has to move, because the targets are the present members. That also holds
/// if the partition shrinks to one other node: that node takes the lead and proposes the change itself, which
/// proves that it is alive.
fn needs_only_leader(ctx: &Context, present: &[NodeRef], targets: &[NodeRef]) -> bool {
    if has_proved_dead(ctx, present) || !targets.iter().all(|n| is_in(present, n)) {
        return false;
    }
    let shrinks_to_other_node = targets.len() == 1 && !is_in(targets, &ctx.me);
    targets.len() == present.len() || shrinks_to_other_node
}

/// Whether a partition has as many members as it should, and all of them can keep their replicas.
fn is_complete(ctx: &Context, present: &[NodeRef], targets: &[NodeRef]) -> bool {
    let keeps = |n: &NodeRef| ctx.placement.computed().holder(n.id).is_some() && !ctx.process.is_dead(n.id);
    present.len() == targets.len() && present.iter().all(keeps)
}

/// Whether a target may have agreed to take the partition from a fuller member. Such a move is logged as an
/// override that names the target, and replaces a member of a complete partition.
fn may_be_shed_to(ctx: &Context, p: &Partition, targets: &[NodeRef], to: NodeId) -> bool {
    p.records.placement_override().contains(&to) && is_complete(ctx, &p.log.members().nodes, targets)
}

/// Whether a move restores no missing replica, so that it can be delayed safely. Unlike `is_complete`, this
/// is false if this leader is about to exit or has a slow disk (`avoids_leading`), and it tolerates a
/// disagreement about the number of copies.
fn can_wait(ctx: &Context, present: &[NodeRef], targets: &[NodeRef]) -> bool {
    // While some holders want 3 copies and others 5, for example, any size from 3 to 5 will do.
    // `is_disputed_size` refers to that disagreement, and not to differing replicas.
    let has_acceptable_size = present.len() == targets.len() || ctx.is_disputed_size(present.len());
    !has_proved_dead(ctx, present)
        && has_acceptable_size
        && present.iter().all(|n| ctx.placement.computed().holder(n.id).is_some())
        && !ctx.member(ctx.me.id).avoids_leading
}

/// The order in which partitions move, which scatters them. Adjacent partitions have the same members, so in
/// the order of their IDs, one node would get all its new replicas before it has given any away.
fn move_order(id: PartitionId) -> u32 {
    id.0.reverse_bits()
}

/// Whether this node has heard from the member `id` since it last declared another member of the partition
/// dead. If not, this node may be the one that receives nothing.
///
/// For example, A is cut off from its near peer B and its far peer C. It declares B dead first, because its
/// timeout for C is longer. C still looks healthy, but A must not count on it in order to drop B.
fn is_heard_since_deaths(ctx: &Context, present: &[NodeRef], id: NodeId) -> bool {
    // A proved death does not rest on a timeout, so it is no sign that this node is cut off.
    let members = present.iter().filter(|n| !ctx.process.is_dead(n.id)).filter_map(|n| ctx.members.get(n.id));
    let declared_dead = members.clone().filter(|m| m.info.state == MemberState::Dead);
    let Some(last_death) = declared_dead.map(|m| m.since).max() else { return true };
    members.filter(|m| m.info.node.id == id).all(|m| m.last_contact > last_death)
}

/// A partition's target members. A member with a data directory that is *absent* (declared dead) or stopping
/// may return with its data, so it stays while there is no node to take its place.
fn targets_with_absent(ctx: &Context, id: PartitionId, present: &[NodeRef]) -> Vec<NodeRef> {
    let mut targets = ctx.target_members(id);
    let may_return = |n: &&NodeRef| {
        ctx.members.get(n.id).is_some_and(Member::is_absent)
            || (is_leaving(ctx, n.id) && ctx.is_stopping(n.id))
    };
    let mut placeholders: Vec<&NodeRef> = present.iter().filter(may_return).collect();
    // One that still runs is kept first, because the partition may need its vote to replace the others.
    placeholders.sort_by_key(|n| !ctx.member(n.id).is_live());
    for node in placeholders {
        if targets.len() < ctx.copies() && targets.iter().all(|t| t.id != node.id) {
            targets.push(*node);
        }
    }
    targets
}

/// The next memberships that replace one member without weakening the partition's spread over failure
/// domains. `None` means no restriction: all replacements keep the spread, or none does, or the number of
/// members changes. It is also `None` if a member is down, since a new replica is then more urgent than its
/// zone.
///
/// For example, with the zone after each name, {A1, B2, C3} is to become {A1, D2, E3}. D may replace B first,
/// and E may replace C. If D replaced C, zone 2 would have a majority until the second step.
fn zone_preserving_steps(
    ctx: &Context,
    present: &[NodeRef],
    targets: &[NodeRef],
) -> Option<Vec<Vec<NodeRef>>> {
    if present.len() != targets.len() || !present.iter().all(|n| ctx.member(n.id).votes(Vote::Promptly)) {
        return None;
    }
    let limit = ctx.overlap(present).max(ctx.overlap(targets));
    let steps = targets.iter().filter(|n| !is_in(present, n)).flat_map(|new| {
        let replace = move |old: &NodeRef| present.iter().map(|n| if n == old { *new } else { *n }).collect();
        present.iter().filter(|n| !is_in(targets, n)).map(replace)
    });
    let (preserving, weaker): (Vec<Vec<NodeRef>>, Vec<_>) =
        steps.partition(|next: &Vec<NodeRef>| ctx.overlap(next) <= limit);
    if preserving.is_empty() || weaker.is_empty() { None } else { Some(preserving) }
}
