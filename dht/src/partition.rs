//! This node's replica of one partition: the log, the records that result from applying it and, at the
//! leader, the pending requests.
//!
//! A request passes through this file as follows:
//! 1. A gateway sends the client's request to the leader.
//! 2. `handle_attempt` dispatches it, mostly to a submodule. A read waits until the leadership is confirmed,
//!    and a write is proposed as a log entry (`propose`).
//! 3. Once the entry is decided, `apply_decided` applies it at every replica, and the leader replies.
//! 4. If the leader is deposed first, `fail_pending` answers all that waits.
//!
//! A gateway that has a replica of the partition can take a write's result from applying the entry there,
//! instead of waiting for the leader's reply (`own_entry` at the follower, `learns_result_locally` at the
//! leader).
//!
//! A shared log is a `Partition` too. It has a `table` of its partitions, and no records of its own.
//!
//! Invariants:
//! 1. Records change only by applying decided entries in order. A write's result is that of applying its
//!    entry.
//! 2. A caller either gets a reply from here, or learns the result from its own replica.
//!
//! Source: `docs/design/log.md`.

mod backup;
mod blocked;
pub(crate) mod candidates;
pub(crate) mod checksums;
mod expiry;
pub(crate) mod find;
pub(crate) mod finishes;
mod freshness;
mod hashing;
mod health_room;
pub(crate) mod held;
mod history;
pub(crate) mod index;
mod item_reservations;
pub(crate) mod joint;
mod key_lock_queue;
mod keys;
pub(crate) mod listing;
mod points;
mod probes;
mod proposals;
mod query;
mod quota;
pub(crate) mod ranges;
pub(crate) mod reader;
mod reads;
mod reservations;
mod reserved_prefixes;
mod results;
mod retention;
mod settle;
mod ttl_times;
mod undecided;
mod watches;

use crate::context::{Context, OwnEntry};
pub(crate) use backup::HOLD_MAX;
use backup::Holds;
use blocked::{BlockedRead, KeyRead};
use expiry::Expiry;
use find::RunningFind;
use finishes::DeferredFinish;
use freshness::Freshness;
use hashing::Hashing;
use health_room::HealthLimits;
use held::Survey;
use index::Indexes;
use key_lock_queue::LockQueue;
use messages::backup::BackupOp;
use messages::compat::Capability;
use messages::history::{HistoryOp, HistoryRead};
use messages::link::Lane;
use messages::link::size::{log_size_estimate, size_estimate};
use messages::message::{AttemptResult, Message, PartitionOp, Rejection};
use messages::previous_scans::Dialect;
use messages::trace::Trace;
use messages::verify::Provenance;
use paxos::shared::SharedTable;
use paxos::{EntryPayload, Index, Outbox, Part, Replica};
use points::KeptPoints;
use proposals::Proposals;
pub(crate) use quota::SERVICE_REGISTRY;
use reads::{PendingRead, ReadTarget};
use reservations::Reservations;
pub(crate) use reservations::further_reservation_bytes;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::VecDeque;
use store::change_log::ChangeLog;
use store::collection::Op;
use store::history::EventAges;
use store::key::LAYOUT_KEY;
use store::{Action, CollectionEdit, Command, CommandResult, Records, TxId};
use ttl_times::{TtlTimes, is_served_while_catching_up};
use undecided::UndecidedWork;
use watches::{LargeWatch, ParkedWatch};

/// The sender of an attempt, to whom the reply goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AttemptCaller {
    pub(crate) node: NodeRef,
    pub(crate) operation: u64,
    pub(crate) attempt: u32,
    /// Whether the attempt waits if a transaction has locked its key. If not, a write is rejected, and a read
    /// may get the old value. The entry that releases a transaction's locks may then be deferred, to be sent
    /// with the next one (`finishes`).
    pub(crate) waits_for_locks: bool,
    /// The caller's promise count for this node when it sent the attempt. The count rises whenever the caller
    /// promises a ballot that supersedes one of this node's, so an unchanged count shows that the caller
    /// still follows this leader.
    pub(crate) promise_count: u64,
    /// Whether the attempt is traced. A traced attempt always gets a reply.
    pub(crate) is_traced: bool,
    /// Whether the caller has a replica, and so needs only the checksum of a large result (`checksums`).
    pub(crate) wants_checksum: bool,
}

impl AttemptCaller {
    /// The caller of a request that the leader makes for itself. No operation has its id, so a reply is
    /// dropped.
    fn internal(me: NodeRef) -> AttemptCaller {
        AttemptCaller {
            node: me,
            operation: 0,
            attempt: 0,
            waits_for_locks: false,
            promise_count: 0,
            is_traced: false,
            wants_checksum: false,
        }
    }

    /// Whether both have sent attempts of one operation.
    pub(crate) fn is_same_operation(self, other: AttemptCaller) -> bool {
        self.node.id == other.node.id && self.operation == other.operation
    }

    /// Sends the reply to this attempt.
    pub(crate) fn respond(self, ctx: &mut Context, outcome: AttemptResult) {
        let (operation, attempt) = (self.operation, self.attempt);
        let is_read = matches!(
            outcome,
            AttemptResult::Read { .. }
                | AttemptResult::TxRead { .. }
                | AttemptResult::Queried(_)
                | AttemptResult::Keys(_)
                | AttemptResult::Found(_)
                | AttemptResult::Scanned(..)
                | AttemptResult::History(_)
        );
        let mut reply = Message::AttemptReply { operation, attempt, result: outcome };
        // A read has no effect, so a small rejection can replace its result when the link to the caller is
        // overloaded.
        if is_read
            && ctx.is_link_full(self.node.id)
            && ctx.is_link_overloaded(self.node.id, size_estimate(&reply))
        {
            reply = Message::AttemptReply {
                operation,
                attempt,
                result: AttemptResult::Rejected(Rejection::Overloaded),
            };
        }
        ctx.send(self.node, reply);
    }
}

