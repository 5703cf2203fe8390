//! What a listing of plain keys says about each key.

use client::Ttl;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    At(Instant),
    Never,
}

impl Expiry {
    /// The expiry of a plain key whose TTL has just been received. The ring always reports such a TTL.
    pub(crate) fn of(ttl: Ttl) -> Expiry {
        match ttl {
            Ttl::Remaining(ttl) => Instant::now().checked_add(ttl).map_or(Expiry::Never, Expiry::At),
            Ttl::Never | Ttl::Unknown => Expiry::Never,
        }
    }
}

/// A key's metadata.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedKey {
    pub(crate) version: u64,
    pub(crate) bytes: u64,
    pub(crate) expiry: Expiry,
}

/// The result of one scan.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) keys: BTreeMap<String, ListedKey>,
}
