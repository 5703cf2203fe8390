//! Snapshots of a partition, sent in chunks while writes continue.
//!
//! The sender iterates over the keys in order. If a key changes after it was sent, the sender sends it again
//! in the same stream. The last chunk carries the metadata, and the snapshot equals the sender's state at the
//! moment when that chunk was built. The sender keeps no frozen copy, and no write waits.
//!
//! Invariants:
//! 1. After the last chunk, the receiver has exactly the sender's state at that moment.
//! 2. Chunks are applied once and in order, so a late duplicate cannot restore old data.

use crate::collections::{CollectionMetadata, KeyHistoryChunk};
use crate::key::Key;
use crate::record::{Index, Record};
use crate::records::Records;
use crate::restore::Versioning;
use crate::sessions::{ClientSession, ClientSessions};
use crate::snapshot_progress::{OutgoingSnapshot, SnapshotCursor};
use crate::transaction::{CommitId, Decision, KeyLock};
use core::ops::Bound;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Approximate bytes that still fit into a chunk.
struct ChunkBudget(usize);

impl ChunkBudget {
    fn has_space(&self) -> bool {
        self.0 > 0
    }

    fn spend(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }
}

fn record_wire_bytes(key: &Key, record: Option<&Record>) -> usize {
    40 + key.as_bytes().len() + record.and_then(|r| r.value.as_ref()).map_or(0, |v| v.as_bytes().len())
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
    /// The rest of the partition's state. Only the last chunk has it.
    #[serde(with = "metadata_encoding")]
    pub metadata: Option<Box<SnapshotMetadata>>,
}

impl SnapshotChunk {
    /// Approximate bytes of its keys and values.
    pub fn size_bytes(&self) -> usize {
        let value = |r: &Record| r.value.as_ref().map_or(0, |v| v.as_bytes().len());
        let records = self.records.iter().map(|(k, r)| 24 + k.as_bytes().len() + r.as_ref().map_or(0, value));
        records.chain(self.histories.iter().map(KeyHistoryChunk::size_bytes)).sum()
    }
}

/// The state of a partition other than its keys and values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotMetadata {
    sessions: Vec<(Index, ClientSession)>,
    locks: Vec<KeyLock>,
    decisions: Vec<((Index, u64), Decision)>,
    commits: Vec<(CommitId, (Index, bool))>,
    removed: Index,
    expiring: Vec<(Key, (Index, u64))>,
    collections: Vec<CollectionMetadata>,
    collections_dropped: Index,
    #[serde(skip)]
    versioning: Versioning,
    #[serde(skip)]
    placement_override: Vec<NodeId>,
}

/// The metadata's encoding is frozen as that of an `Option`. A partition that was restored or raised needs one more
/// field, and gets a third variant. One with a placement override gets a fourth.
mod metadata_encoding {
    use super::{NodeId, SnapshotMetadata, Versioning};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    enum Encoded<M> {
        None,
        Some(M),
        WithVersioning(M, Versioning),
        WithOverride(M, Versioning, Vec<NodeId>),
    }

    pub(super) fn serialize<S: Serializer>(
        metadata: &Option<Box<SnapshotMetadata>>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match metadata {
            None => Encoded::None,
            Some(m) if !m.placement_override.is_empty() => {
                Encoded::WithOverride(m, m.versioning, m.placement_override.clone())
            }
            Some(m) if m.versioning == Versioning::default() => Encoded::Some(m),
            Some(m) => Encoded::WithVersioning(m, m.versioning),
        }
        .serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Box<SnapshotMetadata>>, D::Error> {
        Ok(match Encoded::<Box<SnapshotMetadata>>::deserialize(from)? {
            Encoded::None => None,
            Encoded::Some(m) => Some(m),
            Encoded::WithVersioning(m, versioning) => Some(Box::new(SnapshotMetadata { versioning, ..*m })),
            Encoded::WithOverride(m, versioning, placement_override) => {
                Some(Box::new(SnapshotMetadata { versioning, placement_override, ..*m }))
            }
        })
    }
}

impl Records {
    /// Starts sending a snapshot. The caller chooses `id`.
    pub fn begin_snapshot(&mut self, id: u64) {
        self.end_snapshot(id);
        self.outgoing.push(OutgoingSnapshot { id, sent_up_to: None, changed: BTreeMap::new(), next: 0 });
    }

    /// Cancels an outgoing snapshot.
    pub fn end_snapshot(&mut self, id: u64) {
        self.outgoing.retain(|o| o.id != id);
    }

