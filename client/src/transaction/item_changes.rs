//! Computes in the client what an operation does to a key of a collection, so that a transaction sees its own writes and its
//! edit writes each key once.
//!
//! Invariant: results and error codes are those that a node gives for the same operation in an edit.

use crate::batch::{Answer, Operation};
use crate::collection::operations::{Requirement, not_found, ttl_ms};
use crate::error::{Error, THE_CLIENT};
use crate::{Condition, Patch, Value};
use errors::{Diagnostic, key_text};
use proto::client_api::{WireError, list_from_wire, value_from_wire};
use proto::operations::OperationKind as Op;
use proto::v1::patch_request::Format;
use std::time::Duration;
use store::patch::{PatchError, PatchReason};
use store::{Change, ChangeOutcome, ChangeRefusal, Record};

/// When a written key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    /// The key keeps the lease that it had before the transaction.
    Unchanged,
    /// With this lease, or with 0 never.
    Lease(i64),
    AfterMs(u64),
}

/// The sum of a transaction's writes to one key.
#[derive(Clone, Debug)]
pub(super) struct Written {
    /// `None` deletes the key.
    pub(super) value: Option<Value>,
    expiry: Expiry,
}

impl Written {
    /// The one operation that has this effect. `read` is the key's state, if the commit checks that.
    pub(super) fn to_operation(&self, key: &str, read: Option<&Record>) -> Operation {
        let Some(value) = &self.value else { return Operation::delete(key, Condition::Always) };
        match self.expiry {
            Expiry::Unchanged => {
                let put = Operation::put(key, value, Condition::Always);
                // Unless an edit knows whether the key exists, it carries the value for both cases.
                match read.map(|record| record.value.is_some()) {
                    None => put.keeping_ttl(),
                    Some(true) => Operation { is_key_present: true, ..put.keeping_ttl() },
                    Some(false) => put,
                }
            }
            Expiry::Lease(lease) => Operation::put_with(key, value, Condition::Always, lease),
            Expiry::AfterMs(ttl_ms) => {
                Operation::put_for(key, value, Condition::Always, Duration::from_millis(ttl_ms))
            }
        }
    }
}

/// Whether its effect and its result are the same for every state of its key.
pub(super) fn is_blind(operation: &Operation) -> bool {
    if let Op::KeepTtl(write) = &operation.kind {
        return Operation::of(write.clone().into()).is_unconditional_put();
    }
    operation.is_unconditional_put()
}

/// Applies an operation to a key as the transaction sees it, which includes its `earlier` writes. Returns the result, and the new
/// sum of its writes if that has changed.
pub(super) fn apply(
    operation: &Operation,
    record: &Record,
    earlier: Option<&Written>,
) -> Result<(Answer, Option<Written>), Error> {
    let (key, existed) = (operation.key(), record.value.is_some());
    let found = existed.then_some(record);
    if let Some(requirement) = Requirement::of(operation)
        && !requirement.holds_for(found)
    {
        return Err(requirement.error(key, found, THE_CLIENT));
    }
    let Some(change) = change_of(operation.kind.clone()).map_err(malformed)? else {
        let value = record.value.clone().ok_or_else(|| not_found(key, THE_CLIENT))?;
        return Ok((Answer { version: record.version, value: Some(value), existed }, None));
    };
    let is_delete = matches!(change, Change::Delete { .. });
    let value = match change.apply(record, usize::MAX) {
        ChangeOutcome::Write(value) => value,
        ChangeOutcome::Unchanged => record.value.clone(),
        ChangeOutcome::Refused(ChangeRefusal::NotFound) if is_delete => None,
        ChangeOutcome::Refused(refusal) => return Err(refused(key, &refusal, record.version)),
    };
    let is_update =
        matches!(change, Change::Increment { .. } | Change::AddDelOnList { .. } | Change::Patch { .. });
    let sum = if change.returns_value() { value.clone() } else { None };
    let answer = Answer { version: 0, value: sum, existed: existed || !is_delete };
    if (is_update || is_delete) && value == record.value {
        return Ok((Answer { version: record.version, ..answer }, None));
    }
    let expiry = if is_update || matches!(operation.kind, Op::TestAndSet(_) | Op::KeepTtl(_)) {
        earlier.map_or(Expiry::Unchanged, |earlier| earlier.expiry)
    } else {
        ttl_ms(operation)
            .map_or(Expiry::Lease(operation.lease.as_ref().map_or(0, |lease| lease.id)), Expiry::AfterMs)
    };
    Ok((answer, Some(Written { value, expiry })))
}