/// The limit on the change log while the WAL is replayed at a start. Nothing else trims it then.
const REPLAYED_CHANGES_BYTES_MAX: usize = 4 << 10;

/// Stands for the number of the WAL batch that is being collected. `Journal::held_for` takes any number from
/// that one on to mean this batch.
const UNBUILT_BATCH: u64 = u64::MAX;

/// Matches an applied command with the callers that wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProposalKey {
    /// A write: its client session, and its sequence number there.
    Seq(Index, u64),
    /// The opening of a client session: the gateway, and the nonce of its request.
    OpenSession(NodeId, u64),
    FinishTx(TxId),
    /// Any entry that configures or trims the history of changes. They share a key, so only one is undecided
    /// at a time.
    History,
}

impl ProposalKey {
    fn of(command: &Command) -> Option<ProposalKey> {
        match command {
            Command::Execute { seq, .. } => Some(ProposalKey::Seq(seq.session, seq.seq)),
            Command::Joint(part) => part.seq().map(|seq| ProposalKey::Seq(seq.session, seq.seq)),
            Command::OpenSession { gateway, nonce } => Some(ProposalKey::OpenSession(*gateway, *nonce)),
            Command::OpenNamedSession { gateway, name } => {
                Some(ProposalKey::OpenSession(*gateway, name.nonce))
            }
            Command::FinishTx { tx, .. } | Command::FinishPlaced { tx, .. } => {
                Some(ProposalKey::FinishTx(*tx))
            }
            Command::History(_) => Some(ProposalKey::History),
            Command::CloseSession { .. }
            | Command::Abort { .. }
            | Command::ForgetDecision { .. }
            | Command::ForgetCommits { .. }
            | Command::Expire { .. }
            | Command::ExpireLease { .. }
            | Command::Compact { .. }
            | Command::CheckpointKeyAges { .. }
            | Command::CheckpointLeases { .. }
            | Command::ExpireRestore { .. }
            | Command::KeepFirstRevision
            | Command::RaiseVersions { .. }
            | Command::OverridePlacement { .. } => None,
        }
    }
}

/// What a proposed command counts against the limits on undecided entries and on memory.
#[derive(Clone, Copy)]
struct ProposalCost {
    /// Its size, and what it may add to the data beyond that, as a JSON patch that copies a value does.
    bytes: usize,
    /// The estimated work of applying it.
    work_bytes: usize,
    /// What its events in the history will take beyond its own size.
    recorded_bytes: usize,
}

/// The requests that are pending at a leader.
#[derive(Debug, Default)]
struct PendingRequests {
    // Reads that wait for the confirmation that this node still leads.
    reads: Vec<PendingRead>,
    /// The size and the work of the transactions among those reads.
    read_cost_bytes: usize,

    // Writes that wait for their entry to be applied.
    proposals: Proposals,
    /// The releases of committed transactions' locks, which wait to be sent with the next entry.
    finishes: Vec<DeferredFinish>,

    // What transactions hold up, or have asked for.
    /// Reads of a locked key, which wait for the outcome of its transaction.
    blocked: Vec<BlockedRead>,
    /// The scans of transactions that wait for write intents in their ranges.
    blocked_scans: Vec<ranges::BlockedScan>,
    /// A watch waits for the release of the exclusive locks up to this version. It is 0 if none has waited.
    awaited_version: Index,
    /// Writes and lock requests that wait for a key lock.
    locks: LockQueue,
    /// The keys at which retried transactions take turns, so that they do not conflict again.
    reservations: Reservations,
    /// The log positions after which commit ids must be kept, because a large commit is still on its way.
    kept_points: KeptPoints,
    /// Whether `txn::forgetting` has a timer for the commit ids.
    has_id_timer: bool,

    // Long reads: watches that wait for a change, watches that are answered in several steps, and scans
    // (`finds`), which run in slices.
    watches: Vec<ParkedWatch>,
    large_watches: VecDeque<LargeWatch>,
    finds: VecDeque<(AttemptCaller, RunningFind)>,

    // What restricts new writes.
    holds: Holds,
    /// How far the collections that record the health of services may still grow while memory is full.
    health_limits: HealthLimits,
}

/// The keys and memory usage of one replica, or of all replicas on a node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaUsage {
    pub(crate) keys: usize,
    /// Records with their history, and writes that were proposed here and not applied yet.
    pub(crate) bytes: usize,
    /// The part of `bytes` that is past changes and can be freed: old revisions of collections, and
    /// `event_bytes`.
    pub(crate) history_bytes: usize,
    /// The changes that are kept as *events* under the prefixes for which an operator has configured a
    /// history.
    pub(crate) event_bytes: usize,
    /// The number of queues of such events: one for each of those prefixes in each replica.
    pub(crate) history_queues: usize,
    pub(crate) log_bytes: usize,
    /// The part of `log_bytes` that is in logs which are no cheaper to send than a snapshot.
    pub(crate) surplus_log_bytes: usize,
    pub(crate) change_log_bytes: usize,
    pub(crate) index_bytes: usize,
    /// The old data that is kept for clients' snapshots.
    pub(crate) cut_bytes: usize,
    /// The old data that is kept for running backups.
    pub(crate) pinned_bytes: usize,
    pub(crate) reservation_bytes: usize,
    /// What the records take beyond `bytes`, see [`Records::overhead_bytes`].
    pub(crate) overhead_bytes: usize,
    /// The number of replicas that still have to finish a large entry in the background, such as storing a
    /// deletion's tombstones.
    pub(crate) unsettled: usize,
    /// The number of replicas that are being loaded from a backup.
    pub(crate) restoring: usize,
}

