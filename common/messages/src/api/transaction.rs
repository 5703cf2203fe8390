//! A call of a transaction, and its result.
//!
//! A transaction works on plain keys. If its commit has a point (`TxRequest::once`), that commit may also
//! edit one collection, which is meant by "the collection" below.

use super::{Failure, Reply};
use crate::commit::{CommitPoint, OnceCommit};
use crate::tx::{Pace, Step, Turn, TxLog};
use core::time::Duration;
use std::collections::BTreeSet;
use store::transaction::once::CollectionDenial;
use store::{CommitId, EditResult, Key};

/// One call of a transaction: operations to execute against its log, optionally followed by the commit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxRequest {
    /// The log that the previous call returned; empty in the first call.
    pub log: TxLog,
    /// The operations. Each sees the effects of the earlier ones.
    pub steps: Vec<Step>,
    /// Whether to commit after the operations.
    pub commit: bool,
    /// An id that makes the commit idempotent: the same log with the same id is committed at most once.
    pub op: Option<CommitId>,
    /// Whether the client says that it has sent this commit before. A proxy repeats a commit without saying
    /// so.
    pub is_retry: bool,
    /// How often the transaction was retried after a conflict.
    pub conflicts: u32,
    /// For a retry after a conflict: how long its last run took, and how long it may wait for its turn.
    pub pace: Pace,
    /// Whether the transaction is expected to be read-only. The reads of its first call are then valid at one
    /// instant.
    pub is_read_only: bool,
    /// If its large values exceed this size, the call fails with
    /// [`ResponseTooLarge`](super::Failure::ResponseTooLarge) before it reads them.
    pub response_bytes_max: Option<usize>,
    /// The keys that its reads reserve until the commit. See [`TxRequest::reserve`].
    pub reserved_keys: BTreeSet<Key>,
    /// The prefixes of the plain keys that the caller is going to list after this call.
    pub listed_prefixes: Vec<Key>,
    /// Those of `listed_prefixes` at which the call waits for its turn. See [`TxRequest::reserve`].
    pub reserved_prefixes: Vec<Key>,
    /// Makes this a commit with a point. `commit` must then be set, and `op` must not.
    pub once: Option<Box<OnceCommit>>,
    /// Makes a commit with a point record its id although it has no key, which is how a ticket is used up.
    /// Only the sending that records the id gets a `next_point`.
    pub records_id: bool,
    /// Whether the log has versions that the client has only named. Unlike a read, such a version may never
    /// have been current.
    pub has_checks: bool,
}

/// The result of a [`TxRequest`].
#[derive(Clone, Debug, PartialEq)]
pub struct TxResponse {
    /// The log to pass to the next call; empty once the transaction has ended.
    pub log: TxLog,
    /// One reply for each operation: `Value`, `Changed` or `Refused`. Uncommitted writes have version 0.
    /// Empty if an earlier sending has committed, and its results cannot be reproduced.
    pub results: Vec<Reply>,
    /// The state of the transaction after this call.
    pub outcome: TxOutcome,
    /// The result in the collection, if it was this call that committed there.
    pub edited: Option<EditResult>,
    /// A point for further commits in the same decision partition.
    pub next_point: Option<CommitPoint>,
    /// For how long that point, or those of the log, should be used for new commits.
    pub point_lifetime: Duration,
    /// The turn with which the listings of [`TxRequest::reserved_prefixes`] reserve their ranges.
    pub turn: Option<Turn>,
}

impl TxResponse {
    /// The response to a call that has ended its transaction, and has no results.
    pub fn ended(outcome: TxOutcome) -> TxResponse {
        let (log, results, point_lifetime) = Default::default();
        TxResponse { log, results, outcome, edited: None, next_point: None, point_lifetime, turn: None }
    }

    /// The result of the edit in the collection. If one of the edit's comparisons has failed, that is the
    /// result of its failure branch.
    pub fn edit_result(&self) -> Option<&EditResult> {
        if let TxOutcome::Denied(Denial::Collection(CollectionDenial::ConditionFailed(edited))) =
            &self.outcome
        {
            return Some(edited);
        }
        self.edited.as_ref()
    }
}

impl From<TxResponse> for Reply {
    fn from(response: TxResponse) -> Reply {
        Reply::Transacted(Box::new(response))
    }
}

/// The state of a transaction after a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxOutcome {
    /// Still open: no commit was requested.
    Open,
    /// Committed. Lists the written keys and their versions, if it was this call that committed them.
    Committed(Vec<(Key, u64)>),
    /// Not committed: an operation on this key failed.
    Failed(Key),
    /// Not committed: other clients changed or locked these keys. The list is empty if the transaction was
    /// aborted by another one, or because its coordinator was presumed dead.
    Conflict(Vec<Key>),
    /// Not committed, for another reason. Only a commit with a point has this outcome.
    Denied(Denial),
}

impl TxOutcome {
    /// Whether other clients have changed or locked plain keys, or keys of the collection, so that a retry
    /// can commit.
    pub fn is_conflict(&self) -> bool {
        matches!(
            self,
            TxOutcome::Conflict(_) | TxOutcome::Denied(Denial::Collection(CollectionDenial::Changed(_)))
        )
    }
}

/// Why no sending of a commit with a point is applied, if its plain keys are not the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    /// Its collection does not allow it.
    Collection(CollectionDenial),
    /// It has met a limit, such as a full ring or a quota.
    Failure(Failure),
}
