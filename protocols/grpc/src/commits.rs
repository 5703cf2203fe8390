//! `kvnode.v1.Transactions.Commit` and `Point` (`docs/design/commits.md`).
//!
//! A commit may use plain keys and one collection. For the collection it has either `reads` and an `edit`, or
//! *items*: operations of the kind `item`, from which this node builds the edit.
//!
//! Invariant: a commit gets a response only if the core's outcome holds for all of its sendings. Anything
//! else is an error status.

use super::collections::{collection_key, prepare_edit};
use super::items::invalid;
use super::kv::{BatchResults, Finisher, malformed};
use super::transaction_fields::{commit_id_bytes, decode_log};
use crate::GrpcApi;
use crate::limits::check_operations;
use core::time::Duration;
use errors::{Diagnostic, key_text};
use messages::api::{Denial, Reply, TxOutcome, TxRequest, TxResponse};
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use messages::tx::Pace;
use proto::client_api::{ValueForm, WireError};
use proto::collections::edited_to_wire;
use proto::error::ApiError;
use proto::methods::transactions::COMMIT;
use proto::tokens::{decode_point, encode_point};
use proto::v1::guard::Kind as Held;
use proto::v1::point_request::Decider;
use proto::v1::{self, CommitRequest, CommitResponse};
use runtime::budget::Account;
use service::collections::CollectionError;
use service::commits::commit_id;
use service::error::{collection_denial, collection_error, explain, failure, transaction_conflict};
use service::items::{ItemFailure, ItemPlan, ItemReplies};
use store::collection::{Txn, TxnResult, Update};
use store::transaction::once::{CollectionDenial, CollectionPart, Guard};
use store::{CollectionEdit, EditResult, Key, LeaseId};

/// What builds the response to a commit.
pub(crate) struct CommitFinisher {
    value_form: ValueForm,
    /// Each operation, and whether its refusal fails the transaction.
    operations: Vec<(Finisher, bool)>,
    /// The collection, and the updates of its edit, which errors refer to.
    collection: Option<(Key, Vec<Update>)>,
    has_edit: bool,
    first_plain_key: Option<Key>,
    /// Only a client that has named a point knows what the next one is for.
    wants_point: bool,
    /// The time at which the transaction began. A conflict returns it, so that the next run keeps its place
    /// among the reservations.
    place: Option<u64>,
    /// Only a commit with items has one.
    items: Option<Box<ItemFinisher>>,
}

/// What builds the results of a commit's operations in its collection.
struct ItemFinisher {
    /// For each operation in the request's order, whether it is in the collection or on a plain key.
    order: Vec<bool>,
    finishers: Vec<Finisher>,
    replies: Result<ItemReplies, ItemFailure>,
}

fn guard_from_wire(guard: v1::Guard) -> Result<Guard, ApiError> {
    match guard.kind.ok_or_else(|| malformed(WireError::NoKind("Guard")))? {
        Held::Lock(v1::HeldLock { key, token }) => Ok(Guard::Lock { key: Key::new(key.as_bytes()), token }),
        Held::Lease(id) => Ok(Guard::Lease(LeaseId(id))),
    }
}

/// Converts a request for a point.
pub(crate) fn point_request(r: v1::PointRequest) -> Result<PointRequest, ApiError> {
    let (decider, is_collection) =
        match r.decider.ok_or_else(|| malformed(WireError::NoKind("PointRequest")))? {
            Decider::Collection(name) => (collection_key(&name)?, true),
            Decider::Key(key) if r.reserved_keys.is_empty() && r.reserved_prefixes.is_empty() => {
                (Key::new(key.as_bytes()), false)
            }
            Decider::Key(_) => {
                let fix = "name the collection of those keys; Execute reserves plain keys when it reads them";
                return Err(invalid(
                    "the keys cannot be reserved",
                    "'reserved_keys' or 'reserved_prefixes' is set together with 'key'",
                    fix,
                ));
            }
        };
    let reserved_keys = r.reserved_keys.iter().map(|key| Key::new(key.as_bytes())).collect();
    Ok(PointRequest {
        decider,
        is_collection,
        commit_bytes: r.commit_bytes,
        conflicts: r.conflicts,
        reserved_keys,
        reserved_prefixes: r.reserved_prefixes.iter().map(|prefix| Key::new(prefix.as_bytes())).collect(),
        place: r.place.filter(|place| *place != 0),
        pace: Pace { last_run_ms: r.last_run_milliseconds, wait_ms: r.wait_milliseconds },
    })
}

