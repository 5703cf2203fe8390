//! Linearizable reads at the leader.
//!
//! A leader may have been deposed without knowing it, so a read waits until a quorum confirms that this node still leads. That
//! round trip is a *leadership check*, like Raft's ReadIndex. `ReadTarget` says what to answer after it.
//!
//! Usually `handle_read` queues the read. When the node next sends its messages (a *flush*), `assign_check` gives all new reads
//! one check. `answer_reads` answers them once a quorum has replied. With three members, a read that a follower has sent needs no
//! check, because its request shows that it still follows this leader, and the two are a quorum.
//!
//! Invariant: a read is served once a quorum has confirmed, after the read arrived, that this node leads, and
//! once the records include every entry that another member may have known as decided at that time.

use super::blocked::KeyRead;
use super::points::{ItemTurn, TurnRead};
use super::{AttemptCaller, AttemptEffect, Partition};
use crate::context::Context;
use core::time::Duration;
use messages::backup::BackupOpResult;
use messages::collections::Query;
use messages::find::FindQuery;
use messages::history::HistoryRead;
use messages::keys::KeyQuery;
use messages::message::{AttemptResult, Rejection};
use paxos::Index;
use ring::Time;
use smallvec::SmallVec;
use store::backup::{BackupPosition, PinId};
use store::{CommitId, Key, TxId, TxStatus};

/// A read that waits for a leadership check, or for entries to be applied.
#[derive(Debug)]
pub(super) struct PendingRead {
    pub(super) caller: AttemptCaller,
    pub(super) proof: LeadershipProof,
    /// Followers may already know entries up to this index as decided, so the read waits for them.
    pub(super) after: Index,
    pub(super) target: ReadTarget,
}

/// How a read proves that this node was the leader when the read arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeadershipProof {
    /// By the leadership check that the next flush sends.
    CheckDue,
    /// By the replies to the leadership check with this id.
    CheckSent(u64),
    /// No check is needed. Either the caller follows this node and the two are a quorum, or the read has already passed a
    /// check.
    NoCheckNeeded,
}

/// What a read answers once the leader is confirmed.
#[derive(Clone, Debug)]
pub(super) enum ReadTarget {
    Key(KeyRead),
    /// A key that a transaction has reserved. It is read at the transaction's *turn*, when older ones are done (`reservations`).
    ReservedKey(KeyRead),
    /// The current log position, as the *point* by which repetitions of a commit are recognised (`points`). The duration says how
    /// much longer than usual the commit ids after it are kept.
    Point(Duration),
    /// A point that is returned when its transaction has its turn at some keys of a collection.
    ReservedItems(Box<ItemTurn>),
    /// A query of the keys outside collections.
    Keys(Box<KeyQuery>),
    Find(Box<FindQuery>),
    /// A read of the changes that are kept for watchers.
    History(Box<HistoryRead>),
    TxStatus(TxId),
    CommitStatus(CommitId),
    /// A query of the collection with this name.
    Query(Key, Box<Query>),
    /// A query that is a transaction. Its cost in bytes counts towards a limit on the waiting ones until it is answered.
    Txn(Key, Box<Query>, usize),
    /// The decided index, up to which a follower has to apply the log before it serves a read.
    ReadIndex,
    /// A backup's first read, which *pins* the state: it makes a frozen view for the backup to read.
    Pin(PinId),
    /// The end of the log when a backup's second read arrived. It shows whether the log has grown since the pin.
    Confirm(Index),
    /// Whether the partition has clients' data, and whether a backup is being restored into it.
    RestoreState,
    /// Where the partition stands, from which an incremental backup learns whether anything has changed.
    Progress,
    /// A page of the data of a standby, which is a closed ring that applies another ring's backups.
    StandbyPage(Box<Option<BackupPosition>>),
    /// The leader's own read before it proposes the expiries of keys and leases that were due at this time.
    Expiry(Time),
}

impl Partition {
    /// Handles a new read, without a leadership check if the caller's own vote completes a quorum.
    pub(super) fn handle_read(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        target: ReadTarget,
    ) -> AttemptEffect {
        if !self.log.is_confirmed_by(&ctx.process, caller.node.id, caller.promise_count) {
            return self.queue_read(caller, target);
        }
        let after = self.log.highest_sent();
        if after <= self.log.chosen() {
            let last = self.log.last();
            self.answer_read(ctx, caller, target);
            if self.log.last() > last {
                // The read has renewed a lease, and that renewal needed a log entry.
                return AttemptEffect::Proposed;
            }
        } else {
            self.defer_read(caller, target, after);
        }
        AttemptEffect::Nothing
    }

    /// Queues a read that needs no further leadership check until the entries up to `after` are applied.
    pub(super) fn defer_read(&mut self, caller: AttemptCaller, target: ReadTarget, after: Index) {
        self.pending.reads.push(PendingRead { caller, proof: LeadershipProof::NoCheckNeeded, after, target });
    }

    /// Queues a read for the next leadership check.
    pub(super) fn queue_read(&mut self, caller: AttemptCaller, target: ReadTarget) -> AttemptEffect {
        self.queue_read_after(caller, target, self.log.highest_sent())
    }

    /// Like `queue_read`, for a read that waits for the entries up to `after`.
    pub(super) fn queue_read_after(
        &mut self,
        caller: AttemptCaller,
        target: ReadTarget,
        after: Index,
    ) -> AttemptEffect {
        self.pending.reads.push(PendingRead { caller, proof: LeadershipProof::CheckDue, after, target });
        AttemptEffect::ReadQueued
    }

    /// Makes a quorum confirm this leader, unless a read is waiting for that already. It queues a read without a caller, so
    /// that the check is repeated like that of any read.
    pub(crate) fn request_votes(&mut self, ctx: &Context) {
        if !self.has_unconfirmed_reads() {
            self.queue_read(AttemptCaller::internal(ctx.me), ReadTarget::ReadIndex);
        }
    }

