//! Stale reads: what they ask for, and what a replica answers.
//!
//! The *age* of an answer bounds its staleness: it reflects every write that was acknowledged more than that
//! long before the request was sent. An age of `None` is unknown, and exceeds every limit.
//!
//! Source: `docs/design/reads.md`, "Stale reads".

use crate::collections::QueryResult;
use crate::keys::{KeyPage, KeyQuery};
use crate::scan::{Scan, ScanPage};
use core::time::Duration;
use paxos::Index;
use ring::PartitionId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::collection::{PageBudget, RangeQuery};
use store::{Key, LeaseId, StoreError, Value};

/// What a stale read asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StaleTarget {
    /// A plain key.
    Key(Key),
    /// A page of a collection.
    Page(Key, RangeQuery, PageBudget),
    /// The leases of a collection.
    Leases(Key),
    /// Plain keys with their TTLs.
    Keys(KeyQuery),
    /// One page of `Leases`. The first has `None`, and later ones name its index and the last lease so far.
    LeasesAfter(Key, Option<(Index, LeaseId)>),
    /// A scan of one partition or collection. Needs protocol 10.
    Scan(Box<Scan>),
}

impl StaleTarget {
    /// The plain key, the prefix or the collection's name, which determines the permission.
    pub fn name(&self) -> &Key {
        match self {
            StaleTarget::Key(name)
            | StaleTarget::Page(name, ..)
            | StaleTarget::Leases(name)
            | StaleTarget::LeasesAfter(name, _) => name,
            StaleTarget::Keys(query) => query.prefix(),
            StaleTarget::Scan(scan) => scan.collection().unwrap_or(&scan.span.from),
        }
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        if let StaleTarget::Scan(scan) = self {
            return scan.wire_bytes();
        }
        if let StaleTarget::Keys(query) = self { query.wire_bytes() } else { self.name().as_bytes().len() }
    }
}

/// The higher of two ages. An unknown age exceeds every other.
pub fn older(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    Some(a?.max(b?))
}

/// Which answers a stale read accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Staleness {
    /// The limit on the age. `None` accepts any, even an unknown one.
    pub age_max: Option<Duration>,
    /// Whether to wait briefly for a linearizable read first, so that clients of a healthy ring read their
    /// own writes.
    pub prefers_current: bool,
}

/// The data that a replica has for a [`StaleTarget`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StaleData {
    /// The version and value of a plain key, if it exists.
    Key(Option<(Index, Value)>),
    /// The result of a query of a collection.
    Queried(Box<Result<QueryResult, StoreError>>),
    /// The result of a query of plain keys.
    Keys(KeyPage),
    /// The result of a scan.
    Scanned(Box<Result<ScanPage, StoreError>>),
}

impl StaleData {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        match self {
            StaleData::Key(found) => found.as_ref().map_or(0, |(_, value)| value.as_bytes().len()),
            StaleData::Queried(result) => result.as_ref().as_ref().map_or(0, QueryResult::wire_bytes),
            StaleData::Keys(page) => page.wire_bytes(),
            StaleData::Scanned(page) => page.as_ref().as_ref().map_or(0, ScanPage::wire_bytes),
        }
    }
}

/// One node's answer to a stale read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StaleAnswer {
    /// The data, and its age.
    Data(StaleData, Option<Duration>),
    /// The replica has this age, which exceeds the limit; or it has not reached the requested revision.
    Behind(Option<Duration>),
    /// The node has no replica that may answer.
    NoReplica,
}

/// Identifies the contents of a `FreshnessCheckReply` by the first bytes of their SHA-256 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VotesDigest([u8; 8]);

impl VotesDigest {
    /// The digest of a reply's `votes_ends`: for each partition in order, the highest index that may have
    /// been decided with the sender's vote.
    pub fn of(votes_ends: &[(PartitionId, Index)]) -> VotesDigest {
        let mut hasher = Sha256::new();
        for (partition, end) in votes_ends {
            hasher.update(partition.0.to_le_bytes());
            hasher.update(end.to_le_bytes());
        }
        let hash = hasher.finalize();
        VotesDigest(core::array::from_fn(|i| hash[i]))
    }
}