/// This node's replica of a partition.
#[derive(Debug)]
pub struct Partition {
    // The replicated state, and what is derived from it.
    /// The partition's id.
    pub id: PartitionId,
    /// The Multi-Paxos log.
    pub log: Replica<Command>,
    /// The state that results from applying the log.
    pub records: Records,
    /// Whether the records were built independently or copied from another replica, whose damage they may
    /// share.
    pub provenance: Provenance,
    /// The secondary indexes over the records' values.
    pub(crate) indexes: Indexes,

    // Shared logs.
    /// If this is a shared log, its partitions. It then has no records.
    pub table: SharedTable,
    /// If this is a shared log, the size of its partitions' replicas.
    pub(crate) joined_bytes: usize,
    /// The partition joins no shared log before this time.
    pub(crate) own_log_until: Time,
    /// Whether the partition was joined when its membership last changed, by which its release is noticed.
    pub(crate) was_joined: bool,

    // The state of the submodules.
    pending: PendingRequests,
    /// When this replica was last known to be current.
    pub(crate) freshness: Freshness,
    /// The hash of the records that the leader has asked for, to compare the replicas.
    pub(crate) hashing: Hashing,
    /// When the events of the history were applied here.
    event_ages: EventAges,
    /// For each queue of a rule for collections, by the queue's id, what the rule last held back (`held`).
    pub(crate) surveys: Vec<(u64, Survey)>,
    /// The expiry timers, which only the leader has.
    expiry: Expiry,
    /// The wall-clock times that the WAL has recorded for entries, by which TTLs run on across a restart.
    ttl_times: TtlTimes,

    // This node's leadership, and the sending of its entries.
    /// When this node's last term as the leader ended. During a term it is in the far future, and `None` if
    /// this node has never led.
    pub(crate) led_until: Option<Time>,
    /// Whether entries were proposed and not sent yet.
    pub(crate) has_unsent: bool,
    /// The trace context of the first traced operation among the unsent entries.
    pub(crate) trace: Option<Trace>,
    /// Whether entries were sent since the leader last checked for lagging members.
    pub(crate) sent_since_tick: bool,

    // Measurements for the node's totals.
    /// This partition's contribution to the node's total usage.
    pub(crate) counted: ReplicaUsage,
    /// The operations on collections that this leader has received since the load was last measured.
    pub(crate) collection_operations: u64,

    // What is still to be written to the WAL.
    /// Whether the replica is in the journal's `dirty` list: it has a promise or a vote that is not written
    /// yet.
    pub(crate) is_dirty: bool,
    /// Whether it is in the `lazy` list: only its decided index is unwritten, which is worth no sync of its
    /// own.
    pub(crate) is_lazy: bool,
    /// The last batch with a record of this replica.
    pub(crate) written_in: u64,

    // What limits or stops writes.
    /// The approximate size of the entries that were proposed here and not applied yet.
    proposed_bytes: usize,
    /// The estimated work of those entries.
    undecided: UndecidedWork,
    /// The size of all entries that this replica has applied.
    pub(crate) applied_bytes: usize,
    /// Set while writes are throttled, so that a transfer of the partition's only remaining copy can catch up
    /// with them: the bytes that may still be written.
    pub(crate) write_credit_bytes: Option<usize>,
    /// Whether an invariant was violated. The replica then neither votes nor serves.
    pub(crate) is_stopped: bool,
}

/// What the node still has to send for an attempt. It does so later, for many attempts together.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AttemptEffect {
    /// An entry has to be replicated.
    Proposed,
    /// A read needs a leadership check.
    ReadQueued,
    /// Nothing: the attempt was answered or is waiting.
    Nothing,
}

impl Partition {
    pub(crate) fn new(id: PartitionId, log: Replica<Command>, mut records: Records) -> Partition {
        records.change_log = ChangeLog::starting_at(log.chosen());
        Partition {
            id,
            was_joined: log.shared_log().is_some(),
            log,
            records,
            table: SharedTable::default(),
            joined_bytes: 0,
            own_log_until: Time(0),
            provenance: Provenance::Unknown,
            indexes: Indexes::default(),
            pending: PendingRequests::default(),
            freshness: Freshness::default(),
            hashing: Hashing::default(),
            event_ages: EventAges::default(),
            surveys: Vec::new(),
            expiry: Expiry::default(),
            ttl_times: TtlTimes::default(),
            led_until: None,
            has_unsent: false,
            trace: None,
            sent_since_tick: false,
            counted: ReplicaUsage::default(),
            collection_operations: 0,
            is_dirty: false,
            is_lazy: false,
            written_in: 0,
            proposed_bytes: 0,
            undecided: UndecidedWork::default(),
            applied_bytes: 0,
            write_credit_bytes: None,
            is_stopped: false,
        }
    }

