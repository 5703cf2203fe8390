//! The operations of plain keys on the keys of a collection: singly, as a call of a transaction, and in a
//! commit.
//!
//! An *item* here is a key of a collection. The node either computes what an operation does to a key
//! (`step`), or leaves that to the partition, as part of an edit (`plan`). The log is the transaction log.
//! For example:
//!
//! | call | the node | the key's log entry |
//! |---|---|---|
//! | add 1 to `n` | reads 5, modified at revision 40 | read 40, write 6 |
//! | add 1 to `n` | reads nothing, because the entry has the value | read 40, write 7 |
//! | commit, and add 1 to `m` | submits: if `n` is still of revision 40, put 7 and add 1 to `m` | |
//!
//! Invariants:
//! 1. All reads of a transaction's calls have one revision, which the first one chooses.
//! 2. A commit is conditional on every read on which one of its results or writes depends.
//! 3. Only the partition denies a commit, because another sending of it may have been applied.

mod plan;
mod range;
mod step;

pub use plan::ItemReplies;
pub use step::ItemStep;

use crate::Api;
use crate::collections::{CollectionError, Collections};
use crate::error::collection_error;
use crate::ranges::RangeView;
use crate::scan::ScanQuery;
use errors::Diagnostic;
use messages::api::TxRequest;
use messages::commit::PointRequest;
use messages::item_log::{ItemLog, ItemWrite};
use messages::{Failure, Reply};
use plan::{EditBuilder, Source};
use proto::error::ApiError;
use range::RangeReader;
use runtime::handle::HandleError;
use std::collections::{BTreeMap, BTreeSet};
use step::{Action, Requirement};
use store::collection::{CompareOperand, Op, RangeQuery, Relation, Txn, Update};
use store::{Change, ChangeOutcome, CollectionEdit, Condition, Key, Record, StoreError, Value};

/// The bytes of lists and documents that one call may edit, as for plain keys.
const EDITED_BYTES_MAX: usize = 64 << 20;
/// How often an addition tries to start a counter. Each failed try means that another client has written the
/// key.
const COUNTER_TRIES_MAX: usize = 32;

/// The keys that were read, by name.
type Stored = BTreeMap<Key, Record>;

/// The result of a transaction's call.
#[derive(Debug)]
pub struct EvaluatedItems {
    /// The revision of the transaction's reads, or 0 if it has none.
    pub revision: u64,
    /// The entries of the call's keys.
    pub log: ItemLog,
    /// The replies to the operations. Those to the last gets are missing if their values would be too large.
    pub replies: Vec<Reply>,
    /// The results of the ranges.
    pub ranges: Vec<RangeView>,
}

/// Why a commit cannot be applied, if no other sending of it was and its reads still hold.
#[derive(Debug)]
pub enum ItemFailure {
    /// The operation at this position has failed.
    Step(usize, Reply),
    /// An operation on this key has failed in an earlier call.
    Earlier(Key),
    /// This key has changed since an earlier call read it.
    Changed(Key),
}

/// What a commit does in its collection.
#[derive(Debug)]
pub struct ItemPlan {
    /// The keys that were read, each with its revision.
    pub reads: Vec<(Key, u64)>,
    /// The edit. With a failure, its condition never holds.
    pub edit: Option<CollectionEdit>,
    /// Derives the replies to the operations from the edit's result. It is the failure if the commit will be
    /// denied.
    pub replies: Result<ItemReplies, ItemFailure>,
}

/// The keys whose stored state the steps depend on. A *blind* step, which is a put without a condition, does
/// not depend on it.
fn keys_to_read<'a>(log: &ItemLog, steps: impl Iterator<Item = &'a ItemStep>) -> Vec<&'a Key> {
    let (mut seen, mut keys) = (BTreeSet::new(), Vec::new());
    for step in steps {
        let is_written = log.keys.get(&step.key).is_some_and(|entry| entry.write.is_some());
        // A later step sees what the first one has read or written.
        if seen.insert(&step.key) && !is_written && !step.is_blind() {
            keys.push(&step.key);
        }
    }
    keys
}

/// The keys whose writes the node computes for a commit: those that the log has written, and those that are
/// written twice.
fn computed_keys(log: &ItemLog, steps: &[ItemStep]) -> BTreeSet<Key> {
    let mut written: BTreeSet<Key> =
        log.keys.iter().filter(|(_, entry)| entry.write.is_some()).map(|(key, _)| key.clone()).collect();
    let mut computed = written.clone();
    for step in steps.iter().filter(|step| !step.is_get()) {
        if !written.insert(step.key.clone()) {
            computed.insert(step.key.clone());
        }
    }
    computed
}

