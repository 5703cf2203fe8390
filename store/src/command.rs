//! The commands in a partition's log, and their results.
//!
//! This file defines every [`Command`] that changes a partition and every [`CommandResult`], with the
//! estimates of their sizes. `Records::apply` executes the commands.
//!
//! A command carries every input that could differ between replicas, so applying it is deterministic. The
//! meaning of a command never changes: new behaviour needs a new command.
//!
//! A client's write is an [`Action`]. Its gateway wraps it in a [`Command::Execute`] with a session and a
//! sequence number, so that a retry is not applied twice. The other commands manage those sessions, finish
//! transactions, or come from the leader's timers.
//!
//! A transaction over several partitions is a two-phase commit:
//!
//! 1. [`Action::Prepare`] locks its keys, and stores each new value in the lock as a write intent.
//! 2. [`Action::Conclude`], the conclusion, records the decision in one partition.
//! 3. [`Command::FinishTx`] applies the intents and releases the locks.
//!
//! A client may send a commit several times, under one commit ID. A fence records that ID as denied, so that
//! a delayed copy is not applied. Partitions forget old IDs. A commit may therefore carry a point, which
//! shows whether its ID can have been forgotten (`records::once`).

mod locks;
#[cfg(test)]
mod tests;
mod touches;

use crate::admin::AdminStep;
use crate::change::{Change, ChangeRefusal};
use crate::collection::{CollectionEdit, EditResult, LeaseId, StoreError, TxnResult};
use crate::history::HistoryStep;
use crate::key::Key;
use crate::record::Index;
use crate::restore::{RestoreId, RestoreStep};
use crate::transaction::access::{Accesses, Conclusion, Evaluated, LockMode};
use crate::transaction::commit_id::ReadPoint;
use crate::transaction::joint::{JointCommit, JointOutcome, JointPart, JointResult};
use crate::transaction::once::{CollectionPart, Concluded, OnceConclusion, OnceTicket};
use crate::transaction::places::Places;
use crate::transaction::{CommitId, Intent, ObservedState, TxId};
use crate::ttl::{KeyAge, LeaseCheckpoint};
use crate::value::Value;
use ring::{NodeId, PartitionId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The most bytes that a command's fixed fields encode to, those of its action included.
const HEADER_BYTES: usize = 80;
/// An upper bound of an encoded node ID.
const NODE_ID_BYTES: usize = 10;
/// An upper bound of an encoded partition ID.
const PARTICIPANT_BYTES: usize = 8;
/// An upper bound of the encoded length of a key.
const KEY_LENGTH_BYTES: usize = 4;
/// What a key of [`Action::Commit`] or [`Action::Lock`] counts for its lengths, its observed state and its
/// intent's tag.
const INTENT_FIELDS_BYTES: usize = 32;
/// What a key of [`Command::Expire`] counts for its length and its version.
const EXPIRY_FIELDS_BYTES: usize = 16;

/// [`CommandResult::has_reads`] treats a transaction's value of up to this size as a counter.
const COUNTER_BYTES_MAX: usize = 16;

/// Identifies an operation by client session and sequence number, which makes retries idempotent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionSeq {
    /// The session's ID: the index of the entry that opened it, or the one that the gateway has chosen in a
    /// [`SessionName`].
    pub session: Index,
    /// The operation's sequence number in the session, from 1.
    pub seq: u64,
    /// The gateway has all results up to this sequence number. No operation at or below it is applied again.
    pub acked_up_to: u64,
}

/// Identifies a *named* session, whose ID the gateway chooses itself. All retries of the opening carry the
/// same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionName {
    /// The session's ID. It is random, like a node's.
    pub session: Index,
    /// Higher than the nonces of the gateway's earlier sessions.
    pub nonce: u64,
    /// Starts at 1. After a [`CommandResult::NameSpent`], the gateway uses a generation above that result's
    /// `generation_floor`.
    pub generation: u64,
}