    /// A shared log.
    pub(crate) fn shared(id: PartitionId, mut log: Replica<Command>, table: SharedTable) -> Partition {
        // Its entries are not dropped by their number, but only by their size.
        log.set_retains_all(true);
        Partition { table, ..Partition::new(id, log, Records::default()) }
    }

    /// Appends a part that the shared log has decided. Returns false if earlier entries are missing.
    /// `written_ms` is the wall-clock time of its record, if it was read from the WAL.
    #[inline]
    pub(crate) fn decide_part(&mut self, part: &Part<Command>, written_ms: Option<i64>) -> bool {
        if let Some(time_ms) = written_ms {
            self.note_written_part(part, time_ms);
        }
        self.log.decide_part(part)
    }

    /// Takes the records of a snapshot that the log has just installed.
    pub(crate) fn replace_records(&mut self, records: Records, source: NodeId) {
        self.records = records;
        self.indexes = Indexes::default();
        self.provenance = Provenance::CopyOf(source);
        self.hashing = Hashing::default();
        self.records.change_log = ChangeLog::starting_at(self.log.chosen());
    }

    /// The numbers of pending reads, proposals and blocked requests, for debugging.
    #[cfg(feature = "test-hooks")]
    pub(crate) fn describe_waiting(&self) -> String {
        let pending = &self.pending;
        format!(
            "{}/{}/{} {:?}",
            pending.reads.len(),
            pending.proposals.len(),
            pending.blocked.len() + pending.locks.len(),
            pending.proposals.any_key()
        )
    }

    /// Whether the replica holds client data, decided or not.
    pub(crate) fn may_have_data(&self) -> bool {
        let is_client_command = |command: &Command| {
            matches!(command, Command::Execute { action, .. } if !writes_layout(action))
                || matches!(command, Command::Joint(_))
        };
        !self.records.is_empty()
            || self.log.undecided().any(|(_, entry)| entry.commands().any(is_client_command))
    }

    /// The commands that are in the log, and not known to be decided.
    fn undecided_commands(&self) -> impl Iterator<Item = (Index, &Command)> {
        self.log.undecided().filter_map(|(index, entry)| Some((index, entry.command()?)))
    }

    /// The replica's current keys and memory usage.
    pub(crate) fn usage(&self) -> ReplicaUsage {
        let log_bytes = self.log_bytes();
        ReplicaUsage {
            keys: self.records.len(),
            bytes: self.records.bytes() + self.proposed_bytes + self.undecided.recorded_bytes,
            history_bytes: self.records.history_bytes() + self.undecided.recorded_bytes,
            event_bytes: self.records.history().bytes(),
            history_queues: self.records.history().queues().len(),
            log_bytes,
            surplus_log_bytes: if self.is_log_cheaper() { 0 } else { log_bytes },
            change_log_bytes: self.records.change_log.bytes(),
            index_bytes: self.indexes.bytes(),
            cut_bytes: self.records.cut_bytes(),
            pinned_bytes: self.records.pinned_bytes(),
            reservation_bytes: self.pending.reservations.bytes,
            overhead_bytes: self.records.overhead_bytes(),
            unsettled: usize::from(!self.is_settled()),
            restoring: usize::from(self.records.is_restoring()),
        }
    }

    /// The number of pending operations that count against `waiting_per_partition_max`. Watches are not among
    /// them.
    pub(crate) fn waiting(&self) -> usize {
        self.pending.reads.len()
            + self.pending.proposals.len()
            + self.pending.finishes.len()
            + self.pending.blocked.len()
            + self.pending.blocked_scans.len()
            + self.pending.locks.len()
            + self.pending.holds.waiting.len()
    }

    /// Handles an attempt at the leader, or rejects it as busy.
    pub(crate) fn handle_attempt(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        op: PartitionOp,
    ) -> AttemptEffect {
        if self.is_too_busy_for(ctx, &op) {
            caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
            return AttemptEffect::Nothing;
        }
        // A change of logs or leaders makes all waiting watches repeat their attempts. If that counted as
        // load, it could cause the next change.
        if caller.attempt <= 1 && is_collection_operation(&op) {
            self.collection_operations += 1;
        }
        self.dispatch_attempt(ctx, caller, op)
    }

    /// Whether this operation is turned away for now: by a restore, by the limit on pending operations,
    /// because keys that have expired during an outage still exist, or because the ring was demoted.
    pub(crate) fn is_too_busy_for(&self, ctx: &Context, op: &PartitionOp) -> bool {
        let awaits_restore = self.records.is_restoring() && !is_served_during_restore(op);
        // A backup reads a partition twice, and its hold queues the writes in between. They must not shut out
        // the second read.
        let is_full =
            self.waiting() >= ctx.config.waiting_per_partition_max && !matches!(op, PartitionOp::Backup(_));
        let awaits_expiries = self.is_catching_up(ctx) && !is_served_while_catching_up(op);
        let is_fenced = self.records.is_demoted() && !self.is_served_when_demoted(op);
        awaits_restore || is_full || awaits_expiries || is_fenced
    }

    /// Whether a demoted partition, which is closed to clients so that a standby can take over, still accepts
    /// this operation. It does for the steps by which the transactions that have begun are aborted or
    /// finished.
    fn is_served_when_demoted(&self, op: &PartitionOp) -> bool {
        // `is_fenced` says whether the demotion refuses the action. It is unrelated to the fence of a commit
        // id.
        let is_unfenced = matches!(op, PartitionOp::Execute(_, action) if !self.records.is_fenced(action));
        is_unfenced || is_served_during_restore(op) || matches!(op, PartitionOp::TxStatus(_))
    }

