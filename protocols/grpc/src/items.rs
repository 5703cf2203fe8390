//! The operations of the kind `item`, singly and in `kvnode.v1.Transactions.Execute` and `Commit`.
//!
//! An *item* is here an operation on a key of a collection. It wraps an operation as for a plain key, and has
//! the same results. The *item log* is the transaction log of the collection's keys, and travels as the first
//! item of a call.
//!
//! Each operation is split into a *step*, which the service evaluates, and a `Finisher`, which converts the
//! step's reply into the operation's result.

use super::collections::collection_key;
use super::kv::{BatchResults, Finisher, PreparedOperation, malformed};
use super::transaction_fields::{LOG_ENTRY_BYTES, two_versions};
use crate::GrpcApi;
use crate::limits::check_operations;
use errors::{Diagnostic, LOG_MALFORMED, REQUEST_MALFORMED};
use messages::Reply;
use messages::api::TxRequest;
use messages::item_log::ItemLog;
use messages::tx::Step;
use proto::client_api::{WireError, condition_to_wire};
use proto::error::ApiError;
use proto::methods::collections::EDIT;
use proto::methods::transactions::{COMMIT, EXECUTE};
use proto::v1::operation::Kind;
use proto::v1::{ExecuteRequest, ExecuteResponse};
use proto::{item_log, v1};
use runtime::budget::Class;
use runtime::offload::reply_bytes;
use service::error::{closed, collection_error};
use service::items::{ItemPlan, ItemStep};
use service::limits::VALUES_BYTES_MAX;
use store::transaction::once::Guard;
use store::{Change, Condition, Key, LeaseId};
use telemetry::traces::TraceParent;

/// A call's operations in its collection.
#[derive(Default)]
pub(crate) struct ItemCall {
    log: ItemLog,
    steps: Vec<ItemStep>,
    finishers: Vec<Finisher>,
}

impl ItemCall {
    /// Takes the ranges that the transaction has read, as guards of its commit.
    pub(crate) fn take_guards(&mut self) -> Vec<Guard> {
        self.log.ranges.drain(..).map(|read| Guard::Range(Box::new(read))).collect()
    }
}

/// A single operation that was applied or refused.
struct AppliedItem {
    key: Key,
    is_get: bool,
    revision: u64,
    finisher: Finisher,
    reply: Reply,
}

pub(crate) fn invalid(message: &str, cause: impl Into<String>, fix: &str) -> ApiError {
    Diagnostic::new(REQUEST_MALFORMED, format!("{message}; nothing was applied"), cause.into(), fix).into()
}

pub(crate) fn invalid_item(cause: &str) -> ApiError {
    invalid(
        "an operation in the collection is malformed",
        cause,
        "see ItemOperation in proto/kvnode/v1/kv.proto",
    )
}

fn misplaced_range() -> ApiError {
    invalid_item("a 'range' must follow all other operations, in a call of Execute that does not commit")
}

/// Takes the operation of the kind `item` out of an operation, if it is one.
pub(crate) fn take_item(operation: &mut v1::Operation) -> Result<Option<v1::ItemOperation>, ApiError> {
    let Some(item) = operation.item.take() else { return Ok(None) };
    if *operation == v1::Operation::default() {
        Ok(Some(*item))
    } else {
        Err(malformed(WireError::SeveralKinds))
    }
}

impl GrpcApi {
    /// Removes the items from a call's operations. Also returns, for each operation of either kind that has a
    /// result, whether it is an item. A check and the item log have no result.
    pub(crate) fn take_items(
        &self,
        operations: &mut Vec<v1::Operation>,
        is_commit: bool,
    ) -> Result<(ItemCall, Vec<bool>), ApiError> {
        let (mut call, mut order, mut is_first) = (ItemCall::default(), Vec::new(), true);
        for mut operation in core::mem::take(operations) {
            let Some(item) = take_item(&mut operation)? else {
                order.extend(operation.check.is_none().then_some(false));
                operations.push(operation);
                continue;
            };
            if item.range.is_some() {
                return Err(misplaced_range());
            } else if item.operation.is_none() && is_first {
                call.log = self.decode_item_log(&item)?;
            } else if item.ttl_if_none_milliseconds != 0 {
                return Err(invalid_item("'ttl_if_none_milliseconds' is set in a transaction"));
            } else if is_commit
                && call.steps.is_empty()
                && item.log.is_empty()
                && let Some(operation) = &item.operation
                && let Some((key, version)) = self.check_of(operation)?
            {
                // A check at the start of a commit's items counts as a read of that version.
                if *call.log.keys.entry(key.clone()).or_default().read.get_or_insert(version) != version {
                    return Err(two_versions(&key));
                }
            } else {
                let lease = LeaseId(item.lease);
                let (step, finisher) = self.item_step(item)?;
                order.push(true);
                call.steps.push(ItemStep::new(step, lease));
                call.finishers.push(finisher);
            }
            is_first = false;
        }
        Ok((call, order))
    }

