//! Changes to a part of a document: JSON Merge Patch and JSON Patch, applied to the encoding of a value.
//!
//! No library is used, for three reasons. The effect of a logged command must never change. Values have bytes
//! and integers of any size, which JSON libraries lack. And a decoded tree takes up to 200 times the memory
//! of its encoding.
//!
//! Invariants:
//! 1. A patch is applied completely or not at all, and its result is a valid value.
//! 2. Its work is bounded by [`WORK_BYTES_MAX`], and it grows a document by at most its own size and
//!    [`COPIED_BYTES_MAX`].
//!
//! Source: RFC 7396, RFC 6902 and RFC 6901.

mod merge;
mod operations;
mod pointer;
#[cfg(test)]
mod tests;

use crate::value::{Value, View};
use serde::{Deserialize, Serialize};

/// The most operations in a JSON Patch.
pub const OPERATIONS_MAX: usize = 1000;
/// The most bytes that the `copy` operations of one patch may duplicate. Each can double the document.
pub const COPIED_BYTES_MAX: usize = 256 << 10;
/// The most bytes that a patch may process, because it blocks the event loop. The document counts once for
/// each operation of a JSON Patch. For a merge patch, each object that it changes counts.
pub const WORK_BYTES_MAX: usize = 64 << 20;

/// A change to a part of a document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Patch {
    /// A JSON Merge Patch (RFC 7396): the members to set, with null for those to remove. It creates a missing
    /// key.
    Merge(Value),
    /// A JSON Patch (RFC 6902): a list of operations.
    Operations(Value),
}

/// Why a patch was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchError {
    /// The index of the operation of a JSON Patch that failed, if it was a single one.
    pub operation: Option<usize>,
    /// The reason.
    pub reason: PatchReason,
}

/// What is wrong with a patch, or with the document for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PatchReason {
    /// The patch is malformed.
    #[error("a JSON Patch must be a list of objects")]
    NotOperations,
    /// The patch is malformed.
    #[error("\"op\" must be add, remove, replace, move, copy or test")]
    UnknownOp,
    /// The patch is malformed.
    #[error("\"path\" must be a JSON Pointer such as \"/a/0\", with ~0 for ~ and ~1 for / in names")]
    InvalidPath,
    /// The patch is malformed.
    #[error("\"from\" must be a JSON Pointer such as \"/a/0\", with ~0 for ~ and ~1 for / in names")]
    InvalidFrom,
    /// The patch is malformed.
    #[error("\"value\" is missing")]
    NoValue,
    /// The patch is malformed.
    #[error("a value cannot be moved into itself")]
    MovedIntoItself,
    /// The patch is malformed.
    #[error("the whole document cannot be removed; delete its key instead")]
    RootRemoved,
    /// The document does not fit the patch.
    #[error("the document has nothing at \"path\", or no parent for it")]
    PathNotFound,
    /// The document does not fit the patch.
    #[error("the document has nothing at \"from\"")]
    FromNotFound,
    /// The document does not fit the patch.
    #[error("the document has another value at \"path\"")]
    TestFailed,
    /// A limit was exceeded.
    #[error("a patch may have {OPERATIONS_MAX} operations")]
    TooManyOperations,
    /// A limit was exceeded.
    #[error("a patch may copy {} KiB", COPIED_BYTES_MAX >> 10)]
    TooMuchCopied,
    /// A limit was exceeded.
    #[error("a patch may process {} MiB, and the document counts once per operation or level", WORK_BYTES_MAX >> 20)]
    TooMuchWork,
    /// A limit was exceeded.
    #[error("the result would be nested deeper than {} levels", crate::value::DEPTH_MAX)]
    TooDeep,
}

impl From<PatchReason> for PatchError {
    fn from(reason: PatchReason) -> PatchError {
        PatchError { operation: None, reason }
    }
}

/// The bytes that a patch may still process or copy.
struct Budget {
    bytes_left: usize,
    /// The error once they are used up.
    exceeded: PatchReason,
}

impl Budget {
    fn spend(&mut self, bytes: usize) -> Result<(), PatchReason> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(self.exceeded)?;
        Ok(())
    }
}

impl Patch {
    /// The patch as a value.
    pub fn value(&self) -> &Value {
        let (Patch::Merge(value) | Patch::Operations(value)) = self;
        value
    }

    /// Checks everything that does not depend on the document.
    pub fn validate(&self) -> Result<(), PatchError> {
        match self {
            Patch::Merge(_) => Ok(()),
            Patch::Operations(list) => operations::parse(list).map(drop),
        }
    }

    /// The text of a member of the operation at `index` of a JSON Patch, such as its `path`.
    pub fn operation_member(&self, index: usize, name: &str) -> Option<&str> {
        let Patch::Operations(list) = self else { return None };
        let View::List(mut operations) = list.view() else { return None };
        let View::Object(members) = operations.nth(index)? else { return None };
        let View::String(text) = members.get(name)? else { return None };
        Some(text)
    }

    /// How much more than its own size it may add to a document.
    pub fn amplification_bytes(&self) -> usize {
        // Only `copy` adds bytes that the patch does not carry itself.
        let Patch::Operations(list) = self else { return 0 };
        if operations::has_copy(list) { COPIED_BYTES_MAX } else { 0 }
    }

    /// The patched document, or `None` if this patch needs a document and there is none.
    pub(crate) fn patched(&self, current: Option<&Value>) -> Result<Option<Value>, PatchError> {
        let mut work = Budget { bytes_left: WORK_BYTES_MAX, exceeded: PatchReason::TooMuchWork };
        let encoding = match (self, current.map(Value::as_bytes)) {
            (Patch::Merge(patch), document) => merge::apply(document, patch.as_bytes(), &mut work)?,
            (Patch::Operations(list), Some(document)) => operations::apply(document, list, &mut work)?,
            (Patch::Operations(_), None) => return Ok(None),
        };
        // The parts are valid, so only their depth can be wrong.
        Value::try_from_bytes(&encoding).map(Some).map_err(|_| PatchReason::TooDeep.into())
    }
}
