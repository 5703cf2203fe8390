//! The state machine of one partition: its keys, collections, client sessions and transaction state.
//!
//! A replica passes each decided log entry to `Records::apply`. This file has the state, its read accessors,
//! the dispatch of all commands, and the writes of plain keys. The submodules apply the other commands.
//!
//! Only the leader has timers for TTLs. It proposes the expiries, and from time to time logs the *ages* of
//! the TTLs, so that its successor knows how much of each is left.
//!
//! Invariants:
//! 1. The same commands in the same order give the same state and the same results at every replica.
//! 2. A record's version is the index of the entry that wrote it, or that locked the key for the write, plus
//!    an offset, which is raised so that no version is used twice, for example by a restore
//!    ([`crate::restore`]).
//! 3. Each sequence number of a client session is applied at most once; see [`crate::sessions`].
//! 4. Every command respects transaction locks, even if it takes none itself.
//! 5. Entries are applied once, in order.
//!
//! A command or a snapshot that breaks an invariant of this crate never panics, since it would do so at every
//! replica and at every start. It sets [`Records::violation`].
//!
//! Source: `docs/design/log.md`, "Client sessions"; `docs/design/transactions.md`.

mod admin;
mod backup;
mod commit;
mod demotion;
mod forgetting;
mod history;
pub mod joint;
mod listings;
mod locks;
mod once;
mod overwrites;
mod replaced;
mod restore;
mod settle;
mod standby;
mod stored_commits;
#[cfg(test)]
mod tests;
mod work;

pub use backup::cut::{CutView, PIN_BYTES};
pub use replaced::Replaced;

use crate::change::{Change, ChangeOutcome, TtlEffect};
use crate::change_log::ChangeLog;
use crate::collection::{Collection, KeyRange, RangeEnd};
use crate::collections::Collections;
use crate::command::{Action, Command, CommandResult, SessionSeq};
use crate::garbage::Garbage;
use crate::history::{Cause, History, PlacedEntry};
use crate::key::{Key, compare_in_order, in_order};
use crate::packed_map::PackedMap;
use crate::record::{Index, Record, RecordRef};
use crate::restore::{FIRST_VERSION_MAX, Versioning};
use crate::sessions::{ClientSessions, SeqStatus};
use crate::snapshot_progress::{OutgoingSnapshot, SnapshotCursor};
use crate::transaction::commit_ids::CommitIds;
use crate::transaction::places::Participants;
use crate::transaction::state::TxState;
use crate::transaction::{Decision, Intent, Lock, TxId};
use crate::ttl::KeyAge;
use crate::ttl_starts::TtlStarts;
use crate::usage::{Meter, PlainMeter};
use backup::Pin;
use core::hint::black_box;
use core::ops::Bound;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, btree_map};
use std::sync::Arc;

/// Approximate memory of a key's TTL, with the timer that a leader keeps for it.
const TTL_BYTES: usize = 200;
/// The memory that a TTL and its timer take beyond `TTL_BYTES`, in trees whose nodes are half empty.
const TTL_OVERHEAD_BYTES: usize = 150;
/// Approximate memory of a decision or a commit ID.
const OUTCOME_BYTES: usize = 64;
/// What a commit ID takes beyond that, in the list by age.
const ID_OVERHEAD_BYTES: usize = 32;
/// This much of the state for retries is not counted. Even an idle partition keeps the last result of each
/// session, and that is part of the fixed overhead of a replica.
const IDLE_BYTES: usize = 4 << 10;

