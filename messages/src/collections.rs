//! Queries of collections, and their results.
//!
//! Source: `docs/design/protocol.md`, "Collections".

use paxos::Index;
use serde::{Deserialize, Serialize};
use store::collection::{CollectionItem, PageBudget, RangePage, RangeQuery, RevisionEvents};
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
}

impl QueryResult {
    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        match &self.data {
            QueryData::Page(page) => page.items.iter().map(CollectionItem::size_bytes).sum(),
            QueryData::Changes { revisions, .. } => revisions.iter().map(RevisionEvents::size_bytes).sum(),
            QueryData::Leases(leases) => 8 * leases.len(),
            QueryData::Lease(lease) => {
                lease.iter().flat_map(|l| &l.keys).map(|k| 8 + k.as_bytes().len()).sum()
            }
            QueryData::Renewed(leases) => 16 * leases.len(),
        }
    }
}

/// The name and size of a collection.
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

/// The result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryResult {
    /// The collection's revision at the time of the query.
    pub revision: Index,
    /// The requested data.
    pub data: QueryData,
}
