//! Reads of a plain key, which a transaction's write intent may block.
//!
//! This runs at a partition's leader, after the read's leadership check.
//!
//! Whether a write intent counts is recorded in the log of the transaction's decision partition,
//! `tx.partition`. If that is another partition, the read waits here while `txn::recovery` asks for the
//! transaction's status.
//!
//! For example, `a` is 1, and T has locked it with the intent 2. A read of `a` waits, and `on_tx_status` gets
//! T's status. If T has committed, the read returns 2. If T is pending, it returns 1, unless its caller has
//! asked to wait for the outcome. If T has aborted, it returns 1 once the lock is released.
//!
//! Scans and watches that wait for locks have the status asked for in the same way (`blockers_of_reads`).
//!
//! Invariants:
//! 1. A read that meets a write intent returns the old value only if the transaction was still undecided
//!    after the read arrived, or once the log has dropped the intent.
//! 2. If that transaction has listed plain keys, the read always waits for its decision, because such a
//!    transaction takes effect before it is decided (`ranges`).

use super::{AttemptCaller, Partition};
use crate::context::Context;
use core::time::Duration;
use messages::message::{AttemptResult, Rejection};
use paxos::{EntryPayload, Index};
use ring::Time;
use std::collections::BTreeMap;
use store::transaction::places::Places;
use store::{Command, Key, TxId, TxStatus};

/// A read of a plain key.
#[derive(Clone, Debug)]
pub(super) struct KeyRead {
    pub(super) key: Key,
    /// Whether the reply includes the position in the log at which the key was read, which a transaction's
    /// commit can use.
    pub(super) wants_point: bool,
    /// Such a reply omits a value that is larger than this.
    pub(super) value_bytes_max: u64,
    /// The start time of the reading transaction, if it is retrying after a conflict, and this read has
    /// therefore queued for the key (see `reservations`). A lower value is older, and older transactions have
    /// priority.
    pub(super) started_us: Option<u64>,
}

/// A read whose leadership check has succeeded, and that waits for the status of a transaction.
#[derive(Debug)]
pub(super) struct BlockedRead {
    pub(super) caller: AttemptCaller,
    read: KeyRead,
    tx: TxId,
    since: Time,
}

impl Partition {
    /// Answers a read that has passed its leadership check, unless that needs a decision which another
    /// partition has.
    pub(super) fn read_key(&mut self, ctx: &mut Context, caller: AttemptCaller, read: KeyRead) {
        let state = self.records.lookup(&read.key);
        // A lock without a write leaves the value as it is, whatever its transaction decides.
        let writer = if state.is_write_locked() { state.lock.map(|lock| lock.tx) } else { None };
        let status = match writer {
            Some(tx) if self.is_committing(tx) => TxStatus::Committed,
            Some(tx) if tx.partition != self.id || self.records.is_listing(tx) => {
                // This makes `txn::recovery` look at the partition, and ask for the status.
                ctx.lock_waits.push(self.id);
                return self.pending.blocked.push(BlockedRead { caller, read, tx, since: ctx.now });
            }
            // This is the transaction's decision partition, so the status is known here.
            Some(tx) => self.records.tx_status(&tx),
            // Without a write intent, the status has no effect on the result.
            None => TxStatus::Pending,
        };
        self.respond_to_read(ctx, caller, self.read_result(&read, &state, status));
    }

    /// Whether this leader is about to apply a transaction's writes, which it does only after the commit.
    fn is_committing(&self, tx: TxId) -> bool {
        // The `true` says that the finish applies the write intents instead of dropping them.
        let is_finish = |payload: &EntryPayload<Command>| matches!(payload, EntryPayload::Apply(command) if command.finished() == Some((tx, true)));
        // The entry that releases the locks is either kept back to travel with the next entry, or proposed
        // and not yet decided.
        self.has_deferred_finish(tx)
            || self.is_finishing(tx) && self.log.undecided().any(|(_, entry)| is_finish(&entry.command))
    }

    /// The result of a read, given the status of the transaction that has a write intent on the key, if there
    /// is one.
    fn read_result(&self, read: &KeyRead, state: &store::KeyView<'_>, status: TxStatus) -> AttemptResult {
        let (version, value) = match (state.lock, state.record) {
            // The write is committed, although it is not installed yet.
            (Some(lock), _) if status == TxStatus::Committed && state.is_write_locked() => {
                match lock.intent.value() {
                    Some(value) => (lock.version, Some(value.clone())),
                    // A missing key reports the version of the partition's last removal, and this intent is a
                    // removal.
                    None => (state.removed.max(lock.version), None),
                }
            }
            (_, Some(record)) => (record.version, record.to_value()),
            (_, None) => (state.removed, None),
        };
        if !read.wants_point {
            return AttemptResult::Read { version, value };
        }
        let point = self.records.read_point(self.log.chosen());
        let size_bytes = value.as_ref().map_or(0, |value| ring::to_u64(value.as_bytes().len()));
        if size_bytes > read.value_bytes_max {
            AttemptResult::ValueOmitted { version, size_bytes, point }
        } else {
            AttemptResult::TxRead { version, value, point }
        }
    }

