//! Creates and drops shared logs, and moves partitions into them and out of them.
//!
//! A partition's leader asks the shared log's leader for an *invitation*, which says that all members keep up
//! with that log, and then logs `Join`. Each member reports that entry to the shared log's leader. That
//! leader *adopts* the partition once all have reported, and so begins to decide its entries, or else cancels
//! the join. It also releases a partition that must use its own log.
//!
//! `tend_shared_logs` takes all these steps. It runs periodically, and also when `Sharing::tend_at` has asked
//! for it.
//!
//! A shared log is kept in `all` as a `Partition` without records, under an id that is derived from its
//! members. Its *table* has a *row* for each partition, with the last index that the log has adopted or
//! decided. A joined partition's `members().index` is the index of its `Join`. `Term` holds what this node
//! knows as the log's leader, and `standing.term` is set only while it is that leader.
//!
//! Invariants:
//! 1. A partition is adopted only when all members have synced its `Join` as decided. So each can apply the
//!    parts for which it votes.
//! 2. Every `Join` is adopted or cancelled, as long as the members have a quorum.
//! 3. A node never creates a shared log again that it has dropped, so it forgets no vote that could still
//!    count.
//! 4. Nothing is shared below the feature level of [`Capability::SharedLogs`].

use super::state::{Candidate, Term, send};
use crate::config::Config;
use crate::context::Context;
use crate::partition::{AttemptCaller, Partition, ReplicaUsage};

use crate::replication::{PartitionNotice, Replicas};
use core::time::Duration;
use messages::api::Phase;
use messages::compat::Capability;
use messages::link::SMALL_BYTES_MAX;
use messages::message::PartitionOp;
use messages::shared_log::{Report, SharedLogMessage};
use paxos::shared::{SharedTable, log_id};
use paxos::{ElectionDelay, Index, Membership, Replica, SharedOp};
use ring::layout::PlacementRule;
use ring::members::{Life, Member, Vote};
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::BTreeMap;

/// The most partitions that begin to join in one step. Each pauses for a few round trips.
const JOINS_MAX: usize = 128;
/// A released partition keeps its own log for this many times `sharing_delay`.
const RELEASE_DELAYS: u32 = 5;
/// The same after a large or expensive write, or much load on a collection, because more is likely.
const BULK_DELAYS: u32 = 60;
/// Members that are farther apart share no log. Each change of logs would delay writes by several round
/// trips, and one leader would be far from most clients.
const DISTANCE_MAX: Duration = Duration::from_millis(25);
/// How long an invitation holds.
const INVITATION_TIME: Duration = Duration::from_secs(2);
/// How long a member's report that it is unwilling to share logs holds. The member repeats it every second.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

/// The local replicas that have the members of one shared log.
#[derive(Debug, Default)]
struct Replicated {
    /// The size of the joined ones.
    bytes: usize,
    /// The joined ones that the log has neither adopted nor cancelled.
    unadopted: Vec<PartitionId>,
    /// The ones that this node leads, and that are ready to join.
    ready: Vec<PartitionId>,
    /// Whether any of them is joined.
    has_joined: bool,
}

/// Whether this node's settings and the ring's layout allow shared logs. With scattered replicas, hardly any
/// two partitions have the same members.
fn is_willing(ctx: &Context) -> bool {
    ctx.config.shares_logs && ctx.layout().rule != PlacementRule::Scattered
}

/// Whether this node leads the shared log, all its members keep up, and none has refused to share lately.
fn may_invite(ctx: &Context, shared: &Partition, term: &Term) -> bool {
    shared.log.is_steady() && is_willing(ctx) && term.refused_until <= ctx.now
}

/// Whether a member is within `DISTANCE_MAX`. One whose distance is not measured yet is not.
fn is_near(ctx: &Context, node: &NodeRef) -> bool {
    let distance = || ctx.members.get(node.id).and_then(Member::distance);
    node.id == ctx.me.id || distance().is_some_and(|distance| distance <= DISTANCE_MAX)
}

