//! The types with which a partition applies a repeated commit at most once, although it forgets old commit
//! IDs. The checks are in `records::commit`.
//!
//! The decision partition records a commit's ID with its outcome, and forgets it after a while. A missing ID
//! proves that a commit is new only if its transaction read after the newest forgotten ID was recorded.
//!
//! Positions in the log are given as versions. For example, a transaction has read at version 100, so its ID
//! can only have been recorded after 100. If IDs are forgotten up to version 90, a missing ID was never
//! recorded. If they are forgotten up to 120, the partition cannot tell, and does not apply the repetition.

use super::CommitId;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A position in a partition's log at which a transaction has read. Its commit can only be recorded later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPoint {
    /// The [recovery ID](crate::recovery) of the log index. It changes when an operator forces a partition
    /// without a quorum to continue, which may lose commit IDs.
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
    /// Like `ids`, but only for IDs that a repetition may have recorded, whose first sendings can still be on
    /// their way. A first sending is checked only against this bound, so that a slow transaction is not
    /// refused needlessly.
    pub(crate) repeated_ids: Index,
    /// The version of the latest entry in which a repetition has recorded an ID. `repeated_ids` never exceeds
    /// it.
    pub(crate) last_repetition: Index,
}
