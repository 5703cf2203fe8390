//! Requests that are blocked by transaction locks.
//!
//! Invariant: a request that meets a lock waits for the transaction's decision. A read returns the old value
//! only if the transaction aborted, or was still undecided after the read arrived.

use super::reads::ReadTarget;
use super::{BlockedOp, BlockedRequest, Partition};
use crate::context::Context;
use messages::message::{AttemptResult, Rejection};
use ring::Time;
use std::collections::BTreeMap;
use store::{Action, Command, Key, TxId, TxnStatus};

impl Partition {
    /// The transaction whose lock blocks this action, if any.
    pub(super) fn blocking_lock(&self, action: &Action) -> Option<TxId> {
        if self.records.has_no_locks() {
            return None;
        }
        let lock_holder = |key: &Key| self.records.lookup(key).lock.map(|l| l.tx);
        match action {
            Action::Change { key, .. } => lock_holder(key),
            Action::Commit { keys, .. } => keys.iter().find_map(|(k, _, _)| lock_holder(k)),
            Action::Lock { tx, keys } => keys.iter().find_map(|(k, _, _)| lock_holder(k).filter(|l| l != tx)),
            Action::Edit { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Restore { .. }
            | Action::Administer { .. }
            | Action::RaiseRevision { .. } => None,
        }
    }

    /// The transactions that block requests, each with the arrival times of its first and last such request.
    pub(crate) fn blocking_txns(&self) -> BTreeMap<TxId, (Time, Time)> {
        let mut all: BTreeMap<TxId, (Time, Time)> = BTreeMap::new();
        for b in &self.pending.blocked {
            let times = all.entry(b.tx).or_insert((b.since, b.since));
            *times = (times.0.min(b.since), times.1.max(b.since));
        }
        all
    }

    /// Handles the result of a transaction status check, and answers the reads that arrived before the check.
    pub(crate) fn on_txn_status(&mut self, ctx: &mut Context, tx: TxId, status: TxnStatus, checked_at: Time) {
        let is_read = |b: &mut BlockedRequest| {
            let is_answerable = status != TxnStatus::Pending || !b.caller.waits_for_locks;
            b.tx == tx && matches!(b.op, BlockedOp::Read(_)) && b.since < checked_at && is_answerable
        };
        let reads: Vec<BlockedRequest> = self.pending.blocked.extract_if(.., is_read).collect();
        for b in reads {
            if let BlockedOp::Read(key) = b.op {
                // The lock may have been released meanwhile, or replaced by another.
                let is_same = self.records.lookup(&key).lock.is_some_and(|l| l.tx == tx);
                if is_same {
                    let outcome = self.read_locked(&key, status);
                    b.caller.respond(ctx, outcome);
                } else {
                    self.queue_read(b.caller, ReadTarget::Key(key));
                }
            }
        }
        if status != TxnStatus::Pending && self.log.is_leader() {
            self.propose_internal(Command::FinishTxn { tx, commits: status == TxnStatus::Committed });
        }
    }

    /// Resumes the requests that were blocked by a transaction which has released its locks here.
    pub(super) fn unblock(&mut self, ctx: &mut Context, tx: TxId) {
        let free: Vec<BlockedRequest> = self.pending.blocked.extract_if(.., |b| b.tx == tx).collect();
        for b in free {
            match b.op {
                BlockedOp::Read(key) => {
                    self.queue_read(b.caller, ReadTarget::Key(key));
                }
                BlockedOp::Execute(seq, action) => match self.blocking_lock(&action) {
                    Some(tx) => {
                        let op = BlockedOp::Execute(seq, action);
                        self.pending.blocked.push(BlockedRequest { tx, op, ..b });
                    }
                    None => {
                        self.propose(ctx, b.caller, Command::Execute { seq, action });
                    }
                },
            }
        }
    }

    /// Rejects the requests that were blocked earlier than `before`. None of them was applied.
    pub(crate) fn reject_blocked(&mut self, ctx: &mut Context, before: Time) {
        let late: Vec<BlockedRequest> = self.pending.blocked.extract_if(.., |b| b.since < before).collect();
        for b in late {
            b.caller.respond(ctx, AttemptResult::Rejected(Rejection::Locked));
        }
    }
}
