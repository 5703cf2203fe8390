//! Linearizable reads at the leader.
//!
//! Invariant: a read is served once a quorum has confirmed, after the read arrived, that this node leads, and
//! once the records include every entry that another member may have known as decided at that time.

use super::blocked::{Behind, Blocked};
use super::{Caller, Partition, Taken};
use crate::collections::Query;
use crate::context::Context;
use crate::message::Outcome;
use paxos::Index;
use smallvec::SmallVec;
use store::{Key, TxId};

/// A read that waits for a leadership check, or for entries to be applied.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) caller: Caller,
    pub(super) proof: Proof,
    /// Followers may already know entries up to this index as decided, so the read waits for them.
    pub(super) after: Index,
    pub(super) what: Wanted,
}

/// How a read proves that this node was the leader when the read arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// By the leadership check that the next flush sends.
    Due,
    /// By the replies to the leadership check with this id.
    Asked(u64),
    /// By the attempt itself: the caller follows this node, and the two are a quorum.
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
    /// Handles a new read, without a leadership check if the caller's own vote completes a quorum.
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

    /// Queues a read for the next leadership check.
    pub(super) fn read(&mut self, caller: Caller, what: Wanted) -> Taken {
        let after = self.log.sent();
        self.desk.reads.push(Read { caller, proof: Proof::Due, after, what });
        Taken::Reading
    }

    /// Assigns a leadership check to the reads that have none yet.
    pub(crate) fn ask(&mut self, question: u64) {
        let due = self.desk.reads.iter_mut().filter(|r| r.proof == Proof::Due);
        due.for_each(|r| r.proof = Proof::Asked(question));
    }

    /// Whether any read has no leadership check assigned yet.
    pub(crate) fn has_new_reads(&self) -> bool {
        self.desk.reads.iter().any(|r| r.proof == Proof::Due)
    }

    /// Whether any read waits for a leadership check.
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
                // The awaited entries may have ended the membership, and the caller may not be in the next
                // one.
                Proof::Caller => return log.is_leader(),
                Proof::Asked(question) => question,
            };
            // Reads are mostly in the order of their checks, and a later check also confirms earlier reads.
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
