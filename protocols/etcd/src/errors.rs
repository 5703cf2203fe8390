//! Maps errors to etcd's status codes and texts.
//!
//! Invariant: a write whose outcome is unknown is UNAVAILABLE with a timeout text, which clients do not retry
//! automatically.

use errors::{
    Diagnostic, MEMORY_FULL, NODE_BUSY, QUOTA_EXCEEDED, RESPONSE_MEMORY_EXHAUSTED, UNAUTHENTICATED,
};
use messages::Failure;
use proto::error::ApiError;
use runtime::handle::HandleError;
use service::collections::CollectionError;
use store::StoreError;
use store::collection::{KEYS_MAX, RESULT_BYTES_MAX};
use tonic::Status;

/// Only for requests with `hasleader` metadata, and for `Status`: clientv3 does not resume a watch after this
/// error.
pub(super) const NO_LEADER: &str = "etcdserver: no leader";
pub(super) const STOPPED: &str = "etcdserver: server stopped";
/// The node is joining or has left, so the request was not applied. This exact text makes clientv3 retry even
/// a write at its next endpoint (`isSafeRetryMutableRPC`), so it must never be used for a request that may
/// have been applied.
pub(super) const NOT_SERVING: &str = "there is no connection available";
pub(super) const EMPTY_KEY: &str = "etcdserver: key is not provided";
pub(super) const KEY_NOT_FOUND: &str = "etcdserver: key not found";
pub(super) const VALUE_PROVIDED: &str = "etcdserver: value is provided";
pub(super) const LEASE_PROVIDED: &str = "etcdserver: lease is provided";
pub(super) const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";
pub(super) const INVALID_SORT: &str = "etcdserver: invalid sort option";
pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub(super) const TOO_LARGE: &str = "etcdserver: request is too large";
pub(super) const TTL_TOO_LARGE: &str = "etcdserver: too large lease TTL";
pub(super) const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
pub(super) const USER_NAME_EMPTY: &str = "etcdserver: user name is empty";
pub(super) const DENIED: &str = "etcdserver: permission denied";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
const DUPLICATE_KEY: &str = "etcdserver: duplicate key given in txn request";
const NO_LEASE: &str = "etcdserver: requested lease not found";
const LEASE_EXISTS: &str = "etcdserver: lease already exists";
pub(super) const BUSY: &str = "etcdserver: too many requests";
const FULL: &str = "etcdserver: mvcc: database space exceeded";
pub(super) const TIMED_OUT: &str = "etcdserver: request timed out";
const LOST: &str = "etcdserver: request timed out, possibly due to connection lost";

/// The error for an unimplemented method. Clients tolerate it for some methods.
pub(super) fn not_implemented<T>(method: &str) -> Result<T, Status> {
    Err(Status::unimplemented(format!("method {method} not implemented")))
}

/// The status for credentials that were not accepted: `refusal`, unless the node has not loaded the users
/// yet. Such a node sends its clients to another.
pub(super) fn unless_not_loaded(report: &Diagnostic, refusal: Status) -> Status {
    if report.code == UNAUTHENTICATED { refusal } else { Status::unavailable(NOT_SERVING) }
}

/// The status for a lack of memory, for which etcd has no text.
pub(super) fn over_budget(report: Diagnostic) -> Status {
    ApiError::from(report).into()
}

/// Translates the error of a write that has run, but whose response does not fit into memory, to etcd's
/// status for an unknown outcome. Any other status stays.
pub(super) fn status_of_write(status: Status) -> Status {
    let lacks_response = ApiError::from_status(&status)
        .is_some_and(|error| error.diagnostic().code == RESPONSE_MEMORY_EXHAUSTED);
    if lacks_response { Status::unavailable(TIMED_OUT) } else { status }
}

fn store_error_status(fault: StoreError) -> Status {
    match fault {
        StoreError::Compacted(_) => Status::out_of_range(COMPACTED),
        StoreError::FutureRevision(_) => Status::out_of_range(FUTURE),
        StoreError::LeaseNotFound => Status::not_found(NO_LEASE),
        StoreError::LeaseExists => Status::failed_precondition(LEASE_EXISTS),
        StoreError::KeyNotFound => Status::invalid_argument(KEY_NOT_FOUND),
        StoreError::Refused { .. } | StoreError::TooMuchUpdated => Status::internal(fault.to_string()),
        StoreError::KeyQuotaReached(_) => Status::resource_exhausted(FULL),
        StoreError::TooLarge => Status::resource_exhausted(format!(
            "etcdserver: the transaction scans more than {KEYS_MAX} keys, or returns more than {} MiB; nothing was applied",
            RESULT_BYTES_MAX >> 20
        )),
    }
}

fn failure_status(failure: &Failure) -> Status {
    match failure {
        Failure::NotReady { .. }
        | Failure::AwaitingRestore
        | Failure::AwaitingPromotion
        | Failure::Closed(_)
        | Failure::Stalled => Status::unavailable(NOT_SERVING),
        Failure::Unavailable { .. }
        | Failure::TooStale { .. }
        | Failure::Unknown { .. }
        | Failure::CommitUnknown => Status::unavailable(TIMED_OUT),
        Failure::Busy | Failure::Queued { .. } => Status::resource_exhausted(BUSY),
        Failure::Full | Failure::QuotaExceeded => Status::resource_exhausted(FULL),
        Failure::KeyTwice => Status::invalid_argument(DUPLICATE_KEY),
        Failure::KeyTooLong { .. } | Failure::ValueTooLong { .. } => Status::invalid_argument(TOO_LARGE),
        Failure::KeyReserved
        | Failure::PointUnfit
        | Failure::ListingWithItems
        | Failure::TooManyRanges
        | Failure::UpgradeNotFinished
        | Failure::TooMuchEdited { .. }
        | Failure::TooMuchRead { .. }
        | Failure::ResponseTooLarge { .. }
        | Failure::TooManyRemoved { .. }
        | Failure::TooManyKeys { .. } => Status::internal(format!("{failure:?}")),
    }
}

/// The status that an etcd client gets for an error.
pub(super) fn to_status(error: CollectionError) -> Status {
    match error {
        CollectionError::Store(fault) => store_error_status(fault),
        CollectionError::Failure(failure) => failure_status(&failure),
        // This makes a client whose credentials are no longer valid authenticate again.
        CollectionError::Closed(HandleError::Refused(r)) if r.code == UNAUTHENTICATED => {
            Status::unauthenticated(INVALID_TOKEN)
        }
        CollectionError::Closed(HandleError::Refused(_)) => Status::permission_denied(DENIED),
        CollectionError::Closed(HandleError::OverBudget(r)) => match r.code {
            code if code == NODE_BUSY => Status::resource_exhausted(BUSY),
            code if code == QUOTA_EXCEEDED || code == MEMORY_FULL => Status::resource_exhausted(FULL),
            _ => over_budget(*r),
        },
        CollectionError::Closed(HandleError::NotSubmitted) => Status::unavailable(NOT_SERVING),
        CollectionError::Closed(HandleError::NotAnswered) => Status::unavailable(LOST),
        CollectionError::ResponseTooLarge => Status::resource_exhausted(
            "etcdserver: the response is too large for this node's memory; set a limit and read the range in pages",
        ),
        CollectionError::UnexpectedReply => Status::internal("the core's reply does not match the request"),
    }
}