    /// Passes an admitted attempt to the handler of its operation.
    fn dispatch_attempt(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        op: PartitionOp,
    ) -> AttemptEffect {
        match op {
            PartitionOp::Read(key) => {
                let read = KeyRead { key, wants_point: false, value_bytes_max: u64::MAX, started_us: None };
                self.handle_read(ctx, caller, ReadTarget::Key(read))
            }
            // With `wants_point`, a transaction also gets the log position at which its read was served.
            PartitionOp::TxReadUpTo(key, value_bytes_max) => self.handle_read(
                ctx,
                caller,
                ReadTarget::Key(KeyRead { key, wants_point: true, value_bytes_max, started_us: None }),
            ),
            PartitionOp::Reserve(read) => self.reserve(ctx, caller, read),
            PartitionOp::Point(read) => self.read_point(ctx, caller, *read),
            PartitionOp::CommitStatus(id) => self.handle_read(ctx, caller, ReadTarget::CommitStatus(id)),
            PartitionOp::Keys(query) => self.handle_read(ctx, caller, ReadTarget::Keys(query)),
            PartitionOp::Scan(_, scan) => {
                self.handle_read(ctx, caller, ReadTarget::Find(scan, Dialect::Scan))
            }
            PartitionOp::Find(query) => {
                self.handle_read(ctx, caller, ReadTarget::Find(Box::new((*query).into()), Dialect::Previous))
            }
            PartitionOp::History(op) => self.handle_history(ctx, caller, *op),
            PartitionOp::TxStatus(tx) => self.handle_read(ctx, caller, ReadTarget::TxStatus(tx)),
            PartitionOp::ReadIndex => self.handle_read(ctx, caller, ReadTarget::ReadIndex),
            PartitionOp::Query(collection, query) => self.handle_query(ctx, caller, collection, query),
            PartitionOp::ReadOrChecksum(key) => self.dispatch_attempt(
                ctx,
                AttemptCaller { wants_checksum: true, ..caller },
                PartitionOp::Read(key),
            ),
            PartitionOp::QueryOrChecksum(collection, query) => {
                self.handle_query(ctx, AttemptCaller { wants_checksum: true, ..caller }, collection, query)
            }
            PartitionOp::Backup(op) => self.dispatch_backup_op(ctx, caller, *op),
            PartitionOp::Probe(probe) => {
                self.handle_probe(ctx, caller, probe);
                AttemptEffect::Nothing
            }
            PartitionOp::OpenSession(nonce) => {
                self.propose(ctx, caller, Command::OpenSession { gateway: caller.node.id, nonce })
            }
            PartitionOp::OpenNamedSession(name) => {
                self.propose(ctx, caller, Command::OpenNamedSession { gateway: caller.node.id, name })
            }
            PartitionOp::FinishTx(tx, commits) => {
                self.finish_tx(ctx, caller, Command::FinishTx { tx, commits })
            }
            PartitionOp::FinishPlaced(_, tx, places) => {
                self.finish_tx(ctx, caller, Command::FinishPlaced { tx, places })
            }
            PartitionOp::Execute(seq, action) => {
                if self.may_compact_first_revision(&action) {
                    self.propose_internal(Command::KeepFirstRevision);
                }
                self.execute(ctx, caller, seq, action)
            }
        }
    }

    /// Passes a step of a backup or a restore to its handler.
    fn dispatch_backup_op(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        op: BackupOp,
    ) -> AttemptEffect {
        match op {
            BackupOp::Pin { id, hold_ms } => self.begin_pin(ctx, caller, id, hold_ms),
            BackupOp::Confirm(id) => self.confirm_pin(ctx, caller, id),
            BackupOp::Inspect => self.handle_read(ctx, caller, ReadTarget::RestoreState),
            BackupOp::Progress => self.handle_read(ctx, caller, ReadTarget::Progress),
            BackupOp::StandbyPage(after) => {
                self.handle_read(ctx, caller, ReadTarget::StandbyPage(Box::new(after)))
            }
            // These need no leader, and `Replicas` has answered them.
            BackupOp::Page { .. } | BackupOp::Changes(_) | BackupOp::KeepAlive(_) | BackupOp::Release(_) => {
                AttemptEffect::Nothing
            }
        }
    }

    /// Whether this action has to be preceded by `Command::KeepFirstRevision`.
    ///
    /// A partition remembers the highest revision at which it has dropped a collection, and a new collection
    /// counts all revisions up to that one as compacted. An edit that creates a collection and leaves it
    /// empty drops it at revision 1. Later collections could then not be read at revision 1, although nothing
    /// was lost. That effect of an edit cannot be changed, because old logs must replay as before. So
    /// `KeepFirstRevision` resets the remembered revision from 1 to 0.
    fn may_compact_first_revision(&self, action: &Action) -> bool {
        let edited = action.edit().map(|(collection, _)| collection);
        let Some(collection) = edited.or(action.admin_step().map(|(collection, _)| collection)) else {
            return false;
        };
        // This is `None` if the collection exists, so that the action creates none.
        let dropped_revision = self.records.collections().revision_if_missing(collection);
        // Nothing was dropped yet, but an entry that is proposed and not applied may drop a collection at
        // revision 1.
        let may_become_one = dropped_revision == Some(0) && self.proposed_bytes > 0;
        dropped_revision == Some(1) || may_become_one
    }

