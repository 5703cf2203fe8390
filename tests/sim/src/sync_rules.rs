//! Checks the sync rules against a model of what each durable node has synced.
//!
//! A history shows a broken sync rule only if the power fails in a narrow window and the right nodes return
//! first. These checks fail at the step that breaks the rule.
//!
//! Checks:
//! 1. "synced votes": a `Prepare`, `Promise`, `Accepted`, `Synced`, final `SnapshotAck` or report of a `Join`
//!    has only synced state.
//! 2. "synced quorum": a replica decides an entry only when a quorum of the members has synced it.
//! 3. "restart": a restarted node has every promise, entry and node fact that it had synced, or had restored
//!    at its previous start. Volumes that were tampered with are exempt.
//! 4. "boot counters": the counters that peers remember never repeat or regress over a restart.
//! 5. "lost files": a node does not vote for anything that it synced after its files were deleted.
//!
//! Source: `docs/design/durability.md`.

#![allow(clippy::wildcard_enum_match_arm, reason = "few of the messages depend on a sync")]

use crate::invariants::{Violation, violated};
use dht::partition::Partition;
use messages::Message;
use messages::compat::Level;
use messages::shared_log::SharedLogMessage;
use messages::storage::{NodeRecord, WalRecord, WriteBatch};
use paxos::shared::SharedTable;
use paxos::{EntryPayload, Index, PaxosBody, Replica};
use ring::{NodeId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use store::Command;

/// What one durable node has synced.
#[derive(Debug, Default)]
struct Synced {
    logs: BTreeMap<PartitionId, Replica<Command>>,
    /// The highest index that it ever synced in each partition.
    last_max: BTreeMap<PartitionId, Index>,
    tables: BTreeMap<PartitionId, SharedTable>,
    record: Option<NodeRecord>,
    /// Whether the last batch dropped all replicas. Messages that waited for it belong to an abandoned ring.
    was_cleared: bool,
    /// Whether the model may be ahead of the disk, or lack a damaged replica.
    is_tampered: bool,
    /// Whether its files were deleted, so that further syncs store nothing.
    has_lost_files: bool,
    /// The highest leadership check id that it sent in this boot, and in earlier ones.
    check_id_max: (u64, u64),
    /// The highest promise count that it reported to each leader, in this boot and in earlier ones.
    promise_count_max: BTreeMap<NodeId, (u64, u64)>,
}

/// The model of all durable nodes.
#[derive(Debug, Default)]
pub struct SyncChecker {
    nodes: BTreeMap<NodeId, Synced>,
    /// Nodes that have left, or whose removal was requested. Quorums no longer need them.
    retired: BTreeSet<NodeId>,
}

/// A replica's durable state, ordered so that it never decreases.
fn progress(log: &Replica<Command>) -> impl Ord + core::fmt::Debug + use<> {
    (log.members().index, log.promised(), log.last(), log.chosen())
}

impl SyncChecker {
    /// The node's boot count, once it has synced it.
    pub fn boot(&self, node: NodeId) -> Option<u64> {
        Some(self.nodes.get(&node)?.record.as_ref()?.boots.last()?.boot)
    }

    /// Notes a request to remove a node. Its receiver decides without that node at once, and holds back the
    /// consequences until the removal is synced.
    pub fn on_removal(&mut self, node: NodeId) {
        self.retired.insert(node);
    }

    /// Notes that the files of a node were deleted.
    pub fn on_files_lost(&mut self, node: NodeId) {
        self.nodes.entry(node).or_default().has_lost_files = true;
    }

    /// Notes that a test has stored another feature level in a stopped node's directory. The node must not
    /// fall below that one.
    pub fn on_level_stored(&mut self, node: NodeId, level: Level) {
        if let Some(record) = self.nodes.get_mut(&node).and_then(|synced| synced.record.as_mut()) {
            record.feature_level = level;
        }
    }

    /// Adds a synced batch to the model.
    pub fn on_synced(&mut self, node: NodeId, batch: WriteBatch) -> Result<(), Violation> {
        let synced = self.nodes.entry(node).or_default();
        if synced.has_lost_files {
            return Ok(());
        }
        synced.was_cleared = false;
        for record in batch.records {
            let (partition, update) = match record {
                WalRecord::Node(record) => {
                    if let Some(before) = synced.record.as_ref().filter(|_| !synced.is_tampered)
                        && let Some(what) = lost_fact(before, &record)
                    {
                        return violated(
                            "restart",
                            format!("{node} lost {what}: {before:?}, then {record:?}"),
                        );
                    }
                    self.retired.extend(record.has_left.then_some(node));
                    synced.record = Some(*record);
                    continue;
                }
                WalRecord::Chunk { .. } | WalRecord::Times(_) => continue,
                WalRecord::Remove { partition } => {
                    synced.logs.remove(&partition);
                    continue;
                }
                WalRecord::Clear => {
                    (synced.logs, synced.was_cleared) = (BTreeMap::new(), true);
                    continue;
                }
                WalRecord::Checkpoint { partition, snapshot, update, .. } => {
                    synced.logs.insert(partition, Replica::from_snapshot(snapshot));
                    (partition, update)
                }
                WalRecord::SharedCheckpoint { log, snapshot, table, update } => {
                    synced.logs.insert(log, Replica::from_snapshot(snapshot));
                    synced.tables.insert(log, table);
                    (log, update)
                }
                WalRecord::Log { partition, update } => (partition, update),
            };
            let Some(log) = synced.logs.get_mut(&partition) else { continue };
            let last_max = synced.last_max.entry(partition).or_default();
            *last_max = (*last_max).max(update.after + u64::try_from(update.entries.len()).unwrap_or(0));
            for part in update.entries.iter().flat_map(|(_, entry)| entry.parts()) {
                let last_max = synced.last_max.entry(part.partition).or_default();
                *last_max = (*last_max).max(part.index);
            }
            if !log.replay(update) {
                let text =
                    format!("batch {} of {node} does not continue the log of {partition}", batch.number);
                return violated("restart", text);
            }
            synced.deliver(partition);
        }
        Ok(())
    }

    /// Checks the replicas that a node has restored, and makes them the model.
    pub fn on_restored(
        &mut self,
        node: NodeId,
        logs: impl Iterator<Item = (PartitionId, Replica<Command>)>,
        is_tampered: bool,
    ) -> Result<(), Violation> {
        let synced = self.nodes.entry(node).or_default();
        let before = core::mem::replace(&mut synced.logs, logs.collect());
        synced.is_tampered = is_tampered;
        for counter in synced.promise_count_max.values_mut().chain([&mut synced.check_id_max]) {
            counter.1 = counter.1.max(counter.0);
        }
        for (id, log) in &synced.logs {
            let last_max = synced.last_max.entry(*id).or_default();
            *last_max = (*last_max).max(log.last());
        }
        // A ring on probation has had no client, and is not restored.
        let was_member = synced.record.as_ref().is_some_and(|r| r.ring.is_some());
        for (id, old) in before.iter().filter(|_| was_member && !is_tampered) {
            let new = synced.logs.get(id);
            if new.is_none_or(|new| progress(new) < progress(old) || new.chosen() < old.chosen()) {
                let (old, new) = (progress(old), new.map(progress));
                return violated(
                    "restart",
                    format!(
                        "{node} had synced {id} as (membership, promise, last, chosen) {old:?}, and has {new:?}"
                    ),
                );
            }
        }
        Ok(())
    }

    /// Completes [`SyncChecker::on_restored`] with the shared logs' tables, and the parts for which those
    /// have voted.
    pub fn on_tables_restored<'a>(&mut self, node: NodeId, shared_logs: impl Iterator<Item = &'a Partition>) {
        let synced = self.nodes.entry(node).or_default();
        for shared in shared_logs {
            synced.tables.insert(shared.id, shared.table.clone());
            for part in shared.log.undecided().flat_map(|(_, entry)| entry.parts()) {
                let last_max = synced.last_max.entry(part.partition).or_default();
                *last_max = (*last_max).max(part.index);
            }
        }
    }

    /// Notes a batch that the disk may hold although it was never synced, because its process has died.
    pub fn on_abandoned(&mut self, node: NodeId, batch: &WriteBatch) {
        let synced = self.nodes.entry(node).or_default();
        for record in &batch.records {
            match record {
                WalRecord::Remove { partition } => drop(synced.logs.remove(partition)),
                WalRecord::Clear => synced.logs.clear(),
                WalRecord::Node(record) => self.retired.extend(record.has_left.then_some(node)),
                _ => {}
            }
        }
    }

    /// Checks a message that a durable node sends.
    pub fn on_sent(&mut self, node: NodeId, to: NodeId, message: &Message) -> Result<(), Violation> {
        let synced = self.nodes.entry(node).or_default();
        if synced.is_tampered {
            return Ok(());
        }
        if !synced.was_cleared && !synced.covers(message) {
            let log = message.partition().and_then(|p| synced.logs.get(&p)).map(progress);
            return violated(
                if synced.has_lost_files { "lost files" } else { "synced votes" },
                format!(
                    "{node} sent {message:?}, but has synced (membership, promise, last, chosen) {log:?}"
                ),
            );
        }
        let (value, max) = match message {
            Message::LeadershipCheck { check_id } => (*check_id, &mut synced.check_id_max),
            Message::LeadershipCheckReply { promise_count, .. } => {
                (*promise_count + 1, synced.promise_count_max.entry(to).or_default())
            }
            _ => return Ok(()),
        };
        max.0 = max.0.max(value);
        if value <= max.1 {
            return violated(
                "boot counters",
                format!("{node} sent {message:?}, but had reached that counter before it restarted"),
            );
        }
        Ok(())
    }

    /// Checks that a quorum has synced what a replica has decided.
    pub fn check_decided(&self, node: NodeId, p: &Partition) -> Result<(), Violation> {
        let (members, chosen) = (p.log.members(), p.log.chosen());
        if chosen <= members.index {
            return Ok(());
        }
        let has = |id: NodeId| {
            let last = || self.nodes.get(&id).and_then(|n| n.last_max.get(&p.id));
            !id.is_durable() || self.retired.contains(&id) || last().is_some_and(|last| *last >= chosen)
        };
        if members.nodes.iter().filter(|n| has(n.id)).count() >= members.quorum() {
            return Ok(());
        }
        violated("synced quorum", format!("{node} decided {chosen} in {}, which no quorum has synced", p.id))
    }
}

