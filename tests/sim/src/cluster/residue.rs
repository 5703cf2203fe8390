//! State that remains in an idle cluster at the end of a run.

use super::Cluster;
use crate::machine::Machine;

/// Replicas and log entries that remain at the end of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Residue {
    /// The most replicas at one node.
    pub replicas_max: usize,
    /// Entries kept in logs, at all nodes.
    pub entries: u64,
}

impl<M: Machine> Cluster<M> {
    /// Counts the remaining replicas and log entries.
    pub fn residue(&self) -> Residue {
        let mut out = Residue::default();
        for p in self.processes.values() {
            out.replicas_max = out.replicas_max.max(p.machine.partitions().count());
            out.entries += p.machine.partitions().map(|p| p.log.retained_entries()).sum::<u64>();
        }
        out
    }

    /// Describes a leftover lock or unfinished transaction, if there is one.
    pub fn unfinished(&self) -> Option<String> {
        if let Some(p) = self.processes.values().find(|p| !p.machine.has_no_transactions()) {
            return Some(format!("transactions of {} are not over", p.me));
        }
        let led = self.processes.values().flat_map(|p| p.machine.partitions()).filter(|p| p.log.is_leader());
        let mut locks = led.flat_map(|p| p.records.locks().map(|(k, l)| (p.id, k, l)));
        locks.next().map(|(id, key, lock)| format!("{key:?} in {id} is locked: {lock:?}"))
    }
}
