//! What one run of a transaction commits.

use super::guard::Guard;
use super::log::Log;
use super::points::{Decider, Reservation};
use crate::Client;
use crate::batch::Operation;
use crate::collection::Collection;
use proto::v1;
use tokio::time::Instant;

/// The decider of a commit whose operations have all failed. Any key is safe.
const ANY_KEY: &str = "-";

/// A commit that has no ID and no point yet.
pub(super) struct Draft<'a> {
    pub(super) client: &'a Client,
    pub(super) conflicts: u32,
    pub(super) deadline: Instant,
    /// The log of the plain keys, if the run has used any.
    pub(super) log: Option<&'a Log>,
    /// Further operations of either kind, whose results it returns.
    pub(super) operations: &'a [Operation],
    pub(super) collection: Option<CollectionDraft<'a>>,
    pub(super) has_writes: bool,
}

/// What a commit requires of a collection, and what it does there.
pub(super) struct CollectionDraft<'a> {
    pub(super) collection: &'a Collection,
    pub(super) guards: &'a [Guard],
    /// What the run has done there.
    pub(super) items: Vec<v1::Operation>,
}

/// What the commits of one run tell the next run, and what they take over from its reads.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The reserved keys of the collection, until a commit takes their point.
    pub(super) reservation: Option<Reservation>,
    /// The size of the last commit.
    pub(super) commit_bytes: usize,
}

impl<'a> Draft<'a> {
    pub(super) fn decider(&self) -> Decider<'a> {
        if let Some(part) = &self.collection {
            return Decider { client: self.client, name: part.collection.name(), is_collection: true };
        }
        // The deciding key is checked last. If that were the first written one, opposite transfers would
        // deadlock.
        let keys = self.operations.iter().map(|o| (o.is_get(), o.key()));
        let name = keys.chain(self.log.and_then(Log::decider)).min().map_or(ANY_KEY, |(_, key)| key);
        Decider { client: self.client, name, is_collection: false }
    }
}
