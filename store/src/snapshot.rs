//! Snapshots of a partition, sent in chunks while writes continue.
//!
//! A snapshot copies a replica to another node, or to disk. The sender calls `next_chunk` until a chunk
//! `is_last`, and `IncomingSnapshot` rebuilds the replica from the chunks. They carry, in this order:
//!
//! 1. The plain keys, each of which has one record.
//! 2. The keys of collections, each with the list of its versions.
//! 3. The metadata, which is all other state: events, leases, sessions and locks.
//!
//! Large metadata is sent in *parts*, and a *round* of parts carries what has changed since the round before
//! (`snapshot_metadata`).
//!
//! The sender iterates over the keys in order. If a key changes after it was sent, the sender sends it again
//! in the same stream. The metadata follows the keys, and the snapshot equals the sender's state at the
//! moment when the last chunk was built. The sender keeps no frozen copy of the keys, and no write waits.
//!
//! For example, the keys are `a`, `b`, `c` and `d`, and two of them fit into a chunk:
//!
//! | chunk | contents | written afterwards |
//! |---|---|---|
//! | 0 | `a`, `b` | `a`, which is marked as changed, and `d`, which was not sent yet |
//! | 1 | `a` again, `c` | |
//! | 2 | `d`, the metadata | |
//!
//! Invariants:
//! 1. After the last chunk, the receiver has the sender's state at that moment. Only a cached result that is
//!    too large for a chunk arrives truncated.
//! 2. Chunks are applied once and in order, so a late duplicate cannot restore old data.
//! 3. A chunk exceeds its budget by at most one version of one key, and the limit on metadata.

mod growth;
mod incoming;
#[cfg(test)]
mod tests;

pub use incoming::IncomingSnapshot;

use crate::collection::{Collection, IMMEDIATE_KEYS_MAX, KeyHistoryChunk, Lease, LeaseId};
use crate::history::snapshot::SentEvents;
use crate::key::Key;
use crate::record::{Index, Record, RecordRef};
use crate::records::Records;
use crate::sessions::SMALL_RESULT_BYTES;
use crate::snapshot_metadata::{
    Form, Item, ItemChange, ItemName, Part, PartSender, SnapshotMetadata, Whole, change_bytes,
};
use crate::snapshot_progress::{LeaseProgress, OutgoingSnapshot, SnapshotCursor};
use crate::transaction::CommitId;
use crate::value::ValueRef;
use core::ops::Bound;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A round can end the snapshot only if it fits an allowance. That starts at an eighth of the limit on
/// metadata, and doubles in each of this many rounds up to the full limit, so that a snapshot ends although
/// the metadata keeps changing.
const ROUNDS_TO_LIMIT: u32 = 3;
/// The most bytes that a record encodes to, without its key and value.
const RECORD_FIELDS_BYTES: usize = 24;
/// The most bytes that the number, lengths and tags of a chunk encode to.
const CHUNK_FIELDS_BYTES: usize = 24;

/// Approximate bytes that still fit into a chunk.
struct ChunkBudget {
    bytes_left: usize,
}

impl ChunkBudget {
    fn has_space(&self) -> bool {
        self.bytes_left > 0
    }

    fn spend(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }
}

fn record_wire_bytes(key: &Key, value: Option<ValueRef<'_>>) -> usize {
    RECORD_FIELDS_BYTES + key.as_bytes().len() + value.map_or(0, |v| v.as_bytes().len())
}

/// One chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotChunk {
    /// The chunk's sequence number, from 0.
    pub number: u32,
    /// Plain keys with their records. `None` means that the key was deleted.
    pub records: Vec<(Key, Option<Record>)>,
    /// Histories of keys in collections.
    pub histories: Vec<KeyHistoryChunk>,
    /// The rest of the partition's state, or a part of it. The last chunk always has some.
    #[serde(with = "crate::snapshot_metadata::encoding")]
    pub metadata: Option<Box<SnapshotMetadata>>,
}

