//! What one attempt of a transaction commits, and what it gets back.

use super::guard::Guard;
use super::log::{Answers, Log};
use super::points::{Decider, Reservation};
use crate::Client;
use crate::batch::Operation;
use crate::collection::Collection;
use proto::v1;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before a commit is repeated.
pub(super) const REPEAT_PAUSE: Duration = Duration::from_millis(50);
/// The decider of a commit whose operations have all failed. Any key is safe.
const ANY_KEY: &str = "-";

/// A commit that has no ID and no point yet.
pub(super) struct Draft<'a> {
    pub(super) client: &'a Client,
    pub(super) conflicts: u32,
    pub(super) deadline: Instant,
    /// The log of the plain keys, if the attempt has used any.
    pub(super) log: Option<&'a Log>,
    /// Further operations on plain keys.
    pub(super) operations: &'a [Operation],
    pub(super) collection: Option<CollectionDraft<'a>>,
    pub(super) has_writes: bool,
}

/// What a commit requires of a collection, and what it does there.
pub(super) struct CollectionDraft<'a> {
    pub(super) collection: &'a Collection,
    pub(super) guards: &'a [Guard],
    pub(super) reads: Vec<v1::ItemRead>,
    /// They write each key at most once.
    pub(super) operations: &'a [Operation],
}

/// What the commits of one attempt tell the next attempt, and what they take over from its reads.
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
        let written = self.operations.iter().find(|o| !o.is_get()).map(Operation::key);
        let name = written.or_else(|| self.log?.decider()).unwrap_or(ANY_KEY);
        Decider { client: self.client, name, is_collection: false }
    }

    /// Whether neither `Execute` nor `Edit` can commit it.
    pub(super) fn needs_commit_call(&self) -> bool {
        let holds_lease =
            |part: &CollectionDraft<'_>| part.guards.iter().any(|guard| guard.as_lock().is_none());
        self.collection.as_ref().is_some_and(|part| self.log.is_some() || holds_lease(part))
    }

    pub(super) fn item_operations(&self) -> &'a [Operation] {
        self.collection.as_ref().map_or(&[], |part| part.operations)
    }
}

/// The results of a draft's operations on plain keys and in its collection. After a lost response, they may be missing.
#[derive(Debug)]
pub(super) struct Committed {
    pub(super) plain: Option<Answers>,
    pub(super) items: Option<Answers>,
}

impl Committed {
    /// Those of a commit without operations.
    pub(super) fn empty() -> Committed {
        Committed { plain: Some(Vec::new()), items: Some(Vec::new()) }
    }
}