pub(crate) fn lifetime_ms(lifetime: Duration) -> u32 {
    u32::try_from(lifetime.as_millis()).unwrap_or(u32::MAX)
}

pub(crate) fn point_to_wire(point: &CommitPoint, lifetime: Duration) -> v1::CommitPoint {
    v1::CommitPoint { point: encode_point(point).into(), lifetime_milliseconds: lifetime_ms(lifetime) }
}

impl GrpcApi {
    /// Converts a commit to the core's request, and to what builds its response.
    pub(crate) fn prepare_commit(
        &self,
        account: &Account,
        mut r: CommitRequest,
    ) -> Result<(TxRequest, CommitFinisher), ApiError> {
        let collection = self.collection_part(&mut r)?;
        if let Some(part) = &collection {
            account.charge_to_collection(&part.name);
        }
        check_operations(COMMIT, r.operations.len(), self.info().batch_operations_max)?;
        let id = commit_id(u128::from_be_bytes(commit_id_bytes(&r.commit_id)?));
        let point = decode_point(&r.point);
        if point.is_none() && !r.point.is_empty() {
            let fix = "send the point of Transactions.Point unchanged";
            return Err(invalid("the point is malformed", "no node has returned these bytes", fix));
        }
        // `false` says that this is no declared repetition.
        let mut log = decode_log(account, &r.log, false)?;
        // A *check* is an operation that only requires a key's version. It moves into the log as a read. The
        // conclusion of a commit with a point compares every version, so the core need not know about checks.
        self.take_checks(&mut r.operations, &mut log)?;
        let (mut steps, mut operations) = (Vec::new(), Vec::new());
        for op in r.operations {
            let (step, finish) = self.step(op)?;
            operations.push((finish, step.change.as_ref().is_some_and(|change| !change.is_optional())));
            steps.push(step);
        }
        let updates =
            |part: &CollectionPart| part.edit.iter().flat_map(CollectionEdit::updates).cloned().collect();
        let finisher = CommitFinisher {
            value_form: self.value_form(),
            operations,
            collection: collection.as_ref().map(|part| (part.name.clone(), updates(part))),
            has_edit: collection.as_ref().is_some_and(|part| part.edit.is_some()),
            first_plain_key: steps.first().map(|step| &step.key).or(log.entries.keys().next()).cloned(),
            wants_point: point.is_some(),
            place: log.trailer.started_us.into_iter().chain(point.and_then(|point| point.started_us)).min(),
            items: None,
        };
        let once = Some(Box::new(OnceCommit { id, point, collection }));
        Ok((
            TxRequest { log, steps, commit: true, conflicts: r.conflicts, once, ..TxRequest::default() },
            finisher,
        ))
    }

    /// Like [`GrpcApi::prepare_commit`], for a commit that may have operations of the kind `item`.
    pub(crate) async fn prepare_commit_with_items(
        &self,
        mut r: CommitRequest,
    ) -> Result<(TxRequest, CommitFinisher), ApiError> {
        if r.operations.iter().all(|operation| operation.item.is_none()) {
            return self.prepare_commit(self.account(), r);
        } else if r.edit.is_some() || !r.reads.is_empty() {
            let cause = "it has operations of the kind 'item', and also 'edit' or 'reads'";
            return Err(invalid("the commit is malformed", cause, "use only one of these two forms"));
        }
        let name = collection_key(&r.collection)?;
        // `true` says that the call is a commit. The guards are those of the ranges that earlier calls have
        // read.
        let (mut call, order) = self.take_items(&mut r.operations, true)?;
        let ranges = call.take_guards();
        let (mut request, mut finisher) = self.prepare_commit(self.account(), r)?;
        let (ItemPlan { reads, edit, replies }, finishers) =
            self.plan_commit_items(&name, call, &mut request).await?;
        let updates = edit.iter().flat_map(CollectionEdit::updates).cloned().collect();
        finisher.collection = Some((name.clone(), updates));
        finisher.items = Some(Box::new(ItemFinisher { order, finishers, replies }));
        if let Some(once) = &mut request.once {
            let mut guards = once.collection.take().map(|part| part.guards).unwrap_or_default();
            guards.extend(ranges);
            once.collection = Some(CollectionPart { name, guards, reads, edit });
        }
        Ok((request, finisher))
    }

