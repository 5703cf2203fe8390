//! Queries of collections, and their results.
//!
//! Source: `docs/design/collections.md`.

use paxos::Index;
use ring::NodeRef;
use serde::{Deserialize, Serialize};
use store::collection::{
    ChangePlace, CollectionItem, CollectionQuota, KeyRange, PageBudget, RangePage, RangeQuery,
    RevisionEvents, SummaryPage, Txn, TxnResult, VersionPage,
};
use store::{Key, LeaseId};

/// A query of a collection, normally served by the leader of its partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// A range of keys, up to the page budget.
    Page(RangeQuery, PageBudget),
    /// The changes after a revision. If there are none yet, the leader waits for one (long poll).
    Changes {
        /// The last revision that the caller has seen.
        after: Index,
        /// Whether each event includes the key's previous value.
        include_previous: bool,
    },
    /// All leases.
    Leases,
    /// One lease.
    Lease(LeaseId),
    /// Resets each of these leases to its full TTL.
    Renew(Vec<LeaseId>),
    /// The collection's size and quota.
    Summary,
    /// Like [`Query::Lease`], but of its keys only the first that has none of these sorted prefixes.
    LeaseOutside(LeaseId, Vec<Key>),
    /// The versions of a key before a revision.
    Versions(Key, Index, PageBudget),
    /// A transaction that only reads.
    Txn(Box<Txn>),
    /// One page of [`Query::Leases`]. Later pages name the `index` of the first,
    /// and the last lease so far.
    LeasesAfter(Option<(Index, LeaseId)>),
    /// Like [`Query::Lease`], with one page of its keys. Later pages name the revision
    /// of the first, and the last key so far.
    LeaseKeysAfter(LeaseId, Option<(Index, Key)>),
    /// Those of these revisions whose commits also wrote plain keys.
    JointRevisions(Vec<Index>),
    /// A summary of each of these leases that exists. The leader refuses it as too large if the summaries
    /// do not fit into a message, or while it is deleting many keys.
    LeaseSummaries(Vec<LeaseId>),
    /// What the revisions have changed in a range, backwards from a given change. Needs peer protocol 10.
    Revisions(Box<(KeyRange, ChangePlace)>, PageBudget),
}

/// The most leases in a [`Query::LeaseSummaries`].
pub const LEASE_SUMMARIES_MAX: usize = 1000;

/// The most revisions in a [`Query::JointRevisions`].
pub const JOINT_REVISIONS_MAX: usize = 512;

impl Query {
    /// The size of its transaction. Other queries are small.
    pub fn wire_bytes(&self) -> usize {
        if let Query::Txn(txn) = self { txn.wire_bytes() } else { 0 }
    }

    /// The query of one lease, whose cost depends on its keys only if they are needed.
    pub fn lease(lease: LeaseId, needs_keys: bool) -> Query {
        // Every key has the empty prefix, so `LeaseOutside` then returns none.
        if needs_keys { Query::Lease(lease) } else { Query::LeaseOutside(lease, vec![Key::new(b"")]) }
    }
}

/// The data that a [`Query`] returns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryData {
    /// To [`Query::Page`].
    Page(RangePage),
    /// To [`Query::Changes`].
    Changes {
        /// Complete revisions, in ascending order.
        revisions: Vec<RevisionEvents>,
        /// The result contains every change up to this revision.
        up_to: Index,
    },
    /// To [`Query::Leases`].
    Leases(Vec<LeaseId>),
    /// To [`Query::Lease`]; `None` if there is no such lease.
    Lease(Option<LeaseView>),
    /// To [`Query::Renew`]: the TTL of each lease in seconds, or `None` if it does not exist.
    Renewed(Vec<(LeaseId, Option<u64>)>),
    /// To [`Query::Summary`], without `operations_per_second`.
    Summary(Box<CollectionSummary>),
    /// To [`Query::Versions`].
    Versions(VersionPage),
    /// To [`Query::Txn`].
    Txn(TxnResult),
    /// To [`Query::LeasesAfter`].
    LeasePage {
        /// The version of the last log entry that the replica has applied.
        index: Index,
        /// The number of leases after that entry.
        total: u64,
        /// The page.
        leases: Vec<LeaseId>,
    },
    /// To [`Query::LeaseKeysAfter`], if the lease exists.
    LeaseKeyPage {
        /// The current number of its keys.
        total: u64,
        /// The lease, with one page of keys.
        view: LeaseView,
    },
    /// To [`Query::JointRevisions`].
    JointRevisions(Vec<Index>),
    /// To [`Query::LeaseSummaries`].
    LeaseSummaries(Vec<LeaseSummary>),
    /// To [`Query::Revisions`].
    Revisions(SummaryPage),
}

