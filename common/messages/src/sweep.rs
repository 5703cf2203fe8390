//! A *sweep* reads many partitions with one request to each node.
//!
//! Source: `docs/design/reads.md`, "Listing plain keys".

use crate::cut::ClientSnapshotId;
use crate::find::{FindPage, Found};
use crate::partition_set::PartitionSet;
use core::time::Duration;
use filter::FilterSource;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use store::Key;
use store::collection::{KeyRange, PageBudget};

/// The most keys in a [`SweepTarget::Keys`].
pub const SWEEP_KEYS_MAX: usize = 1000;

/// What a sweep reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SweepTarget {
    /// The plain keys with a prefix, without their values.
    Listing {
        /// The prefix.
        prefix: Key,
        /// Only keys after this one.
        after: Option<Key>,
    },
    /// The plain keys in a range that match a filter.
    Range {
        /// The range.
        span: KeyRange,
        /// Without a filter, every key matches.
        filter: Option<Arc<FilterSource>>,
        /// Whether to return the values.
        include_values: bool,
    },
    /// In a snapshot only: those of these plain keys that exist, with their values. None is unresolved.
    Keys(Vec<Key>),
    /// In a snapshot only: the collections from this name on. Each is a key whose version is the revision to read it at.
    Collections(Key),
    /// Like [`SweepTarget::Listing`], in descending order. It cannot read a snapshot.
    ReverseListing {
        /// The prefix.
        prefix: Key,
        /// Only keys that follow this one in descending order.
        after: Option<Key>,
    },
    /// The number of plain keys in a range, as [`SweepPlan::keys_read`]. It leaves out the keys that a transaction is creating or
    /// deleting, which the page has as unresolved. It is valid only if the page has no `next` key, and cannot read a snapshot.
    Count(KeyRange),
}

impl SweepTarget {
    /// Whether its keys are read in descending order. A page then has the keys from its end on, instead of those before it.
    pub fn is_reversed(&self) -> bool {
        matches!(self, SweepTarget::ReverseListing { .. })
    }
}

/// Asks for the first keys of a target, from all partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepQuery {
    /// The snapshot to read. Without one, each partition is read linearizably at its leader.
    pub snapshot: Option<ClientSnapshotId>,
    /// What to read.
    pub target: SweepTarget,
    /// The limits of the page. Only a page of one key may exceed the limit on bytes.
    pub budget: PageBudget,
}

impl SweepQuery {
    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        let bytes = |key: &Key| 2 + key.as_bytes().len();
        match &self.target {
            SweepTarget::Listing { prefix, after } | SweepTarget::ReverseListing { prefix, after } => {
                bytes(prefix) + after.as_ref().map_or(0, bytes)
            }
            SweepTarget::Range { span, filter, .. } => {
                span.size_bytes() + filter.as_deref().map_or(0, FilterSource::size_bytes)
            }
            SweepTarget::Keys(keys) => keys.iter().map(bytes).sum(),
            SweepTarget::Collections(from) => bytes(from),
            SweepTarget::Count(span) => span.size_bytes(),
        }
    }
}

/// A stale listing sweeps the gateway's replicas in this many parts, so that each holds up its other work only briefly.
pub const LOCAL_SWEEP_PARTS: u32 = 4;

/// Asks for the first keys of a listing from this node's own replicas, as stale reads. No other node takes part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalSweep {
    /// The listing, without a snapshot. With any other query, all partitions of the part are missing.
    pub query: SweepQuery,
    /// It reads the partitions whose numbers leave this remainder when divided by [`LOCAL_SWEEP_PARTS`].
    pub part: u32,
    /// An older replica is not read.
    pub age_max: Option<Duration>,
}

/// The work that the replicas have done for a page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepPlan {
    /// The number of keys that were read.
    pub keys_read: u64,
    /// The number of partitions that used an index.
    pub indexed_reads: u32,
    /// The number of partitions that scanned instead.
    pub scans: u32,
    /// The fields of those indexes.
    pub indexes: Vec<String>,
}

impl SweepPlan {
    /// The plan of one partition's page.
    pub fn of(page: &FindPage) -> SweepPlan {
        SweepPlan {
            keys_read: page.keys_read,
            indexed_reads: page.index.is_some().into(),
            scans: page.index.is_none().into(),
            indexes: page.index.iter().cloned().collect(),
        }
    }

    /// Adds the work of other partitions.
    pub fn add(&mut self, mut other: SweepPlan) {
        self.keys_read = self.keys_read.saturating_add(other.keys_read);
        self.indexed_reads = self.indexed_reads.saturating_add(other.indexed_reads);
        self.scans = self.scans.saturating_add(other.scans);
        other.indexes.retain(|field| !self.indexes.contains(field));
        self.indexes.extend(other.indexes);
    }
}

/// The first keys of several partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepPage {
    /// The keys, in order.
    pub found: Vec<Found>,
    /// The key from which the target has not been read.
    pub next: Option<Key>,
    /// How the keys were found.
    pub plan: SweepPlan,
}

/// The result of a [`SweepQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swept {
    /// The keys of the partitions that were read.
    pub page: SweepPage,
    /// The partitions that the caller has to read one by one. In a snapshot there are none.
    pub missing: PartitionSet,
    /// The number of partitions in the ring.
    pub partitions: usize,
}

/// Asks a node to read those of some partitions that it leads, or has pinned for the snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepRequest {
    /// The gateway's id for the sweep.
    pub sweep: u64,
    /// How many replies to this sweep the gateway has had from the receiver.
    pub part: u32,
    /// The sender's promise count for the receiver, as in an attempt.
    pub promise_count: u64,
    /// The partitions.
    pub partitions: PartitionSet,
    /// The query.
    pub query: SweepQuery,
    /// The key before which the page ends, if other partitions have shown that.
    pub end: Option<Key>,
}

/// Replies to a [`SweepRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepReply {
    /// The id of the sweep.
    pub sweep: u64,
    /// As in the request.
    pub part: u32,
    /// The partitions that were read.
    pub partitions: PartitionSet,
    /// Their first keys.
    pub page: SweepPage,
    /// Whether the sender can read more partitions if it is asked again.
    pub is_unfinished: bool,
}

impl SweepReply {
    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        let found = self.page.found.iter().map(|found| 16 + found.item.size_bytes());
        self.partitions.size_bytes() + found.sum::<usize>()
    }
}