/// A command to a partition's state machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Opens a client session for a gateway. The index of this entry becomes the session's ID.
    OpenSession {
        /// The gateway's node.
        gateway: NodeId,
        /// Chosen by the gateway, so that a retry does not open a second session.
        nonce: u64,
    },
    /// Closes a client session permanently, because its gateway is gone or no longer needs it.
    CloseSession {
        /// The session's ID.
        session: Index,
    },
    /// Applies an operation at most once.
    Execute {
        /// The operation's session and sequence number.
        seq: SessionSeq,
        /// The operation.
        action: Action,
    },
    /// Releases a transaction's locks in this partition, and installs its writes if it committed.
    FinishTx {
        /// The transaction.
        tx: TxId,
        /// Whether it was committed.
        commits: bool,
    },
    /// Drops a commit decision that every participant has applied.
    ForgetDecision {
        /// The transaction.
        tx: TxId,
    },
    /// Drops the commit IDs whose retention time has passed.
    ForgetCommits {
        /// IDs recorded at or before this log index are dropped.
        up_to: Index,
    },
    /// Deletes keys whose TTL has expired, unless they have been overwritten since.
    Expire {
        /// Each key with the version that expired.
        keys: Vec<(Key, Index)>,
    },
    /// Ends a lease whose TTL has expired, and deletes its keys.
    ExpireLease {
        /// The collection.
        collection: Key,
        /// The lease.
        lease: LeaseId,
        /// The index of the entry that granted the lease. A later lease with the same ID is unaffected.
        granted: Index,
    },
    /// Compacts a collection's history before a revision.
    Compact {
        /// The collection.
        collection: Key,
        /// The oldest revision that stays readable.
        first: Index,
    },
    /// Records the members that the partition should have instead of its computed ones.
    OverridePlacement {
        /// The members, in the order of the partition's replica slots. If there are none, the computed
        /// placement applies again.
        members: Vec<NodeId>,
    },
    /// Records how long the keys with a TTL have lived, in place of an earlier such record.
    CheckpointKeyAges {
        /// The ages, by ascending version.
        ages: Vec<KeyAge>,
    },
    /// Records the remaining times of leases, or that they were renewed.
    CheckpointLeases {
        /// The collection.
        collection: Key,
        /// The leases.
        leases: Vec<LeaseCheckpoint>,
    },
    /// Discards the half-loaded copy of a collection whose restore its client has abandoned.
    ExpireRestore {
        /// The collection.
        collection: Key,
        /// The restore.
        restore: Index,
    },
    /// Lets new collections start with nothing compacted, if no collection was dropped at a revision above 1.
    ///
    /// A new collection starts at the highest revision of any dropped one, and counts that as compacted. An
    /// edit that leaves a new collection empty drops it at revision 1, although no history is lost. The
    /// effect of that edit must not change, so the leader proposes this command to undo it.
    KeepFirstRevision,
    /// Opens a client session whose ID the gateway has chosen, so that its writes need not wait for the
    /// result.
    OpenNamedSession {
        /// The gateway's node.
        gateway: NodeId,
        /// The session's name.
        name: SessionName,
    },
    /// Skips ahead after a part of the log was lost, so that the versions which it issued are not reused.
    /// Needs feature level 7.
    RaiseVersions {
        /// All later versions and revisions are at least this.
        first: Index,
    },
    /// Sets the rules that say which changes the partition keeps for watches, or discards old ones.
    History(HistoryStep),
    /// This partition's part of a joint entry. Needs feature level 8.
    Joint(Box<JointPart>),
    /// [`Command::FinishTx`] for a committed transaction with places, which its events record. Needs feature
    /// level 8.
    FinishPlaced {
        /// The transaction.
        tx: TxId,
        /// Its places.
        places: Places,
    },
    /// Like [`Action::Abort`], from the leader of the decision partition itself. Needs feature level 8.
    Abort {
        /// The transaction.
        tx: TxId,
    },
}