    /// Appends a command to the log, and registers `caller` for its result. During a hold, the command is
    /// queued instead.
    fn propose(&mut self, ctx: &mut Context, caller: AttemptCaller, command: Command) -> AttemptEffect {
        // Deferred releases of key locks go first, so that this entry does not meet those locks.
        self.propose_finishes(ctx);
        if self.pending.holds.is_active() {
            self.pending.holds.waiting.push((Some(caller), command));
            return AttemptEffect::Nothing;
        }
        let proposal_key = ProposalKey::of(&command);
        // If a proposal with this key is still undecided, the caller waits for that entry instead of adding
        // another.
        if let Some(key) = proposal_key
            && self.pending.proposals.join(key, caller)
        {
            return AttemptEffect::Nothing;
        }
        let cost = self.proposal_cost(&command);
        self.spend_write_credit(&command);
        // The gateway can take these results from its own replica, see `own_entry`.
        let gateway_may_learn =
            matches!(proposal_key, Some(ProposalKey::Seq(..) | ProposalKey::OpenSession(..)));
        // The log refuses if this node no longer leads. The rejection then names no other leader.
        let Some(index) = self.log.propose(command) else {
            caller.respond(ctx, AttemptResult::Rejected(Rejection::NotLeader(None)));
            return AttemptEffect::Nothing;
        };
        // With a quorum of two, the gateway's replica can decide the entry itself once it knows that the
        // leader has synced it too. `announce_to` makes the leader send that news.
        if gateway_may_learn && ctx.journal.is_some() {
            self.log.announce_to(caller.node.id, index);
        }
        self.has_unsent = true;
        self.count_proposed(ctx, index, cost);
        self.trace = self.trace.or(ctx.trace);
        if let Some(key) = proposal_key {
            self.pending.proposals.begin(key, index, caller);
        }
        AttemptEffect::Proposed
    }

    fn proposal_cost(&self, command: &Command) -> ProposalCost {
        let bytes = command.wire_bytes() + command.amplification_bytes();
        let (work_bytes, recorded_bytes) = if let Command::Execute { action, .. } = command {
            (self.expected_work_bytes(action), self.records.recorded_bytes(action))
        } else {
            (0, 0)
        };
        ProposalCost { bytes, work_bytes, recorded_bytes }
    }

    /// Accounts for the entry that was just proposed at `index`, until `count_decided` takes it out again.
    /// The log is given the entry's work too, by which it limits how much one message carries.
    fn count_proposed(&mut self, ctx: &mut Context, index: Index, cost: ProposalCost) {
        let ProposalCost { bytes, work_bytes, recorded_bytes } = cost;
        self.proposed_bytes += bytes;
        self.undecided.on_proposed(index, bytes, work_bytes);
        self.undecided.expect_events(index, recorded_bytes);
        if work_bytes > 0 {
            self.log.set_work(index, work_bytes);
        }
        ctx.count_for_batch(bytes);
    }

    /// Proposes a command that has no caller. Returns whether the log accepted the proposal.
    pub(crate) fn propose_internal(&mut self, command: Command) -> bool {
        if self.pending.holds.is_active() {
            self.pending.holds.waiting.push((None, command));
            return true;
        }
        let is_proposed = self.log.propose(command).is_some();
        self.has_unsent |= is_proposed;
        is_proposed
    }

    /// Accounts for an entry that is about to be applied, and returns the work that this will take.
    fn count_decided(&mut self, index: Index, command: &Command) -> usize {
        self.undecided.on_decided(index);
        let wire_bytes = command.wire_bytes();
        self.applied_bytes = self.applied_bytes.wrapping_add(wire_bytes);
        // The count is 0 at a follower, and may lack the entries of an earlier leader.
        if self.proposed_bytes > 0 {
            let bytes = wire_bytes + command.amplification_bytes();
            self.proposed_bytes = self.proposed_bytes.saturating_sub(bytes);
        }
        let work_bytes = self.records.work_bytes(command);
        if work_bytes > 0 {
            self.log.set_work(index, work_bytes);
        }
        work_bytes
    }

    /// Applies the decided entries that were read from the WAL. Returns the work that this took.
    pub(crate) fn replay_decided(&mut self) -> usize {
        let mut work_bytes = 0;
        while let Some((index, entry)) = self.log.next_decided() {
            let EntryPayload::Apply(command) = &entry.command else { continue };
            work_bytes += self.count_decided(index, command);
            if !self.log.is_stale(&entry) {
                self.records.apply(index, command);
                self.records.settle_fully();
                // A replay has no running time, so only the time in the WAL can date the entry.
                self.note_ttl_event(index, &entry, None);
            }
        }
        self.records.change_log.trim(REPLAYED_CHANGES_BYTES_MAX);
        work_bytes
    }

