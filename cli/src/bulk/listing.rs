//! What a listing of plain keys says about each key.

use client::Ttl;
use client::v1::HeldResponse;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Expiry {
    At(Instant),
    Never,
    /// The nodes that have the key are too old to report TTLs.
    Unknown,
}

impl Expiry {
    /// The expiry of a TTL that has just been received.
    pub(crate) fn of(ttl: Ttl) -> Expiry {
        match ttl {
            Ttl::Remaining(ttl) => Instant::now().checked_add(ttl).map_or(Expiry::Never, Expiry::At),
            Ttl::Never => Expiry::Never,
            Ttl::Unknown => Expiry::Unknown,
        }
    }
}

/// A key's metadata, merged across its replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedKey {
    /// The highest version that a replica has.
    pub(crate) version: u64,
    pub(crate) bytes: u64,
    pub(crate) expiry: Expiry,
}

impl ListedKey {
    /// Adds what another replica holds.
    pub(crate) fn merge(&mut self, held: ListedKey) {
        if held.version > self.version {
            *self = held;
        } else if held.version == self.version {
            // Only the leader reports the remaining TTL. The other replicas report the full one.
            self.expiry = self.expiry.min(held.expiry);
        }
    }
}

/// The result of one scan.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) keys: BTreeMap<String, ListedKey>,
}

impl Listing {
    pub(super) fn extend(&mut self, keys: impl IntoIterator<Item = (String, ListedKey)>) {
        for (key, held) in keys {
            self.keys.entry(key).or_insert(held).merge(held);
        }
    }
}

/// The keys of a page that has just been received.
pub(crate) fn listed_keys(page: HeldResponse) -> impl Iterator<Item = (String, ListedKey)> {
    page.keys.into_iter().map(move |key| {
        let expiry = match key.ttl_milliseconds {
            Some(ttl) => Expiry::of(Ttl::Remaining(Duration::from_millis(ttl))),
            None if page.reports_ttls => Expiry::Never,
            None => Expiry::Unknown,
        };
        (key.key, ListedKey { version: key.version, bytes: key.value_bytes, expiry })
    })
}