/// The keys that the node has to read for a commit, and that no earlier call has read.
fn keys_first_read_by_commit(log: &ItemLog, steps: &[ItemStep]) -> Vec<Key> {
    let computed = computed_keys(log, steps);
    let mut keys = keys_to_read(log, steps.iter().filter(|step| computed.contains(&step.key)));
    keys.retain(|key| log.keys.get(*key).is_none_or(|entry| entry.read.is_none()));
    keys.into_iter().cloned().collect()
}

/// Reads keys at a revision, or with 0 at the latest, which it returns.
async fn read_keys(
    collections: &Collections,
    name: &Key,
    revision: u64,
    keys: Vec<&Key>,
) -> Result<(u64, Stored), CollectionError> {
    if keys.is_empty() {
        return Ok((revision, Stored::new()));
    }
    let success = keys.iter().map(|key| Op::Range(RangeQuery { revision, ..plan::read(key) })).collect();
    let (latest, read) = collections.transact(name, Txn { success, ..Txn::default() }).await?;
    if read.results.len() != keys.len() {
        return Err(CollectionError::UnexpectedReply);
    }
    let stored = keys.into_iter().cloned().zip(read.results.iter().map(plan::record_of)).collect();
    Ok((if revision == 0 { latest } else { revision }, stored))
}

/// Runs steps against a log.
struct Evaluator {
    log: ItemLog,
    stored: Stored,
    value_bytes_max: usize,
    edited_bytes: usize,
}

impl Evaluator {
    /// Enters the reads into the log. Fails with a key that an earlier call has read in another state.
    fn record_reads(&mut self) -> Result<(), Key> {
        for (key, record) in &self.stored {
            let entry = self.log.keys.entry(key.clone()).or_default();
            if *entry.read.get_or_insert(record.version) != record.version {
                return Err(key.clone());
            }
        }
        Ok(())
    }

    /// Returns the reply to a step, and whether it fails the transaction.
    fn run(&mut self, step: &ItemStep) -> Result<(Reply, bool), CollectionError> {
        let entry = self.log.keys.entry(step.key.clone()).or_default();
        // An uncommitted write has no version yet.
        let record = match &entry.write {
            Some(ItemWrite::Put(value, _)) => Record { version: 0, value: Some(value.clone()) },
            Some(ItemWrite::Delete) => Record::default(),
            None => self.stored.get(&step.key).cloned().unwrap_or_default(),
        };
        self.edited_bytes += step.edited_bytes(&record);
        if self.edited_bytes > EDITED_BYTES_MAX {
            return Err(CollectionError::Failure(Failure::TooMuchEdited {
                edited_bytes_max: EDITED_BYTES_MAX,
            }));
        }
        Ok(match step.apply(entry, record, self.value_bytes_max) {
            Ok(reply) => (reply, false),
            Err(refused) => {
                entry.has_failed = true;
                (*refused, true)
            }
        })
    }

    /// The plan of a commit that the partition is to deny (invariant 3). If a lock is lost or a read is
    /// outdated, the partition reports that instead of `failure`.
    fn into_denial(self, key: &Key, failure: ItemFailure) -> ItemPlan {
        ItemPlan { reads: self.reads(), edit: Some(plan::failing_edit(key)), replies: Err(failure) }
    }

    fn reads(&self) -> Vec<(Key, u64)> {
        self.log.keys.iter().filter_map(|(key, entry)| Some((key.clone(), entry.read?))).collect()
    }
}

fn revision_gone() -> ApiError {
    let (message, cause) =
        ("the transaction was not committed", "the revision that it was reading is no longer kept");
    Diagnostic::new(errors::TRANSACTION_CONFLICT, message, cause, "retry it from the start").into()
}

/// The error of a read at a transaction's revision, which lies in the future if the ring was restored.
fn read_error(name: &Key, error: CollectionError) -> ApiError {
    if matches!(error, CollectionError::Store(StoreError::Compacted(_) | StoreError::FutureRevision(_))) {
        revision_gone()
    } else {
        collection_error(name, error)
    }
}

impl Api {
    fn evaluator(&self, log: ItemLog, stored: Stored) -> Evaluator {
        Evaluator { log, stored, value_bytes_max: self.info().settings.core.value_bytes_max, edited_bytes: 0 }
    }