    /// Applies the decided entries and replies to their callers. Returns the work that this took.
    pub(crate) fn apply_decided(&mut self, ctx: &mut Context) -> usize {
        let mut work_bytes = 0;
        let (mut has_applied, mut have_locks_changed) = (false, false);
        // The budget for updating indexes in this call. Keys beyond it are indexed later.
        let mut index_steps = ctx.config.settle_steps();
        while let Some((index, entry)) = self.log.next_decided() {
            // The records now reflect exactly the entries before this one, which may be the state that the
            // leader wants hashed.
            self.hash_if_due(index - 1);
            has_applied = true;
            let EntryPayload::Apply(command) = &entry.command else { continue };
            work_bytes += self.count_decided(index, command);
            // An election has recovered this entry from a deposed leader. It was never acknowledged, and all
            // replicas skip it.
            if self.log.is_stale(&entry) {
                continue;
            }
            self.apply_and_answer(ctx, index, command, &mut index_steps);
            self.note_ttl_event(index, &entry, Some(ctx.running_time));
            have_locks_changed |= may_change_locks(command);
        }
        self.hash_if_due(self.log.chosen());
        if have_locks_changed {
            // The requests that wait for a key which is now free go ahead.
            self.grant_locks(ctx);
        }
        // A *claim* here is a joint commit that waits for its keys. Any applied entry may let one proceed.
        if has_applied {
            self.pending.locks.wake_claims();
        }
        self.update_ttl_times(ctx, has_applied);
        // A new leader starts its expiry timers once it has caught up, and every replica notes the time of
        // the history's new events.
        self.start_timers(ctx);
        self.note_events(ctx);
        self.notify_watches(ctx);
        work_bytes
    }

    /// Applies one decided command to the records and their indexes, and passes on its result. `index_steps`
    /// is the remaining budget for the indexes.
    fn apply_and_answer(
        &mut self,
        ctx: &mut Context,
        index: Index,
        command: &Command,
        index_steps: &mut usize,
    ) {
        // The keys that may get a TTL are collected first, because applying a `FinishTx` removes the locks
        // that name them.
        let ttl_writes = self.ttl_writes(index, command);
        // This applies the command to the records, and updates the indexes along with them.
        let mut answer = self.indexes.apply(&mut self.records, index, command, index_steps);
        // With a history, a watch of whole transactions needs the places of their entries.
        if !self.records.history().queues().is_empty() {
            answer = self.with_place(ctx, index, command, answer);
        }
        // The logical clock that gives transactions their ages follows the log. Otherwise the first
        // transactions that this node coordinates could count as older than all that are under way.
        if let Some(evaluated) = answer.evaluated() {
            ctx.tx_clock.observe(ctx.now, evaluated.clock_us);
        }
        if let Some((tx, _)) = command.finished() {
            self.unblock_reads(ctx, tx);
        }
        // In the decision partition, reads wait only for a transaction that has listed keys, whose conclusion
        // releases its locks.
        if !self.pending.blocked.is_empty()
            && let Command::Execute { action, .. } = command
            && !action.keeps_locks()
            && let Some(tx) = action.lock_holder()
        {
            self.unblock_reads(ctx, tx);
        }
        if self.log.is_leader() {
            self.start_ttls(ctx, ttl_writes);
            // The same for the timers of collections, such as those of leases.
            self.track_expiry(ctx, self.records.version_at(index), command);
        } else if let Some(own) = self.own_entry(ctx, command, &answer) {
            ctx.local_results.push_back((self.id, own, answer.clone()));
        }
        self.answer_callers(ctx, index, command, &answer);
    }

    /// Passes the result of an applied entry to the callers that wait for it here.
    fn answer_callers(&mut self, ctx: &mut Context, index: Index, command: &Command, answer: &CommandResult) {
        let Some(key) = ProposalKey::of(command) else { return };
        let Some(callers) = self.pending.proposals.end(key, index, is_final(answer)) else { return };
        for &caller in &callers {
            // The entry met a key lock and had no effect, so the write goes through the queue for locks
            // again.
            if let (CommandResult::Locked(_), Command::Execute { seq, action }) = (answer, command) {
                self.execute(ctx, caller, *seq, action.clone());
            } else if !learns_result_locally(ctx, &self.log, caller, index, command, answer) {
                caller.respond_applied(ctx, answer);
            }
        }
    }

    /// Identifies an applied command whose result the gateway on this node can take from this replica. That
    /// saves a round trip if the replica learns decisions before the leader does.
    fn own_entry(&self, ctx: &Context, command: &Command, answer: &CommandResult) -> Option<OwnEntry> {
        let me = ctx.me.id;
        if let Some(ProposalKey::OpenSession(gateway, nonce)) = ProposalKey::of(command) {
            return (gateway == me).then(|| OwnEntry::OpenSession { nonce, leader: self.log.leader() });
        }
        let seq = command.seq()?;
        let is_own = self.records.sessions().get(seq.session).is_some_and(|session| session.gateway == me);
        // This replica may be damaged, so values that a write has read have to come from the leader. That
        // needs the upgrade to be finished, because a leader of release 0.9 would send no reply.
        let awaits_leader = || has_own_reads(command, answer) && ctx.ring_has(Capability::CheckedReads);
        (is_own && is_final(answer) && !awaits_leader()).then_some(OwnEntry::Execute(seq))
    }

