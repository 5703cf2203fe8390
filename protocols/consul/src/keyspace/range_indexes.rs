//! Keeps the index of a range while its records stay the same.
//!
//! The records do not show when another was deleted, so a node remembers the revision at which it has first read them.
//!
//! Invariant: a range had the same records at its index as it has now. Forgetting one only raises that index.

use core::hash::BuildHasher;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::RandomState;
use store::collection::{CollectionItem, KeyRange, RangeEnd};

/// They take about 2 MiB.
const RANGES_MAX: usize = 50_000;

/// Identifies the records that a query has read: if none is newer and none is missing, they are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) records: u64,
    written_at: u64,
}

impl Fingerprint {
    pub(super) fn add(&mut self, item: &CollectionItem) {
        *self = Fingerprint { records: self.records + 1, written_at: self.written_at.max(item.mod_revision) };
    }
}

/// By the hash of a range, and of the parameter that selects a part of it.
#[derive(Default)]
pub(crate) struct RangeIndexes {
    hasher: RandomState,
    known: Mutex<HashMap<u64, (Fingerprint, u64)>>,
}

impl RangeIndexes {
    pub(super) fn get(&self, span: &KeyRange, part: &str) -> Option<(Fingerprint, u64)> {
        self.known.lock().get(&self.hash(span, part)).copied()
    }

    pub(super) fn set(&self, span: &KeyRange, part: &str, records: Fingerprint, index: u64) {
        let mut known = self.known.lock();
        if known.len() == RANGES_MAX {
            known.clear();
        }
        known.insert(self.hash(span, part), (records, index));
    }

    fn hash(&self, span: &KeyRange, part: &str) -> u64 {
        let end = if let RangeEnd::Before(end) = &span.until { Some(end) } else { None };
        self.hasher.hash_one((&span.from, end, part))
    }
}
