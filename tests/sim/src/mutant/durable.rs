//! Mutations of the sync rules: votes that leave before their sync, and batches that are stored incompletely.

use super::{MutantNode, Rule};
use crate::volume::DATA_DIR;
use messages::Message;
use messages::storage::{WalRecord, WriteBatch};
use paxos::{PaxosBody, PaxosMessage};
use ring::NodeRef;
use std::path::Path;
use std::sync::Arc;
use storage::DataDir;
use storage::memory_disk::MemoryDisk;

/// The state of a node that treats its batches as synced as soon as it issues them.
#[derive(Debug, Default)]
pub(super) struct EarlySync {
    is_in_flight: bool,
    end_position: u64,
    /// Votes that wait for the real sync, so that only the leader's own vote is early.
    held: Vec<(NodeRef, Message)>,
}

/// The batch that reaches the disk in place of `batch`, if this rule changes it.
pub(crate) fn stored_batch(rule: Rule, batch: &WriteBatch) -> Option<WriteBatch> {
    let mut stored = batch.clone();
    for record in &mut stored.records {
        match (rule, record) {
            (Rule::PromisesStored, WalRecord::Checkpoint { update, .. }) => {
                update.promised = paxos::Ballot::default();
            }
            (Rule::DecidedStored, WalRecord::Log { update, .. }) if update.chosen > update.after => {
                update.entries.clear();
            }
            (Rule::TombstonesStored, WalRecord::Node(node)) => {
                node.ring.iter_mut().for_each(|ring| ring.removed_at.clear());
            }
            (Rule::PartsStored, WalRecord::Log { partition, update }) if partition.is_shared_log() => {
                for (_, entry) in update.entries.iter_mut().filter(|(_, entry)| !entry.parts().is_empty()) {
                    Arc::make_mut(entry).command =
                        paxos::EntryPayload::Shared(paxos::SharedOp::Parts(Vec::new()));
                }
            }
            (Rule::BootStored, WalRecord::Node(node)) => node.boots.truncate(1),
            _ => {}
        }
    }
    if rule == Rule::BasesKept {
        let is_repeated = |record: &WalRecord| matches!(record, WalRecord::SharedCheckpoint { table, .. } if table.rows().len() > 0);
        stored.records.retain(|record| !is_repeated(record));
    }
    (stored != *batch).then_some(stored)
}

impl MutantNode {
    pub(super) fn take_batch(&mut self) -> Option<WriteBatch> {
        if self.early_sync.is_in_flight {
            return None;
        }
        let batch = self.node.poll_write()?;
        if matches!(self.rule, Rule::BatchSynced | Rule::OwnVoteSynced) {
            self.early_sync.is_in_flight = true;
            self.node.handle_synced(self.now, self.early_sync.end_position);
        }
        Some(batch)
    }

    pub(super) fn on_synced(&mut self, end_position: u64) {
        self.early_sync.end_position = end_position;
        if !core::mem::take(&mut self.early_sync.is_in_flight) {
            self.node.handle_synced(self.now, end_position);
        }
        for (to, message) in core::mem::take(&mut self.early_sync.held) {
            self.inject_outbound(to, message);
        }
    }

    /// Returns the message unless it has to wait for the real sync.
    pub(super) fn hold_vote(&mut self, to: NodeRef, message: Message) -> Option<Message> {
        let is_vote = match &message {
            Message::Log { message, .. } => message.body.requires_sync(),
            other => matches!(other, Message::SnapshotAck { .. }),
        };
        if self.rule == Rule::OwnVoteSynced && self.early_sync.is_in_flight && is_vote {
            self.early_sync.held.push((to, message));
            return None;
        }
        Some(message)
    }

    /// A copy of the reply that the node will send to `message` once it has synced.
    pub(super) fn reply_before_sync(&self, message: &Message) -> Option<Message> {
        if let Message::SnapshotChunk { partition, transfer, chunk, snapshot: Some(snapshot) } = message {
            return (self.rule == Rule::SnapshotSynced).then_some(Message::SnapshotAck {
                partition: *partition,
                transfer: *transfer,
                chunks: chunk.number + 1,
                installed_at: Some(snapshot.index),
            });
        }
        let Message::Log { partition, message: PaxosMessage { membership, body } } = message else {
            return None;
        };
        let log = &self.partition(*partition).filter(|p| p.log.members().index == *membership)?.log;
        // Only an idle replica's replies can be made without access to its log.
        let (chosen, is_idle) = (log.chosen(), log.last() == log.chosen());
        let body = match (self.rule, body) {
            (Rule::PromiseSynced, PaxosBody::Prepare { ballot, chosen: theirs })
                if is_idle && *ballot > log.promised() && *theirs == chosen =>
            {
                PaxosBody::Promise { ballot: *ballot, chosen, after: chosen, entries: Vec::new() }
            }
            (Rule::AcceptedSynced, PaxosBody::Accept { ballot, after, entries, .. })
                if *ballot == log.promised() && *after == log.last() =>
            {
                let up_to = after + u64::try_from(entries.len()).ok()?;
                PaxosBody::Accepted {
                    ballot: *ballot,
                    up_to,
                    chosen: 0,
                    has_gap: false,
                    promise_count: 0,
                    check_id: 0,
                }
            }
            _ => return None,
        };
        Some(Message::Log { partition: *partition, message: PaxosMessage { membership: *membership, body } })
    }

    /// Sends the `Prepare` of every candidacy at once.
    pub(super) fn prepare_before_sync(&mut self) {
        if self.rule != Rule::PrepareSynced {
            return;
        }
        let mut early = Vec::new();
        for p in self.node.partitions().filter(|p| p.log.is_candidate()) {
            let body = PaxosBody::Prepare { ballot: p.log.promised(), chosen: p.log.chosen() };
            let message = PaxosMessage { membership: p.log.members().index, body };
            let others = p.log.members().nodes.iter().filter(|n| n.id != self.me.id);
            early.extend(others.map(|to| (*to, Message::Log { partition: p.id, message: message.clone() })));
        }
        early.into_iter().for_each(|(to, message)| self.inject_outbound(to, message));
    }
}

/// Deletes the segments that will be obsolete once the written batch is synced.
pub(crate) fn delete_segments_early(disk: &MemoryDisk, segment_bytes: u64) -> Result<(), storage::Error> {
    let synced = disk.fork();
    let dir = DataDir::open(Arc::new(synced.clone()), Path::new(DATA_DIR))?;
    dir.replay(|_, _, _| Ok::<(), String>(()))?.into_wal(segment_bytes)?.maintenance().run()?;
    for (path, _) in disk.files() {
        if path.extension().is_none_or(|e| e != "tmp") && synced.contents(&path).is_none() {
            disk.delete(&path);
        }
    }
    Ok(())
}