    /// Assigns a leadership check to the reads that have none yet.
    pub(crate) fn assign_check(&mut self, check_id: u64) {
        for read in &mut self.pending.reads {
            if read.proof == LeadershipProof::CheckDue {
                read.proof = LeadershipProof::CheckSent(check_id);
            }
        }
    }

    /// Whether any read has no leadership check assigned yet.
    #[inline]
    pub(crate) fn has_new_reads(&self) -> bool {
        self.pending.reads.iter().any(|read| read.proof == LeadershipProof::CheckDue)
    }

    /// Whether any read still waits for this leadership check or an earlier one.
    pub(crate) fn awaits_check(&self, check_id: u64) -> bool {
        self.pending
            .reads
            .iter()
            .any(|read| matches!(read.proof, LeadershipProof::CheckSent(id) if id <= check_id))
    }

    /// Whether any read waits for a leadership check.
    pub(crate) fn has_unconfirmed_reads(&self) -> bool {
        self.pending.reads.iter().any(|read| read.proof != LeadershipProof::NoCheckNeeded)
    }

    /// Answers the reads that are confirmed.
    pub(crate) fn answer_reads(&mut self, ctx: &mut Context) {
        if self.pending.reads.is_empty() {
            return;
        }
        let (log, process) = (&self.log, &ctx.process);
        // The highest check that was found to be confirmed.
        let mut confirmed: Option<u64> = None;
        let is_done = |read: &mut PendingRead| {
            if read.after > log.chosen() {
                return false;
            }
            let check_id = match read.proof {
                LeadershipProof::CheckDue => return false,
                // The awaited entries may have ended the membership, and the caller may not be in the next
                // one.
                LeadershipProof::NoCheckNeeded => return log.is_leader(),
                LeadershipProof::CheckSent(check_id) => check_id,
            };
            // Reads are mostly in the order of their checks, and a later check also confirms earlier reads.
            if confirmed.is_none_or(|highest| check_id > highest) && log.is_confirmed(process, check_id) {
                confirmed = Some(check_id);
            }
            confirmed.is_some_and(|highest| check_id <= highest)
        };
        let done: SmallVec<[PendingRead; 1]> = self.pending.reads.extract_if(.., is_done).collect();
        for read in done {
            self.answer_read(ctx, read.caller, read.target);
        }
    }

    pub(super) fn answer_read(&mut self, ctx: &mut Context, caller: AttemptCaller, target: ReadTarget) {
        let backup = |result| AttemptResult::Backup(Box::new(result));
        let read = match target {
            ReadTarget::Pin(id) => {
                let result = self.pin(ctx, id);
                return caller.respond(ctx, backup(result));
            }
            ReadTarget::Confirm(index) => {
                return caller.respond(ctx, backup(BackupOpResult::Confirmed(index)));
            }
            ReadTarget::RestoreState => {
                let (is_in_use, restore) = (self.records.is_in_use(), self.records.restore_state());
                return caller.respond(ctx, backup(BackupOpResult::Inspected { is_in_use, restore }));
            }
            ReadTarget::StandbyPage(after) => {
                let result = self.standby_page(ctx, Option::as_ref(&after));
                return caller.respond(ctx, backup(result));
            }
            ReadTarget::Progress => {
                let (progress, repair) = (self.records.progress(self.log.chosen()), ctx.last_repair);
                return caller.respond(ctx, backup(BackupOpResult::Progress { progress, repair }));
            }
            ReadTarget::Txn(collection, query, cost_bytes) => {
                self.pending.read_cost_bytes -= cost_bytes;
                return self.answer_read(ctx, caller, ReadTarget::Query(collection, query));
            }
            ReadTarget::Expiry(began) => return self.on_expiry_confirmed(ctx, began),
            ReadTarget::Query(collection, query) if !self.records.is_closed(&collection) => {
                return self.answer_query(ctx, caller, collection, *query);
            }
            // The collection is closed to clients, as during a restore. The gateway retries after `Busy`.
            ReadTarget::Query(..) => return caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy)),
            // This is answered during a restore too, because the restore waits until the partition has logged the history's
            // rules. A partition that a restore has closed has no events.
            ReadTarget::History(read) => {
                let answer = Box::new(self.read_history(ctx, &read));
                return caller.respond(ctx, AttemptResult::History(answer));
            }
            _ if self.records.is_restoring() => {
                return caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
            }
            ReadTarget::TxStatus(tx) => {
                return caller.respond(ctx, AttemptResult::TxStatus(self.records.tx_status(&tx)));
            }
            ReadTarget::CommitStatus(id) => {
                let status =
                    if self.records.has_committed(&id) { TxStatus::Committed } else { TxStatus::Pending };
                return caller.respond(ctx, AttemptResult::TxStatus(status));
            }
            ReadTarget::ReadIndex => return caller.respond(ctx, AttemptResult::ReadIndex(self.log.chosen())),
            ReadTarget::Keys(query) => {
                let page = self.query_keys(ctx, &query);
                return caller.respond(ctx, AttemptResult::Keys(page));
            }
            ReadTarget::Find(query) => return self.begin_find(ctx, caller, *query),
            ReadTarget::ReservedKey(read) => return self.read_in_turn(ctx, caller, TurnRead::Key(read)),
            ReadTarget::Point(extra_retention) => return self.answer_point(ctx, caller, extra_retention),
            ReadTarget::ReservedItems(turn) => return self.read_in_turn(ctx, caller, TurnRead::Items(turn)),
            ReadTarget::Key(read) => read,
        };
        self.read_key(ctx, caller, read);
    }
}
