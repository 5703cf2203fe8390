//! Translates the condition of a single-key write, such as "only if absent", for a key in a collection.
//!
//! Such a write runs as a transaction that compares the revision at which the key was last modified. The
//! client and the server both build that transaction, and explain its failure, with these functions.

use crate::change::{ChangeRefusal, Condition};

/// The revision that must have last modified the key, if there is a condition.
///
/// A missing key has revision 0, so `Version(0)` means "absent" here. Outside collections, a missing key
/// fails every `Version`.
pub fn expected_revision(condition: Condition) -> Option<u64> {
    match condition {
        Condition::Always => None,
        Condition::Absent => Some(0),
        Condition::Version(version) => Some(version),
    }
}

/// Why the condition did not hold for a key with this revision.
pub fn refusal(condition: Condition, revision: u64) -> ChangeRefusal {
    match condition {
        Condition::Absent => ChangeRefusal::Exists,
        Condition::Always | Condition::Version(_) if revision == 0 => ChangeRefusal::NotFound,
        Condition::Always | Condition::Version(_) => ChangeRefusal::VersionDiffers,
    }
}
