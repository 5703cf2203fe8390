//! Queries of collections, and their results.
//!
//! Source: `docs/protocol.md`, "Collections".

use paxos::Index;
use serde::{Deserialize, Serialize};
use store::collection::{Budget, Item, Page, Range, Revision};
use store::{Key, LeaseId};

/// A query of a collection, normally served by the leader of its partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// A range of keys, up to the page budget.
    Page(Range, Budget),
    /// The changes after a revision. If there are none yet, the leader waits for one (long poll).
    Changes {
        /// The last revision that the caller has seen.
        after: Index,
        /// Whether each event includes the key's previous value.
        shows_before: bool,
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
pub enum View {
    /// To [`Query::Page`].
    Page(Page),
    /// To [`Query::Changes`].
    Changes {
        /// Complete revisions, in ascending order.
        revisions: Vec<Revision>,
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

impl Looked {
    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        match &self.view {
            View::Page(page) => page.items.iter().map(Item::size_bytes).sum(),
            View::Changes { revisions, .. } => revisions.iter().map(Revision::size_bytes).sum(),
            View::Leases(leases) => 8 * leases.len(),
            View::Lease(lease) => lease.iter().flat_map(|l| &l.keys).map(|k| 8 + k.as_bytes().len()).sum(),
            View::Renewed(leases) => 16 * leases.len(),
        }
    }
}

/// The name and size of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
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

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseView {
    /// The granted TTL.
    pub ttl_s: u64,
    /// The time until the lease expires.
    pub left_ms: u64,
    /// The keys attached to the lease.
    pub keys: Vec<Key>,
}

/// The result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Looked {
    /// The collection's revision at the time of the query.
    pub revision: Index,
    /// The requested data.
    pub view: View,
}