impl SnapshotChunk {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        let records = self.records.iter().map(|(key, record)| {
            record_wire_bytes(key, record.as_ref().and_then(|r| r.value.as_ref()).map(ValueRef::from))
        });
        let histories = self.histories.iter().map(KeyHistoryChunk::wire_bytes);
        let metadata_bytes = self.metadata.as_ref().map_or(0, |metadata| metadata.wire_bytes());
        CHUNK_FIELDS_BYTES + records.chain(histories).sum::<usize>() + metadata_bytes
    }

    /// Whether it completes its snapshot.
    pub fn is_last(&self) -> bool {
        self.metadata.as_ref().is_some_and(|metadata| metadata.is_last())
    }

    /// Whether it has a part of the metadata.
    pub fn has_metadata_part(&self) -> bool {
        self.metadata.as_ref().is_some_and(|metadata| matches!(metadata.0, Form::Part(_)))
    }
}

impl Records {
    /// Starts a snapshot without a limit on the metadata in a chunk. The caller chooses `id`.
    pub fn begin_snapshot(&mut self, id: u64) {
        self.begin_bounded_snapshot(id, usize::MAX);
    }

    /// Starts a snapshot with at most `metadata_bytes_max` of metadata in a chunk.
    pub fn begin_bounded_snapshot(&mut self, id: u64, metadata_bytes_max: usize) {
        self.end_snapshot(id);
        self.outgoing.push(OutgoingSnapshot {
            id,
            sent_up_to: None,
            changed: BTreeMap::new(),
            next: 0,
            metadata_bytes_max,
            parts: PartSender::default(),
            leases: None,
            events: SentEvents::new(&self.history),
        });
    }

    /// Cancels an outgoing snapshot.
    pub fn end_snapshot(&mut self, id: u64) {
        self.outgoing.extract_if(.., |out| out.id == id).for_each(|ended| ended.discard(&mut self.garbage));
    }

    /// Builds the next chunk, of about `bytes_max`. The last one completes the snapshot at the current state.
    ///
    /// Returns `None` if the snapshot has ended, as it does when a large collection that it has begun to send
    /// is replaced.
    pub fn next_chunk(&mut self, id: u64, bytes_max: usize) -> Option<SnapshotChunk> {
        let position = self.outgoing.iter().position(|out| out.id == id)?;
        let mut out = self.outgoing.swap_remove(position);
        let mut chunk =
            SnapshotChunk { number: out.next, records: Vec::new(), histories: Vec::new(), metadata: None };
        out.next += 1;
        let mut budget = ChunkBudget { bytes_left: bytes_max };
        let has_all_keys = self.add_changed(&mut out, &mut chunk, &mut budget)
            && self.add_keys(&mut out, &mut chunk, &mut budget)
            && self.add_collections(&mut out, &mut chunk, &mut budget);
        // A large deletion takes effect at once, but stores its tombstones over time. A snapshot carries only
        // stored versions, so it cannot end before that is done.
        let awaits_tombstones = has_all_keys && self.collections.is_deleting();
        let metadata = if has_all_keys && !awaits_tombstones {
            Some(self.next_leases_and_metadata(&mut out, &mut budget))
        } else {
            self.announcement(&mut out, &chunk).map(Form::Part)
        };
        chunk.metadata = metadata.map(|form| Box::new(SnapshotMetadata(form)));
        // The snapshot was taken out of the list above, and stays out once it is complete.
        if !chunk.is_last() {
            self.outgoing.push(out);
        }
        if awaits_tombstones {
            // Store some more of the tombstones now. That marks their keys as changed, so the next chunk has
            // them.
            let mut steps = IMMEDIATE_KEYS_MAX;
            self.for_each_unsettled(|collection, observer| {
                collection.continue_deletions(&mut steps, observer)
            });
        }
        Some(chunk)
    }

