//! Decodes the fields that `Execute` and `Commit` have in common.

use super::kv::{Finisher, PreparedOperation, malformed};
use crate::GrpcApi;
use crate::limits::refusal_of_unread;
use errors::{Diagnostic, LOG_MALFORMED, REQUEST_MALFORMED};
use messages::Request as CoreRequest;
use messages::tx::{Step, TxLog};
use proto::client_api::WireError;
use proto::error::ApiError;
use proto::{transaction_log, v1};
use runtime::budget::{Account, Class};
use service::error::failure;
use service::limits::check_log_keys;

/// The memory of a decoded log entry, assuming that the nodes of its map are half full.
pub(crate) const LOG_ENTRY_BYTES: usize = 192;
pub(crate) const COMMIT_ID_BYTES: usize = 16;

impl GrpcApi {
    /// Converts an operation to a transaction step.
    #[allow(clippy::wildcard_enum_match_arm, reason = "an operation becomes no other request")]
    pub(crate) fn step(&self, op: v1::Operation) -> Result<(Step, Finisher), ApiError> {
        let PreparedOperation { request, finish } = self.operation(op)?;
        let step = match request {
            CoreRequest::Get { key } => Step { key, change: None },
            CoreRequest::Change { key, change } => Step { key, change: Some(change) },
            CoreRequest::ReadStale { .. } => return Err(malformed(WireError::StaleInTransaction)),
            _ => return Err(malformed(WireError::NoValue)),
        };
        Ok((step, finish))
    }
}

pub(crate) fn commit_id_bytes(bytes: &[u8]) -> Result<[u8; COMMIT_ID_BYTES], ApiError> {
    bytes.try_into().map_err(|_| {
        let cause = format!("it has {} bytes", bytes.len());
        let fix = "generate 16 random bytes for each commit, or in JSON a UUID";
        Diagnostic::new(REQUEST_MALFORMED, "the commit_id is malformed", cause, fix).into()
    })
}

pub(crate) fn decode_log(account: &Account, log: &[u8], is_repeated: bool) -> Result<TxLog, ApiError> {
    check_log_keys(log).map_err(|f| refusal_of_unread(is_repeated, failure(&f, "")))?;
    let log_bytes = transaction_log::keys(log) * LOG_ENTRY_BYTES;
    account.hold(Class::Requests, log_bytes).map_err(|report| refusal_of_unread(is_repeated, report))?;
    transaction_log::decode(log).map_err(|e| {
        let fix = "send the log of the previous response unchanged, or an empty log to begin";
        Diagnostic::new(LOG_MALFORMED, "the transaction log is malformed", e.to_string(), fix).into()
    })
}
