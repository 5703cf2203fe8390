//! Tracks how far a backup has been read, at the node that streams it to the client.
//!
//! The data comes from pins, kept by the nodes that led the partitions when the backup began. For each
//! request of the client, `stream` sends the reads from [`Sources::next_pages`], passes their results to
//! [`Sources::on_page`], and answers with [`Sources::take_reply`].
//!
//! A full backup consists of *entries*, which are keys, leases and quotas, and is read partition by
//! partition. A delta consists of the *changes* since an earlier one. Most partitions have few changes, so
//! one read covers many partitions of a node.

use super::Operations;
use crate::gateway::GatewayOp;
use core::mem::take;
use messages::api::backup::BackupReply;
use messages::backup::{BackupOp, BackupOpResult};
use messages::chain::{ChangesPage, ChangesRequest, DeltaSource};
use paxos::Index;
use ring::{NodeRef, PartitionId};
use std::collections::{BTreeMap, VecDeque};
use store::backup::{BackupEntry, BackupPage, BackupPosition, PinId};
use store::chain::DeltaCursor;
use store::delta::BackupChange;
use store::{Key, TxId};

/// The most partitions that one page of changes covers.
const PARTITIONS_PER_PAGE: usize = 128;

/// A partition with unread entries.
#[derive(Debug)]
struct EntrySource {
    node: NodeRef,
    /// The log index at which the partition was pinned.
    index: Index,
    /// The committed transactions that had not yet applied their writes to this partition. The pin has those
    /// values in the transactions' locks, and the backup must include them.
    committed: Vec<TxId>,
    /// Where the last page ended.
    after: Option<BackupPosition>,
}

impl EntrySource {
    fn next_page(&self, pin: PinId) -> GatewayOp {
        let op = BackupOp::Page {
            pin: (pin, self.index),
            after: self.after.clone(),
            committed: self.committed.clone(),
        };
        GatewayOp::Backup(Some(self.node), Box::new(op))
    }
}

/// The progress of a full backup.
#[derive(Debug, Default)]
pub(super) struct EntrySources {
    /// Set if only this collection (a named set of keys) is backed up. All other entries of its partition are
    /// left out.
    collection: Option<Key>,
    unread: BTreeMap<PartitionId, EntrySource>,
    /// What the current request has read.
    entries: Vec<BackupEntry>,
    /// The remaining TTL of each of those keys and TTL leases.
    left_ms: BTreeMap<BackupPosition, u64>,
}

/// Pairs the entries of a page with their remaining times. `left_ms` has one for each key with a TTL, and
/// from feature level 8 on, then one for each TTL lease.
fn times_left_by_position<'a>(
    entries: impl Iterator<Item = &'a BackupEntry> + Clone,
    left_ms: Vec<u64>,
) -> impl Iterator<Item = (BackupPosition, u64)> {
    let keys = entries.clone().filter(|entry| entry.expiring().is_some());
    let leases = entries.filter(|entry| entry.ttl_lease().is_some());
    keys.chain(leases).map(BackupEntry::position).zip(left_ms)
}

impl EntrySources {
    pub(super) fn of(collection: Option<Key>) -> EntrySources {
        EntrySources { collection, ..EntrySources::default() }
    }

    pub(super) fn add(&mut self, partition: PartitionId, node: NodeRef, index: Index, committed: Vec<TxId>) {
        self.unread.insert(partition, EntrySource { node, index, committed, after: None });
    }

    /// Keeps the wanted entries of a page, and advances or ends the partition's reading.
    fn on_page(&mut self, partition: PartitionId, page: BackupPage) {
        let is_wanted = |entry: &BackupEntry| {
            let is_plain = matches!(entry, BackupEntry::Key { .. });
            self.collection.as_ref().is_none_or(|name| !is_plain && entry.routing_key() == name)
        };
        self.entries.extend(page.entries.into_iter().filter(is_wanted));
        match page.next {
            Some(next) => {
                if let Some(source) = self.unread.get_mut(&partition) {
                    source.after = Some(next);
                }
            }
            None => {
                self.unread.remove(&partition);
            }
        }
    }
}

/// The partitions with unread changes at one node.
#[derive(Debug)]
struct NodeSources {
    node: NodeRef,
    partitions: VecDeque<DeltaSource>,
    /// How far the first of them was read.
    cursor: DeltaCursor,
}

impl NodeSources {
    fn next_page(&self, pin: PinId) -> GatewayOp {
        let sources = self.partitions.iter().take(PARTITIONS_PER_PAGE).copied().collect();
        let request = ChangesRequest { pin, sources, cursor: self.cursor.clone() };
        GatewayOp::Backup(Some(self.node), Box::new(BackupOp::Changes(request)))
    }
}