    /// The size of the events that were recorded since the last call, and which this snapshot therefore has
    /// to send too.
    pub fn take_new_event_bytes(&mut self, id: u64) -> usize {
        let Some(out) = self.outgoing.iter_mut().find(|out| out.id == id) else { return 0 };
        out.events.take_new_bytes(&self.history)
    }

    /// The size of the keys and values that an outgoing snapshot has yet to send. `None` if there are more
    /// than `keys_max`.
    pub fn snapshot_remainder_bytes(&self, id: u64, keys_max: usize) -> Option<usize> {
        let Some(out) = self.outgoing.iter().find(|out| out.id == id) else { return Some(0) };
        let changed = out.changed.iter().map(|(cursor, since)| match cursor {
            SnapshotCursor::Key(key) => record_wire_bytes(key, self.record(key).and_then(|r| r.value)),
            SnapshotCursor::CollectionKey(name, key) => {
                self.collections.get(name).history_wire_bytes(key, *since)
            }
        });
        // `plain_from` is `None` once all plain keys are sent. `resume_at` is the last collection and key
        // that were sent.
        let (plain_from, resume_at) = match &out.sent_up_to {
            None => (Some(Bound::Unbounded), None),
            Some(SnapshotCursor::Key(last)) => (Some(Bound::Excluded(last)), None),
            Some(SnapshotCursor::CollectionKey(name, key)) => (None, Some((name, key))),
        };
        let plain = plain_from.into_iter().flat_map(|from| self.records_from(from));
        let plain = plain.map(|(key, record)| record_wire_bytes(key, record.value));
        let is_unfinished = |name: &Key| resume_at.is_none_or(|(last_name, _)| last_name <= name);
        let collections = self.collections.all.iter().filter(|(name, _)| is_unfinished(name));
        let histories = collections.flat_map(|(name, collection)| {
            let from = match resume_at {
                Some((last_name, last_key)) if last_name == name => Bound::Excluded(last_key),
                Some(_) | None => Bound::Unbounded,
            };
            collection.histories_wire_bytes(from)
        });
        let mut sizes = plain.chain(changed).chain(histories);
        let bytes = sizes.by_ref().take(keys_max).sum::<usize>() + self.history.unsent_bytes(&out.events);
        let has_more_keys = sizes.next().is_some();
        if has_more_keys { None } else { Some(bytes) }
    }

    /// A part with the revision and the compaction revision of the large collection whose keys this chunk
    /// ends in. The receiver needs them ahead of the metadata, to know which of the versions that follow have
    /// events for watchers.
    fn announcement(&self, out: &mut OutgoingSnapshot, chunk: &SnapshotChunk) -> Option<Part> {
        let name = &chunk.histories.last()?.collection;
        let collection = self.collections.all.get(name)?;
        if collection.item_count() <= IMMEDIATE_KEYS_MAX {
            return None;
        }
        // `false` leaves out the collection's leases.
        out.parts.announce(collection.metadata(name, false))
    }

    /// The metadata of a chunk after all keys are sent: first the events and the leases, then the rest.
    fn next_leases_and_metadata(&self, out: &mut OutgoingSnapshot, budget: &mut ChunkBudget) -> Form {
        // Many leases are sent like keys, with a cursor, instead of being copied with the metadata in each
        // round.
        if out.parts.rounds == 0 && self.collections.leases_after(None).nth(IMMEDIATE_KEYS_MAX).is_some() {
            out.leases.get_or_insert_default();
        }
        let mut changes = Vec::new();
        let has_all_events =
            self.history.send_events(&mut out.events, &mut budget.bytes_left, |queue, run, placed| {
                // `run` is a series of one queue's events, and `placed` has the places of their transactions.
                let run = Box::new(run);
                let item =
                    if placed.is_empty() { Item::Events(run) } else { Item::PlacedEvents(run, placed) };
                changes.push((ItemName::Events(queue), Some(item)));
            });
        if !has_all_events {
            return Form::Part(Part { changes, is_last: false });
        }
        if let Some(progress) = &mut out.leases {
            let has_all_leases = self.add_leases(progress, &mut changes, budget);
            if !has_all_leases {
                return Form::Part(Part { changes, is_last: false });
            }
        }
        let mut form = self.next_metadata(out, budget.bytes_left);
        if let Form::Part(part) = &mut form {
            part.changes.extend(changes);
        }
        form
    }

