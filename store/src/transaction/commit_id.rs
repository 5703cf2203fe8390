//! What tells a commit ID that was never recorded from one that a partition has forgotten.
//!
//! A client may send a commit several times under one ID, and each copy is a *sending*. A *repetition* is a sending that the
//! client has marked as not the first. The *decision partition* records the ID with the commit's outcome, and forgets it after
//! a while. A missing ID proves that a commit is new only if its transaction read after the newest forgotten ID was recorded
//! (`records::commit`).

use super::CommitId;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A position in a partition's log at which a transaction has read. Its commit can only be recorded later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPoint {
    /// The [recovery ID](crate::recovery) of the log index. A forced recovery changes it, and may lose commit IDs.
    pub recovery_id: u64,
    /// The version of the last applied entry.
    pub version: Index,
}

/// A commit ID, with what the decision partition needs in order to accept it at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTicket {
    /// The ID.
    pub id: CommitId,
    /// Where the transaction read in the decision partition, before its commit was first sent.
    pub read: Option<ReadPoint>,
    /// Whether the client has sent the commit before.
    pub is_repeated: bool,
}

/// How far a partition has forgotten commit IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommitHorizon {
    /// The version of the latest entry whose ID is forgotten.
    pub(crate) ids: Index,
    /// Like `ids`, but only for IDs that a repetition may have recorded. Their first sendings can still be on their way.
    pub(crate) repeated_ids: Index,
    /// The version of the latest entry of a repetition.
    pub(crate) last_repetition: Index,
}
