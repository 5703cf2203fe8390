//! Requests that are blocked by transaction locks.
//!
//! Invariant: a request that meets a lock waits for the transaction's decision. A read returns the old value
//! only if the transaction aborted, or was still undecided after the read arrived.

use super::reads::{Wanted, seen};
use super::{Caller, Partition};
use crate::context::Context;
use crate::message::{Denial, Outcome};
use ring::Time;
use std::collections::BTreeMap;
use store::{Action, Command, Key, Standing, Ticket, TxId};

/// A request that waits for a transaction's lock.
#[derive(Debug)]
pub(super) struct Blocked {
    pub(super) caller: Caller,
    pub(super) tx: TxId,
    pub(super) since: Time,
    pub(super) what: Behind,
}

#[derive(Debug)]
pub(super) enum Behind {
    Read(Key),
    Do(Ticket, Action),
}

impl Partition {
    /// The transaction whose lock blocks this action, if any.
    pub(super) fn lock_before(&self, action: &Action) -> Option<TxId> {
        if self.records.has_no_locks() {
            return None;
        }
        let of = |key: &Key| self.records.look(key).lock.map(|l| l.tx);
        match action {
            Action::Change { key, .. } => of(key),
            Action::Commit { keys, .. } => keys.iter().find_map(|(k, _, _)| of(k)),
            Action::Lock { tx, keys } => keys.iter().find_map(|(k, _, _)| of(k).filter(|l| l != tx)),
            Action::Edit { .. } | Action::Decide { .. } | Action::Abort { .. } | Action::Resolve { .. } => {
                None
            }
        }
    }

    /// The result of reading a locked key, given the status of the transaction that holds the lock.
    pub(super) fn behind_lock(&self, key: &Key, standing: Standing) -> Outcome {
        let look = self.records.look(key);
        match (look.lock, standing) {
            (Some(lock), Standing::Committed) => match &lock.intent {
                store::Intent::Put(v) => Outcome::Read { version: lock.version, value: Some(v.clone()) },
                store::Intent::Delete => {
                    Outcome::Read { version: look.removed.max(lock.version), value: None }
                }
                store::Intent::Keep => seen(look.record, look.removed),
            },
            _ => seen(look.record, look.removed),
        }
    }

    /// The transactions that block requests, each with the arrival times of its first and last such request.
    pub(crate) fn obstacles(&self) -> BTreeMap<TxId, (Time, Time)> {
        let mut all: BTreeMap<TxId, (Time, Time)> = BTreeMap::new();
        for b in &self.desk.blocked {
            let times = all.entry(b.tx).or_insert((b.since, b.since));
            *times = (times.0.min(b.since), times.1.max(b.since));
        }
        all
    }

    /// Handles the result of a transaction status check, and answers the reads that arrived before the check.
    pub(crate) fn learn_standing(&mut self, ctx: &mut Context, tx: TxId, standing: Standing, asked: Time) {
        let is_read = |b: &mut Blocked| {
            let is_told = standing != Standing::Pending || !b.caller.waits;
            b.tx == tx && matches!(b.what, Behind::Read(_)) && b.since < asked && is_told
        };
        let reads: Vec<Blocked> = self.desk.blocked.extract_if(.., is_read).collect();
        for b in reads {
            if let Behind::Read(key) = b.what {
                // The lock may have been released meanwhile, or replaced by another.
                let is_same = self.records.look(&key).lock.is_some_and(|l| l.tx == tx);
                if is_same {
                    let outcome = self.behind_lock(&key, standing);
                    b.caller.answer(ctx, outcome);
                } else {
                    self.read(b.caller, Wanted::Key(key));
                }
            }
        }
        if standing != Standing::Pending && self.log.is_leader() {
            self.propose_own(Command::End { tx, commits: standing == Standing::Committed });
        }
    }

    /// Resumes the requests that were blocked by a transaction which has released its locks here.
    pub(super) fn unblock(&mut self, ctx: &mut Context, tx: TxId) {
        let free: Vec<Blocked> = self.desk.blocked.extract_if(.., |b| b.tx == tx).collect();
        for b in free {
            match b.what {
                Behind::Read(key) => {
                    self.read(b.caller, Wanted::Key(key));
                }
                Behind::Do(ticket, action) => match self.lock_before(&action) {
                    Some(tx) => {
                        let what = Behind::Do(ticket, action);
                        self.desk.blocked.push(Blocked { tx, what, ..b });
                    }
                    None => {
                        self.propose(ctx, b.caller, Command::Do { ticket, action });
                    }
                },
            }
        }
    }

    /// Rejects the requests that were blocked earlier than `before`. None of them was applied.
    pub(crate) fn refuse_blocked(&mut self, ctx: &mut Context, before: Time) {
        let late: Vec<Blocked> = self.desk.blocked.extract_if(.., |b| b.since < before).collect();
        for b in late {
            b.caller.answer(ctx, Outcome::Denied(Denial::Locked));
        }
    }
}
