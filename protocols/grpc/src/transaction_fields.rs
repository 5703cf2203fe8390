//! Decodes the fields that the gRPC methods `Execute` and `Commit` have in common: a transaction's
//! operations, its transaction log and its commit ID.

use super::kv::{Finisher, PreparedOperation, malformed};
use crate::GrpcApi;
use crate::limits::refusal_of_unread;
use errors::{Diagnostic, LOG_MALFORMED, REQUEST_MALFORMED, key_text};
use messages::Request as CoreRequest;
use messages::tx::{KeyState, Step, TxLog};
use proto::client_api::WireError;
use proto::error::ApiError;
use proto::{transaction_log, v1};
use runtime::budget::{Account, Class};
use service::error::failure;
use service::limits::check_log_keys;
use store::Key;

/// The memory of a decoded log entry, assuming that the nodes of its map are half full.
pub(crate) const LOG_ENTRY_BYTES: usize = 192;
pub(crate) const COMMIT_ID_BYTES: usize = 16;

impl GrpcApi {
    /// Converts an operation to a transaction step, and the `Finisher` that turns the step's reply into its
    /// result.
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

    /// The key and the version of an operation of the kind `check`, which requires that a key has this
    /// version, or with 0 is absent. `None` for any other operation, and for one with two kinds.
    pub(crate) fn check_of(&self, op: &v1::Operation) -> Result<Option<(Key, u64)>, ApiError> {
        let Some(check) = &op.check else { return Ok(None) };
        if *op != (v1::Operation { check: Some(check.clone()), ..Default::default() }) {
            return Ok(None);
        }
        Ok(Some((self.check_key(&check.key)?, check.version)))
    }

    /// Moves the checks at the start of a commit's operations into its log, as reads. Returns whether there
    /// are any.
    pub(crate) fn take_checks(
        &self,
        operations: &mut Vec<v1::Operation>,
        log: &mut TxLog,
    ) -> Result<bool, ApiError> {
        let mut count = 0;
        for op in operations.iter() {
            let Some((key, version)) = self.check_of(op)? else { break };
            let state = if version == 0 { KeyState::of(0, None) } else { KeyState::without_value(version) };
            if !log.record_read(&key, state) {
                return Err(two_versions(&key));
            }
            count += 1;
        }
        operations.drain(..count);
        Ok(count > 0)
    }
}

/// The error for a check whose key the same request has with another version.
pub(crate) fn two_versions(key: &Key) -> ApiError {
    let name = key_text(&String::from_utf8_lossy(key.as_bytes()));
    let cause = format!("its checks or its log have two versions of the key \"{name}\"");
    let fix = "read each key once, and check that version";
    Diagnostic::new(REQUEST_MALFORMED, "the commit is malformed; nothing was applied", cause, fix).into()
}

pub(crate) fn commit_id_bytes(bytes: &[u8]) -> Result<[u8; COMMIT_ID_BYTES], ApiError> {
    bytes.try_into().map_err(|_| {
        let cause = format!("it has {} bytes", bytes.len());
        let fix = "generate 16 random bytes for each commit, or in JSON a UUID";
        Diagnostic::new(REQUEST_MALFORMED, "the commit_id is malformed", cause, fix).into()
    })
}

/// Decodes a client's log within the memory budget. `is_repeated` says that the call repeats a commit. An
/// earlier sending may then have committed, so a refusal for size or memory is reported as an unknown
/// outcome.
pub(crate) fn decode_log(account: &Account, log: &[u8], is_repeated: bool) -> Result<TxLog, ApiError> {
    check_log_keys(log).map_err(|f| refusal_of_unread(is_repeated, failure(&f, "")))?;
    let log_bytes = transaction_log::keys(log) * LOG_ENTRY_BYTES;
    account.hold(Class::Requests, log_bytes).map_err(|report| refusal_of_unread(is_repeated, report))?;
    let log = transaction_log::decode(log).map_err(|e| {
        let fix = "send the log of the previous response unchanged, or an empty log to begin";
        Diagnostic::new(LOG_MALFORMED, "the transaction log is malformed", e.to_string(), fix)
    })?;
    if log.has_ranges() {
        account
            .hold(Class::Requests, log.range_bytes())
            .map_err(|report| refusal_of_unread(is_repeated, report))?;
    }
    Ok(log)
}

pub(crate) fn is_range(operation: &v1::Operation) -> bool {
    operation.item.as_ref().is_some_and(|item| item.range.is_some())
}

/// Whether a call of `Execute` on plain keys needs more than one request to the core: it lists a range, which
/// always comes last, or asks for a log without its writes.
#[inline]
pub(crate) fn lists_or_forgets(r: &v1::ExecuteRequest) -> bool {
    r.forgets_writes || r.operations.last().is_some_and(is_range)
}
