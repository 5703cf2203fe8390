//! What the condition of a write to one key means in a collection. The client and the server both build their transactions from it.

use crate::change::{ChangeRefusal, Condition};

/// The revision that must have last modified the key, if there is a condition.
///
/// A missing key has revision 0. So version 0 means "absent" here, whereas it holds for no plain key.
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
