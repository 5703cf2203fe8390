//! All replicas on this node: routes Paxos messages and clients' operations to them, and runs their timers.
//!
//! `Replicas` owns one `Partition` for each replica, with its Paxos `log` and its state machine, the
//! `records`. This file creates, installs and removes replicas, and has the path that every input takes: the
//! input goes to the log, and `process_outputs` then sends the log's messages, applies the decided entries
//! and handles its events. New proposals and reads are only queued. The *flush* at the end of the node's loop
//! iteration sends them together, with one leadership check for all reads. The submodules add elections,
//! shared logs, admission, memory limits and persistence.
//!
//! A shared log is a `Partition` too, without records and under an id of its own (`shared`). So a
//! `PartitionId` in this file may name one. `get` finds it, but `iter` leaves it out.
//!
//! `ctx.journal` collects the next batch for the write-ahead log, and exists only on a durable node.
//!
//! Timers belong to the node, so an idle partition costs nothing. A partition that needs attention is in one
//! of three sets: `elections` if it has no leader, `ticking` if a member lags, and `flush_queue.reading` if
//! it has pending reads. A *tick* is a leader's periodic check of the last two.
//!
//! Invariants:
//! 1. A removed replica never returns with a state older than its removal ([`Replicas::install`]).
//! 2. If this node is a member of a partition and knows no leader, an election is scheduled for it.
//! 3. A replica neither leads nor campaigns while its unsuspected members are no quorum.
//! 4. A replica that has violated an invariant is stopped, and sends nothing more.
//!
//! Source: `docs/design/log.md`.

mod admission;
mod backlog;
mod compares;
mod election;
mod expiry;
mod finishes;
mod flush;
mod former;
mod handover;
mod history;
mod joint;
mod memory;
mod persistence;
mod pins;
mod prefetch;
pub(crate) mod proofs;
mod settle;
mod shared;
mod smaller_members;

use crate::context::Context;
use crate::context::journal::Stream;
use crate::partition::finishes::sees_locks;
use crate::partition::{AttemptCaller, AttemptEffect, Partition, ReplicaUsage};
use backlog::Backlog;
use core::time::Duration;
use finishes::FinishTimers;
use flush::FlushQueue;
use former::FormerReplicas;
use handover::Handovers;
use joint::JointQueue;
use messages::api::{Event, Phase};
use messages::link::Lane;
use messages::message::{AttemptResult, PartitionOp, Rejection};
use messages::partition_set::PartitionSet;
use messages::verify::Provenance;
use paxos::{ElectionDelay, Index, LogSnapshot, Membership, Outbox, Replica, ReplicaEvent};
use ring::members::Vote;
use ring::{NodeId, NodeRef, PartitionId, PartitionMap, Placement, Time};
use settle::Settling;
use shared::Sharing;
use smaller_members::SmallerMembers;
use std::collections::{BTreeMap, BTreeSet};
use store::expiry::starts::{TtlEvent, event_time_ms};
use store::{Action, Command, Records};

/// While a TTL or lease is running, the node wakes at least this often. A jump of the clock must not count
/// towards those, and the node notices a jump only by waking later than it had planned.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How much longer a leader waits for a follower's answer if the link to it has a backlog. Otherwise the
/// retransmissions of a thousand partitions would keep that link full.
const FULL_LINK_DELAY: Duration = Duration::from_secs(1);

/// A notification from the replicas to the node's other components.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PartitionNotice {
    /// The local replica needs entries that the given node has truncated.
    NeedsSnapshot(PartitionId, NodeRef),
    /// The partition's membership or leader has changed.
    Changed(PartitionId),
    /// This member, which is far away, is about to replace a live leader. The gateway then sends its small
    /// writes straight to it.
    Successor(PartitionId, NodeRef),
    /// A partition that this node leads has work for `txn::recovery` (`Partition::needs_survey`).
    Transactions(PartitionId),
}

