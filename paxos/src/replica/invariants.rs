//! Checks a replica's invariants while it runs. A peer or a disk could violate them, so a violation is
//! reported instead of asserted.

use super::{Replica, Role};
use crate::entry::{Entry, Index, Payload};
use crate::process::ProcessState;

impl<C: Payload> Replica<C> {
    /// An invariant that does not hold. The replica must then neither vote nor serve.
    pub fn violation(&self, process: &ProcessState) -> Option<&'static str> {
        let indexes =
            [self.log.truncated(), self.delivered, self.chosen, self.accepted_up_to, self.log.last()];
        if self.violation.is_some() {
            self.violation
        } else if !indexes.is_sorted() {
            Some("a log is truncated, delivered, decided and voted for in that order")
        } else if self.members.nodes.is_empty() {
            Some("a membership has a member")
        } else if matches!(&self.role, Role::Leader(l) if l.ballot != self.promised || !self.is_member(process))
        {
            Some("a leader is a member, and has promised its own ballot")
        } else {
            None
        }
    }

    pub(super) fn check(&mut self, holds: bool, invariant: &'static str) {
        if !holds {
            self.violation.get_or_insert(invariant);
        }
    }

    /// Compares an entry that another replica reports as decided with the one that this replica has decided.
    pub(super) fn check_decided(&mut self, index: Index, entry: &Entry<C>) {
        // A ballot creates at most one entry per index.
        let is_same = self.log.get(index).is_none_or(|own| own.entry.created_by == entry.created_by);
        self.check(is_same, "at most one entry is decided for each index");
    }
}
