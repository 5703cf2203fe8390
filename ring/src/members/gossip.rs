//! Gossip messages, and the queue of membership updates that are piggybacked on them.
//!
//! Invariants:
//! 1. An update is sent a bounded number of times. Anti-entropy repairs any remaining loss.
//! 2. Membership changes are sent before other changes, which are called reports (see `EntryChange`). Within
//!    each class, the least sent update goes first.
//!
//! Source: Das, Gupta, Motivala 2002, SWIM, section 4.1 (dissemination by piggybacking).

use crate::ident::{NodeId, NodeRef};
use crate::members::info::{EntryChange, MemberInfo, MemberState};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A message of the membership protocol.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Gossip {
    /// A direct probe (SWIM `ping`).
    Ping {
        /// The probe's sequence number, echoed in the ack.
        probe: u64,
        /// Piggybacked updates.
        updates: Vec<MemberInfo>,
        /// Whether the ring may have acknowledged a write.
        has_data: bool,
    },
    /// The reply to a ping (SWIM `ack`).
    Ack {
        /// The sequence number of the ping.
        probe: u64,
        /// Piggybacked updates.
        updates: Vec<MemberInfo>,
        /// Whether the ring may have acknowledged a write.
        has_data: bool,
    },
    /// Asks the receiver to probe `target` for the sender (SWIM `ping-req`).
    PingRequest {
        /// The probe's sequence number, echoed in the indirect ack.
        probe: u64,
        /// The member that does not respond to the sender.
        target: NodeRef,
        /// Piggybacked updates.
        updates: Vec<MemberInfo>,
    },
    /// Reports that the target of a `PingRequest` responded.
    IndirectAck {
        /// The sequence number of the request.
        probe: u64,
        /// The member that responded.
        target: NodeId,
    },
    /// A summary of the sender's table. The receiver sends its newer entries and asks for those it lacks.
    Digest {
        /// (node, incarnation, state) for each entry, including the sender's own.
        entries: Vec<(NodeId, u64, MemberState)>,
        /// Whether the ring may have acknowledged a write.
        has_data: bool,
    },
    /// Entries that the receiver lacks or has in an older version.
    Table {
        /// The entries.
        members: Vec<MemberInfo>,
        /// Whether the ring may have acknowledged a write.
        has_data: bool,
    },
}

impl Gossip {
    /// The member table entries that it carries, to adapt them to a peer's protocol.
    pub fn members_mut(&mut self) -> &mut [MemberInfo] {
        match self {
            Gossip::Ping { updates, .. }
            | Gossip::Ack { updates, .. }
            | Gossip::PingRequest { updates, .. } => updates,
            Gossip::Table { members, .. } => members,
            Gossip::IndirectAck { .. } | Gossip::Digest { .. } => &mut [],
        }
    }

    /// The member table entries that it carries.
    pub fn members(&self) -> &[MemberInfo] {
        match self {
            Gossip::Ping { updates, .. }
            | Gossip::Ack { updates, .. }
            | Gossip::PingRequest { updates, .. } => updates,
            Gossip::Table { members, .. } => members,
            Gossip::IndirectAck { .. } | Gossip::Digest { .. } => &[],
        }
    }
}

/// The members whose updates still have to be disseminated, in priority order.
#[derive(Clone, Debug, Default)]
pub(super) struct UpdateQueue {
    /// (whether it is only a report, number of transmissions, member).
    queue: BTreeSet<(bool, u32, NodeId)>,
    /// The first two fields of each member's item in `queue`, by which that item is found.
    priorities: BTreeMap<NodeId, (bool, u32)>,
}

impl UpdateQueue {
    /// Queues an update about `id`, unless only its figures have changed. A queued membership change keeps
    /// its priority if a report follows.
    pub(super) fn push(&mut self, id: NodeId, change: EntryChange) {
        if change == EntryChange::Figures {
            return;
        }
        let was_report = self.remove(id).unwrap_or(true);
        let priority = (change == EntryChange::Report && was_report, 0);
        self.priorities.insert(id, priority);
        self.queue.insert((priority.0, priority.1, id));
    }

    /// Removes the queued update about `id`. Returns whether it was only a report.
    pub(super) fn remove(&mut self, id: NodeId) -> Option<bool> {
        let (is_report, sent) = self.priorities.remove(&id)?;
        self.queue.remove(&(is_report, sent, id));
        Some(is_report)
    }

    /// Whether a membership change is queued. Only those justify extra messages.
    pub(super) fn is_urgent(&self) -> bool {
        self.queue.first().is_some_and(|(is_report, _, _)| !is_report)
    }

    /// Picks up to `count` members whose updates go into the next message to `to`. Each update is sent
    /// `sends_max` times in total, or `report_sends_max` times if it is only a report.
    /// An update about `to` itself is left out but counts as sent, because in a
    /// ring of two it would otherwise stay queued forever.
    pub(super) fn pick(
        &mut self,
        to: NodeId,
        count: usize,
        sends_max: u32,
        report_sends_max: u32,
    ) -> Vec<NodeId> {
        let picked: Vec<_> = self.queue.iter().take(count).copied().collect();
        for (is_report, sent, id) in &picked {
            self.queue.remove(&(*is_report, *sent, *id));
            if sent + 1 < if *is_report { report_sends_max } else { sends_max } {
                self.queue.insert((*is_report, sent + 1, *id));
                self.priorities.insert(*id, (*is_report, sent + 1));
            } else {
                self.priorities.remove(id);
            }
        }
        picked.into_iter().map(|(_, _, id)| id).filter(|id| *id != to).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_are_sent_a_bounded_number_of_times_urgent_ones_first() {
        let mut updates = UpdateQueue::default();
        updates.push(NodeId(1), EntryChange::Report);
        updates.push(NodeId(2), EntryChange::Membership);
        updates.push(NodeId(3), EntryChange::Figures);
        assert_eq!(updates.pick(NodeId(9), 1, 2, 2), [NodeId(2)]);
        assert_eq!(updates.pick(NodeId(9), 2, 2, 2), [NodeId(2), NodeId(1)]);
        assert!(!updates.is_urgent());
        assert_eq!(updates.pick(NodeId(1), 2, 2, 2), []);
        assert_eq!(updates.pick(NodeId(9), 2, 2, 2), []);
    }
}