/// An operation that runs in a client session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Changes one key.
    Change {
        /// The key.
        key: Key,
        /// The change to apply.
        change: Change,
        /// The change is refused if the new value would be larger than this.
        value_bytes_max: u64,
    },
    /// Changes a collection.
    Edit {
        /// The collection's name.
        collection: Key,
        /// The edit to apply.
        edit: CollectionEdit,
    },
    /// Commits, in one step, a transaction whose keys are all in this partition.
    Commit {
        /// Each key with the state that the transaction observed and its write intent.
        keys: Vec<(Key, ObservedState, Intent)>,
        /// The commit ID, if the client may retry the commit.
        op: Option<CommitId>,
    },
    /// Locks all of a transaction's keys in this partition, or none. A transaction may repeat this to add
    /// its write intents once it knows them.
    Lock {
        /// The transaction. Its ID says where the decision will be recorded.
        tx: TxId,
        /// Each key with the state that the transaction observed and its write intent.
        keys: Vec<(Key, ObservedState, Intent)>,
    },
    /// Records the decision to commit. This operation's session and sequence number are the transaction's ID.
    Decide {
        /// The partitions in which the transaction holds locks.
        participants: Vec<PartitionId>,
        /// The commit ID, if the client may retry the commit.
        op: Option<CommitId>,
    },
    /// Records the decision to abort, unless already decided. Anyone blocked for too long may send this.
    Abort {
        /// The transaction.
        tx: TxId,
    },
    /// Resolves a commit that cannot proceed: either it committed earlier, or it will not while the ID is
    /// kept.
    Resolve {
        /// The commit ID.
        op: CommitId,
    },
    /// A step of a restore.
    Restore {
        /// The restore.
        id: RestoreId,
        /// The step.
        step: RestoreStep,
    },
    /// Moves a collection to a later revision without an event, and compacts it there.
    RaiseRevision {
        /// The collection's name.
        collection: Key,
        /// The revision that the new one exceeds.
        above: Index,
    },
    /// An operator's step on a whole collection.
    Administer {
        /// The collection's name.
        collection: Key,
        /// The step.
        step: AdminStep,
    },
    /// Replaces `Lock` from feature level 4 on. Its locks have an age, and those for reading are shared.
    Prepare {
        /// The transaction. Its ID says where the decision will be recorded.
        tx: TxId,
        /// Its keys in this partition.
        accesses: Box<Accesses>,
    },
    /// Replaces `Commit` and `Decide` from feature level 4 on. It needs no earlier locks in this partition.
    Conclude(Box<Conclusion>),
    /// Replaces `Resolve` from feature level 4 on, for a commit that its client has marked as repeated.
    /// Unlike `Resolve`, it does not mistake a forgotten ID for one that never committed.
    Fence {
        /// The commit ID.
        id: CommitId,
        /// Where the transaction read in this partition, before its commit was first sent.
        read: Option<ReadPoint>,
    },
    /// `Conclude` for a commit with a point, which may include a collection. If it refuses the commit, it
    /// records the ID as denied.
    ConcludeOnce(Box<OnceConclusion>),
    /// Denies a commit with a point, unless it has an outcome. A denial is reported as a
    /// [`CommandResult::Conflict`] without keys.
    FenceOnce(OnceTicket),
    /// Asks the leader of a shared log for a joint entry, which it logs as [`Command::Joint`]. It logs this
    /// action only to decline. The result is then [`CommandResult::Aborted`], which the session also gives to
    /// every other attempt. Needs feature level 8.
    ConcludeJointly(Arc<JointCommit>),
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResult {
    /// The command succeeded.
    Done {
        /// The index of the entry that applied it, or the key's current version if nothing had to be written.
        version: Index,
        /// The new value, where the change computes one.
        value: Option<Value>,
    },
    /// The change does not apply to the key's current state.
    Refused {
        /// The reason.
        refusal: ChangeRefusal,
        /// The key's version.
        version: Index,
        /// The key's value.
        value: Option<Value>,
    },
    /// The result of [`Action::Edit`].
    Edited(Box<Result<EditResult, StoreError>>),
    /// These keys changed after the transaction read them.
    Conflict(Vec<Key>),
    /// This transaction has locked a key. Nothing was applied, so the same sequence number may be retried.
    Locked(TxId),
    /// The transaction was aborted, or the commit with this ID was not applied and never will be.
    Aborted,
    /// The transaction, or the commit with this ID, was committed.
    Committed,
    /// The session is closed, or the gateway has acknowledged this sequence number. Nothing was applied.
    Closed,
    /// The result of [`Action::Prepare`] or of a conclusion: the requested values, and whether the changes
    /// apply to them. It is small, so [`CommandResult::truncated`] leaves it whole.
    Evaluated(Box<Evaluated>),
    /// The commit was not applied now. It may have been applied earlier, because the partition may have
    /// forgotten its ID.
    Forgotten,
    /// [`Command::OpenNamedSession`] is refused, and always will be: the session may have been closed.
    NameSpent {
        /// The partition admits only names of later generations.
        generation_floor: u64,
    },
    /// The result of [`Action::ConcludeOnce`] with a collection. Truncating it keeps its outcome.
    Concluded(Box<Concluded>),
    /// The result of [`Action::ConcludeJointly`] without a conflict. It is never truncated.
    Joint(Arc<JointResult>),
    /// [`CommandResult::Evaluated`] with the transaction's place in this log. No command yields it: a replica
    /// that keeps a history adds the index to its answer, from feature level 8 on.
    EvaluatedAt(Box<Evaluated>, Index),
}