    /// Takes the guards, reads and edit of the collection out of a commit. `None` if it has none of them.
    fn collection_part(&self, r: &mut CommitRequest) -> Result<Option<CollectionPart>, ApiError> {
        if r.reads.is_empty() && r.edit.is_none() && r.holding.is_empty() {
            return Ok(None);
        }
        let (name, operations_max) = (collection_key(&r.collection)?, self.info().batch_operations_max);
        if let Some(edit) =
            r.edit.as_ref().filter(|edit| !["", &r.collection].contains(&edit.collection.as_str()))
        {
            let cause =
                format!("it names \"{}\" and \"{}\"", key_text(&r.collection), key_text(&edit.collection));
            let fix = "keep the keys, locks and leases of a transaction in one collection, and other data in plain keys";
            return Err(invalid("a transaction can use only one collection", cause, fix));
        }
        check_operations(COMMIT, r.holding.len(), operations_max)?;
        let guards = r.holding.drain(..).map(guard_from_wire).collect::<Result<_, _>>()?;
        let reads = r.reads.drain(..).map(|read| (Key::new(read.key.as_bytes()), read.changed)).collect();
        let edit = r.edit.take().map(|edit| prepare_edit(edit, operations_max)).transpose()?;
        if edit.as_ref().and_then(CollectionEdit::txn).is_some_and(Txn::writes_on_failure) {
            let cause = "a condition that does not hold denies the whole commit";
            let fix = "for writes that depend on a condition, put a nested edit into 'then'";
            return Err(invalid("'otherwise' of a commit may only read", cause, fix));
        }
        Ok(Some(CollectionPart { name, guards, reads, edit }))
    }
}

impl CommitFinisher {
    /// Converts the core's reply.
    pub(crate) fn finish(self, reply: Reply) -> Result<CommitResponse, ApiError> {
        if let Reply::Transacted(done) = reply {
            return Ok(self.respond(*done));
        }
        Err(match (self.first_plain_key, self.collection, reply) {
            (None, Some((name, _)), Reply::Failed(f)) => collection_error(&name, CollectionError::Failure(f)),
            (key, _, reply) => {
                explain(&String::from_utf8_lossy(key.as_ref().map_or(b"", Key::as_bytes)), &reply)
            }
        })
    }

