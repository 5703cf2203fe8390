//! The limits that every request passes before it is decoded.
//!
//! A long request is scanned for its *counts*, which are its operations and the items that it removes from a
//! list, because decoding it could take much memory. A short one is checked only after decoding, and gets the
//! same error.

use core::time::Duration;
use errors::Diagnostic;
use messages::Failure;
use prost::Message;
use proto::codec::malformed;
use proto::error::ApiError;
use proto::methods::collections::EDIT;
use proto::methods::kv::COMBINE;
use proto::methods::transactions::{COMMIT, EXECUTE};
use proto::scan::{SCANNED_BYTES_MIN, Schema};
use proto::unary::RequestCheck;
use runtime::budget::{Account, Class};
use service::Api;
use service::error::failure;
use store::REMOVED_ITEMS_MAX;
use tonic::Status;

/// The memory for the state of one operation of a batch, here and in the core.
pub(crate) const OPERATION_BYTES: usize = 512;

/// Refuses more than `limit` operations in a request of the method at `path`.
pub(crate) fn check_operations(path: &str, n: usize, limit: usize) -> Result<(), ApiError> {
    let fix = match path {
        _ if n <= limit => return Ok(()),
        EXECUTE => "send them in several calls, passing the log from call to call",
        COMMIT => "send those on plain keys with Execute first, or split the transaction",
        COMBINE => "send them in several requests",
        EDIT => "send it as several changes",
        _ => "send it as several batches",
    };
    let cause = format!("it has {n} operations, the limit is {limit}");
    let message = "the request has too many operations; nothing was applied";
    Err(Diagnostic::new(errors::TOO_MANY_OPERATIONS, message, cause, fix).into())
}

/// Checks the counts in the request of the method at `path`, and returns the memory that decoding it takes.
/// That is 0 for a short request.
pub(crate) fn check_counts(path: &str, message: &[u8], operations_max: usize) -> Result<usize, Status> {
    if message.len() < SCANNED_BYTES_MIN {
        return Ok(0);
    }
    let tally = Schema::get().scan(path, message).map_err(|e| malformed(&e))?;
    // In `Execute`, one operation may only carry the transaction log of a collection, and does not count.
    // Only the decoded request shows whether it has one, so one operation too many passes here.
    if path != EXECUTE || tally.operations > operations_max + 1 {
        check_operations(path, tally.operations, operations_max)?;
    }
    if tally.removed_items > REMOVED_ITEMS_MAX {
        let too_many = Failure::TooManyRemoved { items: tally.removed_items, items_max: REMOVED_ITEMS_MAX };
        return Err(failure(&too_many, "").into());
    }
    Ok(tally.decoded_bytes)
}

/// Refuses a request without running it. For a retried commit the outcome is unknown: the first attempt may
/// have committed.
pub(super) fn refusal_of_unread(is_repeated_commit: bool, report: impl Into<ApiError>) -> ApiError {
    if is_repeated_commit { failure(&Failure::Unknown { waited: Duration::ZERO }, "") } else { report.into() }
}

/// The one field of an `ExecuteRequest` that decides how it is refused.
#[derive(Message)]
struct RetryFlag {
    #[prost(bool, tag = "6")]
    repeated_commit: bool,
}

/// Whether an encoded `ExecuteRequest` has that flag.
fn is_repeated_commit(message: &[u8]) -> bool {
    RetryFlag::decode(message).is_ok_and(|flag| flag.repeated_commit)
}

/// The request extension that has [`admit`] called before a message is decoded.
pub(crate) fn request_check(api: &Api) -> RequestCheck {
    let (account, operations_max) = (api.account().clone(), api.info().batch_operations_max);
    RequestCheck::new(move |path, message| admit(&account, path, message, operations_max))
}

/// Checks the counts, and takes the memory for the decoded request from the call's account.
pub fn admit(account: &Account, path: &str, message: &[u8], operations_max: usize) -> Result<(), Status> {
    account
        .hold(Class::Requests, check_counts(path, message, operations_max)?)
        .map_err(|report| refusal_of_unread(path == EXECUTE && is_repeated_commit(message), report).into())
}

#[cfg(test)]
mod tests {
    use proto::client_api::CONFLICT_VALUE_BYTES_MAX;
    use proto::error::ApiError;
    use service::error::{CONFLICT_KEYS_MAX, refusal, transaction_conflict};
    use store::{ChangeRefusal, Key, Value};
    use tonic::Status;

    /// The size of an error's trailers, as HTTP/2 counts it.
    fn trailers_size(problem: ApiError) -> usize {
        let response = Status::from(problem).into_http::<()>();
        response.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
    }

    #[test]
    fn conflicts_on_long_keys_fit_the_trailer_limit() {
        for letter in ["k", "ü", "鍵", "\u{1}"] {
            let key =
                |i: usize| format!("{i:02}{}", letter.repeat((CONFLICT_VALUE_BYTES_MAX - 2) / letter.len()));
            let keys: Vec<Key> = (0..CONFLICT_KEYS_MAX).map(|i| Key::new(key(i).as_bytes())).collect();
            let size = trailers_size(transaction_conflict(&keys));
            assert!(size < 8192, "{size} bytes for keys of {letter:?}");
            let value = Value::string(&letter.repeat((CONFLICT_VALUE_BYTES_MAX - 1) / letter.len()));
            let size = trailers_size(refusal(&ChangeRefusal::ValueDiffers, &key(1), u64::MAX, Some(&value)));
            assert!(size < 8192, "{size} bytes for a value of {letter:?}");
        }
    }
}
