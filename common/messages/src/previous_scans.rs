//! The messages with which release 0.9 reads many keys, and their translation from and into scans.
//!
//! A gateway sends them until the ring has `Capability::Scan`. Their receiver knows no folders and counts no
//! matches, so it returns the keys, which the gateway folds and counts like any others.
//!
//! Invariant: a translated page is a valid page of its scan. A key whose value was needed, and not read, is
//! unresolved.

use crate::cut::ClientSnapshotId;
use crate::find::Found;
use crate::partition_set::PartitionSet;
use crate::scan::{At, Scan, ScanPage, ScanPlan, ScanSpace, Shows};
use crate::sweep::{ScanReply, ScanRequest};
use core::time::Duration;
use filter::FilterSource;
use paxos::Index;
use ring::PartitionId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use store::Key;
use store::collection::{KeyRange, PageBudget};

/// The keys among which a find looks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FindScope {
    /// The plain keys of a partition.
    Plain(PartitionId),
    /// A collection.
    Collection {
        /// Its name.
        name: Key,
        /// The revision to read at; 0 means the latest.
        revision: Index,
    },
}

/// Asks for the first matches in a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindQuery {
    /// The key space.
    pub scope: FindScope,
    /// The keys.
    pub span: KeyRange,
    /// Without a filter, every key matches.
    pub filter: Option<Arc<FilterSource>>,
    /// Whether to return the values.
    pub include_values: bool,
    /// The limits on the matches. A value that alone exceeds the limit on bytes is left out.
    pub budget: PageBudget,
}

impl FindQuery {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let name = if let FindScope::Collection { name, .. } = &self.scope { name.as_bytes() } else { &[] };
        name.len() + self.span.wire_bytes() + self.filter.as_deref().map_or(0, FilterSource::wire_bytes)
    }
}

/// The result of a [`FindQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindPage {
    /// The matches, in order.
    pub found: Vec<Found>,
    /// The key from which the range has not been searched. It is after the start of the range.
    pub next: Option<Key>,
    /// The revision at which a collection was read.
    pub revision: Index,
    /// The number of keys that were read.
    pub keys_read: u64,
    /// The field of the index that supplied them, if any.
    pub index: Option<String>,
}

impl FindPage {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.found.iter().map(|found| 16 + found.item.wire_bytes()).sum()
    }
}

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
    /// In a snapshot only: the collections from this name on. Each is a key whose version is the revision to
    /// read it at.
    Collections(Key),
    /// Like [`SweepTarget::Listing`], in descending order. It cannot read a snapshot.
    ReverseListing {
        /// The prefix.
        prefix: Key,
        /// Only keys that follow this one in descending order.
        after: Option<Key>,
    },
    /// The number of plain keys in a range, as [`ScanPlan::keys_read`]. It leaves out the keys that a
    /// transaction is creating or deleting, which the page has as unresolved. It is valid only if the page
    /// has no `next` key, and cannot read a snapshot.
    Count(KeyRange),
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
    pub fn wire_bytes(&self) -> usize {
        let bytes = |key: &Key| 2 + key.as_bytes().len();
        match &self.target {
            SweepTarget::Listing { prefix, after } | SweepTarget::ReverseListing { prefix, after } => {
                bytes(prefix) + after.as_ref().map_or(0, bytes)
            }
            SweepTarget::Range { span, filter, .. } => {
                span.wire_bytes() + filter.as_deref().map_or(0, FilterSource::wire_bytes)
            }
            SweepTarget::Keys(keys) => keys.iter().map(bytes).sum(),
            SweepTarget::Collections(from) => bytes(from),
            SweepTarget::Count(span) => span.wire_bytes(),
        }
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
    pub plan: ScanPlan,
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
    pub fn wire_bytes(&self) -> usize {
        let found = self.page.found.iter().map(|found| 16 + found.item.wire_bytes());
        self.partitions.wire_bytes() + found.sum::<usize>()
    }
}

/// The kind of message in which a node was asked for a scan. It has to reply in the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Those of this release.
    Scan,
    /// Those of this module.
    Previous,
}

fn shows_of(include_values: bool) -> Shows {
    if include_values { Shows::Values } else { Shows::Keys }
}

impl FindQuery {
    /// The query for a scan of one partition or collection, unless that needs more than a find can do.
    pub fn of(scan: &Scan) -> Option<FindQuery> {
        let scope = match &scan.space {
            ScanSpace::Partition(partition) => FindScope::Plain(*partition),
            ScanSpace::Collection { name, revision, .. } if !scan.counts_subtrees() => {
                FindScope::Collection { name: name.clone(), revision: *revision }
            }
            ScanSpace::Collection { .. }
            | ScanSpace::Plain
            | ScanSpace::Named(_)
            | ScanSpace::Collections => return None,
        };
        (!scan.is_reversed && scan.at == At::Current).then(|| FindQuery {
            scope,
            span: scan.span.clone(),
            filter: scan.filter.clone(),
            include_values: scan.shows == Shows::Values,
            budget: scan.budget,
        })
    }
}