impl CommandResult {
    /// What the partition has computed for a transaction's plain keys, if it has.
    #[inline]
    pub fn evaluated(&self) -> Option<&Evaluated> {
        if let CommandResult::Concluded(concluded) = self {
            Some(&concluded.evaluated)
        } else if let CommandResult::Evaluated(evaluated) | CommandResult::EvaluatedAt(evaluated, _) = self {
            Some(evaluated)
        } else if let CommandResult::Joint(result) = self {
            Some(&result.evaluated)
        } else {
            None
        }
    }

    /// Whether this result of `action` returns stored values or ranges, as the result of a transaction that
    /// also reads does. The new value of a counter is no such read, whether a transaction or a single
    /// addition returns it.
    #[inline]
    pub fn has_reads(&self, action: &Action) -> bool {
        let is_long = |value: &Value| value.as_bytes().len() > COUNTER_BYTES_MAX;
        let has_values = |evaluated: &Evaluated| {
            action.reads_values()
                || evaluated.reads.iter().any(|read| read.value.as_ref().is_some_and(is_long))
        };
        let has_items = |edited: &EditResult| edited.txn.as_ref().is_some_and(TxnResult::has_reads);
        match self {
            CommandResult::Refused { value, .. } => value.is_some(),
            CommandResult::Edited(edited) => (**edited).as_ref().is_ok_and(has_items),
            CommandResult::Evaluated(evaluated) | CommandResult::EvaluatedAt(evaluated, _) => {
                has_values(evaluated)
            }
            CommandResult::Concluded(concluded) => {
                has_values(&concluded.evaluated) || concluded.edited().is_some_and(has_items)
            }
            // The leader has read these values, and the entry carries them.
            CommandResult::Joint(_) => false,
            CommandResult::Done { .. }
            | CommandResult::Conflict(_)
            | CommandResult::Locked(_)
            | CommandResult::Aborted
            | CommandResult::Committed
            | CommandResult::Forgotten
            | CommandResult::NameSpent { .. }
            | CommandResult::Closed => false,
        }
    }

    /// An upper bound of the encoded keys and values in it.
    #[inline]
    pub fn wire_bytes(&self) -> usize {
        match self {
            CommandResult::Done { value, .. } | CommandResult::Refused { value, .. } => {
                value.as_ref().map_or(0, |v| v.as_bytes().len())
            }
            CommandResult::Edited(edited) => (**edited).as_ref().map_or(0, EditResult::wire_bytes),
            CommandResult::Conflict(keys) => {
                keys.iter().map(|key| KEY_LENGTH_BYTES + key.as_bytes().len()).sum()
            }
            CommandResult::Locked(_)
            | CommandResult::Aborted
            | CommandResult::Committed
            | CommandResult::Forgotten
            | CommandResult::NameSpent { .. }
            | CommandResult::Closed => 0,
            CommandResult::Evaluated(evaluated) | CommandResult::EvaluatedAt(evaluated, _) => {
                evaluated.wire_bytes()
            }
            CommandResult::Concluded(concluded) => concluded.wire_bytes(),
            CommandResult::Joint(result) => result.wire_bytes(),
        }
    }

