//! Reads at their leader: what confirms each, and when it may be answered.
//!
//! Keeps: a read is answered from the records once a quorum has confirmed, after the read came, that this node leads, and once the
//! records have all that others may have known then.

use super::blocked::{Behind, Blocked};
use super::{Caller, Partition, Taken};
use crate::collections::Query;
use crate::context::Context;
use crate::message::Outcome;
use paxos::Index;
use smallvec::SmallVec;
use store::{Key, TxId};

/// A read that waits to be confirmed.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) caller: Caller,
    pub(super) proof: Proof,
    /// What others may know to be decided already: it is answered when this node knows, too.
    pub(super) after: Index,
    pub(super) what: Wanted,
}

/// What shows that this node led when a read came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// A question that will be asked at the end of the turn.
    Due,
    /// The answers to this question.
    Asked(u64),
    /// The caller follows this node, which makes a quorum.
    Caller,
}

#[derive(Clone, Debug)]
pub(super) enum Wanted {
    Key(Key),
    Standing(TxId),
    Look(Key, Box<Query>),
    Horizon,
}

impl Partition {
    /// A read that has just come.
    pub(super) fn take_read(&mut self, ctx: &mut Context, caller: Caller, what: Wanted) -> Taken {
        if !self.log.is_confirmed_by(&ctx.process, caller.node.id, caller.number) {
            return self.read(caller, what);
        }
        let after = self.log.sent();
        if after <= self.log.chosen() {
            self.answer_read(ctx, caller, what);
        } else {
            self.desk.reads.push(Read { caller, proof: Proof::Caller, after, what });
        }
        Taken::Nothing
    }

    /// A read that is to be confirmed.
    pub(super) fn read(&mut self, caller: Caller, what: Wanted) -> Taken {
        let after = self.log.sent();
        self.desk.reads.push(Read { caller, proof: Proof::Due, after, what });
        Taken::Reading
    }

    /// Gives the reads of this turn the question that will confirm them.
    pub(crate) fn ask(&mut self, question: u64) {
        let due = self.desk.reads.iter_mut().filter(|r| r.proof == Proof::Due);
        due.for_each(|r| r.proof = Proof::Asked(question));
    }

    /// Whether reads came for which no question was asked.
    pub(crate) fn has_new_reads(&self) -> bool {
        self.desk.reads.iter().any(|r| r.proof == Proof::Due)
    }

    /// Whether reads wait to be confirmed.
    pub(crate) fn is_reading(&self) -> bool {
        self.desk.reads.iter().any(|r| r.proof != Proof::Caller)
    }

    /// Answers the reads that are confirmed.
    pub(crate) fn answer_reads(&mut self, ctx: &mut Context) {
        if self.desk.reads.is_empty() {
            return;
        }
        let (log, process) = (&self.log, &ctx.process);
        let mut confirmed: Option<u64> = None;
        let is_done = |r: &mut Read| {
            if r.after > log.chosen() {
                return false;
            }
            let question = match r.proof {
                Proof::Due => return false,
                // What it had to wait for may be the end of its membership, of which the caller need not be any more.
                Proof::Caller => return log.is_leader(),
                Proof::Asked(question) => question,
            };
            // They are in the order of their questions mostly, and the later one confirms the earlier.
            if confirmed.is_none_or(|c| question > c) && log.is_confirmed(process, question) {
                confirmed = Some(question);
            }
            confirmed.is_some_and(|c| question <= c)
        };
        let done: SmallVec<[Read; 1]> = self.desk.reads.extract_if(.., is_done).collect();
        for read in done {
            self.answer_read(ctx, read.caller, read.what);
        }
    }

    pub(super) fn answer_read(&mut self, ctx: &mut Context, caller: Caller, what: Wanted) {
        let key = match what {
            Wanted::Standing(tx) => {
                return caller.answer(ctx, Outcome::Stands(self.records.standing(&tx)));
            }
            Wanted::Look(collection, query) => return self.answer_look(ctx, caller, collection, *query),
            Wanted::Horizon => return caller.answer(ctx, Outcome::Horizon(self.log.chosen())),
            Wanted::Key(key) => key,
        };
        let look = self.records.look(&key);
        if let Some(lock) = look.lock
            && lock.intent != store::Intent::Keep
        {
            let tx = lock.tx;
            if tx.partition == self.id {
                let standing = self.records.standing(&tx);
                return caller.answer(ctx, self.behind_lock(&key, standing));
            }
            let since = ctx.now;
            return self.desk.blocked.push(Blocked { caller, tx, since, what: Behind::Read(key) });
        }
        caller.answer(ctx, seen(look.record, look.removed));
    }
}

pub(super) fn seen(record: Option<&store::Record>, removed: Index) -> Outcome {
    match record {
        Some(r) => Outcome::Read { version: r.version, value: r.value.clone() },
        None => Outcome::Read { version: removed, value: None },
    }
}