impl QueryResult {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        match &self.data {
            QueryData::Page(page) => page.items.iter().map(CollectionItem::wire_bytes).sum(),
            QueryData::Changes { revisions, .. } => revisions.iter().map(RevisionEvents::wire_bytes).sum(),
            QueryData::Leases(leases) | QueryData::LeasePage { leases, .. } => 8 * leases.len(),
            QueryData::JointRevisions(revisions) => 10 * revisions.len(),
            QueryData::LeaseSummaries(leases) => leases.iter().map(LeaseSummary::wire_bytes).sum(),
            QueryData::Revisions(page) => page.wire_bytes(),
            QueryData::Lease(None) => 0,
            QueryData::Lease(Some(view)) | QueryData::LeaseKeyPage { view, .. } => {
                view.keys.iter().map(|k| 8 + k.as_bytes().len()).sum()
            }
            QueryData::Renewed(leases) => 16 * leases.len(),
            QueryData::Txn(result) => result.wire_bytes(),
            QueryData::Summary(summary) => summary.wire_bytes(),
            QueryData::Versions(page) => page.versions.iter().map(CollectionItem::wire_bytes).sum(),
        }
    }
}

/// The name, size and use of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionSummary {
    /// Its name.
    pub name: Key,
    /// Its revision.
    pub revision: Index,
    /// The number of live keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// Its approximate size in memory, including history.
    pub bytes: u64,
    /// The part of that which counts towards the quota: its keys and leases.
    pub data_bytes: u64,
    /// Its quotas.
    pub quota: CollectionQuota,
    /// The leader of its partition, if there is one.
    pub leader: Option<NodeRef>,
    /// Its clients' recent reads and writes, at all nodes together.
    pub operations_per_second: u64,
}

impl CollectionSummary {
    /// Whether it has reached its quota in bytes, so that writes that add data are refused.
    pub fn is_at_quota(&self) -> bool {
        self.quota.bytes.is_some_and(|quota| self.data_bytes >= quota)
    }

    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        132 + self.name.as_bytes().len()
    }
}

/// One node's part of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalCollections {
    /// The collections of the partitions that it leads, and of those without a leader. They have no rates.
    pub listing: CollectionListing,
    /// The operations per second of its own clients, for any collection, ordered by name.
    pub rates: Vec<(Key, u64)>,
}

/// The collections of a ring, as reported by their leaders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionListing {
    /// The collections, ordered by name.
    pub collections: Vec<CollectionSummary>,
    /// Whether the list is complete: every member was asked and reported all collections that it leads.
    pub is_complete: bool,
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseView {
    /// The granted TTL.
    pub ttl_s: u64,
    /// The time until the lease expires.
    pub remaining_ms: u64,
    /// The keys attached to the lease.
    pub keys: Vec<Key>,
}

/// A lease as a list shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSummary {
    /// Its ID.
    pub id: LeaseId,
    /// The number of its keys.
    pub key_count: u64,
    /// The lease, with only the first of its keys.
    pub view: LeaseView,
}

impl LeaseSummary {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        48 + self.view.keys.first().map_or(0, |key| key.as_bytes().len())
    }
}

/// The result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryResult {
    /// The collection's revision at the time of the query.
    pub revision: Index,
    /// The requested data.
    pub data: QueryData,
}