/// The state of one partition.
#[derive(Debug, Default)]
pub struct Records {
    // The replicated state, which is the same at every replica.
    /// The plain keys, with their versions.
    pub(crate) records: PackedMap<Index>,
    pub(crate) sessions: ClientSessions,
    /// The exclusive locks.
    pub(crate) locks: BTreeMap<Key, Lock>,
    /// Shared locks and the other state of transactions that older releases lack (before the ring's feature
    /// level 4).
    pub(crate) tx_state: Option<Box<TxState>>,
    /// The transaction decisions recorded here, by session and sequence number.
    pub(crate) decisions: BTreeMap<(Index, u64), Decision>,
    /// The recent commit IDs, by which a client's retry is recognised. The IDs of commits that also carry a
    /// log position (`records::once`) are in `tx_state` instead.
    pub(crate) commits: CommitIds,
    /// The version of the last entry that removed a plain key.
    pub(crate) removed: Index,
    /// Keys with a TTL: the version that started it, and the TTL in milliseconds.
    pub(crate) expiring: BTreeMap<Key, (Index, u64)>,
    /// The last logged ages of those keys. Empty if there are no such keys.
    pub(crate) key_ages: Vec<KeyAge>,
    pub(crate) collections: Collections,
    /// The recorded changes of the keys for which an operator has set a history rule.
    pub(crate) history: History,
    /// The memory of the locks.
    locks_bytes: usize,
    /// The offset of the versions (invariant 2), and the state of a restore.
    pub(crate) versioning: Versioning,
    pub(crate) placement_override: Vec<NodeId>,

    // The state of this replica alone.
    /// The snapshots that this replica is sending to other nodes.
    pub(crate) outgoing: Vec<OutgoingSnapshot>,
    pub(crate) pins: Vec<Pin>,
    /// Dropped data that is too large to free in one step.
    pub(crate) garbage: Garbage,
    /// The last entry that was applied to this copy of the state.
    applied: Index,
    /// The names of the latest changed keys, for watches and incremental backups. The caller trims it, and
    /// starts it again when the state comes from a snapshot.
    pub change_log: ChangeLog,
    /// When the TTLs began, as far as this replica knows.
    pub(crate) ttl_starts: Option<Box<TtlStarts>>,
    /// The collection and the lease at which the last `Promote` step of a standby has stopped. It only saves
    /// the next one a search.
    leases_started_until: Option<(Key, crate::LeaseId)>,
    /// What the events of the current entry record about its transaction. It is `None` between entries.
    placed: Option<Arc<PlacedEntry>>,
    /// The written keys with their previous values, while `report_replaced` has switched that on.
    replaced: Option<Vec<Replaced>>,
    pub(crate) violation: Option<&'static str>,
}

/// The result of looking up a plain key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyView<'a> {
    /// The key's record, if it exists.
    pub record: Option<RecordRef<'a>>,
    /// A transaction's exclusive lock on the key. If that transaction has committed, `record` is stale.
    pub lock: Option<&'a Lock>,
    /// The version of the last removal in this partition.
    pub removed: Index,
}

impl KeyView<'_> {
    /// Whether a transaction has locked the key in order to write or delete it.
    pub fn is_write_locked(&self) -> bool {
        self.lock.is_some_and(|lock| lock.intent != Intent::Keep)
    }
}

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxStatus {
    /// It is committed.
    Committed,
    /// It is aborted and can never commit.
    Aborted,
    /// It is not decided yet.
    Pending,
}

