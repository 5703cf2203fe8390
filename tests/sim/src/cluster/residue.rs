//! State that remains in an idle cluster at the end of a run.

use super::Cluster;
use crate::machine::Machine;
use crate::process::ProcessKind;
use paxos::BOOT_SHIFT;
use ring::NodeKind;
use store::Records;

/// What the checkpoint of a replica may take beyond its data, with the padding of its batches.
const REPLICA_OVERHEAD_BYTES: usize = 1024;
/// The active segment, the spare one, and one that is partly obsolete.
const EXTRA_SEGMENTS: u64 = 3;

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

    /// Describes something that a healed durable ring should not have: a session of an ended process, a
    /// replica on a node without a disk, or a WAL that is too long for its data.
    pub fn durable_leak(&self) -> Option<String> {
        let durable = self.processes.values().filter(|p| p.me.id.is_durable()).count();
        let has_enough = durable >= self.copies();
        for p in self.processes.values() {
            let replicas = p.machine.partitions().count();
            if replicas > 0 && (p.me.id.kind() == NodeKind::Gateway || has_enough && !p.me.id.is_durable()) {
                return Some(format!("{} has no disk, but {replicas} replicas", p.me));
            }
            for led in p.machine.partitions().filter(|led| led.log.is_serving()) {
                let mut sessions = led.records.sessions().iter().map(|(_, session)| session);
                let leaked = sessions.find(|s| {
                    !self.processes.contains_key(&s.gateway)
                        || self.sync_rules.boot(s.gateway).is_some_and(|boot| s.nonce >> BOOT_SHIFT != boot)
                });
                if let Some(session) = leaked {
                    return Some(format!("{} still has a session of an ended process: {session:?}", led.id));
                }
            }
            let (ProcessKind::Durable(id), Some(node)) = (p.kind, p.machine.core()) else { continue };
            let used = self.volumes.get(&id)?.wal.as_ref()?.used_bytes();
            let live =
                u64::try_from(node.memory_usage().total_bytes() + (replicas + 1) * REPLICA_OVERHEAD_BYTES)
                    .ok()?;
            let slack = u64::try_from(self.settings.config.wal_slack_bytes).ok()?;
            // A small segment is up to two thirds header and seal.
            let segment = self.settings.disk.segment_bytes;
            let bound = (3 * live + slack) * segment / (segment - 1024) + EXTRA_SEGMENTS * segment;
            if used > bound {
                return Some(format!("{} uses {used} bytes of disk for {live} bytes of data", p.me));
            }
        }
        None
    }

    /// Describes a leftover lock or unfinished transaction, if there is one.
    pub fn unfinished(&self) -> Option<String> {
        if let Some(p) = self.processes.values().find(|p| !p.machine.has_no_transactions()) {
            return Some(format!("transactions of {} are not over", p.me));
        }
        let mut replicas = self.processes.values().flat_map(|p| p.machine.partitions());
        let locked = replicas.find(|p| p.log.is_leader() && !p.records.has_no_locks())?;
        Some(format!("{} has locks of {:?}", locked.id, locked.records.lock_holders()))
    }

    /// Like [`Cluster::unfinished`], also for decisions and commit ids, which are dropped only after a while.
    pub fn transaction_residue(&self) -> Option<String> {
        self.unfinished().or_else(|| {
            let mut replicas = self.processes.values().flat_map(|p| p.machine.partitions());
            let is_clean = match self.settings.keeps_commit_ids() {
                true => Records::has_no_open_transactions,
                false => Records::has_no_transaction_state,
            };
            let p = replicas.find(|p| p.log.is_leader() && !is_clean(&p.records))?;
            let what = if p.records.has_no_open_transactions() { "commit ids" } else { "decisions" };
            Some(format!("{} still has {what}", p.id))
        })
    }
}
