//! The limits that every unary request passes before it is decoded.

use super::errors::TOO_MANY_OPERATIONS;
use proto::codec::malformed;
use proto::error::ApiError;
use proto::scan::{SCANNED_BYTES_MIN, Schema};
use proto::unary::RequestCheck;
use runtime::budget::{Account, Class};
use tonic::Status;

/// Refuses a transaction with too many operations, as counted before it is decoded.
pub(super) fn check_operations(operations: usize, operations_max: usize) -> Result<(), Status> {
    if operations > operations_max { Err(Status::invalid_argument(TOO_MANY_OPERATIONS)) } else { Ok(()) }
}

/// The request extension that has [`admit`] called before a message is decoded.
pub(super) fn request_check(account: Account, operations_max: usize) -> RequestCheck {
    RequestCheck::new(move |path, message| admit(&account, path, message, operations_max))
}

/// Checks the number of operations in the request of the method at `path`, and holds the memory that decoding
/// it takes.
pub fn admit(account: &Account, path: &str, message: &[u8], operations_max: usize) -> Result<(), Status> {
    // A message this small cannot take much memory, and its operations are counted after decoding.
    if message.len() < SCANNED_BYTES_MIN {
        return Ok(());
    }
    let tally = Schema::get().scan(path, message).map_err(|e| malformed(&e))?;
    check_operations(tally.etcd_operations, operations_max)?;
    account.hold(Class::Requests, tally.decoded_bytes).map_err(|report| ApiError::from(report).into())
}