/// The replicas of one node.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    // The replicas, and what is known of partitions without a usable one.
    all: PartitionMap<Partition>,
    /// The index at which each former replica was removed. Older snapshots are rejected.
    removed_at: BTreeMap<PartitionId, Index>,
    /// The logs of *damaged* replicas, which have kept their votes but lost their records, and wait for a
    /// snapshot. A replica loses its records if they are unreadable on disk, differ from the other replicas,
    /// or are dropped to make room.
    pub(crate) damaged: BTreeMap<PartitionId, Replica<Command>>,
    /// The replicas that have not caught up with a leader since the restart.
    recovering: BTreeSet<PartitionId>,
    /// The leaders of partitions of which this node is a target member, but not a member yet.
    leader_hints: BTreeMap<PartitionId, NodeRef>,

    /// What this node knows of its shared logs, apart from the logs themselves, which are in `all`.
    sharing: Sharing,

    // Elections.
    /// When this node will campaign in each partition without a leader.
    elections: BTreeMap<PartitionId, Time>,
    next_election: Option<Time>,
    /// How often this node has campaigned since the partition last had a leader.
    election_attempts: BTreeMap<PartitionId, u32>,
    /// The partitions in which this node does not campaign, because it reaches no quorum.
    awaiting_quorum: BTreeSet<PartitionId>,

    // Postponed work, and its timers.
    /// The inputs that wait because expensive commands have used up their share of time.
    backlog: Backlog,
    /// The *handovers*, which are planned changes of leader or membership, with the attempts that wait for
    /// their end.
    handovers: Handovers,
    /// The partitions for the next tick: those led by this node in which a member may lag, and those whose
    /// log has old entries left to drop.
    ticking: BTreeSet<PartitionId>,
    next_tick: Option<Time>,
    /// When the next TTL or lease runs out in each partition that this node leads.
    expiries: BTreeMap<PartitionId, Time>,
    next_expiry: Option<Time>,
    /// `next_expiry` does not wake the node before this time.
    expiries_paused_until: Time,
    /// Spreads over time the background work that an entry can leave, such as storing the tombstones of a
    /// large deletion.
    settling: Settling,
    /// When each backup's *pins* are dropped, which are the frozen views of the records that it reads.
    pin_deadlines: BTreeMap<u64, Time>,
    /// What is kept of removed replicas for a while: records with pins, and summaries of their collections.
    former: FormerReplicas,
    /// The deadlines of deferred *finishes*: the entries that release a committed transaction's locks, and
    /// wait to be sent together with another entry.
    finishes: FinishTimers,
    /// The joint commits that wait for a key, or for the end of a cut's hold.
    joint: JointQueue,
    /// The partitions with proposals or reads for the next flush.
    flush_queue: FlushQueue,

    // Memory, and outputs for the node's other components.
    /// The totals of all replicas. Each replica's `counted` is its part of them.
    usage: ReplicaUsage,
    /// Estimates the free memory of the members that have less than this node.
    smaller_members: SmallerMembers,
    /// The replicas that may have applied an entry, or gained or lost their leadership.
    /// `key_watch::publisher` takes this set to find the watches that may have news.
    pub(crate) stepped: PartitionSet,
    /// The size of the largest write that waits until old revisions or log entries have been freed.
    pub(crate) deferred_bytes: usize,
    /// The memory that ordinary writes must leave free, so that the built-in service registry can still
    /// record which instances are healthy. It is updated periodically.
    pub(crate) health_room_bytes: usize,
    pub(crate) notices: Vec<PartitionNotice>,
    /// Collects the messages and events of the log that is handling an input. All replicas share it.
    out: Outbox<Command>,
}