impl Records {
    /// Reads a key.
    pub fn lookup(&self, key: &Key) -> KeyView<'_> {
        // Transactions are rare compared to reads, so most partitions have no locks.
        let lock = if self.locks.is_empty() { None } else { self.locks.get(key) };
        KeyView { record: self.record(key), lock, removed: self.removed }
    }

    /// Begins to load what a read of a plain key needs into the CPU's cache.
    #[inline]
    pub fn prefetch_for_read(&self) {
        black_box((self.locks.len(), self.removed));
        self.records.prefetch();
    }

    /// Begins to load what a write of a plain key needs into the CPU's cache.
    #[inline]
    pub fn prefetch_for_write(&self) {
        self.prefetch_for_read();
        black_box((
            self.locks_bytes,
            self.pins.len(),
            self.expiring.len(),
            self.commits.len(),
            self.collections.is_empty(),
            self.history.queues().len(),
            self.change_log.latest(),
        ));
    }

    pub(crate) fn record(&self, key: &Key) -> Option<RecordRef<'_>> {
        self.records.get(key).map(RecordRef::of)
    }

    pub(crate) fn records_from(
        &self,
        start: Bound<&Key>,
    ) -> impl Iterator<Item = (&Key, RecordRef<'_>)> + use<'_> {
        self.records.iter_from(start).map(|stored| (stored.key, RecordRef::of(stored)))
    }

    /// The status of a transaction whose decision is recorded in this partition.
    pub fn tx_status(&self, tx: &TxId) -> TxStatus {
        match self.decisions.get(&(tx.session, tx.seq)) {
            Some(Decision::Committed(_)) => TxStatus::Committed,
            Some(Decision::Aborted) => TxStatus::Aborted,
            None => match self.sessions.get(tx.session) {
                Some(session) if tx.seq > session.acked_up_to => TxStatus::Pending,
                // The session applies this sequence number no more, so the transaction cannot commit now. A
                // finished commit whose decision was dropped gets the same answer.
                Some(_) | None => TxStatus::Aborted,
            },
        }
    }

    /// The number of live keys: plain keys and the keys of all collections.
    pub fn len(&self) -> usize {
        self.records.len() + self.collections.key_count()
    }

    /// Whether there is no client data: no key, no collection (which may hold only leases or history), no
    /// locked key whose transaction may have committed, and no restore in progress. The ring's own record of
    /// its number of replicas does not count.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
            && !self.collections.has_data()
            && self.locks.is_empty()
            && !self.is_restoring()
    }

    /// Keys with a TTL: the version that started it, and the TTL in milliseconds.
    pub fn expiring(&self) -> &BTreeMap<Key, (Index, u64)> {
        &self.expiring
    }

    /// Whether this is the current version of a key with a TTL.
    pub fn is_expiring(&self, key: &Key, version: Index) -> bool {
        self.expiring.contains_key(key) && self.record(key).is_some_and(|record| record.version == version)
    }

    /// The remaining TTL of a key in milliseconds, as last logged.
    pub fn logged_ttl_ms(&self, key: &Key) -> Option<u64> {
        let (version, ttl_ms) = self.expiring.get(key)?;
        Some(ttl_ms.saturating_sub(KeyAge::lookup_ms(&self.key_ages, *version)))
    }

    /// The age of the TTL that a version has started, as last logged.
    pub fn logged_age_ms(&self, version: Index) -> u64 {
        KeyAge::lookup_ms(&self.key_ages, version)
    }

    /// The collections of this partition.
    pub fn collections(&self) -> &Collections {
        &self.collections
    }

    /// The recorded changes of the keys and collections that a history rule selects.
    #[inline]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Frees the values that a collection's latest revision replaced, if it is compacted up to there. No
    /// command can see them, so this needs no log entry.
    pub fn release_history(&mut self, collection: &Key) {
        self.collections.maintain(collection, Collection::release);
    }

    /// Whether no lock and no decision is left.
    #[inline]
    pub fn has_no_open_transactions(&self) -> bool {
        self.has_no_locks() && self.decisions.is_empty()
    }

    /// Whether no lock, no decision and no commit ID is left.
    #[inline]
    pub fn has_no_transaction_state(&self) -> bool {
        self.has_no_open_transactions() && self.commit_ids_len() == 0
    }

    /// Approximate memory use of keys, TTLs, locks, collections, events, cached results, decisions and commit
    /// IDs.
    #[inline]
    pub fn bytes(&self) -> usize {
        let for_retries =
            self.sessions.results_bytes() + OUTCOME_BYTES * (self.decisions.len() + self.commit_ids_len());
        self.records.live_bytes()
            + self.locks_bytes
            + self.collections.bytes()
            + self.history.bytes()
            + TTL_BYTES * self.expiring.len()
            + for_retries.saturating_sub(IDLE_BYTES)
    }

    /// The memory that the state takes beyond `Records::bytes`. It counts when a node admits new writes, but
    /// not when a node decides whether it has room for existing data.
    #[inline]
    pub fn overhead_bytes(&self) -> usize {
        self.records.rounding_bytes()
            + self.collections.overhead_bytes()
            + TTL_OVERHEAD_BYTES * self.expiring.len()
            + (ID_OVERHEAD_BYTES * self.commit_ids_len()).saturating_sub(IDLE_BYTES)
    }

    /// Records a broken invariant. Only the first is kept, because later ones may be its consequences.
    pub(crate) fn violate(&mut self, invariant: &'static str) {
        self.violation.get_or_insert(invariant);
    }

    /// The plain keys in order, without those of collections.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, RecordRef<'_>)> {
        self.records_from(Bound::Unbounded)
    }

    /// The plain keys from `start` on, in order, with those that a transaction has locked in order to create
    /// them.
    pub fn keys_from<'a>(
        &'a self,
        start: Bound<&Key>,
    ) -> impl Iterator<Item = (&'a Key, KeyView<'a>)> + use<'a> {
        let locked = self.locks.range::<Key, _>((start, Bound::Unbounded));
        self.merge_locks(self.records_from(start), locked, false)
    }

    /// The number of records from `from` on that lie before `end`. It visits none of them.
    pub fn count_records(&self, from: &Key, end: Option<&Key>) -> usize {
        self.records.range(Bound::Included(from), end).len()
    }

    /// Measures the records from `from` on that lie before `end`.
    pub fn meter<'a>(&'a self, from: &Key, end: Option<&Key>) -> impl Meter<'a> + use<'a> {
        PlainMeter(self.records.range(Bound::Included(from), end))
    }

    /// Like [`Records::keys_from`], for the keys of a range in either order.
    pub fn keys_in<'a>(
        &'a self,
        span: &KeyRange,
        is_reversed: bool,
    ) -> impl Iterator<Item = (&'a Key, KeyView<'a>)> + use<'a> {
        let locked = in_order(self.locks_in(span), is_reversed);
        self.merge_locks(self.records_in(span, is_reversed), locked, is_reversed)
    }

    /// The first key of [`Records::keys_in`], at a fraction of its cost.
    #[inline]
    pub fn first_key(&self, span: &KeyRange, is_reversed: bool) -> Option<&Key> {
        let end = if let RangeEnd::Before(end) = &span.until { Some(end) } else { None };
        if !self.locks.is_empty() || span.until == RangeEnd::SingleKey {
            return self.keys_in(span, is_reversed).next().map(|(key, _)| key);
        }
        let first = self.records.first_key(&span.from, end, is_reversed);
        first.filter(|key| if is_reversed { **key >= span.from } else { span.reaches(key) })
    }

    pub(crate) fn records_in<'a>(
        &'a self,
        span: &KeyRange,
        is_reversed: bool,
    ) -> impl Iterator<Item = (&'a Key, RecordRef<'a>)> + use<'a> {
        let end = span.end().map(|end| end.max(span.from.clone()));
        let stored = self.records.range(Bound::Included(&span.from), end.as_ref());
        in_order(stored, is_reversed).map(|stored| (stored.key, RecordRef::of(stored)))
    }

    /// The locks on the keys of a range, in order.
    pub fn locks_in<'a>(
        &'a self,
        span: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a Lock)> + use<'a> {
        // A map that has become empty keeps its root, and a search would load that into the CPU's cache.
        if self.locks.is_empty() {
            return btree_map::Range::default();
        }
        let end = span.end().map_or(Bound::Unbounded, |end| Bound::Excluded(end.max(span.from.clone())));
        self.locks.range::<Key, _>((Bound::Included(&span.from), end.as_ref()))
    }

    /// Merges records and locks that are sorted in the same direction.
    fn merge_locks<'a>(
        &'a self,
        stored: impl Iterator<Item = (&'a Key, RecordRef<'a>)>,
        locked: impl Iterator<Item = (&'a Key, &'a Lock)>,
        is_reversed: bool,
    ) -> impl Iterator<Item = (&'a Key, KeyView<'a>)> {
        let mut stored = stored.peekable();
        let mut locked = locked.peekable();
        let merged = core::iter::from_fn(move || {
            // The next lock has its turn unless a record comes before it.
            let due_lock = locked.next_if(|(locked_key, _)| {
                stored.peek().is_none_or(|(stored_key, _)| {
                    compare_in_order(locked_key, stored_key, is_reversed).is_le()
                })
            });
            let Some((locked_key, lock)) = due_lock else {
                let (key, record) = stored.next()?;
                return Some((key, KeyView { record: Some(record), lock: None, removed: self.removed }));
            };
            let (key, record) = match stored.next_if(|(stored_key, _)| *stored_key == locked_key) {
                Some((stored_key, record)) => (stored_key, Some(record)),
                None => (locked_key, None),
            };
            Some((key, KeyView { record, lock: Some(lock), removed: self.removed }))
        });
        // A lock on a missing key is listed only if its transaction would create that key.
        merged.filter(|(_, view)| {
            view.record.is_some() || view.lock.is_some_and(|lock| lock.intent.value().is_some())
        })
    }

    /// The first invariant that a command or a snapshot has violated. The state must then not be used any
    /// more.
    pub fn violation(&self) -> Option<&'static str> {
        self.violation.or(self.collections.violation)
    }

    /// The gateways' client sessions.
    pub fn sessions(&self) -> &ClientSessions {
        &self.sessions
    }

    /// The members that the partition should have instead of its computed ones. Empty if there is no
    /// override.
    pub fn placement_override(&self) -> &[NodeId] {
        &self.placement_override
    }

    /// The decisions whose coordinator (the gateway that ran the transaction) has lost its session, each with
    /// that session and its sequence number. The leader must deliver them to the participants in its place.
    pub fn orphaned_decisions(&self) -> impl Iterator<Item = (Index, u64, &Decision)> {
        let decisions = self.decisions.iter().map(|((session, seq), decision)| (*session, *seq, decision));
        decisions.filter(move |(session, _, _)| self.sessions.get(*session).is_none())
    }

    /// Applies the command of the entry at `index`.
    pub fn apply(&mut self, index: Index, command: &Command) -> CommandResult {
        let previous = core::mem::replace(&mut self.applied, index);
        if index <= previous {
            self.violate("an entry was applied twice or out of order");
        } else if index.checked_add_signed(self.versioning.version_offset.cast_signed()).is_none() {
            self.violate("the versions are exhausted");
            return CommandResult::Aborted;
        }
        let version = self.version_at(index);
        match command {
            // Nothing expires or is compacted while a restore has closed the partition. TTLs start to run
            // when it opens.
            Command::Expire { .. }
            | Command::ExpireLease { .. }
            | Command::Compact { .. }
            | Command::CheckpointKeyAges { .. }
            | Command::CheckpointLeases { .. }
                if self.is_restoring() =>
            {
                return CommandResult::Aborted;
            }
            // No client can renew anything in a demoted ring, whose last backup must still have all locks and
            // sessions.
            Command::Expire { .. } | Command::ExpireLease { .. } if self.is_demoted() => {
                return CommandResult::Aborted;
            }
            Command::Execute { seq, action } => return self.apply_once(version, seq, action),
            Command::Joint(part) => return self.apply_joint(version, part),
            Command::OpenSession { gateway, nonce } => {
                let session = self.sessions.open(version, *gateway, *nonce);
                return CommandResult::Done { version: session, value: None };
            }
            Command::OpenNamedSession { gateway, name } => return self.sessions.open_named(*gateway, *name),
            Command::CloseSession { session } => {
                self.close_session(*session);
                return CommandResult::Closed;
            }
            Command::RaiseVersions { first } => {
                let raised = self.raise_version(version, FIRST_VERSION_MAX.min(*first));
                return CommandResult::Done { version: raised, value: None };
            }
            Command::FinishTx { tx, commits } => self.finish_tx(version, tx, *commits),
            Command::FinishPlaced { tx, places } => self.finish_placed(version, tx, places),
            Command::Abort { tx } => return self.abort(tx),
            Command::ForgetDecision { tx } => {
                self.decisions.remove(&(tx.session, tx.seq));
            }
            Command::ForgetCommits { up_to } => self.forget_commits(*up_to),
            Command::Expire { keys } => self.expire_keys(version, keys),
            Command::ExpireLease { collection, lease, granted } => {
                self.change_collection(collection, |c, observer| {
                    c.expire(version, *lease, *granted, observer)
                });
            }
            Command::CheckpointKeyAges { ages } => self.checkpoint_key_ages(version, ages),
            Command::CheckpointLeases { collection, leases } => {
                self.collections.checkpoint_leases(collection, leases);
                for checkpoint in leases {
                    self.resend_lease(collection, checkpoint.lease);
                    // A checkpoint without a remaining time is a renewal.
                    if checkpoint.remaining_ms.is_none() && checkpoint.lease.is_for_ttl() {
                        self.log_renewal(collection, checkpoint.lease);
                    }
                }
            }
            Command::ExpireRestore { collection, restore } => self.cancel_restore(collection, *restore),
            Command::KeepFirstRevision => self.collections.keep_first_revision(),
            Command::History(step) => self.history.apply(index, step, &mut self.garbage),
            Command::OverridePlacement { members } => self.placement_override.clone_from(members),
            Command::Compact { collection, first } => {
                self.change_collection(collection, |c, _| c.compact(*first));
            }
        }
        CommandResult::Done { version, value: None }
    }

    fn close_session(&mut self, closed: Index) {
        self.sessions.close(closed);
        // A missing decision now counts as an abort. Commits stay until recovery has delivered them.
        self.decisions.retain(|(session, _), decision| {
            *session != closed || matches!(decision, Decision::Committed(_))
        });
    }

    /// Deletes keys whose TTL has run out. Each comes with the version that had started that TTL.
    fn expire_keys(&mut self, version: Index, keys: &[(Key, Index)]) {
        for (key, expired_start) in keys {
            // A write since the proposal may have restarted or removed the TTL.
            if self.expiring.get(key).is_some_and(|(start, _)| start == expired_start) {
                self.expire(version, key);
            }
        }
    }

    fn checkpoint_key_ages(&mut self, version: Index, ages: &[KeyAge]) {
        // Ages are logged for versions that exist already. Without a key that has a TTL, there is nothing to
        // keep them for.
        if !KeyAge::are_ordered(ages) || ages.last().is_some_and(|age| age.up_to >= version) {
            self.violate("the ages of keys are out of order, or cover later versions");
        } else if !self.expiring.is_empty() {
            ages.clone_into(&mut self.key_ages);
        }
    }

    /// Applies an action unless its session is closed or has applied it already (invariant 3).
    fn apply_once(&mut self, version: Index, seq: &SessionSeq, action: &Action) -> CommandResult {
        match self.sessions.lookup(seq) {
            SeqStatus::Stale => return CommandResult::Closed,
            SeqStatus::Done(answer) => return answer,
            SeqStatus::New => {}
        }
        if !self.decisions.is_empty() {
            // The decisions that the gateway has acknowledged can go: it does that only after every
            // participant has applied them.
            let acked_up_to = self.sessions.get(seq.session).map_or(0, |session| session.acked_up_to);
            let acknowledged = (seq.session, 0)..=(seq.session, acked_up_to);
            self.decisions.extract_if(acknowledged, |_, _| true).for_each(drop);
        }
        let answer = self.execute(version, seq, action);
        // An action that met a lock has changed nothing, and is retried with the same sequence number.
        if matches!(answer, CommandResult::Locked(_)) {
            return answer;
        }
        if !self.sessions.record_result(seq, &answer) {
            self.violate("a sequence number was applied twice");
        }
        answer
    }

    /// Runs an action whose sequence number is new. One that needs a locked key has no effect (invariant 4).
    fn execute(&mut self, version: Index, seq: &SessionSeq, action: &Action) -> CommandResult {
        match action {
            Action::Restore { id, step } => self.restore(version, *id, step),
            // The action was proposed before the restore closed the partition, and the gateway retries it in
            // a new session. The ring's own collection, which has its users and settings, is not restored and
            // stays open.
            _ if self.is_restoring() && !action.edits_ring_collection() => CommandResult::Closed,
            // The ring was demoted.
            _ if self.is_fenced(action) => CommandResult::Closed,
            Action::RaiseRevision { collection, above } => self.raise_revision(version, collection, *above),
            Action::Administer { collection, step } => self.administer(version, collection, step),
            Action::Change { key, change, value_bytes_max } => {
                if let Some(locked) = self.find_lock(action) {
                    return locked;
                }
                let limit = usize::try_from(*value_bytes_max).unwrap_or(usize::MAX);
                self.change_key(version, key, change, limit)
            }
            Action::Edit { collection, edit } => {
                let edited =
                    self.change_collection(collection, |c, observer| c.edit(version, edit, observer));
                CommandResult::Edited(Box::new(edited))
            }
            // `Commit`, `Conclude` and `ConcludeOnce` all commit a transaction, and first look for a recorded
            // outcome of its commit ID. A retry of a finished commit thus neither waits for a lock nor
            // conflicts with its own writes.
            Action::Commit { keys, op } => self
                .recorded_outcome(*op)
                .or_else(|| self.find_lock(action))
                .unwrap_or_else(|| self.commit(version, keys, *op)),
            Action::Lock { tx, keys } => {
                self.find_lock(action).unwrap_or_else(|| self.lock(version, *tx, keys))
            }
            Action::Decide { participants, op } => self.decide(version, seq, participants, *op),
            Action::Resolve { op } => self.resolve(version, *op),
            Action::Prepare { tx, accesses } => {
                self.find_lock(action).unwrap_or_else(|| self.prepare(version, *tx, accesses))
            }
            Action::Conclude(conclusion) => self
                .find_prior_outcome(conclusion)
                .or_else(|| self.find_lock(action))
                .unwrap_or_else(|| self.conclude(version, conclusion)),
            // A fence makes sure that a commit with this ID is not applied from now on, and tells whether it
            // was before.
            Action::Fence { id, read } => self.fence(version, *id, *read),
            Action::ConcludeOnce(conclusion) => self
                .find_prior_verdict(conclusion)
                .or_else(|| self.find_lock(action))
                .unwrap_or_else(|| self.conclude_once(version, conclusion)),
            Action::FenceOnce(ticket) => self.fence_once(version, ticket),
            // A leader logs this action only to decline a joint commit. One that it accepts is logged as
            // `Command::Joint`.
            Action::ConcludeJointly(_) => CommandResult::Aborted,
            Action::Abort { tx } => self.abort(tx),
        }
    }

    /// Records the decision to abort, unless there is a decision. Returns the one that counts.
    fn abort(&mut self, tx: &TxId) -> CommandResult {
        match self.tx_status(tx) {
            TxStatus::Committed => CommandResult::Committed,
            TxStatus::Aborted => CommandResult::Aborted,
            // Only the first decision counts, so this refuses a conclusion that is still on its way.
            TxStatus::Pending => {
                self.decisions.insert((tx.session, tx.seq), Decision::Aborted);
                CommandResult::Aborted
            }
        }
    }

    /// Applies a change to a plain key that is not locked. The new value may have up to `limit` bytes.
    #[inline]
    fn change_key(&mut self, version: Index, key: &Key, change: &Change, limit: usize) -> CommandResult {
        // An unconditional put does not depend on the stored record, so it saves the lookup.
        if let Some(value) = change.blind_write(limit) {
            self.with_event(key, Cause::Write, |records| records.write(version, key, Some(value.clone())));
            return CommandResult::Done { version, value: None };
        }
        let record = self.record(key).map_or_else(Record::default, RecordRef::to_record);
        match change.apply(&record, limit) {
            ChangeOutcome::Write(new) => {
                let value = if change.returns_value() { new.clone() } else { None };
                self.with_event(key, Cause::of(change), |records| {
                    records.write_changed(version, key, new, change)
                });
                CommandResult::Done { version, value }
            }
            ChangeOutcome::Unchanged => {
                let value = if change.returns_value() { record.value } else { None };
                CommandResult::Done { version: record.version, value }
            }
            ChangeOutcome::Refused(refusal) => {
                CommandResult::Refused { refusal, version: record.version, value: record.value }
            }
        }
    }

    /// Writes the value that a change has computed, and keeps, restarts or removes the key's TTL.
    fn write_changed(&mut self, version: Index, key: &Key, value: Option<crate::Value>, change: &Change) {
        let ttl_ms = match change.ttl_effect() {
            TtlEffect::Remove => None,
            TtlEffect::Start(ttl_ms) => Some(ttl_ms),
            TtlEffect::Restart => self.full_ttl_ms(key),
            TtlEffect::Keep => return self.write_keeping_ttl(version, key, value),
            TtlEffect::KeepOrStart(ttl_ms) => {
                self.write_keeping_ttl(version, key, value);
                self.expiring.entry(key.clone()).or_insert((version, ttl_ms));
                return;
            }
        };
        self.write(version, key, value);
        if let Some(ttl_ms) = ttl_ms {
            self.expiring.insert(key.clone(), (version, ttl_ms));
        }
    }

    /// The TTL with which a key was written.
    fn full_ttl_ms(&self, key: &Key) -> Option<u64> {
        self.expiring.get(key).map(|(_, ttl_ms)| *ttl_ms)
    }

    /// Writes or deletes a plain key, and removes its TTL.
    pub(crate) fn write(&mut self, version: Index, key: &Key, value: Option<crate::Value>) {
        self.write_keeping_ttl(version, key, value);
        let had_ttl = !self.expiring.is_empty() && self.expiring.remove(key).is_some();
        // The logged ages describe only keys with a TTL, so they go with the last of those keys.
        if had_ttl && self.expiring.is_empty() {
            self.key_ages = Vec::new();
        }
    }

    /// Writes or deletes a plain key, and keeps pins, outgoing snapshots and the change log in step.
    fn write_keeping_ttl(&mut self, version: Index, key: &Key, value: Option<crate::Value>) {
        // Each pin copies the key's former state before it is overwritten.
        if !self.pins.is_empty() {
            self.save_key(key);
        }
        // A snapshot that has already sent this key has to send it again.
        for snapshot in &mut self.outgoing {
            snapshot.mark_changed(SnapshotCursor::Key(key.clone()), version);
        }
        if self.is_locked(key) {
            self.violate("a locked key was written");
        }
        if let Some(replaced) = &mut self.replaced {
            let previous = self.records.get(key).and_then(|stored| RecordRef::of(stored).to_value());
            replaced.push(Replaced { collection: None, key: key.clone(), previous });
        }
        if value.is_some() {
            self.records.update(key, |_| (version, value));
        } else {
            // A plain key leaves no tombstone. This version is all that shows a reader that a key was
            // removed.
            self.removed = self.removed.max(version);
            self.records.remove(key);
        }
        self.change_log.record(self.applied, key);
    }

    /// Checks the keys and TTLs of a snapshot that was installed.
    pub(crate) fn check_snapshot(&mut self) {
        let has_record = |(key, (version, _)): (&Key, &(Index, u64))| {
            self.record(key).is_some_and(|record| record.version >= *version)
        };
        if self.records.summary().live < self.records.len() {
            self.violate("a snapshot has a record without a value");
        } else if !self.expiring.iter().all(has_record) {
            self.violate("a snapshot has a TTL without its record");
        } else if !KeyAge::are_ordered(&self.key_ages) {
            self.violate("a snapshot has ages of keys that are out of order");
        }
    }

    /// The participants of a committed transaction whose decision is recorded here.
    pub fn participants(&self, tx: &TxId) -> Option<&Participants> {
        match self.decisions.get(&(tx.session, tx.seq)) {
            Some(Decision::Committed(participants)) => Some(participants),
            Some(Decision::Aborted) | None => None,
        }
    }
}
