//! What one run of a transaction commits, and the commit's *decider*: the collection or plain key whose
//! partition becomes the decision partition. The client asks that partition for the commit's point.

use super::guard::Guard;
use super::log::Log;
use super::points::{Decider, Reservation};
use crate::Client;
use crate::batch::Operation;
use crate::collection::Collection;
use proto::v1;
use tokio::time::Instant;

/// The decider of a commit that names no key, because its operations have all failed. Any key is safe.
const ANY_KEY: &str = "-";

/// A commit that has no ID and no point yet.
pub(super) struct Draft<'a> {
    pub(super) client: &'a Client,
    /// The number of earlier runs that have ended in a conflict.
    pub(super) conflicts: u32,
    pub(super) deadline: Instant,
    /// The transaction log of the plain keys, if the run has used any.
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

/// What a run keeps for its reservations. After a conflict, a run reserves its keys, and its commit ends its
/// turn.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The reservation of keys in the collection. A commit takes it, and uses or releases its point.
    pub(super) reservation: Option<Reservation>,
    /// The size of the last commit, which the next request for a point or a reservation announces.
    pub(super) commit_bytes: usize,
}

impl<'a> Draft<'a> {
    /// The collection if the run has used one, and otherwise a plain key.
    pub(super) fn decider(&self) -> Decider<'a> {
        if let Some(part) = &self.collection {
            return Decider { client: self.client, name: part.collection.name(), is_collection: true };
        }
        // The written key that sorts first decides, or without writes the first read key: each bool says that
        // its key is only read, and `false` sorts first. The deciding key is checked last, so if it were
        // chosen by the order of the writes, transfers from A to B and from B to A would deadlock.
        let keys = self.operations.iter().map(|o| (o.is_get(), o.key()));
        let name = keys.chain(self.log.and_then(Log::decider)).min().map_or(ANY_KEY, |(_, key)| key);
        Decider { client: self.client, name, is_collection: false }
    }
}