    /// Adds the leases that have changed or were not sent yet. Returns whether all of them fit.
    fn add_leases(
        &self,
        progress: &mut LeaseProgress,
        changes: &mut Vec<ItemChange>,
        budget: &mut ChunkBudget,
    ) -> bool {
        while budget.has_space()
            && let Some((name, id)) = progress.changed.pop_first()
        {
            let change = lease_change(&name, id, self.collections.get(&name).lease(id));
            budget.spend(change_bytes(&change));
            changes.push(change);
        }
        for (name, id, lease) in self.collections.leases_after(progress.sent_up_to.clone()) {
            if !budget.has_space() {
                return false;
            }
            let change = lease_change(name, id, Some(lease));
            budget.spend(change_bytes(&change));
            changes.push(change);
            progress.sent_up_to = Some((name.clone(), id));
        }
        progress.changed.is_empty()
    }

    /// The whole metadata if it fits into one chunk, and otherwise its next part.
    fn next_metadata(&self, out: &mut OutgoingSnapshot, bytes_max: usize) -> Form {
        if out.parts.has_unsent() {
            return Form::Part(out.parts.next_part(bytes_max));
        }
        let rounds = out.parts.rounds;
        let last_bytes_max = out.metadata_bytes_max >> ROUNDS_TO_LIMIT.saturating_sub(rounds);
        let lists_leases = out.leases.is_none();
        let mut whole = self.whole_metadata(lists_leases);
        whole.truncate_results(out.metadata_bytes_max);
        // `Form::Whole` is possible only before the first round. It must include the leases, and it cannot
        // encode the state that later releases have added (`needs_parts`).
        if rounds == 0 && whole.wire_bytes() <= last_bytes_max && lists_leases && !whole.needs_parts() {
            return Form::Whole(Box::new(whole));
        }
        if rounds > ROUNDS_TO_LIMIT {
            // The rounds have not converged even at the full limit. The results that sessions cache for
            // retries may change faster than they can be sent, so they are truncated, which makes the next
            // difference small.
            whole.truncate_results(SMALL_RESULT_BYTES);
        }
        // If what has changed since the last round fits the allowance, it is the last part. Otherwise a new
        // round begins.
        match out.parts.begin_round(whole, last_bytes_max) {
            Some(last) => Form::Part(last),
            None => Form::Part(out.parts.next_part(bytes_max)),
        }
    }

    /// Adds the keys that changed after they were sent. Returns whether all of them fit.
    fn add_changed(
        &self,
        out: &mut OutgoingSnapshot,
        chunk: &mut SnapshotChunk,
        budget: &mut ChunkBudget,
    ) -> bool {
        while budget.has_space()
            && let Some((cursor, since)) = out.changed.pop_first()
        {
            match cursor {
                SnapshotCursor::Key(key) => {
                    let record = self.record(&key);
                    budget.spend(record_wire_bytes(&key, record.and_then(|r| r.value)));
                    chunk.records.push((key, record.map(RecordRef::to_record)));
                }
                SnapshotCursor::CollectionKey(name, key) => {
                    add_history(&self.collections.get(&name), &name, &key, since, out, chunk, budget);
                }
            }
        }
        out.changed.is_empty()
    }