impl Replicas {
    /// Whether these partitions seem to share a log. Only their leader knows for sure.
    pub(crate) fn may_share_log(&self, ctx: &Context, mut ids: impl Iterator<Item = PartitionId>) -> bool {
        let Some(first) = ids.next() else { return false };
        if let Some(replica) = self.all.get(first) {
            let log = replica.log.shared_log();
            return log.is_some()
                && ids.all(|id| self.all.get(id).is_some_and(|other| other.log.shared_log() == log));
        }
        // A gateway without the replicas assumes that partitions have joined wherever they can.
        let members = ctx.target_members(first);
        let has_same_members = |id| {
            let others = ctx.target_members(id);
            others.len() == members.len() && others.iter().all(|node| members.contains(node))
        };
        let can_join = |node: &NodeRef| {
            let is_alike = node.id.is_durable() == members[0].id.is_durable();
            is_alike && ctx.member(node.id).is_live() && is_near(ctx, node)
        };
        is_willing(ctx) && ids.all(has_same_members) && members.iter().all(can_join)
    }
}

/// Whether a partition is led by this node, and is stable and healthy enough to join.
fn is_ready(ctx: &Context, replica: &Partition) -> bool {
    let members = replica.log.members();
    let is_healthy = |node: &NodeRef| {
        let member = ctx.member(node.id);
        member.stays()
            && member.takes_replicas()
            && member.votes(Vote::Promptly)
            // A node counts as catching up until it has measured its distance to others, which a lone one
            // never does.
            && (!member.is_catching_up || members.nodes.len() == 1)
            && !ctx.is_stopping(node.id)
            && is_near(ctx, node)
            // Durable and memory-only nodes share no log. Invariant 3 rests on proofs of death, and a node
            // remembers those long enough only for nodes of its own kind.
            && node.id.is_durable() == ctx.me.id.is_durable()
    };
    let is_placed = || {
        let targets = ctx.target_members(replica.id);
        targets.len() == members.nodes.len() && targets.iter().all(|node| members.contains(node.id))
    };
    replica.log.is_steady()
        && replica.own_log_until <= ctx.now
        && replica.records.placement_override().is_empty()
        && !replica.records.is_restoring()
        && !replica.is_in_cut(ctx.now)
        && members.nodes.iter().all(is_healthy)
        && is_placed()
}

/// Whether entries of this size and work would delay the small writes of other partitions.
fn is_bulky(config: &Config, wire_bytes: usize, work_bytes: usize) -> bool {
    config.is_large(wire_bytes) || config.is_heavy(work_bytes)
}

impl Partition {
    /// Keeps the partition out of its shared log for a while if it has just applied bulky entries. Every
    /// member does so, because any may lead next.
    #[inline]
    pub(in crate::replication) fn note_applied(
        &mut self,
        ctx: &Context,
        wire_bytes: usize,
        work_bytes: usize,
    ) {
        if is_bulky(&ctx.config, wire_bytes, work_bytes) && self.log.shared_log().is_none() {
            self.keep_own_log(ctx, BULK_DELAYS);
        }
    }

    fn keep_own_log(&mut self, ctx: &Context, delays: u32) {
        self.own_log_until = self.own_log_until.max(ctx.now + ctx.config.sharing_delay * delays);
    }
}

impl Replicas {
    /// The regular call of `tend_shared_logs`. The `disputed` partitions must use their own logs.
    pub(crate) fn maintain_shared_logs(&mut self, ctx: &mut Context, disputed: Vec<PartitionId>) {
        self.sharing.disputed = disputed;
        self.tend_shared_logs(ctx);
    }

    /// Whether no local replica has the members of this shared log.
    pub(crate) fn is_dormant(&self, id: PartitionId) -> bool {
        self.sharing.logs.get(&id).is_some_and(|state| state.is_dormant)
    }