    /// Runs one call of a transaction in a collection, which changes nothing. `revision` is that of its
    /// earlier reads, or 0. The ranges are read after the steps.
    pub async fn evaluate_items(
        &self,
        name: &Key,
        revision: u64,
        log: ItemLog,
        mut steps: &[ItemStep],
        ranges: &[ScanQuery],
    ) -> Result<EvaluatedItems, ApiError> {
        let (revision, stored) = loop {
            let (first, last) = steps.split_at(steps.len() / 2);
            // If the values are too large, trailing gets are left out, half of the steps at a time. The
            // client asks for them again, so such a call can use the lower size limit of responses in JSON.
            let may_shorten = !first.is_empty() && last.iter().all(ItemStep::is_get);
            let collections = self.collections().clone();
            let collections = if may_shorten { collections.for_json() } else { collections };
            let keys = keys_to_read(&log, steps.iter());
            match read_keys(&collections, name, revision, keys).await {
                Ok(read) => break read,
                Err(
                    CollectionError::ResponseTooLarge | CollectionError::Closed(HandleError::OverBudget(_)),
                ) if may_shorten => {
                    steps = first;
                }
                Err(error) => return Err(read_error(name, error)),
            }
        };
        let (mut evaluator, mut replies) = (self.evaluator(log, stored), Vec::with_capacity(steps.len()));
        evaluator.record_reads().map_err(|_| revision_gone())?;
        for step in steps {
            replies.push(evaluator.run(step).map_err(|error| collection_error(name, error))?.0);
        }
        let mut reader = RangeReader { api: self, name, revision, counted_keys: Vec::new() };
        let mut views = Vec::with_capacity(ranges.len());
        // The client keeps the entries of earlier calls, so the returned log has only this call's ranges and
        // keys. Those include the written keys that a count had to read (`counted_keys`).
        evaluator.log.ranges.clear();
        for range in ranges {
            views.push(reader.read(range, &mut evaluator.log).await?);
        }
        let keys: BTreeSet<&Key> = steps.iter().map(|step| &step.key).chain(&reader.counted_keys).collect();
        evaluator.log.keys.retain(|key, _| keys.contains(key));
        Ok(EvaluatedItems { revision: reader.revision, log: evaluator.log, replies, ranges: views })
    }