    /// Adds the plain keys that were not sent yet. Returns whether all of them fit.
    fn add_keys(
        &self,
        out: &mut OutgoingSnapshot,
        chunk: &mut SnapshotChunk,
        budget: &mut ChunkBudget,
    ) -> bool {
        let from = match &out.sent_up_to {
            None => Bound::Unbounded,
            Some(SnapshotCursor::Key(last)) => Bound::Excluded(last),
            // Collections are sent after all plain keys.
            Some(SnapshotCursor::CollectionKey(..)) => return true,
        };
        for (key, record) in self.records_from(from) {
            if !budget.has_space() {
                return false;
            }
            budget.spend(record_wire_bytes(key, record.value));
            out.sent_up_to = Some(SnapshotCursor::Key(key.clone()));
            chunk.records.push((key.clone(), Some(record.to_record())));
        }
        true
    }

    /// Adds the keys of collections that were not sent yet. Returns whether all of them fit.
    fn add_collections(
        &self,
        out: &mut OutgoingSnapshot,
        chunk: &mut SnapshotChunk,
        budget: &mut ChunkBudget,
    ) -> bool {
        let resume_at = if let Some(SnapshotCursor::CollectionKey(name, key)) = &out.sent_up_to {
            Some((name.clone(), key.clone()))
        } else {
            None
        };
        let from = resume_at.as_ref().map_or(Bound::Unbounded, |(name, _)| Bound::Included(name.clone()));
        for (name, collection) in self.collections.all.range((from, Bound::Unbounded)) {
            let after = match &resume_at {
                Some((last_name, last_key)) if last_name == name => Some(last_key),
                Some(_) | None => None,
            };
            for key in collection.history_keys(after) {
                if !budget.has_space() {
                    return false;
                }
                out.sent_up_to = Some(SnapshotCursor::CollectionKey(name.clone(), key.clone()));
                add_history(collection, name, key, 0, out, chunk, budget);
            }
        }
        // The versions of the last key that did not fit were marked as changed.
        out.changed.is_empty()
    }

    /// A copy of the current metadata. The events themselves are not in it, because they are sent separately.
    fn whole_metadata(&self, with_leases: bool) -> Whole {
        Whole {
            sessions: self.sessions.iter().map(|(id, session)| (id, session.clone())).collect(),
            locks: self.locks.iter().map(|(key, lock)| (key.clone(), lock.clone())).collect(),
            decisions: self.decisions.iter().map(|(tx, decision)| (*tx, decision.clone())).collect(),
            commits: self.commits.iter_from(CommitId::default()).collect(),
            removed: self.removed,
            expiring: self.expiring.iter().map(|(key, ttl)| (key.clone(), *ttl)).collect(),
            collections: self.collections.metadata(with_leases),
            collections_dropped: self.collections.encoded_start(),
            versioning: self.versioning,
            placement_override: self.placement_override.clone(),
            key_ages: self.key_ages.clone(),
            tx_state: self.tx_state.clone(),
            spent_names: self.sessions.spent_names.clone(),
            history: self.history.outline(),
        }
    }
}

/// Adds the versions of a key from revision `since` on. Those that do not fit are left for the next chunk.
fn add_history(
    collection: &Collection,
    name: &Key,
    key: &Key,
    since: Index,
    out: &mut OutgoingSnapshot,
    chunk: &mut SnapshotChunk,
    budget: &mut ChunkBudget,
) {
    let (history, rest) = collection.history_chunk(name, key, since, budget.bytes_left);
    budget.spend(history.wire_bytes());
    chunk.histories.push(history);
    if let Some(revision) = rest {
        out.mark_changed(SnapshotCursor::CollectionKey(name.clone(), key.clone()), revision);
    }
}

fn lease_change(name: &Key, id: LeaseId, lease: Option<&Lease>) -> ItemChange {
    let item = lease.map(|l| Item::of_lease(l.granted, l.ttl_s, l.remaining_ms, l.ends_with_keys));
    (ItemName::Lease(name.clone(), id), item)
}