    fn decode_item_log(&self, item: &v1::ItemOperation) -> Result<ItemLog, ApiError> {
        self.account().hold(Class::Requests, item.log.len() * LOG_ENTRY_BYTES)?;
        let mut log = ItemLog::default();
        for bytes in &item.log {
            log.insert(item_log::decode(bytes).map_err(|e| {
                let fix = "send the entries of 'item_log' unchanged";
                Diagnostic::new(LOG_MALFORMED, "the transaction log is malformed", e.to_string(), fix)
            })?);
        }
        // The client only asks whether its reads still hold, so the logged writes and failures are dropped.
        if item.only_reads {
            log.keep_only_reads();
        }
        Ok(log)
    }

    fn item_step(&self, item: v1::ItemOperation) -> Result<(Step, Finisher), ApiError> {
        if item.range.is_some() {
            return Err(misplaced_range());
        }
        let (Some(mut operation), true) = (item.operation, item.log.is_empty() && !item.only_reads) else {
            return Err(invalid_item("it must have either 'operation', or as the first one 'log'"));
        };
        if let Some(Kind::Delete(delete)) = &mut operation.kind
            && delete.condition == condition_to_wire(Condition::Version(0))
        {
            // In a collection, a delete on the condition of version 0 requires an absent key. `Version(0)`
            // would refuse that key as not found.
            delete.condition = condition_to_wire(Condition::Absent);
        }
        let (step, finisher) = self.step(*operation)?;
        if item.lease != 0 && !matches!(step.change, Some(Change::Put { .. })) {
            return Err(invalid_item("only a put without a TTL can have a 'lease'"));
        }
        Ok((step, finisher))
    }

    /// Serves a call of `Execute` that names a collection.
    pub(crate) async fn execute_items(&self, mut r: ExecuteRequest) -> Result<ExecuteResponse, ApiError> {
        let name = collection_key(&r.collection)?;
        if !r.log.is_empty() || !r.commit_id.is_empty() || r.operations.iter().any(|o| o.item.is_none()) {
            let cause = "it also has plain keys, a 'log' or a 'commit_id'";
            let fix = "send those in a call without a collection, and commit both kinds of keys with Commit";
            return Err(invalid("a call of Execute with a collection is malformed", cause, fix));
        } else if r.commit {
            return self.apply_only_item(&name, r.operations).await;
        }
        let ranges = self.take_ranges(Some(&name), &mut r.operations)?;
        let (ItemCall { log, steps, finishers }, _) = self.take_items(&mut r.operations, false)?;
        check_operations(EXECUTE, steps.len(), self.info().batch_operations_max)?;
        let done = self.evaluate_items(&name, r.revision, log, &steps, &ranges).await?;
        let read_bytes: usize = done.replies.iter().map(reply_bytes).sum();
        self.hold_response(read_bytes.min(VALUES_BYTES_MAX) + done.log.value_bytes())?;
        let (mut batch, mut replies) = (BatchResults::new(finishers.len()), done.replies.into_iter());
        for finisher in finishers {
            match replies.next() {
                Some(reply) => batch.add_reply(finisher, reply),
                // The replies to the last gets are missing if their values would be too large.
                None => batch.omit(),
            }
        }
        let mut ranges = Vec::with_capacity(done.ranges.len());
        for view in done.ranges {
            ranges.push(self.range_to_wire(view).await?);
        }
        let failed = done.log.keys.iter().find(|(_, entry)| entry.has_failed);
        let failed_key = failed.map(|(key, _)| String::from_utf8_lossy(key.as_bytes()).into_owned());
        let item_log = done.log.into_entries().map(|entry| item_log::encode(&entry)).collect();
        Ok(ExecuteResponse {
            results: batch.results,
            failed_key,
            revision: done.revision,
            item_log,
            ranges,
            ..Default::default()
        })
    }

