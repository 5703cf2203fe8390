//! Linearizable reads at the leader.
//!
//! A leader may have been deposed without knowing it, so a read waits for a leadership check. `ReadTarget`
//! says what to answer after it.
//!
//! Usually `handle_read` queues the read. When the node next sends its messages (a *flush*), `assign_check`
//! gives all new reads one check. `answer_reads` answers them once a quorum has replied. With three members,
//! a read that a follower has sent needs no check, because its request shows that it still follows this
//! leader, and the two are a quorum.
//!
//! The functions that take a new read return an `AttemptEffect`, which says whether the flush has a check or
//! an entry to send. `log.chosen()` is the index up to which the replica's log is decided.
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
use messages::history::HistoryRead;
use messages::keys::KeyQuery;
use messages::message::{AttemptResult, Rejection};
use messages::previous_scans::Dialect;
use messages::scan::Scan;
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
    /// No check is needed. Either the caller follows this node and the two are a quorum, or the read has
    /// already passed a check.
    NoCheckNeeded,
}

/// What a read answers once the leader is confirmed.
#[derive(Clone, Debug)]
pub(super) enum ReadTarget {
    Key(KeyRead),
    /// A key that a transaction has reserved. It is read at the transaction's *turn*, when older ones are
    /// done (`reservations`).
    ReservedKey(KeyRead),
    /// The current log position, as the *point* that a commit will carry (`points`). A partition keeps the
    /// ids of recent commits to recognise repeated ones. If a client reads the point 100 before it first
    /// sends its commit, the partition needs only the ids after 100 to tell. The duration says how much
    /// longer than usual those ids are to be kept.
    Point(Duration),
    /// Like `Point`, for a transaction that has reserved keys of a collection. The reply waits for the
    /// transaction's turn at those keys.
    ReservedItems(Box<ItemTurn>),
    /// A query of plain keys.
    Keys(Box<KeyQuery>),
    /// A scan of this partition, or of a collection in it.
    Find(Box<Scan>, Dialect),
    /// A read of the changes that are kept for watchers.
    History(Box<HistoryRead>),
    /// The decision of a two-phase commit, for a partition that has its locks.
    TxStatus(TxId),
    /// Whether the commit with this client-chosen id is recorded as applied.
    CommitStatus(CommitId),
    /// A query of the collection with this name.
    Query(Key, Box<Query>),
    /// Like `Query`, for a renewal of leases that waits for its own log entry.
    LoggedRenewal(Key, Box<Query>),
    /// Like `Query`, for an etcd transaction that only reads. The last field is its cost in bytes.
    /// `read_cost_bytes` sums and bounds the costs of those that wait, because they all run at once when the
    /// check ends.
    Txn(Key, Box<Query>, usize),
    /// The decided index, up to which a follower of release 0.9 has to apply the log before it serves a read.
    ReadIndex,
    /// A backup's first read, which *pins* the state: it makes a frozen view for the backup to read.
    Pin(PinId),
    /// The end of the log when a backup's second read arrived. It shows whether the log has grown since the
    /// pin.
    Confirm(Index),
    /// Whether the partition has clients' data, and whether a backup is being restored into it.
    RestoreState,
    /// The partition's position, and the latest repair of a replica. From these, an incremental backup learns
    /// whether anything has changed.
    Progress,
    /// The page of a standby's data after this position.
    StandbyPage(Box<Option<BackupPosition>>),
    /// The leader's own read before it proposes the expiries of keys and leases that were due at this time.
    Expiry(Time),
}

impl Partition {
    /// Handles a new read, without a leadership check if the request itself shows that a quorum follows this
    /// leader.
    ///
    /// The request carries the caller's *promise count*, which rises whenever the caller promises a ballot
    /// that supersedes one of this node's. Its *votes*, the replies to this leader's `Accept` messages, carry
    /// the count too. If the two counts are equal, the caller still followed this leader when it sent the
    /// read.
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
        if after > self.log.chosen() {
            // A follower may know these entries as decided before this leader does, and may have reported
            // their results.
            self.defer_read(caller, target, after);
            return AttemptEffect::Nothing;
        }
        let last_before = self.log.last();
        self.answer_read(ctx, caller, target);
        // A query that renews a lease may append a log entry.
        if self.log.last() > last_before { AttemptEffect::Proposed } else { AttemptEffect::Nothing }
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

    /// Makes the followers confirm this leader again, unless a read is waiting for that already. It starts no
    /// election. It only queues a read whose reply is dropped, so that a leadership check is sent, and is
    /// retried like any other.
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

    /// Answers the reads whose leadership checks have succeeded, and whose awaited entries are decided.
    pub(crate) fn answer_reads(&mut self, ctx: &mut Context) {
        if self.pending.reads.is_empty() {
            return;
        }
        let (log, process) = (&self.log, &ctx.process);
        let mut highest_confirmed: Option<u64> = None;
        let is_ready = |read: &mut PendingRead| {
            if read.after > log.chosen() {
                return false;
            }
            let check_id = match read.proof {
                LeadershipProof::CheckDue => return false,
                // The awaited entries may have changed the partition's members. The caller may not be among
                // the new ones, so its confirmation counts only while this node goes on leading.
                LeadershipProof::NoCheckNeeded => return log.is_leader(),
                LeadershipProof::CheckSent(check_id) => check_id,
            };
            // A check also confirms the reads of all earlier checks, so the log is asked only about a later
            // one.
            let is_later_check = highest_confirmed.is_none_or(|highest| check_id > highest);
            if is_later_check && log.is_confirmed(process, check_id) {
                highest_confirmed = Some(check_id);
            }
            highest_confirmed.is_some_and(|highest| check_id <= highest)
        };
        let ready: SmallVec<PendingRead, 1> = self.pending.reads.extract_if(.., is_ready).collect();
        for read in ready {
            self.answer_read(ctx, read.caller, read.target);
        }
    }

