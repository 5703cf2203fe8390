//! Corrupts replicas in memory, and judges the alarms of the nodes' own comparison.
//!
//! Invariant: an alarm about a replica that was not corrupted is a violation, in every run.

use super::Cluster;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use dht::DhtNode;
use messages::{Event, Message};
use ring::{NodeId, PartitionId};
use store::{IncomingSnapshot, Records};

/// The id of the snapshot through which a replica is copied.
const COPY_ID: u64 = 1 << 63;

/// Flips a bit wherever the records contain this text, and returns whether they do.
fn flip(records: &mut Records, text: &[u8]) -> bool {
    records.begin_snapshot(COPY_ID);
    let (mut copy, mut is_found) = (IncomingSnapshot::default(), false);
    while let Some(chunk) = records.next_chunk(COPY_ID, usize::MAX) {
        let mut bytes = postcard::to_vec(&chunk).expect("a chunk has an encoding");
        while let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
            bytes[at] ^= 1;
            is_found = true;
        }
        let complete = copy.receive(postcard::from_bytes(&bytes).expect("only a text has changed"));
        if let Some(mut damaged) = complete.filter(|_| is_found) {
            damaged.change_log = core::mem::take(&mut records.change_log);
            *records = damaged;
        }
    }
    is_found
}

impl Cluster<DhtNode> {
    /// Flips a bit in each key or value on a node that contains this text. Returns the partitions that it has
    /// hit.
    pub fn corrupt(&mut self, node: NodeId, text: &str) -> Vec<PartitionId> {
        let Some(process) = self.processes.get_mut(&node) else { return Vec::new() };
        let mut hit = Vec::new();
        process
            .machine
            .change_records_for_tests(|id, records| hit.extend(flip(records, text.as_bytes()).then_some(id)));
        self.invariants.corrupted.extend(hit.iter().map(|id| (*id, node)));
        hit
    }
}

impl<M: Machine> Cluster<M> {
    /// Checks that the corrupted replicas have the state of the others again. Any further alarm is a
    /// violation.
    pub fn check_repaired(&mut self) -> Result<(), Violation> {
        self.invariants.corrupted.clear();
        self.invariants.tainted.clear();
        self.check_all_records()
    }

    pub(super) fn note_copied_damage(&mut self, from: NodeId, to: NodeId, message: &Message) {
        if let Message::SnapshotChunk { partition, .. } = message
            && self.invariants.may_differ(*partition, from)
        {
            self.invariants.tainted.insert((*partition, to));
        }
    }

    pub(super) fn check_alarm(&self, event: &Event) -> Result<(), Violation> {
        let corrupted = &self.invariants.corrupted;
        let is_false = matches!(event, Event::ReplicaDiverged(id, node) if !corrupted.contains(&(*id, node.id)))
            || matches!(event, Event::PartitionDisputed(id) if corrupted.iter().all(|replica| replica.0 != *id));
        if is_false { violated("no false alarm", format!("{event:?}")) } else { Ok(()) }
    }
}