    /// Approximate memory that it keeps alive. A value counts in full, though a record may share it.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        // The result of a put is the most frequent one, so it is handled inline.
        if matches!(self, CommandResult::Done { value: None, .. }) { 0 } else { self.measure_heap() }
    }

    /// The general case of `heap_bytes`, which is not inlined.
    fn measure_heap(&self) -> usize {
        match self {
            CommandResult::Edited(edited) => {
                let results = (**edited).as_ref().ok().and_then(|edited| edited.txn.as_ref());
                size_of::<EditResult>() + results.map_or(0, TxnResult::heap_bytes)
            }
            CommandResult::Conflict(keys) => self.wire_bytes() + size_of::<Key>() * keys.capacity(),
            CommandResult::Evaluated(_) | CommandResult::EvaluatedAt(..) => {
                self.wire_bytes() + size_of::<Evaluated>()
            }
            CommandResult::Joint(_) => self.wire_bytes() + size_of::<JointResult>(),
            CommandResult::Concluded(concluded) => {
                let results = concluded.edited().and_then(|edited| edited.txn.as_ref());
                let results_bytes =
                    results.map_or(0, TxnResult::heap_bytes) + concluded.evaluated.wire_bytes();
                // A denial that names keys has no results, and only its encoded size counts those keys.
                size_of::<Concluded>() + self.wire_bytes().max(results_bytes)
            }
            CommandResult::Done { .. }
            | CommandResult::Refused { .. }
            | CommandResult::Locked(_)
            | CommandResult::Aborted
            | CommandResult::Committed
            | CommandResult::Closed
            | CommandResult::Forgotten
            | CommandResult::NameSpent { .. } => self.wire_bytes(),
        }
    }

    /// The same outcome without keys and values, for a result that is too large to keep or to send.
    ///
    /// It has a form that applying the action never yields, which [`CommandResult::is_truncated`] recognises.
    /// So it needs no encoding of its own, and a release that knows nothing of truncation still reads the
    /// right outcome.
    pub fn truncated(&self) -> CommandResult {
        match self {
            CommandResult::Done { version, .. } => CommandResult::Done { version: *version, value: None },
            CommandResult::Refused { refusal, version, value: Some(_) } => {
                // Only a missing key has neither a value nor a version, so a version above 0 marks the
                // truncation.
                CommandResult::Refused { refusal: *refusal, version: (*version).max(1), value: None }
            }
            CommandResult::Edited(edited) => {
                let without_txn = match &**edited {
                    Ok(result) => Ok(EditResult { revision: result.revision, txn: None }),
                    Err(error) => Err(*error),
                };
                CommandResult::Edited(Box::new(without_txn))
            }
            CommandResult::Conflict(_) => CommandResult::Conflict(Vec::new()),
            CommandResult::Concluded(concluded) => CommandResult::Concluded(Box::new(concluded.truncated())),
            CommandResult::Refused { value: None, .. }
            | CommandResult::Locked(_)
            | CommandResult::Aborted
            | CommandResult::Committed
            | CommandResult::Closed
            | CommandResult::Evaluated(_)
            | CommandResult::EvaluatedAt(..)
            | CommandResult::Joint(_)
            | CommandResult::NameSpent { .. }
            | CommandResult::Forgotten => self.clone(),
        }
    }

    /// Whether this result of `action` has lost its keys and values.
    pub fn is_truncated(&self, action: &Action) -> bool {
        match self {
            CommandResult::Done { value, .. } => {
                value.is_none() && matches!(action, Action::Change { change, .. } if change.returns_value())
            }
            CommandResult::Refused { version, value, .. } => value.is_none() && *version > 0,
            CommandResult::Edited(edited) => {
                matches!(**edited, Ok(EditResult { txn: None, .. }))
                    && action.edit().is_some_and(|(_, edit)| edit.txn().is_some())
            }
            CommandResult::Conflict(keys) => {
                // These actions report a denial as a conflict without keys.
                let may_be_denied =
                    matches!(action, Action::Conclude(_) | Action::ConcludeOnce(_) | Action::FenceOnce(_));
                keys.is_empty() && !may_be_denied
            }
            CommandResult::Locked(_)
            | CommandResult::Concluded(_)
            | CommandResult::Aborted
            | CommandResult::Committed
            | CommandResult::Closed
            | CommandResult::Evaluated(_)
            | CommandResult::EvaluatedAt(..)
            | CommandResult::Joint(_)
            | CommandResult::NameSpent { .. }
            | CommandResult::Forgotten => false,
        }
    }
}