    /// Takes the next steps of all joins and releases.
    pub(in crate::replication) fn tend_shared_logs(&mut self, ctx: &mut Context) {
        self.sharing.next_tending = None;
        if !ctx.ring_has(Capability::SharedLogs) || !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
            return;
        }
        let mut survey = self.survey_members(ctx);
        for (id, replicated) in &survey {
            if (replicated.has_joined || !replicated.ready.is_empty()) && self.all.get(*id).is_none() {
                self.create_shared_log(ctx, *id);
            }
        }
        for id in self.shared_logs().map(|shared| shared.id).collect::<Vec<_>>() {
            let Some(replicated) = survey.remove(&id) else {
                // No local replica has these members. The log keeps its votes, because they may meet again.
                self.sharing.log(id).is_dormant = true;
                // Its table may still name partitions that a forced recovery has taken away.
                self.lead_shared_log(ctx, id);
                self.drop_if_obsolete(ctx, id);
                continue;
            };
            let Some(shared) = self.all.get_mut(id) else { continue };
            shared.joined_bytes = replicated.bytes;
            if shared.log.leader().is_none() && !self.elections.contains_key(&id) {
                self.schedule_election(ctx, id, ElectionDelay::RandomUnlessFirst);
            }
            // The rebalancer has ignored the log while it was dormant, and now has to place its leader.
            if core::mem::take(&mut self.sharing.log(id).is_dormant) {
                self.notices.push(PartitionNotice::Changed(id));
            }
            // A replica that has caught up by itself has not been told the leader. With `false`, it may only
            // follow, and not begin to lead.
            self.update_mirrors(ctx, id, false);
            self.report(ctx, id, &replicated.unadopted);
            self.lead_shared_log(ctx, id);
            self.join(ctx, id, &replicated.ready);
        }
    }

    /// Groups the local replicas by the shared logs of their members.
    fn survey_members(&self, ctx: &Context) -> BTreeMap<PartitionId, Replicated> {
        let may_join = is_willing(ctx)
            && self.sharing.next_joins <= ctx.now
            && ctx.now.since(ctx.placement.changed_at()) >= ctx.config.sharing_delay
            && !ctx.is_placement_provisional();
        let mut survey = BTreeMap::<PartitionId, Replicated>::new();
        for replica in self.iter().filter(|replica| replica.log.is_member(&ctx.process)) {
            let id = log_id(&replica.log.members().nodes);
            let replicated = survey.entry(id).or_default();
            if replica.log.shared_log().is_some() {
                replicated.has_joined = true;
                replicated.bytes += replica.counted.bytes;
                let known = self.all.get(id).map_or(0, |shared| shared.table.row(replica.id).index);
                replicated.unadopted.extend((known < replica.log.members().index).then_some(replica.id));
            } else if may_join
                // One more than `JOINS_MAX` shows `join` that another step is needed.
                && replicated.ready.len() <= JOINS_MAX
                && !self.sharing.disputed.contains(&replica.id)
                && is_ready(ctx, replica)
                // An offline recovery can put a partition behind its index in the shared log's table. Its
                // `Join` would then be neither adopted nor cancelled.
                && self.all.get(id).is_none_or(|shared| shared.table.row(replica.id).index < replica.log.chosen())
            {
                replicated.ready.push(replica.id);
            }
        }
        survey
    }

    /// Creates the shared log with this id, if a local replica has its members.
    pub(in crate::replication) fn create_shared_log(&mut self, ctx: &mut Context, id: PartitionId) {
        if !ctx.ring_has(Capability::SharedLogs) || self.sharing.forgotten.contains(&id) {
            return;
        }
        let has_id = |members: &&Membership| log_id(&members.nodes) == id && members.contains(ctx.me.id);
        let Some(members) = self.iter().map(|replica| replica.log.members()).find(has_id) else {
            return;
        };
        // This node may have dropped such a log already (invariant 3).
        if members.nodes.iter().any(|node| ctx.process.is_dead(node.id)) {
            return;
        }
        let shared = Partition::shared(id, Replica::shared_by(members.nodes.clone()), SharedTable::default());
        self.all.insert(id, shared);
        if let Some(journal) = &mut ctx.journal {
            self.write_shared_logs(journal);
        }
        self.schedule_election(ctx, id, ElectionDelay::RandomUnlessFirst);
    }

    /// Drops a dormant log that has lost a member for good, once every local replica has replaced that
    /// member.
    fn drop_if_obsolete(&mut self, ctx: &mut Context, id: PartitionId) {
        let Some(shared) = self.all.get(id) else { return };
        let is_gone = |node: &&NodeRef| {
            let is_unknown = !node.id.is_durable() && ctx.member(node.id).life == Life::Unknown;
            let mut logs = self.iter().map(|replica| &replica.log).chain(self.damaged.values());
            (is_unknown || ctx.process.is_dead(node.id)) && !logs.any(|log| log.members().contains(node.id))
        };
        let Some(gone) = shared.log.members().nodes.iter().find(is_gone) else { return };
        // Without a proof of death, only this record keeps the log from being created again (invariant 3).
        if !ctx.process.is_dead(gone.id) {
            self.sharing.forgotten.insert(id);
        }
        self.drive(ctx, id, |shared, _, out| shared.log.resign(out));
        if let Some(journal) = &mut ctx.journal {
            self.write_shared_updates(journal);
            journal.write_removal(id);
        }
        if let Some(shared) = self.all.remove(id) {
            self.usage.replace(shared.counted, ReplicaUsage::default());
        }
        self.sharing.logs.remove(&id);
        self.recovering.remove(&id);
        self.end_election(id);
    }

    /// Lets the `ready` partitions join, or asks for an invitation first.
    fn join(&mut self, ctx: &mut Context, id: PartitionId, ready: &[PartitionId]) {
        let Some(shared) = self.all.get(id).filter(|shared| !ready.is_empty() && !shared.is_stopped) else {
            return;
        };
        let (members, leader) = (shared.log.members().clone(), shared.log.leader());
        if self.sharing.log(id).invited_until <= ctx.now {
            if let Some(leader) = leader {
                send(ctx, leader, id, SharedLogMessage::InvitationRequest);
            }
            return;
        }
        // Two sets of members can have the same id, and only one of them then has the log.
        let has_members = |replica: &Partition| {
            let nodes = &replica.log.members().nodes;
            nodes.len() == members.nodes.len() && nodes.iter().all(|node| members.contains(node.id))
        };
        for partition in ready.iter().copied().take(JOINS_MAX) {
            if !self.all.get(partition).is_some_and(has_members) {
                continue;
            }
            // The leader may change, which would restart the TTLs.
            self.checkpoint_for_handover(ctx, partition);
            if self.all.get_mut(partition).is_some_and(|replica| replica.log.propose_join()) {
                self.begin_log_change(ctx, partition);
                self.mark_unsent(partition);
            }
        }
        if ready.len() > JOINS_MAX {
            self.sharing.next_joins = ctx.now + ctx.config.rebalance_interval;
            self.sharing.tend_at(self.sharing.next_joins);
        }
    }

    /// Called when a replica's membership has changed, or a joined one has synced. A synced `Join` has to be
    /// reported, and a partition that has just been released must not join again at once.
    pub(in crate::replication) fn on_log_changed(&mut self, ctx: &Context, id: PartitionId) {
        let Some(replica) = self.all.get_mut(id) else { return };
        let was_joined = core::mem::replace(&mut replica.was_joined, replica.log.shared_log().is_some());
        if replica.log.has_synced_join() && replica.log.leader().is_none() {
            self.sharing.tend_at(ctx.now);
        } else if was_joined && !replica.was_joined {
            replica.keep_own_log(ctx, RELEASE_DELAYS);
        }
    }

    /// Tells the log's leader what it has to adopt or release for this member. A member is also unwilling if
    /// some partitions may keep it from voting in this log for long (`is_stuck`).
    fn report(&mut self, ctx: &mut Context, id: PartitionId, unadopted: &[PartitionId]) {
        let unusable = self.catch_up_partitions(ctx, id, unadopted);
        let synced = unadopted.iter().filter_map(|id| self.all.get(*id)).filter(|r| r.log.has_synced_join());
        let joins: Vec<(PartitionId, Index)> = synced.map(|r| (r.id, r.log.members().index)).collect();
        if !unadopted.is_empty() || !unusable.is_empty() {
            self.sharing.tend_at(ctx.now + ctx.config.leader_tick_interval);
        }
        let report = Report { joins, unusable, is_unwilling: !is_willing(ctx) || self.is_stuck(ctx, id) };
        let Some(leader) = self.all.get(id).and_then(|shared| shared.log.leader()) else { return };
        if leader.id == ctx.me.id {
            self.on_report(ctx, leader, id, report);
        } else if report != Report::default() {
            send(ctx, leader, id, SharedLogMessage::Report(report));
        }
    }

    /// Handles a message from a member of a shared log.
    pub(crate) fn on_shared_log_message(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: SharedLogMessage,
    ) {
        let Some(shared) = self.all.get(id).filter(|shared| id.is_shared_log() && !shared.is_stopped) else {
            return;
        };
        if !shared.log.members().contains(from.id) {
            return;
        }
        match message {
            SharedLogMessage::InvitationRequest => {
                let term = &mut self.sharing.log(id).term;
                if !may_invite(ctx, shared, term) {
                    return;
                }
                // Earlier votes prove nothing. The others may have dropped the log while this node was paused
                // (invariant 2). So the invitation waits for a new vote of each member.
                if term.invitees.is_empty() {
                    term.awaited_voters = shared.log.members().nodes.iter().map(|node| node.id).collect();
                }
                term.invitees.insert(from);
                self.drive(ctx, id, |shared, ctx, out| shared.log.send_empty_accepts(&ctx.process, out));
                let me = ctx.me.id;
                self.invite_after_vote(ctx, id, me);
            }
            SharedLogMessage::Invitation => {
                self.sharing.log(id).invited_until = ctx.now + INVITATION_TIME;
                self.sharing.tend_at(ctx.now);
            }
            SharedLogMessage::Report(report) => {
                self.on_report(ctx, from, id, report);
                self.settle_candidates(ctx, id);
            }
            SharedLogMessage::SnapshotRequest => {
                send(ctx, from, id, SharedLogMessage::Snapshot(shared.log.snapshot(), shared.table.clone()));
            }
            SharedLogMessage::Snapshot(snapshot, table) => {
                self.on_shared_snapshot(ctx, from, id, snapshot, table)
            }
        }
    }

    /// Answers the requests for an invitation once all members have voted since the first of them.
    #[inline]
    pub(super) fn invite_after_vote(&mut self, ctx: &mut Context, id: PartitionId, voter: NodeId) {
        let term = &mut self.sharing.log(id).term;
        term.awaited_voters.retain(|node| *node != voter);
        if term.invitees.is_empty() || !term.awaited_voters.is_empty() {
            return;
        }
        let invitees = core::mem::take(&mut term.invitees);
        if self.all.get(id).is_some_and(|shared| may_invite(ctx, shared, term)) {
            for invitee in invitees {
                send(ctx, invitee, id, SharedLogMessage::Invitation);
            }
        }
    }

    /// At the leader: counts a member's synced `Join` entries, and releases the partitions that it cannot
    /// use.
    fn on_report(&mut self, ctx: &mut Context, from: NodeRef, id: PartitionId, report: Report) {
        let Some(shared) = self.all.get(id).filter(|shared| shared.log.is_serving()) else { return };
        let term = &mut self.sharing.log(id).term;
        let is_open = |(partition, join): &(PartitionId, Index)| {
            ctx.partitions.contains(*partition) && shared.table.row(*partition).index < *join
        };
        for join in report.joins.into_iter().filter(is_open) {
            let new = Candidate { since: ctx.now, reported_by: smallvec::SmallVec::new(), is_settled: false };
            let candidate = term.candidates.entry(join).or_insert(new);
            if !candidate.reported_by.contains(&from.id) {
                candidate.reported_by.push(from.id);
            }
        }
        let mut unwanted = report.unusable;
        if report.is_unwilling {
            term.refused_until = ctx.now + REFUSAL_TIME;
            unwanted = shared.table.joined().collect();
        }
        for partition in unwanted {
            self.release_from(ctx, id, partition);
        }
    }

    /// The duties of a shared log's leader: settles the joins, and releases the partitions that it cannot
    /// serve.
    fn lead_shared_log(&mut self, ctx: &mut Context, id: PartitionId) {
        // An entry of this leader was invalid.
        if self.sharing.log(id).term.is_broken {
            self.drive(ctx, id, |shared, _, out| shared.log.resign(out));
            self.sharing.log(id).term.is_broken = false;
        }
        if self.sharing.log(id).standing.term.is_none() {
            return;
        }
        self.settle_candidates(ctx, id);
        for partition in self.partitions_of(id) {
            // The shared log can serve only a partition that this node's replica leads.
            let leads = |replica: &Partition| replica.log.shared_log() == Some(id) && replica.log.is_leader();
            if !self.all.get(partition).is_some_and(leads) || self.sharing.disputed.contains(&partition) {
                self.release_from(ctx, id, partition);
            }
        }
    }

    /// Adopts the partitions that all members have reported (invariant 1), and cancels the joins that take
    /// too long.
    fn settle_candidates(&mut self, ctx: &Context, id: PartitionId) {
        let Some(shared) = self.all.get(id) else { return };
        let wait = ctx.config.suspect_after + self.election_wait(ctx, id);
        let term = &mut self.sharing.log(id).term;
        let is_hopeless =
            ctx.now < term.refused_until || !ctx.members_of(&shared.log).all(|m| m.votes(Vote::Possibly));
        let (mut adopted, mut cancelled, mut is_waiting) = (Vec::new(), Vec::new(), false);
        for (join, candidate) in term.candidates.iter_mut().filter(|(_, candidate)| !candidate.is_settled) {
            if is_hopeless || ctx.now.since(candidate.since) >= wait {
                cancelled.push(*join);
            } else if candidate.reported_by.len() == shared.log.members().nodes.len() {
                adopted.push(*join);
            } else {
                is_waiting = true;
                continue;
            }
            candidate.is_settled = true;
        }
        if is_waiting {
            self.sharing.tend_at(ctx.now + ctx.config.leader_tick_interval);
        }
        if !adopted.is_empty() {
            self.propose_op(id, SharedOp::Adopt(adopted));
        }
        if !cancelled.is_empty() {
            self.propose_op(id, SharedOp::Cancel(cancelled));
        }
    }

    /// Returns a joined partition that this node leads to its own log.
    pub(crate) fn release(&mut self, ctx: &Context, partition: PartitionId) {
        if let Some(id) = self.all.get(partition).and_then(|replica| replica.log.shared_log()) {
            self.release_from(ctx, id, partition);
        }
    }

    /// Has the next flush propose the release, if this node leads the shared log. It needs no replica of the
    /// partition.
    fn release_from(&mut self, ctx: &Context, id: PartitionId, partition: PartitionId) {
        let is_joined = self.all.get(id).is_some_and(|shared| shared.table.row(partition).is_joined);
        let state = self.sharing.log(id);
        if !is_joined || state.standing.term.is_none() || !state.term.releasing.insert(partition) {
            return;
        }
        state.term.unsent_releases.push(partition);
        if self.all.get(partition).is_some_and(|r| r.log.shared_log() == Some(id) && r.log.is_leader()) {
            // The next term would restart the TTLs.
            self.checkpoint_for_handover(ctx, partition);
            self.draft_proposals(ctx, partition);
            self.change(partition, |replica| replica.log.seal_for_release());
            self.begin_log_change(ctx, partition);
        }
    }

    /// Whether a write to a joined partition has to wait for the partition's own log.
    #[inline]
    pub(in crate::replication) fn needs_own_log(
        ctx: &Context,
        replica: &Partition,
        wire_bytes: usize,
        work_bytes: usize,
    ) -> bool {
        // On a full link, small messages have a share of their own. The messages of one log stay in order, so
        // in a shared log the small writes would wait behind a medium one all the same.
        let blocks_link = || replica.log.members().nodes.iter().any(|node| ctx.is_link_full(node.id));
        replica.log.shared_log().is_some()
            && (is_bulky(&ctx.config, wire_bytes, work_bytes)
                || (wire_bytes > SMALL_BYTES_MAX && blocks_link()))
    }

    /// Releases a partition for such a write, and holds the write until then.
    #[cold]
    pub(in crate::replication) fn release_for(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        op: PartitionOp,
    ) {
        self.release_for_long(ctx, id);
        self.hold_large_write(ctx, id, caller, op);
    }

    /// Keeps a partition that this node leads in its own log for a while, and releases it if necessary.
    pub(crate) fn release_for_long(&mut self, ctx: &Context, id: PartitionId) {
        self.change(id, |replica| replica.keep_own_log(ctx, BULK_DELAYS));
        self.release(ctx, id);
    }
}