/// The progress of a delta.
#[derive(Debug, Default)]
pub(super) struct ChangeSources {
    /// One item for each node. Operations and their results are identified by a partition, so the key is the
    /// first partition that was added for that node.
    unread: BTreeMap<PartitionId, NodeSources>,
    /// What the current request has read.
    changes: Vec<BackupChange>,
    /// The remaining TTL of each of those keys and TTL leases.
    left_ms: BTreeMap<BackupPosition, u64>,
}

impl ChangeSources {
    pub(super) fn add(&mut self, node: NodeRef, source: DeltaSource) {
        if let Some(known) = self.unread.values_mut().find(|known| known.node == node) {
            known.partitions.push_back(source);
        } else {
            let sources = NodeSources { node, partitions: [source].into(), cursor: DeltaCursor::Start };
            self.unread.insert(source.partition, sources);
        }
    }

    /// Takes a page from the node that `unread` has under this partition. Returns `None` if there is no such
    /// node, or if the page claims to complete more partitions than were asked for.
    fn on_page(&mut self, partition: PartitionId, page: ChangesPage) -> Option<()> {
        let sources = self.unread.get_mut(&partition)?;
        let asked = sources.partitions.len().min(PARTITIONS_PER_PAGE);
        let completed = usize::try_from(page.completed).ok()?;
        if completed > asked {
            return None;
        }
        sources.partitions.drain(..completed);
        sources.cursor = page.cursor;
        if sources.partitions.is_empty() {
            self.unread.remove(&partition);
        }
        self.changes.extend(page.changes);
        Some(())
    }
}

/// The progress of a backup of either kind.
#[derive(Debug)]
pub(super) enum Sources {
    Entries(EntrySources),
    Changes(ChangeSources),
}

impl Sources {
    /// The operations that read the next page of at most `count` partitions, or of that many nodes for a
    /// delta.
    pub(super) fn next_pages(&self, pin: PinId, count: usize) -> Operations {
        match self {
            Sources::Entries(reader) => {
                let next = reader.unread.iter().take(count);
                next.map(|(partition, source)| (*partition, source.next_page(pin))).collect()
            }
            Sources::Changes(reader) => {
                let next = reader.unread.iter().take(count);
                next.map(|(partition, sources)| (*partition, sources.next_page(pin))).collect()
            }
        }
    }

    /// The node that an operation in this partition has asked.
    pub(super) fn node(&self, partition: PartitionId) -> Option<NodeRef> {
        match self {
            Sources::Entries(reader) => reader.unread.get(&partition).map(|source| source.node),
            Sources::Changes(reader) => reader.unread.get(&partition).map(|sources| sources.node),
        }
    }

    /// Takes the result of an operation. `Some(())` means that it is accepted, and `None` that it is no valid
    /// page of this kind of backup.
    pub(super) fn on_page(&mut self, partition: PartitionId, result: BackupOpResult) -> Option<()> {
        match (self, result) {
            (Sources::Entries(reader), BackupOpResult::Page(page)) => reader.on_page(partition, page),
            (Sources::Changes(reader), BackupOpResult::Changes(page)) => reader.on_page(partition, page)?,
            // Such a page also has the remaining time of each key with a TTL.
            (Sources::Entries(reader), BackupOpResult::ExpiringPage(page, left_ms)) => {
                // The backup of one collection must not carry the names of other keys and collections.
                let only = reader.collection.as_ref();
                let is_wanted = |(position, _): &(BackupPosition, u64)| {
                    only.is_none_or(|name| matches!(position, BackupPosition::Lease(of, _) if of == name))
                };
                reader.left_ms.extend(times_left_by_position(page.entries.iter(), left_ms).filter(is_wanted));
                reader.on_page(partition, page);
            }
            (Sources::Changes(reader), BackupOpResult::ExpiringChanges(page, left_ms)) => {
                let entries = page.changes.iter().filter_map(BackupChange::entry);
                reader.left_ms.extend(times_left_by_position(entries, left_ms));
                reader.on_page(partition, page)?;
            }
            (_, _) => return None,
        }
        Some(())
    }

    pub(super) fn is_exhausted(&self) -> bool {
        match self {
            Sources::Entries(reader) => reader.unread.is_empty(),
            Sources::Changes(reader) => reader.unread.is_empty(),
        }
    }

    /// What the current request has read.
    pub(super) fn take_reply(&mut self) -> BackupReply {
        let is_last = self.is_exhausted();
        match self {
            Sources::Entries(reader) => BackupReply::Entries {
                entries: take(&mut reader.entries),
                left_ms: take(&mut reader.left_ms),
                is_last,
            },
            Sources::Changes(reader) => BackupReply::Changes {
                changes: take(&mut reader.changes),
                left_ms: take(&mut reader.left_ms),
                is_last,
            },
        }
    }
}
