//! One partition's side of a joint commit, at the leader of their shared log. `replication::joint` brings the
//! partitions together, and `store::records::joint` plans the entry. `JointParticipant` shows that planner a
//! partition's records, its undecided entries, and the keys for which older requests wait.

use super::reservations::WaitingWrite;
use super::{AttemptCaller, Partition};
use crate::context::Context;
use paxos::Index;
use store::records::joint::LedPartition;
use store::transaction::access::LockMode;
use store::transaction::joint::JointPart;
use store::{Command, Key, Records};

/// A partition as one joint commit sees it.
pub(crate) struct JointParticipant<'a> {
    pub(crate) ctx: &'a Context,
    pub(crate) replica: &'a Partition,
    /// The age of the commit's transaction.
    pub(crate) started_us: u64,
    /// Whether the commit has waited so long that only a long turn still delays it.
    pub(crate) is_overdue: bool,
}

impl LedPartition for JointParticipant<'_> {
    fn records(&self) -> &Records {
        &self.replica.records
    }

    fn last(&self) -> Index {
        self.replica.log.last()
    }

    fn undecided(&self) -> impl Iterator<Item = (Index, &Command)> {
        self.replica.undecided_commands()
    }

    /// Whether an older request should get the key first, which affects only fairness. An older transaction's
    /// reservation delays only a write. A request that waits for a key lock goes first if the two modes
    /// exclude each other.
    fn is_promised(&self, key: &Key, mode: LockMode) -> bool {
        let pending = &self.replica.pending;
        let write =
            WaitingWrite { started_us: self.started_us, is_overdue: self.is_overdue, is_commit: true };
        (mode == LockMode::Exclusive && pending.reservations.delays(self.ctx, key, write))
            || pending.locks.has_older_claim(key, mode, self.started_us)
    }
}

impl Partition {
    /// Whether a cut keeps new entries out of the log.
    pub(crate) fn is_held(&self) -> bool {
        self.pending.holds.is_active()
    }

    /// Appends this partition's part of a joint entry. Only the decision partition's part has the
    /// transaction's outcome, and `caller` gets that as its result.
    pub(crate) fn propose_part(&mut self, ctx: &mut Context, caller: AttemptCaller, part: JointPart) {
        self.propose(ctx, caller, Command::Joint(Box::new(part)));
    }
}