    /// Serves a read that satisfies the invariant. Some targets wait again before they reply, such as a
    /// reserved key for its turn.
    pub(super) fn answer_read(&mut self, ctx: &mut Context, caller: AttemptCaller, target: ReadTarget) {
        if self.is_refused_by_restore(&target) {
            // The node that has forwarded the client's request retries after `Busy`.
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
        }
        let backup = |result| AttemptResult::Backup(Box::new(result));
        match target {
            // Reads of keys and collections.
            ReadTarget::Key(read) => self.read_key(ctx, caller, read),
            ReadTarget::Keys(query) => {
                let page = self.query_keys(ctx, &query);
                caller.respond(ctx, AttemptResult::Keys(page));
            }
            ReadTarget::Find(scan, _) if scan.role.is_some() => self.scan_for_transaction(ctx, caller, *scan),
            ReadTarget::Find(scan, dialect) => self.begin_find(ctx, caller, *scan, dialect),
            ReadTarget::Query(collection, query) => self.answer_query(ctx, caller, collection, *query, false),
            ReadTarget::LoggedRenewal(collection, query) => {
                let is_logged = true;
                self.answer_query(ctx, caller, collection, *query, is_logged);
            }
            ReadTarget::Txn(collection, query, cost_bytes) => {
                self.pending.read_cost_bytes -= cost_bytes;
                self.answer_read(ctx, caller, ReadTarget::Query(collection, query));
            }
            ReadTarget::History(read) => {
                let answer = Box::new(self.read_history(ctx, &read));
                caller.respond(ctx, AttemptResult::History(answer));
            }
            ReadTarget::ReadIndex => caller.respond(ctx, AttemptResult::ReadIndex(self.log.chosen())),

            // Reads that prepare a commit, or ask for its outcome.
            ReadTarget::ReservedKey(read) => self.read_in_turn(ctx, caller, TurnRead::Key(read)),
            ReadTarget::ReservedItems(turn) => self.read_in_turn(ctx, caller, TurnRead::Items(turn)),
            ReadTarget::Point(extra_retention) => self.answer_point(ctx, caller, extra_retention),
            ReadTarget::TxStatus(tx) => {
                let result = match self.records.participants(&tx).and_then(|all| all.places()) {
                    Some(places) => {
                        AttemptResult::CommittedAt(messages::options::Options(()), places.clone())
                    }
                    None => AttemptResult::TxStatus(self.records.tx_status(&tx)),
                };
                caller.respond(ctx, result);
            }
            ReadTarget::CommitStatus(id) => {
                let status =
                    if self.records.has_committed(&id) { TxStatus::Committed } else { TxStatus::Pending };
                caller.respond(ctx, AttemptResult::TxStatus(status));
            }

            // Reads for backups and restores.
            // A transaction that has listed keys is undecided, so the state must not be pinned. The gateway
            // asks again, and `begin_pin` then logs that transaction's abort.
            ReadTarget::Pin(_) if self.has_undecided_listing() => {
                caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
            }
            ReadTarget::Pin(id) => {
                let result = self.pin(ctx, id);
                caller.respond(ctx, backup(result));
            }
            ReadTarget::Confirm(index) => caller.respond(ctx, backup(BackupOpResult::Confirmed(index))),
            ReadTarget::RestoreState => {
                let (is_in_use, restore) = (self.records.is_in_use(), self.records.restore_state());
                caller.respond(ctx, backup(BackupOpResult::Inspected { is_in_use, restore }));
            }
            ReadTarget::StandbyPage(after) => {
                let result = self.standby_page(ctx, Option::as_ref(&after));
                caller.respond(ctx, backup(result));
            }
            ReadTarget::Progress => {
                let (progress, repair) = (self.records.progress(self.log.chosen()), ctx.last_repair);
                caller.respond(ctx, backup(BackupOpResult::Progress { progress, repair }));
            }

            // The leader's own read.
            ReadTarget::Expiry(began) => self.on_expiry_confirmed(ctx, began),
        }
    }

    /// Whether the read is refused because a restore from a backup has closed the partition to clients.
    #[inline]
    fn is_refused_by_restore(&self, target: &ReadTarget) -> bool {
        match target {
            ReadTarget::Key(_)
            | ReadTarget::Keys(_)
            | ReadTarget::Find(..)
            | ReadTarget::ReadIndex
            | ReadTarget::ReservedKey(_)
            | ReadTarget::ReservedItems(_)
            | ReadTarget::Point(_)
            | ReadTarget::TxStatus(_)
            | ReadTarget::CommitStatus(_) => self.records.is_restoring(),
            // The ring's own collection, which has the users, stays open.
            ReadTarget::Query(collection, _) | ReadTarget::LoggedRenewal(collection, _) => {
                self.records.is_closed(collection)
            }
            // `answer_read` first has to subtract its cost. It then calls itself with a `Query`, which is
            // checked above.
            ReadTarget::Txn(..) => false,
            // A restore uses this read to learn that the partition has logged its settings for keeping
            // changes, and cannot go on before. A closed partition has no changes that the read could reveal.
            ReadTarget::History(_) => false,
            // These serve backups, restores and the leader itself.
            ReadTarget::Pin(_)
            | ReadTarget::Confirm(_)
            | ReadTarget::RestoreState
            | ReadTarget::StandbyPage(_)
            | ReadTarget::Progress
            | ReadTarget::Expiry(_) => false,
        }
    }
}