    /// On loss of leadership, rejects unproposed requests and tells the other callers to ask the next leader.
    pub(crate) fn fail_pending(&mut self, ctx: &mut Context) {
        self.expiry.reset(&mut ctx.garbage);
        self.led_until = self.led_until.map(|end| end.min(ctx.now));
        self.proposed_bytes = 0;
        self.undecided = UndecidedWork::default();
        let pending = core::mem::take(&mut self.pending);
        pending.holds.reject(ctx);
        let refused = pending
            .reads
            .into_iter()
            .map(|read| read.caller)
            .chain(pending.blocked.into_iter().map(|read| read.caller))
            .chain(pending.blocked_scans.into_iter().map(|scan| scan.caller))
            .chain(pending.locks.into_callers())
            .chain(pending.reservations.into_callers())
            .chain(pending.watches.into_iter().map(|watch| watch.caller))
            .chain(pending.large_watches.into_iter().map(|watch| watch.caller))
            .chain(pending.finds.into_iter().map(|(caller, _)| caller))
            .chain(pending.finishes.into_iter().map(|finish| finish.caller));
        for caller in refused {
            caller.respond(ctx, AttemptResult::Rejected(Rejection::NotLeader(None)));
        }
        // The next leader may still decide these entries, so their callers must not get a rejection.
        for caller in pending.proposals.into_callers() {
            caller.respond(ctx, AttemptResult::LeadershipLost);
        }
    }

    /// Sends the log's outgoing messages. On a durable node, promises and votes wait until the WAL has synced
    /// them.
    pub(crate) fn send_messages(&self, ctx: &mut Context, out: &mut Outbox<Command>) {
        if out.messages.is_empty() && out.deferred.is_empty() {
            return;
        }
        for (to, message) in out.messages.drain(..) {
            if ctx.journal.is_some() && message.body.requires_sync() {
                // The message waits for the WAL batch with this replica's vote.
                let batch = if self.log.has_unwritten_vote() { UNBUILT_BATCH } else { self.written_in };
                ctx.send_after_sync(batch, to, Message::Log { partition: self.id, message });
            } else {
                ctx.count_for_link(to.id, Lane::Log(self.id), log_size_estimate(&message.body));
                ctx.send(to, Message::Log { partition: self.id, message });
            }
        }
        // These followers' links have no room for their next entry. Replication resumes when there is some.
        for (follower, entry_bytes) in out.deferred.drain(..) {
            ctx.links.defer(follower, self.id, entry_bytes);
        }
    }
}

/// Whether an operation reads or writes a collection, and so counts towards the partition's load.
fn is_collection_operation(op: &PartitionOp) -> bool {
    let is_edit = matches!(op, PartitionOp::Execute(_, action) if action.edit().is_some());
    is_edit
        || matches!(op, PartitionOp::Query(..) | PartitionOp::QueryOrChecksum(..) | PartitionOp::ReadIndex)
}

/// Whether applying a command may take or release a transaction's key locks.
fn may_change_locks(command: &Command) -> bool {
    command.finished().is_some()
        || matches!(command, Command::Execute { action, .. } if action.lock_holder().is_some())
}

/// Whether a result has values that the applying replica has read. Those of a joint entry were read by the
/// leader.
fn has_own_reads(command: &Command, answer: &CommandResult) -> bool {
    matches!(command, Command::Execute { action, .. } if answer.has_reads(action))
}

/// Whether this result ends the operation. One that met a lock or a closed session is retried.
fn is_final(answer: &CommandResult) -> bool {
    !matches!(answer, CommandResult::Locked(_) | CommandResult::Closed)
}

/// Whether a partition that is being restored from a backup still accepts this operation. It serves the
/// restore itself, and the ring's own collection.
fn is_served_during_restore(op: &PartitionOp) -> bool {
    if let PartitionOp::Execute(_, action) = op {
        action.restores_partition() || action.edits_ring_collection()
    } else if let PartitionOp::Query(collection, _) = op {
        collection.is_ring_collection()
    } else if let PartitionOp::History(op) = op {
        matches!(**op, HistoryOp::Read(HistoryRead::Summary(_)))
    } else {
        // A transaction from before a demotion may still have to release its locks after the ring has become
        // a standby.
        matches!(op, PartitionOp::Backup(_) | PartitionOp::OpenSession(_) | PartitionOp::OpenNamedSession(_))
            || matches!(op, PartitionOp::FinishTx(..) | PartitionOp::FinishPlaced(..))
    }
}

/// Whether the caller learns the result of a first attempt from its own replica, and so needs no reply.
fn learns_result_locally(
    ctx: &Context,
    log: &Replica<Command>,
    caller: AttemptCaller,
    index: Index,
    command: &Command,
    answer: &CommandResult,
) -> bool {
    // A repeated or a traced attempt always gets a reply.
    let may_learn = caller.attempt == 1 && !caller.is_traced;
    // Gateways take only two kinds of results from their replicas: those of writes that need a single entry,
    // and those of the steps of a two-phase commit, which are the actions with `accesses`.
    let is_single_entry_write = matches!(
        command,
        Command::Joint(_)
            | Command::Execute {
                action: Action::Change { .. } | Action::Edit { .. } | Action::Commit { .. },
                ..
            }
    );
    let is_commit_step = matches!(command, Command::Execute { action, .. } if action.accesses().is_some());
    let is_taken_locally = (is_single_entry_write || is_commit_step) && !has_own_reads(command, answer);
    may_learn && is_taken_locally && is_final(answer) && log.is_learnt_by(&ctx.process, caller.node.id, index)
}

/// Whether an action only replaces the record of the ring's layout, which is no client data.
fn writes_layout(action: &Action) -> bool {
    let Some((collection, CollectionEdit::Txn(txn))) = action.edit() else { return false };
    collection.is_ring_collection()
        && matches!(&txn.success[..], [Op::Put(put)] if put.key.as_bytes() == LAYOUT_KEY)
}