impl JointOutcome {
    pub(crate) fn to_result(&self) -> CommandResult {
        match self {
            JointOutcome::Evaluated(result) => CommandResult::Joint(Arc::clone(result)),
            JointOutcome::Conflict(keys) => CommandResult::Conflict(keys.clone()),
        }
    }
}

impl JointPart {
    /// The coordinator's operation that this part answers. Only the one part of a joint entry that carries
    /// the result (`verdict`) answers it.
    pub fn seq(&self) -> Option<SessionSeq> {
        let acked_up_to = self.verdict.as_ref()?.acked_up_to;
        Some(SessionSeq { session: self.tx.session, seq: self.tx.seq, acked_up_to })
    }
}

impl Command {
    /// The command that installs a committed transaction's writes in a participant.
    pub fn finish(tx: TxId, places: Option<Places>) -> Command {
        match places {
            Some(places) => Command::FinishPlaced { tx, places },
            None => Command::FinishTx { tx, commits: true },
        }
    }

    /// The transaction whose locks it releases, and whether that has committed, if it is a finish.
    #[inline]
    pub fn finished(&self) -> Option<(TxId, bool)> {
        if let Command::FinishTx { tx, commits } = self {
            Some((*tx, *commits))
        } else if let Command::FinishPlaced { tx, .. } = self {
            Some((*tx, true))
        } else {
            None
        }
    }

    /// The gateway's operation that it answers, if any.
    #[inline]
    pub fn seq(&self) -> Option<SessionSeq> {
        if let Command::Execute { seq, .. } = self {
            Some(*seq)
        } else if let Command::Joint(part) = self {
            part.seq()
        } else {
            None
        }
    }

    /// Whether it may write this plain key, or lock it in order to write it.
    pub fn may_write(&self, key: &Key) -> bool {
        if let Command::Joint(part) = self {
            return part.writes.iter().any(|(written, _)| written == key);
        }
        matches!(self, Command::Execute { action, .. } if action.locks().any(|lock| lock == (key, LockMode::Exclusive)))
    }

    /// How much more than its own size it may add to the data.
    #[inline]
    pub fn amplification_bytes(&self) -> usize {
        if let Command::Execute { action, .. } = self { action.amplification_bytes() } else { 0 }
    }

    /// An upper bound of its encoded size, which it exceeds by a small factor at most.
    #[inline]
    pub fn wire_bytes(&self) -> usize {
        // The most frequent case is handled inline, as in `Action::wire_bytes`.
        if let Command::Execute { action, .. } = self {
            HEADER_BYTES + action.wire_bytes()
        } else {
            self.measure()
        }
    }

    /// The general case of `wire_bytes`, which is not inlined.
    fn measure(&self) -> usize {
        let content_bytes = match self {
            Command::Execute { action, .. } => action.wire_bytes(),
            Command::Expire { keys } => keys.iter().map(|(key, _)| expired_key_bytes(key)).sum(),
            Command::ExpireLease { collection, .. }
            | Command::Compact { collection, .. }
            | Command::ExpireRestore { collection, .. } => collection.as_bytes().len(),
            Command::History(step) => step.wire_bytes(),
            Command::Joint(part) => part.wire_bytes(),
            Command::FinishPlaced { places, .. } => places.wire_bytes(),
            Command::OverridePlacement { members } => NODE_ID_BYTES * members.len(),
            Command::CheckpointKeyAges { ages } => KeyAge::BYTES * ages.len(),
            Command::CheckpointLeases { collection, leases } => {
                collection.as_bytes().len() + LeaseCheckpoint::BYTES * leases.len()
            }
            Command::OpenSession { .. }
            | Command::OpenNamedSession { .. }
            | Command::CloseSession { .. }
            | Command::FinishTx { .. }
            | Command::Abort { .. }
            | Command::ForgetDecision { .. }
            | Command::ForgetCommits { .. }
            | Command::RaiseVersions { .. }
            | Command::KeepFirstRevision => 0,
        };
        HEADER_BYTES + content_bytes
    }
}