    /// Notes that a watch waits for the release of the exclusive locks up to this index. It then counts as a
    /// blocked read, so that it need not wait for a coordinator that has failed.
    pub(crate) fn await_unlock(&mut self, ctx: &mut Context, index: Index) {
        let version = self.records.version_at(index.min(self.log.chosen()));
        if version > self.pending.awaited_version {
            self.pending.awaited_version = version;
            ctx.lock_waits.push(self.id);
        }
    }

    /// The transactions that keep a watch waiting, once for each of their locks.
    pub(super) fn awaited_holders(&self) -> impl Iterator<Item = TxId> {
        let awaited = self.pending.awaited_version;
        // The version is 0 if no watch has waited.
        let locks = (awaited > 0).then(|| self.records.locks()).into_iter().flatten();
        locks.filter(move |(_, lock)| lock.version <= awaited).map(|(_, lock)| lock.tx)
    }

    /// The transactions that keep a read waiting. The flag says whether one of those reads has reserved its
    /// key for an older transaction, which may then have the blocker aborted.
    pub(crate) fn blockers_of_reads(&self) -> BTreeMap<TxId, bool> {
        let mut blockers: BTreeMap<TxId, bool> = self.awaited_holders().map(|tx| (tx, false)).collect();
        let of_keys = self.pending.blocked.iter().map(|blocked| (&blocked.tx, blocked.read.started_us));
        for (tx, started_us) in of_keys.chain(self.blockers_of_scans()) {
            let is_older = started_us.is_some() && started_us < self.records.started_us(tx);
            *blockers.entry(*tx).or_default() |= is_older;
        }
        blockers
    }

    /// Handles the result of a transaction status check, and answers the reads that arrived before the check.
    ///
    /// `checked_at` is when the check began, and `places` only goes into the finish of a commit. The status
    /// `Aborted` answers no read: the decision partition also reports it for a commit that it has forgotten,
    /// after all partitions had applied it. If this leader was deposed, it may still have the locks of such a
    /// commit. So the reads wait until this partition's log has decided the release.
    pub(crate) fn on_tx_status(
        &mut self,
        ctx: &mut Context,
        tx: TxId,
        (status, places): (TxStatus, Option<Places>),
        checked_at: Time,
    ) {
        if tx.partition == self.id && status == TxStatus::Committed {
            // This is the decision partition, where the conclusion replaces the intents with writes of
            // another version. Only a deposed leader can still have those intents, and it must not answer
            // from them.
            return;
        }
        // While the transaction is pending, the old value is correct, unless it has listed keys (invariant
        // 2). But a caller that waits for locks wants the outcome. The status says nothing about a read that
        // arrived after the check began.
        let is_listing = self.records.is_listing(tx);
        let is_answerable = |blocked: &mut BlockedRead| {
            let tells_value = match status {
                TxStatus::Committed => true,
                TxStatus::Pending => !blocked.caller.waits_for_locks && !is_listing,
                TxStatus::Aborted => false,
            };
            blocked.tx == tx && blocked.since < checked_at && tells_value
        };
        let answerable: Vec<BlockedRead> = self.pending.blocked.extract_if(.., is_answerable).collect();
        for BlockedRead { caller, read, .. } in answerable {
            let state = self.records.lookup(&read.key);
            if state.lock.is_some_and(|lock| lock.tx == tx) {
                self.respond_to_read(ctx, caller, self.read_result(&read, &state, status));
            } else {
                self.read_key(ctx, caller, read);
            }
        }
        // The outcome is known, so this leader releases the locks without waiting for the transaction's
        // coordinator.
        if status != TxStatus::Pending && self.log.is_leader() {
            let finish = if status == TxStatus::Committed {
                Command::finish(tx, places)
            } else {
                Command::FinishTx { tx, commits: false }
            };
            self.finish_tx(ctx, AttemptCaller::internal(ctx.me), finish);
        }
    }

    /// Answers the reads that waited for a transaction which has committed or has released its locks. The
    /// transaction held those locks when the reads arrived, so the reads need no further leadership check,
    /// during which the next transaction would block them again.
    pub(super) fn unblock_reads(&mut self, ctx: &mut Context, tx: TxId) {
        for blocked in self.pending.blocked.extract_if(.., |blocked| blocked.tx == tx).collect::<Vec<_>>() {
            self.read_key(ctx, blocked.caller, blocked.read);
        }
    }

    /// Rejects the reads that have waited for `wait_max`.
    pub(crate) fn reject_late_reads(&mut self, ctx: &mut Context, wait_max: Duration) {
        self.end_late_scans(ctx, wait_max);
        let now = ctx.now;
        for blocked in self.pending.blocked.extract_if(.., |blocked| now.since(blocked.since) > wait_max) {
            blocked.caller.respond(ctx, AttemptResult::Rejected(Rejection::Locked));
        }
    }
}
