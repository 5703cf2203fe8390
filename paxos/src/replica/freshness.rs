//! Bounds what a partition may have decided, from the votes of a quorum. It needs no leader and writes
//! nothing.
//!
//! A decided entry was accepted by a quorum. If the votes of another quorum all end at or before an index, no
//! later entry was decided before the earliest of those reports. For example, the three members report 40, 41
//! and 45. Two of them end at or before 41, so entry 42 had no quorum, and a replica that has decided 41 was
//! current.
//!
//! Source: `docs/design/reads.md`, "Stale reads".

use super::Replica;
use crate::entry::{Index, Payload};
use crate::process::ProcessState;
use ring::NodeId;

impl<C: Payload> Replica<C> {
    /// The highest index that may have been decided with this replica's vote.
    pub fn votes_end(&self) -> Index {
        // `led_by == promised` means that the promised leader's first entry is decided. The entries after
        // `accepted_up_to` are then leftovers of earlier ballots, which never will be.
        if self.led_by == self.promised { self.accepted_up_to } else { self.log.last() }
    }

    /// An index up to `chosen` after which nothing was decided when the `reports` were requested. Each report
    /// is a node's [`Replica::votes_end`]. `None` if they are no quorum, or this replica has yet to catch up
    /// with them.
    pub fn decided_bound(&self, process: &ProcessState, reports: &[(NodeId, Index)]) -> Option<Index> {
        // The entry after the bound must belong to the membership whose quorum is counted. So the bound is at
        // least `members.index`, the entry that created that membership.
        let bounds = reports.iter().map(|(_, end)| (*end).max(self.members.index));
        let has_quorum = |bound: &Index| {
            self.has_quorum(process, |id| reports.iter().any(|(node, end)| *node == id && end <= bound))
        };
        bounds.filter(|bound| *bound <= self.chosen).filter(has_quorum).min()
    }
}
