//! `Lock` and `Unlock` of `kvnode.v1.Collections`.
//!
//! A lock is a queue. Each lease that asks for it gets an *entry*, which is a key, and the oldest entry holds
//! the lock.
//!
//! Invariants:
//! 1. Only `Unlock` and the end of its lease remove an entry. If a cancelled call did, a paused node could
//!    release a lock that its client has since acquired through another node.
//! 2. A wait that fails after the lease was queued has an unknown outcome, because the lease may still become
//!    the holder.

use crate::GrpcApi;
use crate::collections::collection_key;
use crate::kv::malformed;
use core::pin::pin;
use core::time::Duration;
use errors::{Diagnostic, key_text};
use proto::client_api::value_from_wire;
use proto::error::ApiError;
use proto::v1;
use runtime::handle::HandleError;
use service::collections::{CollectionError, QueueEntry, QueuePosition, WaitQueue};
use service::error::collection_error;
use store::collection::{KeyRange, Op, Txn, TxnOpResult};
use store::{Key, LeaseId, Value};

/// A waiter reads its own entry this often. That ends the call if the node is cut off or the user has lost
/// access.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Validates the fields that name a place in a queue.
fn validate(collection: &str, name: &str, lease: i64) -> Result<(Key, LeaseId), ApiError> {
    let invalid =
        |message, cause, fix| Err(Diagnostic::new(errors::REQUEST_MALFORMED, message, cause, fix).into());
    match (collection_key(collection)?, LeaseId(lease)) {
        _ if name.is_empty() => invalid("no lock was given", "the field 'name' is empty", "name the lock"),
        (_, LeaseId::NONE) => invalid(
            "a lock needs a lease",
            "the field 'lease' is 0",
            "get a lease from Grant, and renew it for as long as you wait for the lock or hold it",
        ),
        valid => Ok(valid),
    }
}

/// Waits until the entry is first, and returns false if it is lost instead.
async fn await_ownership(queue: WaitQueue<'_>, entry: &QueueEntry) -> Result<bool, CollectionError> {
    loop {
        match queue.position(entry).await? {
            QueuePosition::Owner(_) => return Ok(true),
            QueuePosition::Lost => return Ok(false),
            QueuePosition::Behind(predecessor) => {
                // If each waiter polled its position, an idle queue would cause quadratic work.
                let mut change = pin!(queue.await_change(entry, predecessor));
                loop {
                    if let Ok(changed) = tokio::time::timeout(RECHECK_INTERVAL, &mut change).await {
                        break changed?;
                    }
                    if queue.confirm(entry).await?.is_none() {
                        return Ok(false);
                    }
                }
            }
        }
    }
}

impl GrpcApi {
    pub(crate) async fn acquire_lock(&self, r: v1::LockRequest) -> Result<v1::LockResponse, ApiError> {
        let (collection, lease) = validate(&r.collection, &r.name, r.lease)?;
        let value =
            r.value.map_or_else(|| Ok(Value::string("")), |v| value_from_wire(Some(v))).map_err(malformed)?;
        self.account().charge_to_collection(&collection);
        let _waiter = self.account().reserve_waiter(r.name.len())?;
        let queue = self.collections().lock_queue(&collection, r.name.as_bytes());
        let entry = queue.enqueue(lease, &value).await.map_err(|e| collection_error(&collection, e))?;
        let is_owner = tokio::select! {
            is_owner = await_ownership(queue, &entry) => is_owner,
            () = self.info().shutdown.cancelled() => Err(HandleError::NotSubmitted.into()),
        };
        match is_owner {
            Ok(true) => {
                let key = String::from_utf8_lossy(entry.key.as_bytes()).into_owned();
                Ok(v1::LockResponse { key, token: entry.create_revision })
            }
            Ok(false) => Err(lost(&r.name)),
            // The caller cannot go on waiting without its permission.
            Err(e @ CollectionError::Closed(HandleError::Refused(_))) => {
                Err(collection_error(&collection, e))
            }
            Err(e) => Err(interrupted(&r.name, collection_error(&collection, e).diagnostic())),
        }
    }

    pub(crate) async fn release_lock(&self, r: v1::UnlockRequest) -> Result<v1::UnlockResponse, ApiError> {
        let (collection, lease) = validate(&r.collection, &r.name, r.lease)?;
        let key = self.collections().lock_queue(&collection, r.name.as_bytes()).key(lease);
        let delete = Txn::unconditional(Op::Delete { span: KeyRange::one(key), include_previous: false });
        let edited = self.collections().transact(&collection, delete).await;
        let (_, done) = edited.map_err(|e| collection_error(&collection, e))?;
        match done.results.first() {
            Some(TxnOpResult::Deleted { count, .. }) => Ok(v1::UnlockResponse { existed: *count > 0 }),
            _ => Err(collection_error(&collection, CollectionError::UnexpectedReply)),
        }
    }
}

fn lost(name: &str) -> ApiError {
    Diagnostic::new(
        errors::LEASE_NOT_FOUND,
        format!("lost the place in the queue for \"{}\"", key_text(name)),
        "its lease has ended, or its key was deleted",
        "queue again with a new lease, and renew that while the call waits",
    )
    .into()
}

fn interrupted(name: &str, reason: &Diagnostic) -> ApiError {
    Diagnostic::new(
        errors::OUTCOME_UNKNOWN,
        format!("the wait for the lock \"{}\" was interrupted; the lease keeps its place", key_text(name)),
        format!("{} ({})", reason.cause, reason.code.code),
        "repeat the call at any node to go on waiting, or call Unlock to give up",
    )
    .into()
}