    /// Waits for a retried commit's turn at the keys that [`Api::plan_items`] will read. The client reserves
    /// only those that it has read itself, so other writers could starve the commit.
    pub async fn reserve_items(
        &self,
        name: &Key,
        log: &ItemLog,
        steps: &[ItemStep],
        commit: &mut TxRequest,
    ) -> Result<(), ApiError> {
        let (conflicts, plain_place) = (commit.conflicts, commit.log.trailer.started_us);
        if conflicts == 0 {
            return Ok(());
        }
        // A reservation belongs to a point, so a commit without a point reserves nothing.
        let Some(point) = commit.once.as_mut().and_then(|once| once.point.as_mut()) else { return Ok(()) };
        let reserved_keys = keys_first_read_by_commit(log, steps);
        if reserved_keys.is_empty() {
            return Ok(());
        }
        // The place in the queues is the transaction's age, from an earlier reservation in the collection or
        // of plain keys. `true` below says that `name` is a collection.
        let place = point.started_us.or(plain_place);
        let request =
            PointRequest { conflicts, reserved_keys, place, ..PointRequest::new(name.clone(), true) };
        match self.commit_point(None, request).await {
            // Only the place in the queue is taken over. The point must stay the same for all sendings.
            Ok((reserved, _)) => point.started_us = point.started_us.or(reserved.started_us),
            // The queue is long. Only the partition can deny the commit, so it goes on without a turn.
            Err(error) if error.diagnostic().code == errors::TRANSACTION_CONFLICT => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Plans the commit of a transaction's log and its last operations.
    ///
    /// The partition runs the operations on a key that is written once, so they cannot conflict. The node
    /// computes the others.
    pub async fn plan_items(
        &self,
        name: &Key,
        log: ItemLog,
        steps: Vec<ItemStep>,
    ) -> Result<ItemPlan, ApiError> {
        let computed = computed_keys(&log, &steps);
        let keys = keys_to_read(&log, steps.iter().filter(|step| computed.contains(&step.key)));
        let read = read_keys(self.collections(), name, 0, keys).await;
        let mut evaluator = self.evaluator(log, read.map_err(|error| collection_error(name, error))?.1);
        let failed =
            evaluator.log.keys.iter().find(|(_, entry)| entry.has_failed).map(|(key, _)| key.clone());
        if let Err(key) = evaluator.record_reads() {
            return Ok(evaluator.into_denial(&key, ItemFailure::Changed(key.clone())));
        } else if let Some(key) = failed {
            return Ok(evaluator.into_denial(&key, ItemFailure::Earlier(key.clone())));
        }
        let (mut builder, mut sources) = (EditBuilder::default(), Vec::with_capacity(steps.len()));
        for (position, step) in steps.into_iter().enumerate() {
            if !computed.contains(&step.key) {
                builder.add_step(&step);
                sources.push(Source::Edit(step));
                continue;
            }
            match evaluator.run(&step).map_err(|error| collection_error(name, error))? {
                (reply, false) => sources.push(Source::Node(reply)),
                (reply, true) => {
                    return Ok(evaluator.into_denial(&step.key, ItemFailure::Step(position, reply)));
                }
            }
        }
        let reads = evaluator.reads();
        for (key, entry) in evaluator.log.keys {
            builder.add_entry(&key, entry);
        }
        Ok(ItemPlan { reads, edit: builder.finish(), replies: Ok(ItemReplies(sources)) })
    }

    /// Applies one operation. Returns the collection's revision after it, and its reply. The revision is 0 if
    /// the store has refused an update.
    pub async fn apply_item(&self, name: &Key, step: ItemStep) -> Result<(u64, Reply), CollectionError> {
        let mut builder = EditBuilder::default();
        builder.add_step(&step);
        let (edit, replies) = (builder.finish(), ItemReplies(vec![Source::Edit(step)]));
        let edited = match self.collections().edit(name, edit.ok_or(CollectionError::UnexpectedReply)?).await
        {
            Err(CollectionError::Store(StoreError::Refused { refusal, version, .. })) => {
                return Ok((0, Reply::Refused { refusal, version, value: None }));
            }
            edited => edited?,
        };
        let reply = if edited.txn.as_ref().is_some_and(|txn| txn.succeeded) {
            replies.of_applied(&edited).and_then(|mut all| all.pop())
        } else {
            replies.of_refused(&edited).map(|(_, reply)| reply)
        };
        Ok((edited.revision, reply.ok_or(CollectionError::UnexpectedReply)?))
    }

    /// Adds to a number. A key without a lease gets one with this TTL, in the same revision. Returns as
    /// [`Api::apply_item`] does.
    pub async fn add_to_item_for(
        &self,
        name: &Key,
        key: &Key,
        by: Value,
        ttl_ms: u64,
    ) -> Result<(u64, Reply), CollectionError> {
        let change = Change::AddOnNumber { by };
        for _ in 0..COUNTER_TRIES_MAX {
            // This adds if the key has a lease already, and otherwise only reads the key.
            let add = Txn {
                compares: vec![plan::compare(key, Relation::NotEqual, CompareOperand::Lease(0))],
                success: vec![Op::Update(Box::new(Update::new(key.clone(), change.clone())))],
                failure: vec![Op::Range(plan::read(key))],
            };
            let (revision, done) = match self.collections().transact(name, add).await {
                Err(CollectionError::Store(StoreError::Refused { refusal, version, .. })) => {
                    return Ok((0, Reply::Refused { refusal, version, value: None }));
                }
                done => done?,
            };
            let result = done.results.first().ok_or(CollectionError::UnexpectedReply)?;
            if done.succeeded {
                return Ok((revision, plan::reply_of(result, revision)));
            }
            // An edit cannot both add to a key and attach it to a lease, so the first sum is computed here.
            let record = plan::record_of(result);
            let (version, value_bytes_max) = (record.version, self.info().settings.core.value_bytes_max);
            // The safe variant of an addition refuses a sum that is not finite.
            let sum = match change.clone().into_safe_update().apply(&record, value_bytes_max) {
                ChangeOutcome::Write(sum) => sum,
                ChangeOutcome::Unchanged => {
                    return Ok((revision, Reply::Changed { version, value: record.value }));
                }
                ChangeOutcome::Refused(refusal) => {
                    return Ok((revision, Reply::Refused { refusal, version, value: record.value }));
                }
            };
            let start = ItemStep {
                key: key.clone(),
                requirements: vec![Requirement::Revision(version, Condition::Version(version))],
                action: Action::Put(sum.clone(), step::expiry_after(ttl_ms)),
            };
            if let (revision, Reply::Changed { version, .. }) = self.apply_item(name, start).await? {
                return Ok((revision, Reply::Changed { version, value: sum }));
            }
        }
        Err(CollectionError::Failure(Failure::Busy))
    }
}