impl Synced {
    /// Drains a log's decided entries, and passes on the parts among them.
    fn deliver(&mut self, id: PartitionId) {
        while let Some(log) = self.logs.get_mut(&id)
            && let Some((_, entry)) = log.next_decided()
        {
            let EntryPayload::Shared(op) = &entry.command else { continue };
            if log.is_stale(&entry) || !self.tables.entry(id).or_default().apply(op) {
                continue;
            }
            for part in entry.parts() {
                if let Some(log) = self.logs.get_mut(&part.partition) {
                    log.decide_part(part);
                    self.deliver(part.partition);
                }
            }
        }
    }

    /// The index of a synced tombstone.
    fn removed_at(&self, partition: PartitionId) -> Option<Index> {
        let tombstones = &self.record.as_ref()?.ring.as_ref()?.removed_at;
        tombstones.iter().find(|t| t.0 == partition).map(|t| t.1)
    }

    /// Whether the synced state is at least what this message reports.
    fn covers(&self, message: &Message) -> bool {
        match message {
            Message::Log { partition, message } => {
                let (ballot, last, chosen) = match message.body {
                    PaxosBody::Prepare { ballot, .. } => (ballot, 0, 0),
                    PaxosBody::Promise { ballot, chosen, .. }
                    | PaxosBody::PartialPromise { ballot, chosen, .. } => (ballot, chosen, chosen),
                    PaxosBody::Accepted { ballot, up_to, chosen, .. } => (ballot, up_to, chosen),
                    PaxosBody::Synced { ballot, up_to } => (ballot, up_to, 0),
                    _ => return true,
                };
                let Some(log) = self.logs.get(partition) else {
                    // A shared log is dropped without a tombstone, and its table stays in the model.
                    return self.removed_at(*partition) > Some(message.membership)
                        || self.tables.contains_key(partition);
                };
                log.members().index > message.membership
                    || log.members().index == message.membership
                        && log.promised() >= ballot
                        && log.last() >= last
                        && log.chosen() >= chosen
            }
            Message::SharedLog { body, .. } => {
                let SharedLogMessage::Report(report) = &**body else { return true };
                report.joins.iter().all(|(id, join)| {
                    self.logs.get(id).map(Replica::chosen).max(self.removed_at(*id)) >= Some(*join)
                })
            }
            Message::SnapshotAck { partition, installed_at: Some(index), .. } => {
                let log = self.logs.get(partition).map(Replica::chosen);
                log.max(self.removed_at(*partition)) >= Some(*index)
            }
            _ => true,
        }
    }
}