    /// Builds the response for an outcome that holds for all sendings: committed, or denied with an error.
    fn respond(self, done: TxResponse) -> CommitResponse {
        let edit = done.edit_result().filter(|_| self.has_edit).map(|edited| {
            // This stands in for an edit whose result has no transaction. `done.edited` is set only if the
            // edit was committed.
            let without_results = TxnResult { succeeded: done.edited.is_some(), results: Vec::new() };
            edited_to_wire(edited.txn.as_ref().unwrap_or(&without_results), edited.revision, self.value_form)
        });
        let is_conflict = done.outcome.is_conflict();
        let next_point = done.next_point.filter(|_| self.wants_point);
        let next_point = next_point.map(|point| point_to_wire(&point, done.point_lifetime));
        // `failed` is the position of the first refusal that fails the transaction. Without one, a failed
        // transaction has failed in an earlier call.
        let (mut batch, mut failed) = (BatchResults::new(self.operations.len()), None);
        for ((finish, is_required), reply) in self.operations.into_iter().zip(done.results) {
            if is_required && failed.is_none() && matches!(reply, Reply::Refused { .. }) {
                failed = Some(batch.results.len());
            }
            batch.add_reply(finish, reply);
        }
        let (name, updates) = self.collection.unwrap_or_else(|| (Key::new(b""), Vec::new()));
        let (has_items, mut items) = (self.items.is_some(), self.items);
        let mut denial = match done.outcome {
            TxOutcome::Open | TxOutcome::Committed(_) => None,
            TxOutcome::Conflict(keys) => Some(transaction_conflict(&keys).into_result()),
            TxOutcome::Failed(key) => {
                Some(error_of(&batch.results, failed).unwrap_or_else(|| failed_earlier(&key)))
            }
            TxOutcome::Denied(Denial::Collection(denial)) => {
                let of_items = items.take().and_then(|items| items.into_denial(&denial));
                Some(of_items.unwrap_or_else(|| collection_denial(&name, &updates, denial).into_result()))
            }
            TxOutcome::Denied(Denial::Failure(f)) => {
                Some(failure(&f, &String::from_utf8_lossy(name.as_bytes())).into_result())
            }
        };
        if let (Some(denial), Some(place)) = (&mut denial, self.place)
            && is_conflict
        {
            denial.metadata.insert("place".to_owned(), place.to_string());
        }
        // A commit with items has results only if it was applied, and none of them was lost.
        let results = match items {
            Some(items) if denial.is_none() => {
                items.into_results(batch.results, done.edited.as_ref()).unwrap_or_default()
            }
            _ if has_items => Vec::new(),
            _ => batch.results,
        };
        CommitResponse { committed: denial.is_none(), denial, results, edit, next_point }
    }
}

impl ItemFinisher {
    /// The results of a commit that was applied, unless some were lost. `plain` are those on plain keys.
    fn into_results(
        self,
        plain: Vec<v1::OperationResult>,
        edited: Option<&EditResult>,
    ) -> Option<Vec<v1::OperationResult>> {
        let mut batch = BatchResults::new(self.finishers.len());
        if !self.finishers.is_empty() {
            for (finisher, reply) in self.finishers.into_iter().zip(self.replies.ok()?.of_applied(edited?)?) {
                batch.add_reply(finisher, reply);
            }
        }
        let (mut plain, mut items) = (plain.into_iter(), batch.results.into_iter());
        self.order.into_iter().map(|is_item| if is_item { items.next() } else { plain.next() }).collect()
    }

    /// The error of the operation for which the edit's condition has failed, if that is the denial.
    fn into_denial(self, denial: &CollectionDenial) -> Option<v1::OperationError> {
        let CollectionDenial::ConditionFailed(edited) = denial else { return None };
        let (position, reply) = match self.replies {
            Ok(replies) => replies.of_refused(edited)?,
            Err(ItemFailure::Step(position, reply)) => (position, reply),
            Err(ItemFailure::Earlier(key)) => return Some(failed_earlier(&key)),
            Err(ItemFailure::Changed(key)) => return Some(transaction_conflict(&[key]).into_result()),
        };
        self.finishers.into_iter().nth(position)?.respond(reply).err().map(ApiError::into_result)
    }
}

fn error_of(results: &[v1::OperationResult], position: Option<usize>) -> Option<v1::OperationError> {
    if let v1::operation_result::Kind::Error(error) = results.get(position?)?.kind.as_ref()? {
        Some(error.clone())
    } else {
        None
    }
}

/// The denial of a transaction whose log has an operation that has failed.
fn failed_earlier(key: &Key) -> v1::OperationError {
    let name = key_text(&String::from_utf8_lossy(key.as_bytes()));
    let report = Diagnostic::new(
        errors::TRANSACTION_OPERATION_FAILED,
        "the transaction was not committed",
        format!("its operation on key \"{name}\" has failed in an earlier call"),
        "check the results of each call of Execute",
    );
    ApiError::from(report.with("key", name)).into_result()
}