impl From<FindQuery> for Scan {
    fn from(FindQuery { scope, span, filter, include_values, budget }: FindQuery) -> Scan {
        let space = match scope {
            FindScope::Plain(partition) => ScanSpace::Partition(partition),
            FindScope::Collection { name, revision } => {
                ScanSpace::Collection { name, revision, hides_records: false }
            }
        };
        Scan { filter, shows: shows_of(include_values), ..Scan::new(space, span, budget) }
    }
}

impl From<ScanPage> for FindPage {
    fn from(ScanPage { found, next, revision, mut plan, .. }: ScanPage) -> FindPage {
        FindPage { found, next, revision, keys_read: plan.keys_read, index: plan.indexes.pop() }
    }
}

impl From<FindPage> for ScanPage {
    fn from(FindPage { found, next, revision, keys_read, index }: FindPage) -> ScanPage {
        let (indexed_reads, scans) = (index.is_some().into(), index.is_none().into());
        let plan = ScanPlan { keys_read, indexed_reads, scans, indexes: index.into_iter().collect() };
        ScanPage { found, next, revision, plan, ..ScanPage::default() }
    }
}

/// Whether the replicas of release 0.9 can serve this scan in any way.
pub fn has_previous_form(scan: &Scan) -> bool {
    scan.order.is_none() && scan.shows != Shows::Usage
}

/// Whether a sweep of release 0.9 can read this scan.
pub fn can_sweep(scan: &Scan) -> bool {
    !scan.is_reversed || scan.snapshot().is_none()
}

fn is_sent_as_count(scan: &Scan) -> bool {
    scan.counts_subtrees() && !scan.is_reversed
}

impl From<ScanRequest> for SweepRequest {
    fn from(ScanRequest { sweep, part, promise_count, partitions, scan }: ScanRequest) -> SweepRequest {
        let (snapshot, is_count) = (scan.snapshot(), is_sent_as_count(&scan));
        let Scan { space, span, filter, shows, budget, is_reversed, .. } = scan;
        let (target, end) = match space {
            ScanSpace::Named(keys) => (SweepTarget::Keys(keys), span.end()),
            ScanSpace::Collections => (SweepTarget::Collections(span.from.clone()), span.end()),
            ScanSpace::Plain | ScanSpace::Partition(_) | ScanSpace::Collection { .. } => {
                if is_reversed {
                    let target = SweepTarget::ReverseListing { prefix: Key::new(b""), after: span.end() };
                    (target, Some(span.from))
                } else if is_count {
                    (SweepTarget::Count(span), None)
                } else {
                    (SweepTarget::Range { span, filter, include_values: shows == Shows::Values }, None)
                }
            }
        };
        let query = SweepQuery { snapshot, target, budget };
        SweepRequest { sweep, part, promise_count, partitions, query, end }
    }
}

impl From<SweepRequest> for ScanRequest {
    fn from(
        SweepRequest { sweep, part, promise_count, partitions, query, end }: SweepRequest,
    ) -> ScanRequest {
        let mut scan = Scan::new(ScanSpace::Plain, KeyRange::all(), query.budget);
        scan.at = query.snapshot.map_or(At::Current, At::Snapshot);
        scan.is_reversed = matches!(query.target, SweepTarget::ReverseListing { .. });
        match query.target {
            SweepTarget::Listing { prefix, after } | SweepTarget::ReverseListing { prefix, after } => {
                scan.span = KeyRange::prefix(prefix.as_bytes());
                after.iter().for_each(|after| scan.pass(after));
            }
            SweepTarget::Range { span, filter, include_values } => {
                (scan.span, scan.filter, scan.shows) = (span, filter, shows_of(include_values));
            }
            SweepTarget::Count(span) => (scan.span, scan.shows) = (span, Shows::Count),
            SweepTarget::Keys(keys) => (scan.space, scan.shows) = (ScanSpace::Named(keys), Shows::Values),
            SweepTarget::Collections(from) => (scan.space, scan.span.from) = (ScanSpace::Collections, from),
        }
        end.iter().for_each(|end| scan.end_at(end));
        ScanRequest { sweep, part, promise_count, partitions, scan }
    }
}

impl SweepReply {
    /// The reply to a request that was translated into this scan.
    pub fn of(scan: &Scan, reply: ScanReply) -> SweepReply {
        let ScanReply { sweep, part, partitions, page, is_unfinished, .. } = reply;
        let ScanPage { found, next, count, mut plan, .. } = page;
        if scan.shows == Shows::Count {
            plan.keys_read = count;
        }
        SweepReply { sweep, part, partitions, page: SweepPage { found, next, plan }, is_unfinished }
    }

    /// The reply to the scan that the request was translated from.
    pub fn for_scan(self, scan: &Scan) -> ScanReply {
        let SweepReply { sweep, part, partitions, page, is_unfinished } = self;
        let SweepPage { mut found, next, mut plan } = page;
        let count = if is_sent_as_count(scan) { core::mem::take(&mut plan.keys_read) } else { 0 };
        // A reverse listing of release 0.9 has neither filtered its keys nor read their values.
        if scan.is_reversed && scan.needs_values() {
            found.iter_mut().for_each(|found| found.is_unresolved = true);
        }
        let page = ScanPage { found, next, count, plan, ..ScanPage::default() };
        ScanReply { sweep, part, partitions, page, is_unfinished, age: Some(Duration::ZERO) }
    }
}