/// Names a fact that a node record has lost since an earlier one.
fn lost_fact(before: &NodeRecord, after: &NodeRecord) -> Option<&'static str> {
    let boot = |r: &NodeRecord| r.boots.last().map(|b| b.boot);
    let is_same_ring = before.ring.as_ref().map(|r| r.info.ring) == after.ring.as_ref().map(|r| r.info.ring);
    if boot(after) < boot(before) {
        return Some("its boot count");
    }
    if !before.bootstrapped.iter().all(|r| after.bootstrapped.contains(r)) {
        return Some("a ring that it bootstrapped");
    }
    let (Some(old), Some(new), true) = (&before.ring, &after.ring, is_same_ring) else { return None };
    let keeps = |old: &[NodeId], new: &[NodeId]| old.iter().all(|id| new.contains(id));
    let has = |(id, at): &(PartitionId, Index)| new.removed_at.iter().any(|t| t.0 == *id && t.1 >= *at);
    [
        ("its feature level", after.feature_level.includes(before.feature_level)),
        ("a retired id", keeps(&before.retired, &after.retired)),
        ("the knowledge that its ring has data", new.info.has_data || !old.info.has_data),
        ("a tombstone", old.removed_at.iter().all(has)),
    ]
    .into_iter()
    .find_map(|(what, is_kept)| (!is_kept).then_some(what))
}