/// What an operation does to the value, without its requirement and its TTL. A get does nothing.
fn change_of(kind: Op) -> Result<Option<Change>, WireError> {
    let (value, condition) = (value_from_wire, Condition::Always);
    Ok(Some(match kind {
        Op::Get(_) => return Ok(None),
        Op::KeepTtl(write) => return change_of(write.into()),
        Op::Put(r) => Change::Put { value: value(r.value)?, condition },
        Op::PutFor(r) => Change::Put { value: value(r.put.and_then(|put| put.value))?, condition },
        Op::TestAndSet(r) => Change::Put { value: value(r.new)?, condition },
        Op::SetTtl(_) => Change::SetTtl { ttl_ms: None, condition },
        Op::Delete(_) => Change::Delete { condition },
        Op::AddOnNumber(r) => Change::Increment { by: value(r.by)?, ttl_ms: None },
        Op::AddDelOnList(r) => {
            Change::AddDelOnList { add: list_from_wire(r.add)?, remove: list_from_wire(r.remove)? }
        }
        Op::Patch(r) => match r.format.ok_or(WireError::NoValue)? {
            Format::MergePatch(patch) => {
                Change::Patch { patch: Patch::Merge(value(Some(patch))?), condition }
            }
            Format::JsonPatch(patch) => {
                Change::Patch { patch: Patch::Operations(value(Some(patch))?), condition }
            }
        },
    }))
}

fn malformed(error: WireError) -> Error {
    let fix = "send a value that the nodes accept; the reference lists their limits";
    Error::of_client(Diagnostic::new(
        errors::VALUE_MALFORMED,
        "the value is malformed",
        error.to_string(),
        fix,
    ))
}

fn refused(key: &str, refusal: &ChangeRefusal, version: u64) -> Error {
    let name = key_text(key);
    let report = match refusal {
        ChangeRefusal::WrongType { found, needed } => Diagnostic::new(
            errors::VALUE_WRONG_TYPE,
            format!("key \"{name}\" or the operand has the wrong type"),
            format!("found {found}, expected {needed}"),
            "use an operation that fits the type, or put a value of the right type first",
        ),
        ChangeRefusal::TooLarge { size_bytes, limit_bytes } => Diagnostic::new(
            errors::VALUE_TOO_LONG,
            format!("the new value of key \"{name}\" is too long"),
            format!("it has {size_bytes} bytes, and the limit is {limit_bytes}"),
            "split the value over several keys",
        ),
        ChangeRefusal::NotFinite => Diagnostic::new(
            errors::SUM_NOT_FINITE,
            format!("the sum for key \"{name}\" is not a finite number"),
            "a double holds numbers up to about 1.8e308",
            "count with integers, which can have any size",
        ),
        ChangeRefusal::Patch(error) => patch_failed(&name, *error),
        // The changes here have no conditions, and no key of a collection is ever locked.
        ChangeRefusal::NotFound
        | ChangeRefusal::Exists
        | ChangeRefusal::VersionDiffers
        | ChangeRefusal::ValueDiffers
        | ChangeRefusal::Locked => return not_found(key, THE_CLIENT),
    };
    Error::of_client(report.with("key", name).with("version", version))
}

fn patch_failed(name: &str, PatchError { operation, reason }: PatchError) -> Diagnostic {
    let reread = "read the document, and adapt the patch";
    let (code, fix) = match reason {
        PatchReason::NotOperations
        | PatchReason::UnknownOp
        | PatchReason::InvalidPath
        | PatchReason::InvalidFrom
        | PatchReason::NoValue
        | PatchReason::MovedIntoItself
        | PatchReason::RootRemoved => (errors::VALUE_MALFORMED, "correct the patch; RFC 6902 has the format"),
        PatchReason::PathNotFound | PatchReason::FromNotFound => (errors::PATCH_PATH_NOT_FOUND, reread),
        PatchReason::TestFailed => (errors::PATCH_TEST_FAILED, reread),
        PatchReason::TooManyOperations
        | PatchReason::TooMuchCopied
        | PatchReason::TooMuchWork
        | PatchReason::TooDeep => {
            (errors::PATCH_TOO_LARGE, "send smaller patches, or put the whole document")
        }
    };
    let report = Diagnostic::new(code, format!("key \"{name}\" was not patched"), reason.to_string(), fix);
    let Some(index) = operation else { return report };
    Diagnostic { cause: format!("in the operation at index {index}, {reason}"), ..report }
        .with("operation", index)
}
