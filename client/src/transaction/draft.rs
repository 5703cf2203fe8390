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
    /// The number of earlier runs that have ended in a conflict.
    pub(super) conflicts: u32,
    pub(super) deadline: Instant,
    /// The log of the plain keys, if the run has used any.
    pub(super) log: Option<&'a Log>,
    /// The operations that the commit itself runs, on plain keys or in the collection. It returns their
    /// results.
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

/// The state that a run shares with its commits, for its turn at reserved keys and for the next run's.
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
        // The least written key decides, or without writes the least read one. The deciding key is checked
        // last, so if it were the first written one, opposite transfers would deadlock.
        let keys = self.operations.iter().map(|o| (o.is_get(), o.key()));
        let name = keys.chain(self.log.and_then(Log::decider)).min().map_or(ANY_KEY, |(_, key)| key);
        Decider { client: self.client, name, is_collection: false }
    }
}
