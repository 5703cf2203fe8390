//! The receiving side of a snapshot: assembles its chunks into `Records`, the complete state of a partition's
//! replica.
//!
//! The chunks are numbered (`crate::snapshot`), and the sender keeps applying writes while it sends them. The
//! keys come first, and a later chunk may replace them. A plain key has one value, while a key of a
//! collection comes with its old versions.
//!
//! The metadata arrives either whole in the last chunk, or in *parts*. Each part inserts or removes named
//! items in a table, from which the whole is built at the end (`snapshot_metadata`).

use super::SnapshotChunk;
use crate::collection::{IncomingCollection, KeyHistoryChunk, Lease};
use crate::garbage::Garbage;
use crate::history::snapshot::IncomingHistory;
use crate::key::Key;
use crate::records::Records;
use crate::sessions::ClientSessions;
use crate::snapshot_metadata::{Form, Item, ItemChange, ItemName, Table, Whole};
use std::collections::BTreeMap;

/// A snapshot that is being received. The replica keeps its old state until the snapshot is complete.
#[derive(Debug, Default)]
pub struct IncomingSnapshot {
    /// The new state. It has only the plain keys until the last chunk.
    records: Records,
    /// The keys and leases of each collection so far.
    collections: BTreeMap<Key, IncomingCollection>,
    /// The events so far.
    history: IncomingHistory,
    /// The parts of the metadata so far, without the leases and the events.
    table: Table,
    /// The number of the chunk that is expected next.
    next: u32,
    /// See [`IncomingSnapshot::take_replaced_bytes`].
    replaced_bytes: usize,
}

impl IncomingSnapshot {
    /// The number of chunks received.
    pub fn chunks_received(&self) -> u32 {
        self.next
    }

    /// The size of the values, versions and events that later chunks have replaced or discarded since the
    /// last call. The caller subtracts it from the bytes received, so that a key which is sent many times
    /// counts once.
    pub fn take_replaced_bytes(&mut self) -> usize {
        core::mem::take(&mut self.replaced_bytes)
    }

    /// Applies a chunk, and returns the complete state after the last one. Ignores chunks out of sequence.
    pub fn receive(&mut self, chunk: SnapshotChunk) -> Option<Records> {
        // A late duplicate would bring back old data, and a gap would lose keys.
        if chunk.number != self.next {
            return None;
        }
        self.next += 1;
        for (key, record) in chunk.records {
            match record {
                Some(record) => self.records.records.update(&key, |former| {
                    let former = former.and_then(|former| former.value);
                    self.replaced_bytes += former.map_or(0, |value| value.as_bytes().len());
                    (record.version, record.value)
                }),
                None => self.records.records.remove(&key),
            }
        }
        // Each of these replaces the key's versions from the revision `since` on.
        for KeyHistoryChunk { collection, key, since, versions } in chunk.histories {
            let collection = self.collections.entry(collection).or_default();
            self.replaced_bytes += collection.install_history(&key, since, versions);
        }
        // A chunk without metadata is never the last one.
        match chunk.metadata?.0 {
            Form::Whole(whole) => Some(self.finish(Some(*whole))),
            Form::Part(part) => {
                for change in part.changes {
                    self.install_item(change);
                }
                if !part.is_last {
                    return None;
                }
                let metadata = Whole::from_table(core::mem::take(&mut self.table));
                Some(self.finish(metadata))
            }
        }
    }

    /// Builds the state after the last chunk. `metadata` is `None` if its parts did not fit together.
    fn finish(&mut self, metadata: Option<Whole>) -> Records {
        let mut records = core::mem::take(&mut self.records);
        match metadata {
            Some(mut metadata) => {
                let events = core::mem::take(&mut self.history);
                match events.finish(metadata.history.take(), &mut records.garbage) {
                    Some(history) => records.history = history,
                    None => records.violate("the events of a snapshot do not fit their rules"),
                }
                records.install_metadata(metadata, core::mem::take(&mut self.collections));
            }
            None => records.violate("the parts of a snapshot's metadata do not fit together"),
        }
        records.recount_bytes();
        records
    }

    fn collection(&mut self, name: Key) -> &mut IncomingCollection {
        self.collections.entry(name).or_default()
    }

    /// Applies one change of the metadata. A lease goes straight to its collection, events go to `history`,
    /// and the rest into `table`.
    fn install_item(&mut self, change: ItemChange) {
        // A collection indexes its versions by revision, from its compaction revision on. If it learns that
        // revision now, it can index the keys as they arrive, instead of all of them after the last chunk.
        if let (ItemName::Collection(name), Some(Item::Collection { compacted, .. })) = &change {
            self.collection(name.clone()).set_compacted(*compacted);
        }
        match change {
            (ItemName::Lease(name, id), Some(Item::Lease { granted, ttl_s, remaining_ms })) => {
                self.collection(name).install_lease(id, Some(Lease::new(granted, ttl_s, remaining_ms)));
            }
            // This kind of lease also ends when its last key is gone.
            (ItemName::Lease(name, id), Some(Item::LeaseForKeys { granted, ttl_s, remaining_ms })) => {
                let mut lease = Lease::new(granted, ttl_s, remaining_ms);
                lease.ends_with_keys = true;
                self.collection(name).install_lease(id, Some(lease));
            }
            (ItemName::Lease(name, id), None) => self.collection(name).install_lease(id, None),
            (ItemName::Events(queue), Some(Item::Events(run))) => {
                self.replaced_bytes += self.history.install(queue, *run);
            }
            (ItemName::Events(queue), Some(Item::PlacedEvents(mut run, placed))) => {
                run.restore_places(&placed);
                self.replaced_bytes += self.history.install(queue, *run);
            }
            (name, Some(item)) => _ = self.table.insert(name, item),
            (name, None) => _ = self.table.remove(&name),
        }
    }

    /// Abandons the snapshot. What has arrived goes to `garbage`, which frees it a little at a time.
    pub fn discard(self, garbage: &mut Garbage) {
        self.records.discard(garbage);
        self.history.discard(garbage);
        self.collections.into_values().for_each(|collection| collection.discard(garbage));
    }
}

impl Records {
    /// Completes the state from the metadata, which says which of the collections that have arrived still
    /// exist.
    fn install_metadata(&mut self, metadata: Whole, mut arrived: BTreeMap<Key, IncomingCollection>) {
        match ClientSessions::from_snapshot(metadata.sessions) {
            Some(sessions) => self.sessions = sessions,
            None => self.violate("a snapshot has a result twice, or one that is acknowledged"),
        }
        self.sessions.spent_names = metadata.spent_names;
        self.locks = metadata.locks.into_iter().collect();
        self.decisions = metadata.decisions.into_iter().collect();
        self.commits = metadata.commits.into_iter().collect();
        self.removed = metadata.removed;
        self.versioning = metadata.versioning;
        self.placement_override = metadata.placement_override;
        self.expiring = metadata.expiring.into_iter().collect();
        self.key_ages = metadata.key_ages;
        self.tx_state = metadata.tx_state;
        self.collections.install_start(metadata.collections_dropped);
        for listed in &metadata.collections {
            let collection = arrived.remove(&listed.name).unwrap_or_default().finish(listed);
            self.collections.replace(&listed.name, Some(collection));
        }
        // The sender has dropped these collections after it had sent some of their keys or leases.
        arrived.into_values().for_each(|dropped| dropped.discard(&mut self.garbage));
        self.check_snapshot();
    }
}