    /// Serves a call of `Execute` that commits in a collection. That is how a client sends a single item.
    async fn apply_only_item(
        &self,
        name: &Key,
        operations: Vec<v1::Operation>,
    ) -> Result<ExecuteResponse, ApiError> {
        let Ok([mut operation]) = <[v1::Operation; 1]>::try_from(operations) else {
            let (cause, fix) =
                ("it commits, and has not exactly one operation", "commit a transaction with Commit");
            return Err(invalid("a call of Execute with a collection is malformed", cause, fix));
        };
        let item = take_item(&mut operation)?.unwrap_or_default();
        let AppliedItem { key, is_get, revision, finisher, reply } =
            self.apply_item_operation(name, item).await?;
        if let Reply::Value { .. } = reply {
            self.hold_response(reply_bytes(&reply))?;
        }
        let (done, mut batch) = (finisher.respond(reply), BatchResults::new(1));
        // A get has no write that could fail, so it counts as committed whatever its result.
        let committed = is_get || done.is_ok();
        batch.add(done);
        let failed_key = (!committed).then(|| String::from_utf8_lossy(key.as_bytes()).into_owned());
        Ok(ExecuteResponse { results: batch.results, committed, failed_key, revision, ..Default::default() })
    }

    async fn apply_item_operation(
        &self,
        name: &Key,
        item: v1::ItemOperation,
    ) -> Result<AppliedItem, ApiError> {
        let (lease, ttl_ms) = (LeaseId(item.lease), item.ttl_if_none_milliseconds);
        let (step, finisher) = self.item_step(item)?;
        let (key, is_get) = (step.key.clone(), step.change.is_none());
        let applied = if ttl_ms == 0 {
            self.apply_item(name, ItemStep::new(step, lease)).await
        } else if let Some(Change::AddOnNumber { by }) = step.change {
            self.add_to_item_for(name, &step.key, by, ttl_ms).await
        } else {
            return Err(invalid_item("only add_on_number can have 'ttl_if_none_milliseconds'"));
        };
        let (revision, reply) = applied.map_err(|error| collection_error(name, error))?;
        Ok(AppliedItem { key, is_get, revision, finisher, reply })
    }

    /// Applies one operation: an item in `collection`, or an operation on a plain key if that is empty.
    pub(crate) async fn apply_operation(
        &self,
        parent: Option<TraceParent>,
        collection: &str,
        mut operation: v1::Operation,
    ) -> Result<(Finisher, Reply), ApiError> {
        if collection.is_empty() {
            let PreparedOperation { request, finish } = self.operation(operation)?;
            let pending = self.handle().submit_in(parent, request).await.map_err(closed)?;
            return Ok((finish, pending.answer().await.map_err(closed)?));
        }
        let item = take_item(&mut operation)?.ok_or_else(|| invalid_item("it is not of the kind 'item'"))?;
        let name = collection_key(collection)?;
        // Boxed, because the future of an operation on a plain key would otherwise be as large.
        let applied = Box::pin(self.apply_item_operation(&name, item)).await?;
        Ok((applied.finisher, applied.reply))
    }

    /// Plans a commit's operations in its collection. Also returns what builds their results.
    pub(crate) async fn plan_commit_items(
        &self,
        name: &Key,
        call: ItemCall,
        commit: &mut TxRequest,
    ) -> Result<(ItemPlan, Vec<Finisher>), ApiError> {
        let operations_max = self.info().batch_operations_max;
        check_operations(COMMIT, call.steps.len(), operations_max)?;
        // A commit that has conflicted waits for its turn at the keys that the planning reads.
        self.reserve_items(name, &call.log, &call.steps, commit).await?;
        let plan = self.plan_items(name, call.log, call.steps).await?;
        let edited = plan.edit.as_ref().and_then(|edit| edit.txn()).map_or(0, |txn| txn.success.len());
        check_operations(EDIT, edited, operations_max)?;
        Ok((plan, call.finishers))
    }
}
