//! A gateway's state for each partition: its client sessions and the cached leader.

use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::VecDeque;
use store::Ticket;

/// Identifies a session of this gateway. Each partition has one for ordinary writes and one for transaction
/// decisions, which are acknowledged much later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaneId {
    pub(crate) partition: PartitionId,
    pub(crate) decides: bool,
}

/// The gateway's side of one client session.
#[derive(Debug, Default)]
pub(super) struct Lane {
    table: Option<Index>,
    last: u64,
    /// Sequence numbers without a final result, in ascending order, each with the id of its operation.
    open: VecDeque<(u64, u64)>,
    is_opening: bool,
    /// Operations that wait for the session to open.
    waiting: Vec<u64>,
}

impl Lane {
    /// Assigns the next sequence number, if the session is open.
    pub(super) fn draw(&mut self, operation: u64) -> Option<Ticket> {
        let table = self.table?;
        self.last += 1;
        self.open.push_back((self.last, operation));
        Some(Ticket { table, number: self.last, low: 0 })
    }

    /// The sequence number up to which all operations have ended.
    pub(super) fn low(&self, table: Index) -> u64 {
        if self.table != Some(table) {
            return 0;
        }
        self.open.front().map_or(self.last, |(n, _)| n - 1)
    }

    /// Marks a sequence number as ended.
    pub(super) fn answered(&mut self, table: Index, number: u64) {
        if self.table == Some(table)
            && let Ok(at) = self.open.binary_search_by_key(&number, |(n, _)| *n)
        {
            self.open.remove(at);
        }
    }

    /// The operation with this sequence number, if it is still in flight.
    pub(super) fn operation(&self, ticket: Ticket) -> Option<u64> {
        let at = self.open.binary_search_by_key(&ticket.number, |(n, _)| *n).ok()?;
        self.open.get(at).filter(|_| self.table == Some(ticket.table)).map(|(_, operation)| *operation)
    }

    /// Whether an operation up to this sequence number is still in flight in the same session.
    pub(super) fn is_open_before(&self, ticket: Ticket) -> bool {
        self.table == Some(ticket.table) && self.low(ticket.table) < ticket.number
    }

    /// The partition has closed the session, so the next write needs a new one.
    pub(super) fn closed(&mut self, table: Index) {
        if self.table == Some(table) {
            (self.table, self.last) = (None, 0);
            self.open.clear();
        }
    }

    pub(super) fn wait(&mut self, operation: u64) {
        if !self.waiting.contains(&operation) {
            self.waiting.push(operation);
        }
    }

    /// Marks the session as opening. Returns false if it is already open or opening.
    pub(super) fn begin_opening(&mut self) -> bool {
        self.table.is_none() && !core::mem::replace(&mut self.is_opening, true)
    }

    /// Records the opened session, or `None` on failure. Returns the operations that were waiting for it.
    pub(super) fn opened(&mut self, table: Option<Index>) -> Vec<u64> {
        self.is_opening = false;
        self.table = table;
        core::mem::take(&mut self.waiting)
    }
}

/// All sessions of this gateway, and its leader cache.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    lanes: Vec<Option<Box<Lane>>>,
    leaders: Vec<Option<NodeRef>>,
}

impl Lanes {
    pub(super) fn get(&mut self, id: LaneId) -> &mut Lane {
        let at = usize::try_from(id.partition.0).unwrap_or(0) * 2 + usize::from(id.decides);
        if at >= self.lanes.len() {
            self.lanes.resize_with(at + 1, || None);
        }
        self.lanes.get_mut(at).expect("the vector was just resized").get_or_insert_default()
    }

    pub(super) fn leader(&self, partition: PartitionId) -> Option<NodeRef> {
        self.leaders.get(usize::try_from(partition.0).unwrap_or(0)).copied().flatten()
    }

    pub(super) fn set_leader(&mut self, partition: PartitionId, leader: Option<NodeRef>) {
        let at = usize::try_from(partition.0).unwrap_or(0);
        if at >= self.leaders.len() {
            self.leaders.resize(at + 1, None);
        }
        if let Some(l) = self.leaders.get_mut(at) {
            *l = leader;
        }
    }

    /// Removes a node from the leader cache.
    pub(super) fn lose(&mut self, node: NodeId) {
        for leader in &mut self.leaders {
            leader.take_if(|l| l.id == node);
        }
    }
}