impl Replicas {
    pub(crate) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.all.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.all.get_mut(id)
    }

    /// Changes a replica, if there is one. Counts its memory again, and queues its proposals and reads for
    /// the next flush.
    pub(crate) fn change(&mut self, id: PartitionId, change: impl FnOnce(&mut Partition)) {
        let Some(replica) = self.all.get_mut(id) else { return };
        change(replica);
        self.usage.recount(replica);
        self.flush_queue.enqueue(replica);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.all.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.damaged.is_empty()
    }

    /// Bytes of all records.
    pub(crate) fn bytes(&self) -> usize {
        self.usage.bytes
    }

    /// Bytes of all retained log entries.
    pub(crate) fn log_bytes(&self) -> usize {
        self.usage.log_bytes
    }

    /// Keys of all replicas, those of collections included.
    pub(crate) fn keys(&self) -> usize {
        self.usage.keys
    }

    /// Leases of all replicas.
    pub(crate) fn leases(&self) -> usize {
        self.iter().map(|replica| replica.records.collections().lease_count()).sum()
    }

    /// Whether any replica holds client data, decided or not.
    pub(crate) fn may_have_data(&self) -> bool {
        self.iter().chain(self.shared_logs()).any(Partition::may_have_data)
    }

    /// Creates this node's initial replicas, when it is one of the nodes that create a new ring.
    pub(crate) fn bootstrap(&mut self, ctx: &mut Context, placement: &Placement) {
        for id in ctx.partitions.all() {
            let nodes = placement.members(id);
            if nodes.iter().all(|n| n.id != ctx.me.id) {
                continue;
            }
            let is_alone = nodes.len() == 1;
            let mut replica =
                Partition::new(id, Replica::bootstrap(nodes), Records::founding(ctx.first_version));
            replica.provenance = Provenance::Independent;
            persistence::write_new_replica(ctx, &mut replica);
            self.all.insert(id, replica);
            if is_alone {
                self.campaign(ctx, id);
            } else {
                self.schedule_election(ctx, id, ElectionDelay::RandomUnlessFirst);
            }
        }
    }

    /// Drops all replicas and fails their pending requests. They are also erased from the WAL, unless the
    /// node has stopped (`Phase::Left`).
    pub(crate) fn clear(&mut self, ctx: &mut Context) {
        if ctx.phase != Phase::Left
            && let Some(journal) = &mut ctx.journal
        {
            journal.write_clear();
        }
        for mut replica in core::mem::take(&mut self.all).into_values() {
            replica.fail_pending(ctx);
        }
        *self = Replicas::default();
    }

    /// Installs a complete snapshot from `source`. An existing replica keeps its promises and accepted
    /// entries. On a durable node, `stream` identifies the snapshot's chunks in the write-ahead log. Returns
    /// false if the snapshot is refused. One that is no newer than the existing replica is discarded, but
    /// does not count as refused.
    pub(crate) fn install(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        (snapshot, records): (LogSnapshot, Records),
        source: NodeId,
        stream: Option<Stream>,
    ) -> bool {
        if self.all.get(id).is_some() || self.damaged.contains_key(&id) {
            // The replica is about to become a copy of `source`. The node's own record on disk lists the
            // replicas that are no copies, since only those count as separate evidence when replicas are
            // compared. `store_node` writes that record again, in the same batch as the new records.
            ctx.store_node();
        }
        // A damaged replica whose log has decided entries beyond the snapshot has to apply those again.
        if self.damaged.get(&id).is_some_and(|log| snapshot.index < log.chosen()) {
            return self.repair_from_older(ctx, id, &snapshot, records, source);
        }
        // Invariants 1 and 4.
        let is_older_than_removal = self.removed_at.get(&id).is_some_and(|min| snapshot.index < *min);
        if is_older_than_removal || self.all.get(id).is_some_and(|replica| replica.is_stopped) {
            return false;
        }
        let out = prepare_outbox(&mut self.out, ctx);
        let is_installed = match self.all.get_mut(id) {
            Some(replica) => {
                let is_newer = replica.log.install_snapshot(snapshot, out);
                if is_newer {
                    replica.discard_records(&mut ctx.garbage);
                    replica.replace_records(records, source);
                } else {
                    records.discard(&mut ctx.garbage);
                }
                is_newer
            }
            None => {
                self.create_from_snapshot(ctx, id, snapshot, records, source);
                true
            }
        };
        // The chunks are in the write-ahead log already. The checkpoint record makes them the replica's
        // stored state, and `written_in` remembers the batch that has this record.
        if is_installed
            && let Some(stream) = stream
            && let Some(journal) = &mut ctx.journal
            && let Some(replica) = self.all.get_mut(id)
        {
            journal.write_checkpoint(stream, &mut replica.log, replica.records.ttl_ages(ctx.running_time));
            replica.written_in = journal.head.batch;
        }
        self.process_outputs(ctx, id);
        true
    }

    /// Creates a replica from the snapshot that `source` has sent. If a damaged replica has left its log, the
    /// new one continues that log, and so keeps its votes.
    fn create_from_snapshot(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        snapshot: LogSnapshot,
        records: Records,
        source: NodeId,
    ) {
        let log = match self.damaged.remove(&id) {
            Some(mut log) => {
                log.install_snapshot(snapshot, prepare_outbox(&mut self.out, ctx));
                self.recovering.insert(id);
                log
            }
            None => Replica::from_snapshot(snapshot),
        };
        self.leader_hints.remove(&id);
        let mut replica = Partition::new(id, log, records);
        replica.provenance = Provenance::CopyOf(source);
        self.all.insert(id, replica);
        self.schedule_election(ctx, id, ElectionDelay::Random);
    }

    /// Restarts a partition that has lost its quorum, with this node as only member. It keeps the local
    /// replica's data, if there is any. Returns the number of keys.
    ///
    /// The log continues after `start_index`, and the versions of values after `version`. The two are
    /// separate because a value's version is the index of the entry that wrote it plus an offset
    /// (`version_at`).
    pub(crate) fn force_recover(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        start_index: Index,
        version: Index,
    ) -> usize {
        let mut records = Records::starting_at(start_index, version);
        if let Some(replica) = self.remove(ctx, id) {
            let undecided = self.possibly_decided(&replica);
            records = replica.records;
            // The records may be collecting the written keys for secondary indexes. The new replica has none,
            // so that is turned off.
            let collects_written_keys = false;
            records.report_replaced(collects_written_keys);
            // The lost members may have decided these entries, so they are kept.
            for (index, command) in &undecided {
                records.apply(*index, command);
                if let Some(event) = TtlEvent::of(command) {
                    records.note_ttl_event(event, *index, event_time_ms(ctx.running_time));
                }
            }
            // One of those entries may have raised the versions.
            let last = records.version_at(undecided.last().map_or(0, |(index, _)| *index));
            records.continue_at(start_index, version.max(last));
        }
        let keys = records.len();
        let members = Membership { index: start_index, nodes: vec![ctx.me] };
        let snapshot = LogSnapshot { index: start_index, members, led_by: paxos::Ballot::default() };
        let mut replica = Partition::new(id, Replica::from_snapshot(snapshot), records);
        persistence::write_new_replica(ctx, &mut replica);
        self.damaged.remove(&id);
        self.all.insert(id, replica);
        self.campaign(ctx, id);
        keys
    }

    /// Takes a replica out of this node and fails its pending requests. It stays on disk.
    fn remove(&mut self, ctx: &mut Context, id: PartitionId) -> Option<Partition> {
        let mut replica = self.all.remove(id)?;
        self.leader_hints.remove(&id);
        self.recovering.remove(&id);
        self.usage.replace(replica.counted, ReplicaUsage::default());
        replica.fail_pending(ctx);
        // The shared log's leader has to release a partition whose replica is gone.
        if replica.log.shared_log().is_some() {
            self.sharing.tend_at(ctx.now);
        }
        Some(replica)
    }

    /// Tells a partition the status of a transaction, which was looked up because the transaction has locks
    /// there.
    pub(crate) fn on_tx_status(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        tx: store::TxId,
        status: (store::TxStatus, Option<store::transaction::places::Places>),
        checked_at: Time,
    ) {
        let Some(replica) = self.all.get_mut(id) else { return };
        replica.on_tx_status(ctx, tx, status, checked_at);
        self.flush_queue.enqueue(replica);
    }

    /// Closes the client sessions of gateways that are gone, if this node leads the partition.
    pub(crate) fn close_dead_sessions(&mut self, ctx: &Context, id: PartitionId) {
        let Some(replica) = self.all.get(id).filter(|replica| replica.log.is_leader()) else { return };
        let gone = replica
            .records
            .sessions()
            .iter()
            .filter(|(_, session)| ctx.is_session_abandoned(session.gateway, session.nonce));
        for session in gone.map(|(index, _)| index).collect::<Vec<_>>() {
            self.propose(id, Command::CloseSession { session });
        }
    }

    /// Closes the client sessions of gateways that are gone, in all partitions that this node leads.
    pub(crate) fn close_all_dead_sessions(&mut self, ctx: &Context) {
        let led: Vec<PartitionId> =
            self.iter().filter(|replica| replica.log.is_leader()).map(|replica| replica.id).collect();
        for id in led {
            self.close_dead_sessions(ctx, id);
        }
    }

    /// Handles an attempt that may run now (`admission` puts the others into the backlog). Backups, handovers
    /// and finishes get special treatment here, and all other attempts go on to `pass_to_leader`.
    fn handle_attempt(&mut self, ctx: &mut Context, id: PartitionId, caller: AttemptCaller, op: PartitionOp) {
        // A backup reads its frozen view of the records on the node that made it, which need not lead any
        // more.
        if let PartitionOp::Backup(backup_op) = &op
            && self.on_pin_operation(ctx, id, caller, backup_op)
        {
            return;
        }
        if self.awaits_handover(ctx, id, &op) {
            return self.hold_for_handover(id, caller, op);
        }
        // A committed transaction's finish, the entry that releases its locks, may wait to share a message
        // with the next entry.
        if let PartitionOp::FinishTx(tx, is_committed) = op
            && is_committed
            && self.defer_finish(ctx, id, caller, (tx, None))
        {
            return;
        } else if let PartitionOp::FinishPlaced(_, tx, places) = &op
            && self.defer_finish(ctx, id, caller, (*tx, Some(places)))
        {
            return;
        }
        // This operation could run into the locks that deferred finishes have yet to release, so those are
        // proposed first.
        if sees_locks(&op) && self.all.get(id).and_then(Partition::finishes_due).is_some() {
            self.change(id, |replica| replica.propose_finishes(ctx));
        }
        // A joint commit needs the replicas of several partitions, so it cannot be passed to one of them.
        if let PartitionOp::Execute(seq, Action::ConcludeJointly(commit)) = op {
            return self.on_joint_commit(ctx, (id, seq), caller, commit);
        }
        self.pass_to_leader(ctx, id, caller, op);
    }

    /// Passes an attempt to the local replica, and queues the resulting entry or read for the next flush.
    /// Rejects the attempt instead if this node does not lead the partition, or if `admit` refuses the write
    /// for lack of memory or quota.
    fn pass_to_leader(&mut self, ctx: &mut Context, id: PartitionId, caller: AttemptCaller, op: PartitionOp) {
        let rejection =
            if let PartitionOp::Execute(seq, action) = &op { self.admit(ctx, id, seq, action) } else { None };
        let Some(replica) = self.all.get_mut(id).filter(|replica| replica.log.is_leader()) else {
            let hint = self.likely_leader(ctx, id);
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::NotLeader(hint)));
        };
        if let Some(rejection) = rejection {
            if rejection == Rejection::Full {
                ctx.memory.record_refusal(ctx.now);
            }
            return caller.respond(ctx, AttemptResult::Rejected(rejection));
        }
        match replica.handle_attempt(ctx, caller, op) {
            AttemptEffect::Proposed => {
                self.flush_queue.proposed.push(id);
                // Count the write's memory now, so that `admit` sees it before it is applied.
                self.usage.recount(replica);
            }
            AttemptEffect::ReadQueued => {
                self.flush_queue.needs_check = true;
                if self.flush_queue.reading.last() != Some(&id) {
                    self.flush_queue.reading.push(id);
                }
                if replica.has_unsent {
                    // A backup makes writes wait for a moment. If this read has ended that wait, those writes
                    // were just proposed.
                    self.flush_queue.proposed.push(id);
                }
            }
            AttemptEffect::Nothing => {
                // The attempt may have left background work: sending a large revision to a watcher.
                self.usage.note_unsettled(replica);
                if replica.has_unsent {
                    // The attempt needed no entry of its own, but may have caused the deferred finishes to be
                    // proposed.
                    self.flush_queue.proposed.push(id);
                }
            }
        }
        self.schedule_expiry(ctx, id);
    }

    /// Records the leader of partitions of which this node is a target member.
    pub(crate) fn on_leader_hint(&mut self, ctx: &Context, from: NodeRef, partitions: Vec<PartitionId>) {
        let is_member =
            |id: PartitionId| self.all.get(id).is_some_and(|replica| replica.log.is_member(&ctx.process));
        let hinted = partitions.into_iter().filter(|id| ctx.partitions.contains(*id) && !is_member(*id));
        self.leader_hints.extend(hinted.map(|id| (id, from)));
    }

    /// The node to which a gateway is redirected when this one does not lead the partition.
    fn likely_leader(&self, ctx: &Context, id: PartitionId) -> Option<NodeRef> {
        let Some(replica) = self.all.get(id) else {
            // Without a replica, a leader's own hint is best, then a gossiped claim to lead, and last a guess
            // from the placement.
            let known = self.hinted_leader(ctx, id).or_else(|| ctx.claimant(id));
            return known.or_else(|| ctx.best_leader(id, &ctx.target_members(id)));
        };
        // Name only a live leader, and make no guess. Members without a leader would otherwise redirect the
        // gateway to each other in a loop, without backoff.
        let leader = replica.log.leader().filter(|leader| ctx.member(leader.id).is_live());
        // A replica that is not a member yet gets no `Accept`, so only a hint can tell it who leads.
        if leader.is_none() && !replica.log.is_member(&ctx.process) {
            return self.hinted_leader(ctx, id);
        }
        leader
    }

    fn hinted_leader(&self, ctx: &Context, id: PartitionId) -> Option<NodeRef> {
        self.leader_hints.get(&id).copied().filter(|leader| ctx.member(leader.id).is_live())
    }

    /// Proposes a command that has no caller. Returns false unless this node leads the partition.
    pub(crate) fn propose(&mut self, id: PartitionId, command: Command) -> bool {
        let is_proposed = self.all.get_mut(id).is_some_and(|replica| replica.propose_internal(command));
        if is_proposed {
            self.flush_queue.proposed.push(id);
        }
        is_proposed
    }

    /// Queues a partition for the next flush after an entry was proposed directly to its log.
    pub(crate) fn mark_unsent(&mut self, id: PartitionId) {
        if let Some(replica) = self.all.get_mut(id) {
            replica.has_unsent = true;
            self.flush_queue.proposed.push(id);
        }
    }

    /// Starts a leadership transfer. Returns whether the request was sent.
    pub(crate) fn transfer_leadership(&mut self, ctx: &mut Context, id: PartitionId, to: NodeId) -> bool {
        let mut is_sent = false;
        self.drive(ctx, id, |replica, _, out| is_sent = replica.log.transfer_leadership(to, out));
        if is_sent {
            self.begin_handover(ctx, id);
        }
        is_sent
    }

    /// Applies an input to a partition and processes its outputs.
    fn drive(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        input: impl FnOnce(&mut Partition, &mut Context, &mut Outbox<Command>),
    ) {
        let out = prepare_outbox(&mut self.out, ctx);
        if let Some(replica) = self.all.get_mut(id).filter(|replica| !replica.is_stopped) {
            input(replica, ctx, out);
        }
        self.process_outputs(ctx, id);
    }

    /// Schedules a check for lagging members of a partition.
    fn schedule_tick(&mut self, ctx: &Context, id: PartitionId) {
        self.ticking.insert(id);
        self.next_tick.get_or_insert(ctx.now + ctx.config.leader_tick_interval);
    }

    /// Handles a Paxos message that `admission` has not put into the backlog.
    fn handle_log(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        mut message: paxos::PaxosMessage<Command>,
    ) {
        if id.is_shared_log() && !self.admit_to_shared(ctx, from, id, &mut message) {
            return;
        }
        // These two messages announce a change of leader, which the node prepares for before the log handles
        // them.
        if matches!(message.body, paxos::PaxosBody::TransferLeadership) {
            self.begin_handover(ctx, id);
        } else if let paxos::PaxosBody::Prepare { ballot, .. } = message.body {
            self.note_successor(ctx, id, from, ballot);
        }
        let out = prepare_outbox(&mut self.out, ctx);
        match self.all.get_mut(id) {
            Some(replica) if replica.is_stopped => {}
            Some(replica) => replica.log.handle(&mut ctx.process, from, message, out),
            None => {
                // There is no replica here. If the message shows that there should be one, or the replica is
                // damaged, the node asks the sender for a snapshot.
                let removed_at = self.removed_at.get(&id).copied().unwrap_or(0);
                if message.requires_replica(removed_at) || self.damaged.contains_key(&id) {
                    self.notices.push(PartitionNotice::NeedsSnapshot(id, from));
                }
            }
        }
        self.process_outputs(ctx, id);
    }

    /// Sends the log's messages, applies its decided entries and handles its events.
    fn process_outputs(&mut self, ctx: &mut Context, id: PartitionId) {
        if id.is_shared_log() {
            return self.process_shared_outputs(ctx, id);
        }
        let events = core::mem::take(&mut self.out.events);
        self.stepped.insert(id);
        let Some(replica) = self.all.get_mut(id) else { return };
        if replica.is_stopped || replica.log.violation(&ctx.process).is_some() {
            return self.stop(ctx, id);
        }
        replica.send_messages(ctx, &mut self.out);
        let applied_before = replica.applied_bytes;
        let work_bytes = replica.apply_decided(ctx);
        replica.note_applied(ctx, replica.applied_bytes.wrapping_sub(applied_before), work_bytes);
        if replica.records.violation().is_some() {
            return self.stop(ctx, id);
        }
        if work_bytes > 0 {
            charge_work(ctx, &mut self.backlog, id, work_bytes);
        }
        if let Some(journal) = &mut ctx.journal {
            // If the log has unwritten votes or state, the journal lists the replica for writing.
            persistence::track(journal, replica);
        }
        // A replica has recovered once it has caught up with a leader, or is no member and so has none to
        // catch up with.
        if !self.recovering.is_empty() && (replica.log.is_current() || !replica.log.is_member(&ctx.process)) {
            self.recovering.remove(&id);
        }
        // The input may have been a follower's vote, which confirms the leader just as a reply to a
        // leadership check does.
        replica.answer_reads(ctx);
        replica.limit_log(&ctx.config, &self.usage);
        let awaits_first_entry = replica.log.is_leader() && !replica.log.is_serving();
        if awaits_first_entry || replica.log.has_unneeded_entries() {
            // A new leader's first entry may need retransmission, and a long log is dropped in steps.
            self.ticking.insert(id);
            self.next_tick.get_or_insert(ctx.now + ctx.config.leader_tick_interval);
        }
        note_ring_contents(ctx, replica);
        self.usage.recount(replica);
        self.flush_queue.enqueue(replica);
        if replica.needs_survey() && replica.log.is_leader() {
            self.notices.push(PartitionNotice::Transactions(id));
        }
        for event in events {
            self.on_event(ctx, id, event);
        }
        // If the partition has a leader again, the attempts that have waited for a handover go on.
        self.check_handover(ctx, id);
        self.schedule_expiry(ctx, id);
    }

    /// Stops a replica that has violated an invariant. A panic instead would kill every node that applies the
    /// same command.
    fn stop(&mut self, ctx: &mut Context, id: PartitionId) {
        let Some(replica) = self.all.get_mut(id) else { return };
        // The violation stays, so it is reported only the first time.
        if !replica.is_stopped
            && let Some(invariant) = replica.log.violation(&ctx.process).or(replica.records.violation())
        {
            ctx.emit(Event::InvariantViolated(id, invariant));
        }
        // The same holds for the release from a shared log, which a stopped replica needs.
        if !core::mem::replace(&mut replica.is_stopped, true) && replica.log.shared_log().is_some() {
            self.sharing.tend_at(ctx.now);
        }
        // The replica neither leads nor follows from now on. What these calls put into the outbox is dropped
        // below (invariant 4).
        replica.log.resign(&mut self.out);
        replica.log.suspect_leader(&mut self.out);
        replica.fail_pending(ctx);
        // The replica may still be written to disk as a snapshot, which needs every decided entry to be
        // applied.
        replica.replay_decided();
        self.out = Outbox::default();
        self.recovering.remove(&id);
        self.end_election(id);
    }

    fn on_event(&mut self, ctx: &mut Context, id: PartitionId, event: ReplicaEvent) {
        let Some(replica) = self.all.get_mut(id) else { return };
        match event {
            ReplicaEvent::Elected => self.on_elected(ctx, id),
            ReplicaEvent::Follows(_) => {
                self.end_election(id);
                self.notices.push(PartitionNotice::Changed(id));
            }
            ReplicaEvent::Leaderless(wait) => {
                if !replica.log.is_leader() {
                    replica.fail_pending(ctx);
                    replica.sent_since_tick = false;
                    self.ticking.remove(&id);
                }
                self.schedule_election(ctx, id, wait);
            }
            ReplicaEvent::ElectionProgress(bytes) => self.postpone_election(ctx, id, bytes),
            ReplicaEvent::MembershipChanged => {
                self.on_log_changed(ctx, id);
                self.notices.push(PartitionNotice::Changed(id));
            }
            ReplicaEvent::NeedsSnapshot(node) => {
                // A joined partition that is only slightly behind gets its entries from the shared log.
                if !self.awaits_shared_log(ctx, id) {
                    self.notices.push(PartitionNotice::NeedsSnapshot(id, node));
                }
            }
            ReplicaEvent::Removed(members) => self.on_removed(ctx, id, &members),
        }
    }

    /// Takes up a leader's duties, once the first entry of this node's term is decided.
    fn on_elected(&mut self, ctx: &mut Context, id: PartitionId) {
        let Some(replica) = self.all.get_mut(id) else { return };
        // A joined partition has held no election and needs no tick. Its shared log has both.
        let has_own_log = replica.log.shared_log().is_none();
        ctx.totals.elections_won += u64::from(has_own_log);
        // `led_until` is when this node's last term ended, and lies in the far future during a term.
        replica.led_until = Some(Time(u64::MAX));
        replica.start_expiry(ctx);
        // An operator may have repaired a member's damaged data directory, which can lose the end of the log.
        // The versions of values then skip ahead to `first`, so that none of the lost ones is used again.
        let version = replica.records.version_at(replica.log.chosen());
        if let Some(first) = ctx.version_after_repair(&replica.log.members().nodes, version)
            && version < first
        {
            replica.propose_internal(Command::RaiseVersions { first });
        }
        self.usage.recount(replica);
        self.flush_queue.enqueue(replica);
        self.end_election(id);
        if has_own_log {
            self.schedule_tick(ctx, id);
        }
        if ctx.placement.has_durable() {
            // The gateways of its client sessions may have restarted while there was no leader.
            self.close_dead_sessions(ctx, id);
        }
        self.notices.push(PartitionNotice::Changed(id));
    }

    fn end_election(&mut self, id: PartitionId) {
        self.elections.remove(&id);
        self.election_attempts.remove(&id);
        self.awaiting_quorum.remove(&id);
    }

    /// Drops the replica once the next membership, which excludes this node, has decided an entry.
    fn on_removed(&mut self, ctx: &mut Context, id: PartitionId, members: &Membership) {
        if let Some(replica) = self.remove(ctx, id) {
            let removed_at = self.removed_at.entry(id).or_default();
            *removed_at = (*removed_at).max(members.index).max(replica.log.chosen());
            // This frees the records, apart from what `former` keeps.
            self.retire(ctx, replica);
            if let Some(journal) = &mut ctx.journal {
                journal.write_removal(id);
            }
            self.end_election(id);
            self.ticking.remove(&id);
            self.notices.push(PartitionNotice::Changed(id));
        }
    }

    /// Runs all postponed work that is due, such as elections, ticks and expiries.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let now = ctx.now;
        self.run_backlog(ctx);
        self.end_overdue_handovers(ctx);
        if self.next_election.is_some_and(|at| at <= now) {
            self.run_due_elections(ctx);
        }
        if self.next_tick.is_some_and(|at| at <= now) {
            self.tick_all(ctx);
        }
        // To save messages, a leadership check may go to just a quorum (a *thrifty* check). If that is
        // overdue, all members are asked.
        self.retry_thrifty_check(ctx);
        if self.sharing.next_tending.is_some_and(|at| at <= now) {
            self.tend_shared_logs(ctx);
        }
        self.propose_due_finishes(ctx);
        self.expire_due(ctx);
        self.expire_pins(ctx);
        self.former.expire_collections(now);
        self.settle(ctx);
    }

    fn run_due_elections(&mut self, ctx: &mut Context) {
        self.next_election = None;
        let due: Vec<PartitionId> =
            self.elections.iter().filter(|(_, at)| **at <= ctx.now).map(|(id, _)| *id).collect();
        for id in due {
            self.campaign_or_postpone(ctx, id);
        }
        self.next_election = self.elections.values().min().copied();
    }

    /// Campaigns in a partition whose election is due, unless this node reaches no quorum, a large message is
    /// still in transit, or it could not win now, for example because its disk has stalled.
    fn campaign_or_postpone(&mut self, ctx: &mut Context, id: PartitionId) {
        // A shared log whose members hold no partition together needs no leader.
        if self.is_dormant(id) {
            return self.end_election(id);
        }
        // If this returns true, it has scheduled the election again.
        let awaits_quorum = self.await_quorum(ctx, id);
        if awaits_quorum {
            return;
        }
        if self.all.get(id).is_some_and(|replica| awaits_transit(ctx, replica)) {
            self.elections.insert(id, ctx.now + ctx.config.suspect_after + self.election_wait(ctx, id));
            return;
        }
        if !self.may_campaign(ctx, id) {
            // If this node asks another member to campaign in its place, it gives that member time to win.
            let is_delegated = self.delegate_election(ctx, id);
            let wait = if is_delegated { ctx.config.suspect_after } else { ctx.config.election_wait_max / 3 };
            self.elections.insert(id, ctx.now + wait);
            return;
        }
        self.campaign(ctx, id);
        let is_leaderless = self.all.get(id).is_some_and(|replica| replica.log.leader().is_none());
        if is_leaderless {
            self.schedule_election(ctx, id, ElectionDelay::Random);
        } else {
            self.elections.remove(&id);
        }
    }

    /// Ticks the partitions that need it, and repeats the leadership checks of unconfirmed reads.
    fn tick_all(&mut self, ctx: &mut Context) {
        self.next_tick = None;
        for id in core::mem::take(&mut self.ticking) {
            self.tick(ctx, id);
        }
        self.answer_reads(ctx);
        // These reads are still unconfirmed, so their leadership check may be lost. The votes for an empty
        // `Accept` confirm them too.
        for id in self.deciding_logs(self.flush_queue.reading.clone()) {
            self.drive(ctx, id, |replica, ctx, out| replica.log.send_empty_accepts(&ctx.process, out));
        }
        if !self.ticking.is_empty() || !self.flush_queue.reading.is_empty() {
            self.next_tick = Some(ctx.now + ctx.config.leader_tick_interval);
        }
    }

    /// Lets a leader's log retransmit to its lagging members, and keeps the partition ticking while there are
    /// any.
    fn tick(&mut self, ctx: &mut Context, id: PartitionId) {
        let out = prepare_outbox(&mut self.out, ctx);
        if let Some(replica) = self.all.get_mut(id) {
            let has_sent = core::mem::take(&mut replica.sent_since_tick);
            // A lagging member reports its gap by itself when it gets a new entry, so the tick is skipped if
            // entries were sent. That does not work for a *waiting* follower, to which the leader sends no
            // new entries for now.
            let is_skipped = has_sent && !replica.log.has_waiting_follower();
            let needs_next_tick = is_skipped
                || replica.log.tick_with_delays(&ctx.process, |follower| answer_ticks(ctx, follower), out);
            if needs_next_tick {
                self.ticking.insert(id);
            }
        }
        if let Some(journal) = &mut ctx.journal {
            // The index of the last decided entry is written lazily, with the partition's next entries. But
            // the log is truncated only once that index is on disk, so `is_lazy_due` makes the next batch
            // include such lazy state.
            journal.is_lazy_due |= self.all.get(id).is_some_and(|replica| replica.log.has_unwritten_state());
        }
        self.process_outputs(ctx, id);
    }

    /// When `handle_timeout` has work to do next.
    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        // A distant expiry still wakes the node soon (see `CLOCK_CHECK_INTERVAL`).
        let next_expiry = self.next_expiry.map(|at| {
            let clock_check = ctx.now + CLOCK_CHECK_INTERVAL.min(ctx.config.ping_interval * 2);
            at.max(self.expiries_paused_until).min(clock_check)
        });
        self.next_election
            .into_iter()
            .chain(self.next_tick)
            .chain(self.sharing.next_tending)
            .chain(self.handovers.next_timeout)
            .chain(self.flush_queue.thrifty.map(|check| check.due))
            .chain(self.finishes.next_timeout())
            .chain(next_expiry)
            .chain(self.next_settling(ctx))
            .chain(self.backlog.next_timeout(ctx.now))
            .chain(self.next_pin_end(ctx))
            .chain(self.former.next_timeout())
            .min()
    }

    /// A summary of the pending work, for debugging a failed simulator run.
    #[cfg(feature = "test-hooks")]
    pub(crate) fn describe(&self) -> String {
        format!(
            "{} replicas, {} electing, {} ticking, {} reading, {} removed",
            self.all.len(),
            self.elections.len(),
            self.ticking.len(),
            self.flush_queue.reading.len(),
            self.removed_at.len()
        )
    }
}