/// The size of an [`Action::Commit`] or an [`Action::Lock`] of these keys.
fn intents_bytes(keys: &[(Key, ObservedState, Intent)]) -> usize {
    keys.iter()
        .map(|(key, _, intent)| INTENT_FIELDS_BYTES + key.as_bytes().len() + intent.value_bytes())
        .sum()
}

/// What one key adds to the size of [`Command::Expire`].
pub(crate) fn expired_key_bytes(key: &Key) -> usize {
    EXPIRY_FIELDS_BYTES + key.as_bytes().len()
}

impl Action {
    /// An upper bound of its encoded keys, values and lists.
    #[inline]
    pub fn wire_bytes(&self) -> usize {
        // The nodes ask for this about twenty times for each write, so the most frequent case is handled
        // inline.
        if let Action::Change { key, change: Change::Put { value, .. }, .. } = self {
            return key.as_bytes().len() + value.as_bytes().len();
        }
        self.measure()
    }

    fn measure(&self) -> usize {
        match self {
            Action::Change { key, change, .. } => key.as_bytes().len() + change.value_bytes(),
            Action::Edit { collection, edit } => collection.as_bytes().len() + edit.wire_bytes(),
            Action::Commit { keys, .. } | Action::Lock { keys, .. } => intents_bytes(keys),
            Action::Decide { participants, .. } => PARTICIPANT_BYTES * participants.len(),
            Action::Restore { step, .. } => step.wire_bytes(),
            Action::RaiseRevision { collection, .. } => collection.as_bytes().len(),
            Action::Administer { collection, step } => collection.as_bytes().len() + step.wire_bytes(),
            Action::Prepare { accesses, .. } => accesses.wire_bytes(),
            Action::Conclude(conclusion) => {
                HEADER_BYTES + conclusion.participants.wire_bytes() + conclusion.accesses.wire_bytes()
            }
            Action::ConcludeOnce(conclusion) => {
                let collection_bytes = conclusion.collection.as_ref().map_or(0, CollectionPart::wire_bytes);
                HEADER_BYTES
                    + conclusion.participants.wire_bytes()
                    + conclusion.accesses.wire_bytes()
                    + collection_bytes
            }
            Action::ConcludeJointly(commit) => commit.wire_bytes(),
            Action::Abort { .. } | Action::Resolve { .. } | Action::Fence { .. } | Action::FenceOnce(_) => 0,
        }
    }

    /// How much more than its own size it may add to the data.
    #[inline]
    pub fn amplification_bytes(&self) -> usize {
        if let Action::Change { change, .. } = self {
            change.amplification_bytes()
        } else if let Some((_, edit)) = self.edit() {
            edit.updates().iter().map(|update| update.change.amplification_bytes()).sum()
        } else {
            0
        }
    }

    /// Whether a node accepts it even when its memory is full, because it adds no live data. Edits of the
    /// ring's own collection, which holds users and settings, are accepted too: its size is bounded, and
    /// revoking a credential must always work.
    pub fn is_allowed_when_full(&self) -> bool {
        match self {
            // Giving a key a TTL takes memory for its timer, and removing one does not.
            Action::Change { change, .. } => {
                matches!(change, Change::Delete { .. } | Change::SetTtl { ttl_ms: None, .. })
            }
            Action::Edit { edit, .. } => edit.is_allowed_when_full() || self.edits_ring_collection(),
            Action::Commit { keys, .. } | Action::Lock { keys, .. } => {
                keys.iter().all(|(_, _, intent)| matches!(intent, Intent::Keep | Intent::Delete))
            }
            Action::Restore { step, .. } => !step.adds_data(),
            Action::Administer { step, .. } => {
                !matches!(step, AdminStep::BeginRestore { .. } | AdminStep::Load { .. })
            }
            Action::Prepare { .. } | Action::Conclude(_) => {
                self.accesses().is_some_and(Accesses::adds_no_data)
            }
            Action::ConcludeOnce(conclusion) => {
                conclusion.accesses.adds_no_data()
                    && self.edit().is_none_or(|(_, edit)| edit.is_allowed_when_full())
            }
            Action::ConcludeJointly(commit) => commit.adds_no_data(),
            Action::Decide { .. }
            | Action::Fence { .. }
            | Action::FenceOnce(_)
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::RaiseRevision { .. } => true,
        }
    }
}