    /// Builds the next chunk, of about `bytes_max`. The last one completes the snapshot at the current state.
    pub fn next_chunk(&mut self, id: u64, bytes_max: usize) -> Option<SnapshotChunk> {
        let at = self.outgoing.iter().position(|o| o.id == id)?;
        let mut out = self.outgoing.swap_remove(at);
        let mut chunk =
            SnapshotChunk { number: out.next, records: Vec::new(), histories: Vec::new(), metadata: None };
        out.next += 1;
        let mut budget = ChunkBudget(bytes_max);
        let is_last = self.add_changed(&mut out, &mut chunk, &mut budget)
            && self.add_keys(&mut out, &mut chunk, &mut budget)
            && self.add_collections(&mut out, &mut chunk, &mut budget);
        if is_last {
            chunk.metadata = Some(Box::new(self.snapshot_metadata()));
        } else {
            self.outgoing.push(out);
        }
        Some(chunk)
    }

    /// Adds the keys that changed after they were sent. Like the next two, returns whether all of them fit.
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
                    let record = self.records.get(&key).cloned();
                    budget.spend(record_wire_bytes(&key, record.as_ref()));
                    chunk.records.push((key, record));
                }
                SnapshotCursor::CollectionKey(name, key) => {
                    let history = self.collections.get(&name).history_chunk_since(&name, key, since);
                    budget.spend(history.size_bytes());
                    chunk.histories.push(history);
                }
            }
        }
        out.changed.is_empty()
    }

    fn add_keys(
        &self,
        out: &mut OutgoingSnapshot,
        chunk: &mut SnapshotChunk,
        budget: &mut ChunkBudget,
    ) -> bool {
        let from = match &out.sent_up_to {
            None => Bound::Unbounded,
            Some(SnapshotCursor::Key(last)) => Bound::Excluded(last.clone()),
            Some(SnapshotCursor::CollectionKey(..)) => return true,
        };
        for (key, record) in self.records.range((from, Bound::Unbounded)) {
            if !budget.has_space() {
                return false;
            }
            budget.spend(record_wire_bytes(key, Some(record)));
            out.sent_up_to = Some(SnapshotCursor::Key(key.clone()));
            chunk.records.push((key.clone(), Some(record.clone())));
        }
        true
    }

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
            let after = resume_at.as_ref().filter(|b| b.0 == *name).map(|b| &b.1);
            for history in collection.history_chunks(name, after) {
                if !budget.has_space() {
                    return false;
                }
                budget.spend(history.size_bytes());
                out.sent_up_to = Some(SnapshotCursor::CollectionKey(name.clone(), history.key.clone()));
                chunk.histories.push(history);
            }
        }
        true
    }

    fn snapshot_metadata(&self) -> SnapshotMetadata {
        SnapshotMetadata {
            sessions: self.sessions.iter().map(|(i, t)| (i, t.clone())).collect(),
            locks: self.locks.iter().map(|(k, l)| (k.clone(), l.clone())).collect(),
            decisions: self.decisions.iter().map(|(n, d)| (*n, d.clone())).collect(),
            commits: self.commits.iter().map(|(o, c)| (*o, *c)).collect(),
            removed: self.removed,
            expiring: self.expiring.iter().map(|(k, m)| (k.clone(), *m)).collect(),
            collections: self.collections.metadata(),
            collections_dropped: self.collections.dropped,
            versioning: self.versioning,
            placement_override: self.placement_override.clone(),
        }
    }
}

/// A snapshot that is being received. The replica keeps its old state until the snapshot is complete.
#[derive(Debug, Default)]
pub struct IncomingSnapshot {
    records: Records,
    next: u32,
}

impl IncomingSnapshot {
    /// The number of chunks received.
    pub fn chunks_received(&self) -> u32 {
        self.next
    }

    /// Applies a chunk, and returns the complete state after the last one. Ignores chunks out of sequence.
    pub fn receive(&mut self, chunk: SnapshotChunk) -> Option<Records> {
        if chunk.number != self.next {
            return None;
        }
        self.next += 1;
        for (key, record) in chunk.records {
            match record {
                Some(record) => self.records.records.insert(key, record),
                None => self.records.records.remove(&key),
            };
        }
        for history in chunk.histories {
            self.records.collections.install_history(history);
        }
        let metadata = chunk.metadata?;
        let mut records = core::mem::take(&mut self.records);
        match ClientSessions::from_snapshot(metadata.sessions) {
            Some(sessions) => records.sessions = sessions,
            None => records.violation = Some("a session has a result twice, or one that is acknowledged"),
        }
        records.locks = metadata.locks.into_iter().collect();
        records.decisions = metadata.decisions.into_iter().collect();
        records.commits = metadata.commits.into_iter().collect();
        records.removed = metadata.removed;
        records.versioning = metadata.versioning;
        records.placement_override = metadata.placement_override;
        records.expiring = metadata.expiring.into_iter().collect();
        records.collections.finish_snapshot(metadata.collections, metadata.collections_dropped);
        records.recount_bytes();
        Some(records)
    }
}