/// Accounts for the bytes that expensive commands, such as patches, have processed. Those count against the
/// node's share of time for such work, and towards the time that a replay after a restart would take.
fn charge_work(ctx: &mut Context, backlog: &mut Backlog, id: PartitionId, work_bytes: usize) {
    ctx.totals.work_bytes += ring::to_u64(work_bytes);
    backlog.charge(&ctx.config, ctx.now, work_bytes);
    if let Some(journal) = &mut ctx.journal {
        *journal.replay_work.entry(id).or_default() += work_bytes;
    }
}

/// Lets the node learn from a replica whether a backup is being restored into the ring, and whether the ring
/// has any data.
#[inline]
fn note_ring_contents(ctx: &mut Context, replica: &Partition) {
    ctx.restore_wait.observe(replica.records.restore_state(), || replica.records.is_in_use());
    if !ctx.members.has_data() && replica.may_have_data() {
        ctx.members.set_has_data(true);
    }
}

/// Whether an election should wait for a large Paxos message that is being sent or received, because no
/// quorum exists without the members at the other end. A new ballot would queue behind that message, and then
/// repeat it.
fn awaits_transit(ctx: &Context, replica: &Partition) -> bool {
    let is_busy = |id| {
        ctx.links.is_sending(id, Lane::Log(replica.id)) || ctx.links.is_arriving(id, Lane::Log(replica.id))
    };
    replica.log.members().nodes.iter().any(|n| is_busy(n.id))
        && !replica.log.has_quorum(&ctx.process, |id| ctx.member(id).votes(Vote::Possibly) && !is_busy(id))
}

/// How many ticks of a leader the answer of a follower may take: one and a half round trips, and longer on a
/// full link.
fn answer_ticks(ctx: &Context, id: NodeId) -> u32 {
    let delay =
        ctx.round_trip(id) * 3 / 2 + if ctx.is_link_full(id) { FULL_LINK_DELAY } else { Duration::ZERO };
    u32::try_from(delay.as_micros() / ctx.config.leader_tick_interval.as_micros().max(1)).unwrap_or(u32::MAX)
}

/// Prepares the outbox that all replicas share for one input. [`Replicas::process_outputs`] must empty it
/// before the next.
#[inline]
fn prepare_outbox<'a>(out: &'a mut Outbox<Command>, ctx: &Context) -> &'a mut Outbox<Command> {
    out.limits = ctx.config.message_limits();
    out
}
