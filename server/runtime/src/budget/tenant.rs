//! Identifies the tenants, between which a node shares its time and its memory.
//!
//! Without a users file all clients are one user, so the collections are the tenants. A *key space* is here
//! any one collection, or all plain keys.

use core::hash::BuildHasher;
use messages::Request;
use messages::stale::StaleTarget;
use std::hash::RandomState;
use std::sync::LazyLock;
use store::Key;

/// The identity of a tenant within this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tenant {
    /// Zero without a users file, and before a call is authenticated.
    pub(crate) user: u64,
    /// [`UPLOADS`], [`PLAIN_KEYS`] or a collection. Zero until the call names any keys.
    pub(crate) key_space: u64,
}

/// Stands for the keys of large requests that are still arriving. The values are ordered, so that `max` keeps
/// the most specific: this one, then plain keys, then any collection.
pub(super) const UPLOADS: u64 = 1;
pub(super) const PLAIN_KEYS: u64 = 2;

/// The identity of a user or a collection. The hash is keyed, so that no client can choose a name that has
/// another's identity.
pub(super) fn identity(name: &[u8]) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(name).max(PLAIN_KEYS + 1)
}

/// The key space that a request reads or writes, if any.
#[inline]
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are administrative")]
pub(super) fn key_space_of(request: &Request) -> Option<u64> {
    let of = |collection: &Key| identity(collection.as_bytes());
    Some(match request {
        Request::Edit { collection, .. } | Request::Query { collection, .. } => of(collection),
        Request::Transact(txn) => txn.collection().map_or(PLAIN_KEYS, |part| of(&part.name)),
        Request::Point(point) if point.is_collection => of(&point.decider),
        Request::ScanKeys(scan) => scan.collection().map_or(PLAIN_KEYS, of),
        Request::ReadStale { target, .. } => match &**target {
            StaleTarget::Page(collection, ..)
            | StaleTarget::Leases(collection)
            | StaleTarget::LeasesAfter(collection, _) => of(collection),
            StaleTarget::Scan(scan) => scan.collection().map_or(PLAIN_KEYS, of),
            StaleTarget::Key(_) | StaleTarget::Keys(_) => PLAIN_KEYS,
        },
        Request::Get { .. }
        | Request::Change { .. }
        | Request::Point(_)
        | Request::Keys(_)
        | Request::ClientSnapshot(_)
        | Request::Scan { .. } => PLAIN_KEYS,
        _ => return None,
    })
}
