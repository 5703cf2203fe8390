//! The limits that every request passes before it is decoded.
//!
//! A request over a count limit gets the same error as from the check after decoding, which still covers short requests.

use super::kv::check_operations;
use super::transactions::{EXECUTE, refusal_before_decoding};
use messages::Failure;
use proto::codec::malformed;
use proto::error::ApiError;
use proto::scan::{SCANNED_BYTES_MIN, Schema};
use proto::unary::RequestCheck;
use runtime::budget::{Account, Class};
use service::Api;
use service::error::failure;
use store::REMOVED_ITEMS_MAX;
use tonic::Status;

/// Checks the counts in the request of the method at `path`, and returns the memory that decoding it takes.
pub(crate) fn check_counts(path: &str, message: &[u8], operations_max: usize) -> Result<usize, Status> {
    if message.len() < SCANNED_BYTES_MIN {
        return Ok(0);
    }
    let tally = Schema::get().scan(path, message).map_err(|e| malformed(&e))?;
    let fix = match path {
        EXECUTE => "send them in several calls, passing the log from call to call",
        "/kvnode.v1.Collections/Edit" => "send it as several changes",
        _ => "send it as several batches",
    };
    check_operations(tally.operations, operations_max, fix)?;
    if tally.removed_items > REMOVED_ITEMS_MAX {
        let too_many = Failure::TooManyRemoved { items: tally.removed_items, items_max: REMOVED_ITEMS_MAX };
        return Err(failure(&too_many, "").into());
    }
    Ok(tally.decoded_bytes)
}

/// The request extension that has [`admit`] called before a message is decoded.
pub(crate) fn request_check(api: &Api) -> RequestCheck {
    let (account, operations_max) = (api.account().clone(), api.info().batch_operations_max);
    RequestCheck::new(move |path, message| admit(&account, path, message, operations_max))
}

/// Checks the counts, and holds the decoded size.
pub fn admit(account: &Account, path: &str, message: &[u8], operations_max: usize) -> Result<(), Status> {
    account.hold(Class::Requests, check_counts(path, message, operations_max)?).map_err(|report| match path {
        EXECUTE => refusal_before_decoding(message, report).into(),
        _ => ApiError::from(report).into(),
    })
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
